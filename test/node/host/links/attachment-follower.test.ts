/** The interfaces that DPR uses after each kind of change, and when the interface table is read. */
import { describe, expect, test } from 'vitest'
import { attachedNow, AttachmentFollower } from '../../../../node/host/links/attachment-follower.ts'
import { resolveAttachments } from '../../../../node/host/links/host-facts.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import type { KernelLink } from '../../../../system/linux/links.ts'
import { link } from './kernel-links.ts'

const ETH0 = link('eth0', 2, ['10.1.0.1/24'])
const ETH1 = link('eth1', 3, ['10.2.0.1/24'])
const CONFIG = {
  nodeAddress: '10.1.0.1',
  published: ['10.1.0.101'],
  attachments: [
    { interface: 'eth0', segment: 'lan-a' },
    { interface: 'eth1', segment: 'lan-b' },
  ],
}
const BEFORE = resolveAttachments(CONFIG, [ETH0, ETH1])
const [A, B] = BEFORE

const rows: [name: string, interfaces: KernelLink[], attachments: unknown[], troubles: string[]][] = [
  ['as before', [ETH0, ETH1], [A, B], []],
  [
    'a link that is down stays in the list',
    [ETH0, link('eth1', 3, ['10.2.0.1/24'], { up: false })],
    [A, { ...B, up: false }],
    ['interface eth1 is down'],
  ],
  [
    'a changed MAC and MTU',
    [link('eth0', 2, ['10.1.0.1/24'], { mac: '02:00:00:00:00:aa', mtu: 1_400 }), ETH1],
    [{ ...A, mac: '02:00:00:00:00:aa', mtu: 1_400 }, B],
    [],
  ],
  ['a deleted interface', [ETH0], [A], ['interface eth1 does not exist']],
  ['re-created, without an address yet', [ETH0, link('eth1', 9, [])], [A], ['interface eth1 has no IPv4 address']],
  [
    're-created, with its address',
    [ETH0, link('eth1', 9, ['10.2.0.1/24'])],
    [A, { ...B, ifindex: 9, mac: '02:00:00:00:00:09' }],
    [],
  ],
  [
    'an interface that loses its address keeps the last one',
    [ETH0, link('eth1', 3, [])],
    [A, B],
    ['interface eth1 has lost its address 10.2.0.1'],
  ],
  ['another address', [ETH0, link('eth1', 3, ['10.2.0.77/24'])], [A, { ...B, address: '10.2.0.77' }], []],
  ['an additional address, listed first', [ETH0, link('eth1', 3, ['10.2.0.7/24', '10.2.0.1/24'])], [A, B], []],
  [
    'another address replaces the node IP',
    [link('eth0', 2, ['10.1.0.9/24']), ETH1],
    [{ ...A, address: '10.1.0.9' }, B],
    ['node IP 10.1.0.1 is not assigned to any interface: peers cannot reach this node at that address'],
  ],
  [
    'nothing left',
    [link('lo', 1, ['10.1.0.101/32'])],
    [],
    [
      'interface eth0 does not exist',
      'interface eth1 does not exist',
      'node IP 10.1.0.1 is not assigned to any interface: peers cannot reach this node at that address',
    ],
  ],
]

describe('interfaces after a change', () => {
  test.each(rows)('%s', (_name, interfaces, attachments, problems) => {
    expect(attachedNow(CONFIG, interfaces, BEFORE)).toEqual({ attachments, problems })
  })

  test('an IPv6 node IP that is gone is a problem', () => {
    const config = { ...CONFIG, publishNodeAddress: true, nodeAddressIpv6: '2001:db8::1' }
    const problemsWith = (address: string) => {
      const ipv6Addresses = [{ address, prefixLength: 64, isTemporary: false, isDeprecated: false }]
      return attachedNow(config, [{ ...ETH0, ipv6Addresses }, ETH1], BEFORE).problems
    }
    expect([problemsWith('2001:db8::1'), problemsWith('2001:db8:1::1')]).toEqual([
      [],
      ['node IP 2001:db8::1 is not assigned to any interface: peers cannot reach this node at that address'],
    ])
  })

  test('default to the interface that has the node IP, or had it last', () => {
    const config = { ...CONFIG, attachments: [] }
    const before = resolveAttachments(config, [ETH0, ETH1])
    expect(attachedNow(config, [link('eth0', 2, []), ETH1], before).attachments).toEqual(before)
    const moved = [link('eth0', 2, []), link('eth1', 3, ['10.1.0.1/24'])]
    expect(attachedNow(config, moved, before).attachments).toMatchObject([
      { interface: 'eth1', segment: '10.1.0.0/24' },
    ])
  })
})

describe('the interface tracker', () => {
  function follower() {
    const table = { hasChanged: false, reads: 0, links: [ETH0, ETH1], failure: undefined as Error | undefined }
    const warnings = new Warnings()
    const following = new AttachmentFollower({
      config: CONFIG,
      table: {
        changed: () => [table.hasChanged, (table.hasChanged = false)][0]!,
        read() {
          table.reads++
          if (table.failure !== undefined) throw table.failure
          return table.links
        },
      },
      attachments: BEFORE,
      log: createLogger({ level: 'silent', format: 'json' }),
      warnings,
    })
    return { table, warnings, following }
  }

  test('reads the table at startup, on every notification, and otherwise every ten seconds', () => {
    const { table, following } = follower()
    for (let ms = 0; ms < 9_999; ms += 100) following.poll(ms)
    expect(table.reads).toBe(1)
    table.hasChanged = true
    expect(following.poll(9_999)).toBe(BEFORE)
    expect(table.reads).toBe(2)
    following.poll(19_998)
    expect(table.reads).toBe(2)
    following.poll(19_999)
    expect(table.reads).toBe(3)
  })

  test('uses an interface again that returns with a new index, and clears the warning', () => {
    const { table, warnings, following } = follower()
    following.poll(0)
    table.links = [ETH0]
    table.hasChanged = true
    expect(following.poll(100)).toEqual([A])
    expect(warnings.texts).toEqual(['interface eth1 does not exist'])
    table.links = [ETH0, link('eth1', 9, ['10.2.0.1/24'])]
    table.hasChanged = true
    const again = following.poll(200)
    expect(again).toMatchObject([{ ifindex: 2 }, { ifindex: 9, segment: 'lan-b' }])
    expect(following.poll(300)).toBe(again)
    expect(warnings.texts).toEqual([])
  })

  test('keeps its state if the table cannot be read, warns, and retries after a second', () => {
    const { table, warnings, following } = follower()
    table.failure = new Error('no buffer space')
    expect(following.poll(0)).toBe(BEFORE)
    expect(warnings.texts).toHaveLength(1)
    table.failure = undefined
    following.poll(999)
    expect(table.reads).toBe(1)
    following.poll(1_000)
    expect(table.reads).toBe(2)
    expect(warnings.texts).toEqual([])
  })
})
