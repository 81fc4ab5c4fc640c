/** Whether the status shows outages of the clients' path, and only those. */
import { describe, expect, it } from 'vitest'
import { TCP_SYN } from '../../datapath/packet/ip-view.ts'
import { DESTINATION_AT, hasPort, isIpv4, L4_AT, NO_DATA, tcpFrame } from '../../lab/world/network/frames.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { EvidenceJson } from '../../node/base/schema/evidence-api.ts'
import { headline } from '../../node/interfaces/display/headline.ts'
import { u32 } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const VIP = '10.1.0.101'
const LIMIT_MS = 15_000
const TWO_NICS = { nodes: 2, layout: 'two-nics' } as const

/** Lists the alarms of all nodes, one per line. */
async function alarms(cluster: Cluster, names = cluster.running): Promise<string> {
  const statuses = await Promise.all(names.map((name) => cluster.status(name)))
  const all = statuses.flatMap(({ conditions }) => conditions.filter(({ severity }) => severity !== 'info'))
  return all.map(({ reportedBy, code, text }) => `${reportedBy} ${code}: ${text}`).join('\n')
}

function statesOf({ addresses, services }: EvidenceJson): string[] {
  return [...addresses, ...services].map(({ state }) => state)
}

/** Makes two requests per second, from some clients in turn. */
function visit(cluster: Cluster, clients = 8): void {
  void (async () => {
    for (let i = 0; ; i++) {
      void cluster.request(undefined, i % clients)
      await cluster.pass(500)
    }
  })()
}

const isTo = (frame: Uint8Array, address: string) => isIpv4(frame) && u32(frame, DESTINATION_AT) === parseIpv4(address)
const deadPort = (name: string) => (cluster: Cluster) =>
  cluster.drop(({ from, to, via }) => via !== 'private' && (from === name || to === name))
const closedPort = (port: number) => (cluster: Cluster) =>
  cluster.drop(({ to }, frame) => to === 'h1' && hasPort(frame, port))

describe('an outage is named within 15 s, and ends within 15 s of its repair', () => {
  it.each<[string, Setup, (cluster: Cluster) => () => void, RegExp]>([
    [
      "the owner's public port",
      TWO_NICS,
      deadPort('h1'),
      /h1 router-unreachable: the router 10.1.0.254 does not answer on eth0/u,
    ],
    [
      'that port with only UDP services',
      { ...TWO_NICS, services: ['voice'] },
      deadPort('h1'),
      /h1 router-unreachable/u,
    ],
    ["the standby's public port", TWO_NICS, deadPort('h2'), /^(?![^]*address-failing)[^]*h2 router-unreachable/u],
    [
      'a firewall in front of a node IP',
      { mode: 'node-ip', nodes: 2 },
      closedPort(80),
      /h2 address-failing: 10.1.0.1 on h1 .*firewall/u,
    ],
    [
      'a firewall in front of a floating IP',
      { mode: 'floating-ip', nodes: 2 },
      closedPort(80),
      /h2 address-failing: 203.0.113.101/u,
    ],
    [
      'one of two ports',
      { nodes: 2, services: ['web', 'ftp'] },
      closedPort(21),
      /^h2 service-filtered: ftp at 10.1.0.101 .*port 21.*$/u,
    ],
    [
      'the replies to all clients',
      { mode: 'anycast', nodes: 1 },
      (cluster) => (visit(cluster), cluster.drop(({ to }, frame) => to === 'client' && hasPort(frame, 80))),
      /service-unreachable: no connection to web at 10.8.0.1 succeeds: the replies of h1/u,
    ],
  ])('%s', (_name, setup, inject, expected) =>
    inCluster(setup, async (cluster) => {
      await cluster.pass(6_000)
      const repair = inject(cluster)
      await cluster.pass(LIMIT_MS)
      for (const text of await cluster.watch(4_000, () => alarms(cluster))) expect(text).toMatch(expected)
      repair()
      await cluster.pass(LIMIT_MS)
      expect(await alarms(cluster)).toBe('')
    }),
  )
})

describe('the last node warns of an address that is silent after a move', { tags: 'long' }, () => {
  it.each<[string, Setup, boolean]>([
    ['a floating IP', { mode: 'floating-ip' }, true],
    ['a VIP that had clients', {}, true],
    ['but not of an idle VIP', {}, false],
  ])('%s', (_name, setup, hasClients) =>
    inCluster({ nodes: 2, load: 'requests', ...setup }, async (cluster) => {
      if (hasClients) visit(cluster)
      await cluster.pass(LIMIT_MS)
      const repair = cluster.drop(({ to }, frame) => to === 'h2' && hasPort(frame, 80))
      cluster.powerOff('h1')
      await cluster.within(LIMIT_MS, async () => (await cluster.status('h2')).announces.length > 0)
      await cluster.pass(LIMIT_MS)
      expect((await alarms(cluster)).includes('h2 address-silent')).toBe(hasClients)
      repair()
      await cluster.pass(3_000)
      expect(await alarms(cluster)).not.toContain('address-silent')
    }),
  )
})

it('an isolated node blames its own links for a silent VIP, and not the router', { tags: 'long' }, () =>
  inCluster({ nodes: 2, load: 'requests' }, async (cluster) => {
    visit(cluster)
    await cluster.post('h1', 'drain')
    await cluster.pass(LIMIT_MS)
    cluster.isolate('h1')
    await cluster.post('h1', 'undrain')
    await cluster.pass(2 * LIMIT_MS)
    const { conditions } = await cluster.status('h1')
    expect(conditions.find(({ code }) => code === 'address-silent')).toHaveProperty('explainedBy', 'announcing-passive')
    const phrases = headline(await cluster.get<ClusterJson>('h1', 'cluster/status'))
    expect(phrases.map(({ text }) => text)).toEqual(['1 of 2 nodes serving', 'dead: h2'])
  }),
)

it.for([
  ['the replica', 'h2', 'announcing-passive', 'service-down'],
  ['the primary', 'h1', 'service-unknown', 'announcing-passive'],
] as const)('a replica with a floating IP knows whether %s is isolated', { tags: 'long' }, ([, name, shown, omitted]) =>
  inCluster({ nodes: 2, mode: 'floating-ip', services: ['web', 'db'], database: 'single-primary' }, async (cluster) => {
    cluster.drop(({ from }) => from === name)
    await cluster.pass(2 * LIMIT_MS)
    const codes = (await cluster.get<ClusterJson>('h2', 'cluster/status')).conditions!.map(({ code }) => code)
    expect(codes).toContain(shown)
    expect(codes).not.toContain(omitted)
  }),
)

describe('no alarm', () => {
  const flood = (gapMs: number, sourceOf: (i: number) => number) => async (cluster: Cluster) => {
    for (let i = 0; ; i++) {
      const tuple = { local: sourceOf(i), localPort: 2_000 + i, remote: parseIpv4(VIP), remotePort: 80 }
      cluster.node('h2').stack.sendToGateway(tcpFrame(tuple, { flags: TCP_SYN, sequence: i, ack: 0, data: NO_DATA }))
      await cluster.pass(gapMs)
    }
  }

  it.each<[string, (cluster: Cluster) => unknown]>([
    ['a SYN flood', flood(50, (i) => parseIpv4('198.18.0.0') + i)],
    ['a scanner', flood(1_000, () => parseIpv4('198.18.0.1'))],
    ['one blocked client', (cluster) => (visit(cluster, 1), cluster.drop((_hop, frame) => isTo(frame, '192.0.2.10')))],
    [
      'a new firewall rule that drops only the probes',
      (cluster) => (visit(cluster), cluster.drop(({ from }, frame) => from === 'h2' && isTo(frame, VIP))),
    ],
  ])('for %s', (_name, begin) =>
    inCluster({ nodes: 2 }, async (cluster) => {
      await cluster.pass(6_000)
      void begin(cluster)
      for (let second = 0; second < 25; second++) {
        await cluster.pass(1_000)
        expect(await alarms(cluster)).toBe('')
      }
    }),
  )

  it.each<[string, Setup, RegExp]>([
    [
      'a cloud without hairpinning',
      { mode: 'floating-ip', prepare: ({ site }) => (site.cloud.hasHairpin = false) },
      /hairpinning/u,
    ],
    [
      'an access list',
      { config: { services: [{ name: 'web', protocol: 'tcp', port: 80, allow: ['192.0.2.0/24'] }] } },
      /access list/u,
    ],
    ['a single node', { nodes: 1 }, /no peer/u],
  ])('with %s, where the address is unverified until a client comes', (_name, setup, why) =>
    inCluster({ nodes: 2, ...setup }, async (cluster) => {
      await cluster.pass(LIMIT_MS)
      const evidence = await cluster.post<EvidenceJson>('h1', 'evidence', {})
      expect(statesOf(evidence)).toEqual(['unverified', 'unverified'])
      expect(evidence.addresses[0]!.why).toMatch(why)
      expect(await alarms(cluster)).toBe('')
      await cluster.request()
      await cluster.pass(1_500)
      expect(statesOf((await cluster.status('h1')).evidence)).toEqual(['answering', 'answering'])
    }),
  )
})

it('a planned move of an idle floating IP leaves no warning in a cloud without hairpinning', { tags: 'long' }, () =>
  inCluster(
    { nodes: 2, mode: 'floating-ip', prepare: ({ site }) => (site.cloud.hasHairpin = false) },
    async (cluster) => {
      await cluster.request()
      await cluster.pass(45_000)
      await cluster.post('h1', 'drain', {})
      await cluster.pass(20_000)
      expect((await cluster.status('h2')).announces).toHaveLength(1)
      expect(await alarms(cluster, ['h2'])).toBe('')
    },
  ),
)

describe('probes', { tags: 'long' }, () => {
  function countSyns(cluster: Cluster): () => number {
    let count = 0
    cluster.site.world.topology.fabric.observer = (_hop, frame) => {
      if (isTo(frame, VIP) && frame[L4_AT + 13] === TCP_SYN) count++
    }
    return () => count
  }

  it('count as no client', () =>
    inCluster({ nodes: 2 }, async (cluster) => {
      const syns = countSyns(cluster)
      await cluster.pass(LIMIT_MS)
      expect(syns()).toBeGreaterThan(0)
      for (const name of cluster.names)
        expect(statesOf(await cluster.post(name, 'evidence', {}))).toEqual(['answering', 'answering'])
      expect((await cluster.status('h1')).counters).toEqual({ local: 0, redirected: 0, received: 0, dropped: 0 })
    }))

  it('follow up a request that got no answer, and notice the repair', () =>
    inCluster({ mode: 'node-ip', nodes: 4 }, async (cluster) => {
      // Silence is an outage only at an address that has answered before.
      for (const name of cluster.names) await cluster.post(name, 'evidence', {})
      const repair = closedPort(80)(cluster)
      await cluster.pass(LIMIT_MS)
      // Only two of the three peers probe h1 by themselves.
      const peers = ['h2', 'h3', 'h4']
      const reporters = async () => (await alarms(cluster, peers)).match(/h\d address-failing/gu)
      expect(await reporters()).toHaveLength(2)
      for (const name of peers) await cluster.post(name, 'evidence', {})
      await cluster.pass(10_000)
      expect(await reporters()).toHaveLength(3)
      repair()
      await cluster.pass(LIMIT_MS)
      expect(await alarms(cluster)).toBe('')
    }))

  it('average 16 in 5 s with 64 services', () => {
    const services = Array.from({ length: 64 }, (_, i) => ({ protocol: 'tcp', port: 1_000 + i, nodes: ['h2'] }))
    return inCluster({ nodes: 2, config: { services } }, async (cluster) => {
      const syns = countSyns(cluster)
      await cluster.pass(30_000)
      // The time may include one more round of eight.
      expect(Math.abs(syns() - 6 * 16)).toBeLessThanOrEqual(8)
    })
  })
})
