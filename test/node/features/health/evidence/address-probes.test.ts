/** The schedule of the address probes with many pairs of address and port, in virtual time. */
import { setImmediate as turn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { AddressProbes, PAGE_MS } from '../../../../../node/features/health/evidence/address-probes.ts'
import { TRAFFIC_QUERY } from '../../../../../node/features/health/evidence/messages.ts'
import { PROBES_PER_SECOND } from '../../../../../node/features/reachability/prober.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import type { Service } from '../../../../../node/state/services/service.ts'
import { ServiceTable } from '../../../../../node/state/services/table.ts'
import { memberOf } from '../../../members.ts'
import { stateWith } from './states.ts'

const LINK = { name: 'eth0', ifindex: 2, mac: '02:00:00:00:00:02', address: '10.1.0.2' }
const ROUTE = { link: LINK, source: LINK.address, nextHop: '10.1.0.254', router: '10.1.0.254', isAttached: true }
const vipAt = (i: number): string => `10.2.0.${i}`
const portAt = (i: number): number => 1_000 + i

/** h2 probes the VIPs of h1. @param vipsOf the VIPs that a service lists */
function proberOf(vipCount: number, serviceCount: number, vipsOf?: (service: number) => string[]) {
  const base = stateWith([{ protocol: 'tcp', port: 80 }])
  const [first] = base.services.states
  const services = Array.from({ length: serviceCount }, (_, i): Service => {
    const port = portAt(i)
    return {
      ...first!.service,
      name: `s${i}`,
      port,
      ports: [{ first: port, last: port }],
      ...(vipsOf && { vips: vipsOf(i) }),
    }
  })
  const self = memberOf('h2')
  const state: ClusterState = {
    ...base,
    self: { ...base.self, member: self },
    members: [...base.members, self],
    addresses: Array.from({ length: vipCount }, (_, i) => ({ ...base.addresses[0]!, address: vipAt(i) })),
    services: { ...base.services, table: new ServiceTable(services), states: services.map(() => first!) },
  }
  const site = {
    nowMs: 0,
    /** Times of the probes, by pair. */
    probedMs: new Map<string, number[]>(),
    /** The most SYNs, and the most addresses, in one second. */
    peak: { syns: 0, addresses: 0 },
    isSilent: (_address: string, _port: number): boolean => false,
    async pass(ms: number, until = (): boolean => false): Promise<void> {
      for (const endMs = site.nowMs + ms; site.nowMs < endMs && !until(); site.nowMs += 1_000) {
        probes.tick()
        await turn()
        site.peak.syns = Math.max(site.peak.syns, sent.length)
        site.peak.addresses = Math.max(site.peak.addresses, new Set(sent.splice(0)).size)
      }
    },
    outages: (): string[] =>
      probes.results.flatMap(({ is, target }) =>
        is.endsWith('-down') ? `${is} ${target.vip.address} ${target.port}` : [],
      ),
  }
  const sent: string[] = []
  const report = { servedAgoMs: null, byService: [], isSteady: false }
  const probes = new AddressProbes({
    clusterState: () => state,
    prober: {
      neighbour: async () => ({ is: 'answers', mac: LINK.mac }),
      router: async () => 'answers',
      async syn(_route, _mac, address, port) {
        sent.push(address)
        site.probedMs.getOrInsert(`${address} ${port}`, []).push(site.nowMs)
        return site.isSilent(address, port) ? 'silent' : 'open'
      },
    },
    routes: { to: () => ROUTE },
    reports: {
      recent: async () => report,
      ask: async (_entry, address, names) =>
        TRAFFIC_QUERY.request.safeParse({ address, services: names, isSilent: true }).success ? report : undefined,
    },
    inspect: async () => 'unknown',
    nowMs: () => site.nowMs,
  })
  return site
}

type Case = Record<'vips' | 'services' | 'pairs' | 'withinMs', number> & { vipsOf?: typeof UNEVEN }

const UNEVEN = (i: number): string[] => (i === 0 ? Array.from({ length: 256 }, (_, k) => vipAt(k)) : [vipAt(0)])

async function probesEveryPair({ vips, services, vipsOf, pairs, withinMs }: Case): Promise<void> {
  const site = proberOf(vips, services, vipsOf)
  await site.pass(2 * withinMs)
  expect(site.probedMs.size).toBe(pairs)
  const gapsMs = [...site.probedMs.values()].flatMap((all) =>
    [...all, site.nowMs].map((ms, i) => ms - (all[i - 1] ?? 0)),
  )
  expect(gapsMs.filter((ms) => ms > withinMs)).toEqual([])
  expect(site.peak.syns).toBeLessThan(PROBES_PER_SECOND['client-path'] / 4)
  // Two peers probe each address, and may need a report for it.
  expect(site.peak.addresses).toBeLessThanOrEqual(TRAFFIC_QUERY.perSecond / 2)
}

const EVERY_PAIR = 'each of $pairs pairs at $vips VIPs is probed every $withinMs ms'

it.each<Case>([
  { vips: 2, services: 8, pairs: 16, withinMs: 5_000 },
  { vips: 2, services: 20, pairs: 40, withinMs: 21_000 },
  { vips: 8, services: 1_024, pairs: 8_192, withinMs: PAGE_MS },
])(EVERY_PAIR, probesEveryPair)

it.each<Case>([
  { vips: 256, services: 1_024, vipsOf: UNEVEN, pairs: 1_279, withinMs: PAGE_MS },
  { vips: 256, services: 32, pairs: 8_192, withinMs: PAGE_MS },
  { vips: 20, services: 1_000, pairs: 20_000, withinMs: 3 * PAGE_MS },
])(EVERY_PAIR, { tags: 'long' }, probesEveryPair)

it.each([
  { vips: 8, services: 128, withinMs: PAGE_MS },
  { vips: 9, services: 1_000, withinMs: 2 * PAGE_MS },
])(
  'a filtered port among $vips × $services is reported until it answers',
  { tags: 'long' },
  async ({ vips, services, withinMs }) => {
    const site = proberOf(vips, services)
    await site.pass(withinMs)
    site.isSilent = (address, port) => address === vipAt(5) && port === portAt(services - 1)
    await site.pass(withinMs, () => site.outages().length > 0)
    const expected = [`port-down ${vipAt(5)} ${portAt(services - 1)}`]
    expect(site.outages()).toEqual(expected)
    await site.pass(PAGE_MS + 1_000, () => site.outages().length === 0)
    expect(site.outages()).toEqual(expected)
    site.isSilent = () => false
    await site.pass(1_000)
    expect(site.outages()).toEqual([])
  },
)

it('a dead address with many ports hides no other fault, and its outage ends with its first reply', async () => {
  const site = proberOf(2, 1_024)
  await site.pass(PAGE_MS)
  site.isSilent = (address) => address === vipAt(0)
  await site.pass(12_000)
  expect(site.outages()).toContain(`address-down ${vipAt(0)} ${portAt(0)}`)
  site.isSilent = (address, port) => address === vipAt(0) || port === portAt(900)
  await site.pass(PAGE_MS)
  expect(site.outages()).toContain(`port-down ${vipAt(1)} ${portAt(900)}`)
  site.isSilent = () => false
  await site.pass(3_000)
  expect(site.outages()).toEqual([])
})
