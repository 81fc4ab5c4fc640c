/** Validation must agree with the limits that gossip and the host plan enforce when the daemon starts. */
import { describe, expect, test } from 'vitest'
import { isInterfaceName } from '../../../../datapath/host/plan.ts'
import { OwnMember } from '../../../../gossip/members/own-member.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import type { ConfigFile } from '../../../../node/base/config/keys.ts'
import { ownRecord, publishedNodeIps } from '../../../../node/state/own-record.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'
import { HOST_ATTACHMENT } from '../../members.ts'
import { refusals, withLine } from './config-fixtures.ts'

const SIGNER = { id: '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX', sign: () => new Uint8Array(64) }
/** IPv6 VIPs with the longest possible text. */
const PREFIX = '2001:1db8:1111:1111:1111:1111:1111:'
const vips = (first: number, length: number) => Array.from({ length }, (_, i) => `${PREFIX}${first + i}`)

/** Builds and validates the member record of a node that serves all its addresses, in a cluster of 1,024 VIPs. */
function advertise(config: ConfigFile): OwnMember {
  const claimed = [...config.published, ...publishedNodeIps(config).map(({ inner }) => inner)]
  const claims = claimed.map((address) => ({ address, epoch: 2 ** 40 }))
  const accepts = [...claimed, ...config.anycast, ...vips(3_000, 1_024)].slice(0, 1_024)
  const own = { stage: 'serving', drained: false, accepts, claims } as const
  return new OwnMember(SIGNER, '0.2.0', ownRecord(config, serviceTableOf(config), [HOST_ATTACHMENT], 'boot', own), 1, 0)
}

describe('the address limit of a node', () => {
  const NODE_IP = { publishNodeAddress: true }
  test.each([
    ['floating VIPs', 256, 0, {}],
    ['both kinds of VIP', 1, 255, {}],
    ['a node IP', 0, 255, NODE_IP],
    ['two node IPs', 100, 154, { ...NODE_IP, nodeAddressIpv6: '2001:db8::7' }],
    ['an IPv6-only node', 255, 0, { ...NODE_IP, nodeAddress: '2001:db8::7', encryption: 'all' }],
  ])('is the limit of the member record, with %s', (_name, floating, anycast, keys) => {
    const full = {
      name: 'h'.repeat(63),
      nodeAddress: '10.1.0.1',
      publishedRanges: [`${PREFIX}0/112`],
      services: Array.from({ length: 64 }, (_, i) => ({ protocol: 'tcp', port: 8_000 + i })),
      published: vips(1_000, floating),
      anycast: vips(2_000, anycast),
      ...keys,
    }
    const config = parseConfig(JSON.stringify(full), 'c.yaml')
    expect(() => advertise(config)).not.toThrow()
    const oneMore = { anycast: vips(2_000, anycast + 1) }
    expect(() => advertise({ ...config, ...oneMore })).toThrow(/gossip record/u)
    expect(refusals(JSON.stringify({ ...full, ...oneMore }))).toEqual([
      expect.stringMatching(`anycast\\[${anycast}\\] is .*at most 256 addresses.* has 257; move 1 VIP to `),
    ])
  })
})

describe('interface names', () => {
  test.each(['dpr0', 'a.b+c-d_', '-x', '.x', 'dpr@0', 'dprü', 'a;b'])('%s is judged as in the host plan', (name) => {
    for (const line of [`datapath: { device: "${name}" }`, `attachments: [{ interface: "${name}1" }]`]) {
      expect(refusals(withLine(line))).toHaveLength(isInterfaceName(name) ? 0 : 1)
    }
  })

  test.each(['lo', 'all', 'default'])('the kernel cannot create a device %s', (name) => {
    expect(refusals(withLine(`datapath: { device: ${name} }`))).toEqual([expect.stringContaining('reserved')])
  })

  test('a second interface may have any name, because the daemon starts while that interface is missing', () => {
    expect(refusals(withLine('attachments: [{ interface: eth0 }, { interface: "vlan@7" }]'))).toEqual([])
  })
})
