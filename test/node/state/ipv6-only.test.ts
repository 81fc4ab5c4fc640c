/** IPv6-only hosts: the placeholder IPv4 address, and which nodes can redirect connections to each other. */
import type { NetworkInterfaceInfo } from 'node:os'
import { describe, expect, it } from 'vitest'
import type { MemberRecord } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { hostAddress, memberAddress, withoutPlaceholder } from '../../../node/base/config/placeholder.ts'
import { resolveAttachments } from '../../../node/host/links/host-facts.ts'
import { addPlaceholder } from '../../../node/host/links/host-table.ts'
import { ownRecord, STARTING } from '../../../node/state/own-record.ts'
import { lacksIpv6Tunnel, allowedPathsTo } from '../../../node/state/path-choice.ts'
import { pathsJson } from '../../../node/interfaces/status/path-report.ts'
import type { KnownMember } from '../../../node/state/cluster-state.ts'
import { memberConditions } from '../../../node/state/cluster-state-warnings.ts'
import { peersOf } from '../../../node/features/tunnels/wireguard/peers.ts'
import { serviceTableOf } from '../../../node/state/services/table.ts'
import { memberOf } from '../members.ts'
import { textsOf } from '../base/conditions.ts'

const config = parseConfig(
  `name: h1
nodeAddress: 2001:DB8:0::7
publishNodeAddress: true
publishedRanges: []
services: [{ protocol: tcp, port: 80 }]
encryption: all
`,
  'c.yaml',
)
const PLACEHOLDER = '0.241.173.63'
const ETH0 = { name: 'eth0', ifindex: 2, mac: '02:00:00:00:00:01', mtu: 1_500, up: true, addresses: [] }
const LO = { ...ETH0, name: 'lo', ifindex: 1, addresses: [{ address: '127.0.0.1', prefixLength: 8 }] }
const encryption = { scope: 'all' as const, publicKey: 'k', port: 51_820 }

describe('an IPv6-only host', () => {
  const known = { eth0: [{ family: 'IPv6', address: '2001:db8::7' } as NetworkInterfaceInfo], lo: [] }

  it('has a placeholder IPv4 address, but displays its IPv6 address', () => {
    expect(config).toMatchObject({ nodeAddress: PLACEHOLDER, nodeAddressIpv6: '2001:db8::7' })
    expect(hostAddress(config)).toBe('2001:db8::7')
    expect(withoutPlaceholder(config)).toMatchObject({ nodeAddress: '2001:db8::7' })
    expect(withoutPlaceholder(config)).not.toHaveProperty('nodeAddressIpv6')
  })

  it('uses the interface with its IPv6 address', () => {
    const [attachment] = resolveAttachments(config, addPlaceholder([LO, ETH0], config, known))
    expect(attachment).toMatchObject({ interface: 'eth0', address: PLACEHOLDER, segment: `${PLACEHOLDER}/32` })
    const elsewhere = (): unknown => resolveAttachments(config, addPlaceholder([LO], config, known))
    expect(elsewhere).toThrow('nodeAddress 2001:db8::7 is not assigned to any interface of this host')
  })

  it('advertises its IPv6 address and publishes only IPv6', () => {
    const record = ownRecord(config, serviceTableOf(config), [], 'boot', STARTING)
    expect(record).toMatchObject({ gossipAddress: PLACEHOLDER, gossipIpv6: '2001:db8::7', homes: ['a001:db8::7'] })
    expect(record.own).toEqual([{ address: '2001:db8::7', inner: 'a001:db8::7' }])
    expect(memberAddress(record)).toBe('2001:db8::7')
  })
})

describe('paths between two hosts', () => {
  const both: Partial<MemberRecord> = { gossipAddress: '10.1.0.2', gossipIpv6: '2001:db8::2', encryption }
  const alone: Partial<MemberRecord> = { gossipAddress: '0.1.2.3', gossipIpv6: '2001:db8::3', encryption }
  const ipv4: Partial<MemberRecord> = { gossipAddress: '10.1.0.4', encryption }
  const termsOf = ({ gossipAddress, gossipIpv6 }: Partial<MemberRecord>) => ({
    addressing: 'auto' as const,
    encryption: 'all' as const,
    nodeAddress: gossipAddress!,
    ...(gossipIpv6 !== undefined && { nodeAddressIpv6: gossipIpv6 }),
  })

  it.each<[string, here: Partial<MemberRecord>, there: Partial<MemberRecord>, modes: string[]]>([
    ['IPv6-only and dual-stack', both, alone, ['ipip']],
    ['the reverse direction', alone, both, ['ipip']],
    ['IPv6-only and IPv4-only', ipv4, alone, []],
    ['IPv6-only and a peer without encryption', alone, { ...both, encryption: undefined! }, []],
    ['both have IPv4', ipv4, both, ['ipip']],
  ])('%s: %s', (_, here, there, modes) => {
    expect(allowedPathsTo(undefined, termsOf(here), there).modes).toEqual(modes)
    expect(lacksIpv6Tunnel(termsOf(here), there)).toBe(modes.length === 0)
  })

  it('`dpr status` explains why there is no path', () => {
    const known = {
      member: memberOf('h2', alone),
      allowedPaths: allowedPathsTo(undefined, termsOf(ipv4), alone),
    } as KnownMember
    const [path] = pathsJson({ known: [known], nowMs: 0 })
    expect(path!.why).toBe('an IPv6-only host needs WireGuard over IPv6 on both nodes')
  })

  it('WireGuard uses IPv6 without common IPv4, and has no endpoint without a common family', () => {
    const endpoints = (own: Partial<MemberRecord>): string[] =>
      [memberOf('h2', both), memberOf('h3', { ...alone, encryption: { ...encryption, publicKey: 'l' } })].flatMap(
        (one) =>
          [...peersOf([memberOf('h1', own, { self: true }), one]).values()].map(
            ({ endpoint, address }) => `${address} at ${endpoint}`,
          ),
      )
    expect(endpoints({ ...alone, gossipAddress: '0.7.7.7' })).toEqual([
      '10.1.0.2 at [2001:db8::2]:51820',
      '0.1.2.3 at [2001:db8::3]:51820',
    ])
    expect(endpoints({ ...both, gossipAddress: '10.1.0.9' })).toEqual([
      '10.1.0.2 at 10.1.0.2:51820',
      '0.1.2.3 at [2001:db8::3]:51820',
    ])
    expect(endpoints(ipv4)).toEqual(['10.1.0.2 at 10.1.0.2:51820'])
  })

  it('`dpr status` names the unreachable peers', () => {
    const members = [memberOf('h1', ipv4, { self: true }), memberOf('h2', both), memberOf('h3', alone)]
    const warnings = textsOf(
      memberConditions({
        members,
        addresses: [],
        config: termsOf(ipv4),
        narrow: new Set(),
        isIpv6: false,
      }),
    )
    expect(warnings).toEqual([
      'no connections are redirected between h3 and this node: one side is IPv6-only; set nodeAddressIpv6 and ' +
        'encryption: all on the other side',
    ])
  })
})
