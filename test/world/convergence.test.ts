/** The convergence signal in simulated clusters: it comes, nothing changes after it, and it names what is pending. */
import { describe, expect, it } from 'vitest'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import type { ConvergenceJson } from '../../node/base/schema/convergence-api.ts'
import { firstInCi } from '../long.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'

const SETTLE_MS_MAX = 40_000
/** Longer than a restart lease. */
const QUIET_MS = 12_000

function ask(cluster: Cluster, name = 'h3'): Promise<ConvergenceJson> {
  return cluster.get(name, 'cluster/convergence')
}

/** The members, owners, paths, health and roles that each running node shows. */
function views(cluster: Cluster): Promise<unknown[]> {
  return Promise.all(
    cluster.running.map(async (node) => {
      const [status, peers] = await Promise.all([cluster.status(node), cluster.get<PeerJson[]>(node, 'peers')])
      return {
        owners: status.addresses.map((one) => [one.announcer, one.epoch, one.anycast, one.floatingIp?.receiver]),
        paths: status.paths.map(({ name, mode, open }) => [name, mode, open]),
        peers: peers.map((one) => [one.status, one.eligible, one.services.map(({ health, role }) => [health, role])]),
      }
    }),
  )
}

/** Waits for the signal, and expects that nothing changes afterwards. @returns everything that was pending */
async function expectSettling(cluster: Cluster, nodesMin: number): Promise<string> {
  const seen = new Set<string>()
  for (const endMs = cluster.nowMs + SETTLE_MS_MAX; ; await cluster.pass(50)) {
    const found = await ask(cluster).catch(() => undefined)
    if (found?.settled === true && found.nodes.length >= nodesMin) break
    for (const { node, why } of found?.pending ?? []) seen.add(`${node}: ${why}`)
    expect(cluster.nowMs, JSON.stringify(found)).toBeLessThan(endMs)
  }
  const atSignal = await views(cluster)
  for (let ms = 0; ms < QUIET_MS; ms += 1_000) {
    await cluster.pass(1_000)
    expect(await views(cluster)).toEqual(atSignal)
  }
  expect(await ask(cluster)).toMatchObject({ settled: true, pending: [], unverified: [] })
  return [...seen].join('\n')
}

const SITES: [string, Setup][] = [
  ['floating VIPs', {}],
  ['VIPs that a hook moves', { hooks: true, moves: { moveMs: 1_000 } }],
  ['two segments and the TUN datapath', { layout: 'two-segments', datapath: 'tun' }],
  ['node IPs', { mode: 'node-ip' }],
  ['anycast', { mode: 'anycast' }],
  ['floating IPs', { mode: 'floating-ip', confirmsEarly: true }],
  ['an active-passive service', { services: ['web', 'db'], database: 'active-passive' }],
]

describe.each(SITES)('with %s, nothing changes after the signal', (title, setup) => {
  const options = title === SITES[0]![0] ? {} : { tags: 'long' }

  firstInCi().each(['powerOff', 'crash', 'terminate'] as const)('after %s and the return of a node', options, (fault) =>
    inCluster(setup, async (cluster) => {
      const end = cluster[fault]('h1')
      await expectSettling(cluster, 2)
      expect((await ask(cluster)).nodes).toEqual(['h2', 'h3'])
      end()
      await expectSettling(cluster, 3)
    }),
  )

  it('after a drain, an undrain and a restart of all daemons', options, () =>
    inCluster(setup, async (cluster) => {
      for (const action of ['drain', 'undrain']) {
        await cluster.post('h1', action)
        await expectSettling(cluster, 3)
      }
      for (const name of cluster.names) cluster.terminate(name)()
      await expectSettling(cluster, 1)
      expect((await ask(cluster)).nodes).toEqual(cluster.names)
    }),
  )
})

it('a new node is pending until it meets a seed', () => {
  let reconnect: () => void
  return inCluster({ prepare: (cluster) => (reconnect = cluster.partition(['h3'])) }, async (cluster) => {
    await cluster.pass(QUIET_MS)
    const why: unknown = expect.stringContaining('no response from the seeds 10.')
    expect((await ask(cluster)).pending).toContainEqual({ node: 'h3', about: 'members', why })
    reconnect()
    await expectSettling(cluster, 1)
  })
})

it('a VIP is pending while its announce hook times out', () =>
  inCluster({ hooks: true, moves: { moveMs: 5_000 } }, async (cluster) => {
    cluster.powerOff('h1')
    expect(await cluster.watch(20_000, async () => (await ask(cluster)).settled)).toEqual([false])
    expect((await ask(cluster)).pending).toContainEqual(expect.objectContaining({ about: 'owners' }))
  }))

it('a health check is pending from its first failure, and then settles as unhealthy', () =>
  inCluster({}, async (cluster) => {
    cluster.node('h2').kill('server')
    await cluster.within(SETTLE_MS_MAX, async () => (await cluster.status('h2')).checks.some(({ why }) => why !== null))
    expect(await expectSettling(cluster, 3)).toContain('h2: waiting for more health check results of web')
  }))

// A refutation changes only the incarnation, which causes no membership event on a node without the suspicion.
firstInCi().each([400, 1_200])('a cluster that is polled settles after gossip was blocked for %i ms', (ms) =>
  inCluster({ nodes: 5 }, async (cluster) => {
    await ask(cluster)
    const heal = cluster.partition(['h2'], (frame) => hasPort(frame, GOSSIP_PORT))
    await cluster.pass(ms)
    heal()
    await expectSettling(cluster, 5)
  }),
)

const isIpv4WithoutTcp = (frame: Uint8Array): boolean => frame[13] === 0 && frame[23] !== 6

// The last lost probe times out after the fault has ended, and only then closes the path.
it.each([1_300, 1_600, 1_900])(
  'nothing changes after the signal if probes were lost for %i ms',
  { tags: 'long' },
  (ms) =>
    inCluster({ mode: 'node-ip' }, async (cluster) => {
      const heal = cluster.partition(['h2'], isIpv4WithoutTcp)
      await cluster.pass(ms)
      heal()
      await expectSettling(cluster, 3)
    }),
)

it('a failed path settles', () =>
  inCluster({}, async (cluster) => {
    cluster.partition(['h2'], isIpv4WithoutTcp)
    await cluster.within(SETTLE_MS_MAX, async () => (await cluster.status('h2')).paths.every(({ open }) => !open))
    expect(await expectSettling(cluster, 3)).toContain('h2: probing the path to h1, h3')
  }))

it('a cluster settles under traffic', { tags: 'long' }, () =>
  inCluster({ policy: 'above-average', datapath: 'tun' }, (cluster) =>
    cluster.withTraffic(() => expectSettling(cluster, 3)),
  ),
)
