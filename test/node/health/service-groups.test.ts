/** Service groups: all services share one routing table until a server becomes unhealthy on some node. */
import { describe, expect, it } from 'vitest'
import { memberOf } from '../members.ts'
import { MemberHistory } from '../../../node/control/member-history.ts'
import { healthOf } from '../../../gossip/served.ts'
import { groupServices, type Health } from '../../../node/health/service-groups.ts'
import { ServiceTables } from '../../../node/control/service-tables.ts'
import type { PolicySettings, RoutingTable } from '../../../policy/types.ts'

const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'tcp', port: 443 },
  { protocol: 'tcp', port: 8443 },
] as const
const SLOW_START_MS = 10_000
const WELL: Health[] = ['healthy', 'healthy', 'healthy']

function history(): MemberHistory {
  return new MemberHistory(-1_000_000, SLOW_START_MS)
}

const cluster = (...health: Health[][]) =>
  health.map((list, m) => ({ id: `m${m}`, status: 'alive' as const, health: list }))

describe('service groups', () => {
  const rows: { name: string; members: Health[][]; groupOf: number[] }[] = [
    { name: 'all nodes are healthy: one group', members: [WELL, WELL], groupOf: [0, 0, 0] },
    {
      name: 'a whole node is unhealthy: still one group',
      members: [WELL, ['refused', 'refused', 'refused']],
      groupOf: [0, 0, 0],
    },
    {
      name: 'one port is down on one node: a separate group',
      members: [WELL, ['healthy', 'healthy', 'refused']],
      groupOf: [0, 0, 1],
    },
    {
      name: 'different ports are down on different nodes',
      members: [
        ['failing', 'healthy', 'healthy'],
        ['healthy', 'refused', 'healthy'],
      ],
      groupOf: [0, 1, 2],
    },
  ]
  it.each(rows)('$name', ({ members, groupOf }) => {
    expect(groupServices(SERVICES, cluster(...members), history(), 0).groupOf).toEqual(groupOf)
  })

  it('an IPv6-only host serves no IPv4 clients, and does not split groups without IPv4 addresses', () => {
    const [first, second] = cluster(WELL, WELL)
    const members = [first!, { ...second!, hasIpv4: false, ipv6Health: WELL }].map((one) => ({
      ipv6Health: WELL,
      ...one,
    }))
    const groups = (isIpv4: boolean) => groupServices(SERVICES, members, history(), 0, { isIpv4, isIpv6: true })
    expect(groups(true)).toMatchObject({ groupOf: [0, 0, 0], ipv6GroupOf: [1, 1, 1] })
    expect(groups(true).groups.map(({ health }) => health)).toEqual([
      ['healthy', 'refused'],
      ['healthy', 'healthy'],
    ])
    expect(groups(false)).toMatchObject({ groupOf: [0, 0, 0], ipv6GroupOf: [0, 0, 0] })
  })

  it('a recovered service stays in its own group until slow start ends', () => {
    const memory = history()
    groupServices(SERVICES, cluster(WELL, ['healthy', 'healthy', 'refused']), memory, 1_000)
    const recovered = groupServices(SERVICES, cluster(WELL, WELL), memory, 5_000)
    expect(recovered.groupOf).toEqual([0, 0, 1])
    expect(recovered.groups[1]!.sinceMs).toEqual([-Infinity, 5_000])
    expect(recovered.staleMs).toBe(15_000)
    const later = groupServices(SERVICES, cluster(WELL, WELL), memory, 15_000)
    expect(later.groupOf).toEqual([0, 0, 0])
    expect(later.staleMs).toBe(Infinity)
  })

  it('a service that a member record does not list counts as refused', () => {
    const { record } = memberOf('h2')
    expect(SERVICES.map((service) => healthOf(record, service))).toEqual(['healthy', 'refused', 'refused'])
  })
})

describe('service group tables', () => {
  const settings = { slowStartMs: SLOW_START_MS, reportFreshMs: 2_000, reportStaleMs: 5_000 } as PolicySettings
  const table = (localLimit: number): RoutingTable => ({ localLimit, ring: [], stateless: false, fallback: [0] })

  it('are the same array while nothing changes, and stay cached per group when groups change', () => {
    const memory = history()
    const tables = new ServiceTables()
    const one = groupServices(SERVICES, cluster(WELL, WELL), memory, 0)
    const view = { members: [] }
    let asked = 0
    const ask = () => table(++asked)
    const first = tables.get(1, one, [view], settings, ask)
    expect(tables.get(1, one, [view], settings, ask)).toBe(first)
    expect(asked).toBe(1)
    const two = groupServices(SERVICES, cluster(WELL, ['refused', 'healthy', 'healthy']), memory, 0)
    const both = tables.get(1, two, [view, view], settings, ask)
    // The group that nothing happened to has become the second one.
    expect(both.map(({ localLimit }) => localLimit)).toEqual([2, 1])
    expect(both[1]).toBe(first[0])
    expect(tables.get(1, two, [view, view], settings, ask)).toBe(both)
  })
})
