/** Selection of the addresses to publish in DNS, based on node state. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { dnsAddresses, type DnsInputAddress } from '../../../node/dns/dns-addresses.ts'
import { dnsUpdaterOf } from '../../../node/dns/dns-updater.ts'
import { memberOf } from '../members.ts'
import { memoryOf, clusterStateOf } from '../cluster-states.ts'
import type { Memory } from '../../../node/control/cluster-state.ts'

const P1 = '10.1.0.101'
const P2 = '10.1.0.102'
const P3 = '10.1.0.103'

const NOW_MS = 10_000
/** State of a member that is silent, and not dead yet. */
const SILENT: Partial<Member> = { status: 'suspect', accusers: 2, statusSinceMs: NOW_MS - 800 }

const host = (name: string, address: string, rest: Partial<Member> = {}, record: Partial<MemberRecord> = {}) =>
  memberOf(name, { homes: [address], accepts: [P1, P2, P3], announces: [{ address, epoch: 1 }], ...record }, rest)
const h1 = host('h1', P1, { self: true })
const h2 = host('h2', P2)

function named(
  members: readonly Member[],
  { before = [] as string[], returning = [] as string[], announced = [P1], nowMs = NOW_MS } = {},
  memory = memoryOf({ leases: { isReturning: ({ record }) => returning.includes(record.name) } }),
) {
  return dnsAddresses(clusterStateOf({ members, announced: new Set(announced), nowMs }, memory), new Set(before))
}

describe('a floating VIP', () => {
  it.each<[string, Member, string[]]>([
    ['alive', host('h3', P3), [P1, P2, P3]],
    ['suspect', host('h3', P3, { status: 'suspect' }), [P1, P2, P3]],
    ['dead', host('h3', P3, { status: 'dead', deadReason: 'silent' }), [P1, P2]],
    ['gone', host('h3', P3, { status: 'left' }), [P1, P2]],
    ['alive but does not announce it', host('h3', P3, {}, { announces: [] }), [P1, P2]],
    [
      'unhealthy but still announces it',
      host('h3', P3, {}, { services: [{ protocol: 'tcp', port: 80, health: 'refused' }] }),
      [P1, P2, P3],
    ],
  ])('whose owner is %s', (_name, h3, expected) => {
    expect(named([h1, h2, h3])).toEqual(expected)
  })

  it('is published again once a peer announces it', () => {
    const dead = host('h3', P3, { status: 'dead', deadReason: 'silent' })
    const heir = host('h2', P2, {}, { announces: [P2, P3].map((address) => ({ address, epoch: 2 })) })
    expect(named([h1, heir, dead])).toEqual([P1, P2, P3])
  })

  it('stays published during a failover if there is a candidate', () => {
    const before = [P1, P2, P3]
    const elsewhere = [{ segment: 'lan-b', address: '10.2.0.3', mac: '02:00:00:00:00:03', mtu: 1_500 }]
    const namedAt = (nowMs: number, memory: Memory, status: Partial<Member>, record: Partial<MemberRecord> = {}) =>
      named([h1, h2, host('h3', P3, status, record)], { before, nowMs }, memory)
    const dead: Partial<Member> = { status: 'dead', deadReason: 'silent' }
    const near = memoryOf()
    expect(namedAt(NOW_MS, near, SILENT)).toEqual(before)
    expect(namedAt(NOW_MS + 400, near, dead)).toEqual(before)
    expect(namedAt(NOW_MS + 800, near, dead)).toEqual(before)
    expect(namedAt(NOW_MS + 900, near, dead)).toEqual([P1, P2])
    const far = memoryOf()
    expect(namedAt(NOW_MS - 100, far, SILENT, { attachments: elsewhere })).toEqual(before)
    expect(namedAt(NOW_MS, far, SILENT, { attachments: elsewhere })).toEqual([P1, P2])
  })

  it('stays published during a restart, but is not published before its node first serves', () => {
    const starting = host('h3', P3, {}, { announces: [], draining: true, restartLeaseMs: 10_000 })
    expect(named([h1, h2, starting], { before: [P1, P2, P3], returning: ['h3'] })).toEqual([P1, P2, P3])
    expect(named([h1, h2, starting], { before: [P1, P2], returning: ['h3'] })).toEqual([P1, P2])
  })

  it('is published with all others if no VIP is announced', () => {
    const lost = host('h2', P2, { status: 'dead', deadReason: 'silent' })
    expect(named([h1, lost], { announced: [] })).toEqual([P1, P2])
    expect(named([h1, lost])).toEqual([P1])
  })

  it('is compared only with addresses of the same family', () => {
    const v6 = '2001:db8::102'
    const lost = host('h2', P2, { status: 'dead', deadReason: 'silent' }, { homes: [P2, v6], accepts: [P1, P2, v6] })
    expect(named([h1, lost])).toEqual([P1, v6])
  })
})

describe('a node IP', () => {
  const row = (home: Member): DnsInputAddress => ({
    address: home.record.homes[0]!.replace('10.1', '100.64'),
    own: home.record.homes[0]!,
    homes: [home],
    vipOwners: [home],
    gone: undefined,
    sinceMs: 0,
  })
  const fixed = (h3: Member) => {
    const members = [h1, h2, h3]
    return dnsAddresses({ ...clusterStateOf({ members, nowMs: NOW_MS }), addresses: members.map(row) }, new Set([P3]))
  }

  it.each<[string, Member, boolean]>([
    ['serves', host('h3', P3), true],
    ['is suspect', host('h3', P3, { ...SILENT, statusSinceMs: NOW_MS - 700 }), true],
    ['has been suspected by several peers for a while', host('h3', P3, SILENT), false],
    ['has been suspected by one peer for a while', host('h3', P3, { ...SILENT, accusers: 1 }), true],
    ['is dead', host('h3', P3, { status: 'dead', deadReason: 'silent' }), false],
    ['drains', host('h3', P3, {}, { draining: true }), false],
    [
      'has an unhealthy server',
      host('h3', P3, {}, { services: [{ protocol: 'tcp', port: 80, health: 'failing' }] }),
      false,
    ],
  ])('whose node %s', (_name, h3, isNamed) => {
    expect(fixed(h3)).toEqual(isNamed ? [P1, P2, P3] : [P1, P2])
  })
})

describe('the DNS updater', () => {
  const able = (name: string, works: boolean, rest: Partial<Member> = {}) =>
    memberOf(name, { names: [{ task: 'zone', works }] }, rest)

  it.each<[string, Member[], string | undefined]>([
    ['the lowest id', [able('h3', true), able('h2', true), memberOf('h1')], 'h2'],
    ['another node when the updater dies', [able('h3', true), able('h2', true, { status: 'dead' })], 'h3'],
    [
      'another node when several peers have suspected the updater for a while',
      [able('h3', true), able('h2', true, SILENT)],
      'h3',
    ],
    ['a node that has not failed', [able('h3', true), able('h2', false)], 'h3'],
    ['the lowest id if all nodes have failed', [able('h3', false), able('h2', false)], 'h2'],
    ['no node without the same task', [memberOf('h1', { names: [{ task: 'hook', works: true }] })], undefined],
  ])('%s', (_name, members, expected) => {
    const { config } = clusterStateOf({ members: [h1] })
    for (const one of [members, members.toReversed()])
      expect(dnsUpdaterOf('zone', { members: one, config, nowMs: NOW_MS })?.record.name).toBe(expected)
  })
})
