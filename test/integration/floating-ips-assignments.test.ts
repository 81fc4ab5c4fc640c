/** When a floating IP must stay where it is, and when the cluster adopts or repairs an assignment. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { FLOATING_IP, type CloudCluster } from './cloud-cluster.ts'
import { startDrain } from './floating-ip-scenarios.ts'
import { cloudCluster, Stopwatch, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'
import { eventually } from '../patience.ts'
import { untilEligible, untilSeen } from './hosts.ts'

/** Length of the partition. The simulation covers ten minutes; `PARTITION_S=600` does that here. */
const PARTITION_MS = 1_000 * Number(process.env['PARTITION_S'] ?? 35)
/** On a busy machine, a start can outlast the default lease, and the address then moves. */
const RESTART_LEASE_MS = 120_000

const destinations = ({ cloud }: CloudCluster) => cloud.network.moves.map(({ server }) => server)

describe.each([
  ['hetzner', 'bpf'],
  ['digitalocean', 'bpf'],
  ['aws', 'tun'],
] as const)('%s, %s datapath', (cloud, datapath) => {
  it('a restart or kill -9 of the receiver or of a backend node moves nothing and loses nothing', async () => {
    const cluster = await cloudCluster({ cloud, datapath, nodes: 3, restartLeaseMs: RESTART_LEASE_MS })
    const traffic = await Traffic.start(cluster)
    const stopwatch = new Stopwatch(cluster, traffic)
    for (const [host, signal] of [
      ['h1', 'SIGTERM'],
      ['h2', 'SIGTERM'],
      ['h1', 'SIGKILL'],
      ['h2', 'SIGKILL'],
    ] as const) {
      await cluster.lab.killDaemon(host, signal)
      await cluster.startDaemon(host)
      await untilEligible(cluster.lab)
      expect(await cluster.untilSettled(FLOATING_IP)).toBe('h1')
      await traffic.expectFlowing()
    }
    await traffic.finish()
    expect(destinations(cluster)).toEqual([])
    stopwatch.report({ stall: { ms: traffic.longestStallMs(stopwatch.startedMs) } })
  })
})

it.each(['hetzner', 'digitalocean', 'aws-second-address'] as const)(
  '%s: a manual reassignment to a member is adopted',
  async (cloud) => {
    const cluster = await cloudCluster({ cloud, nodes: 3 })
    const traffic = await Traffic.start(cluster)
    const stopwatch = new Stopwatch(cluster, traffic)
    await cluster.cloud.api.reassign(FLOATING_IP, 'h3')
    await untilMoveRequested(cluster)
    expect(await cluster.untilSettled(FLOATING_IP)).toBe('h3')
    await traffic.finish()
    expect(destinations(cluster)).toEqual(['h3'])
    stopwatch.report({ stall: { ms: traffic.longestStallMs(stopwatch.startedMs) } })
  },
)

// Until the node learns of the assignment, it takes the packets for traffic to its node IP, and resets open connections.
it('aws: a manual reassignment to a node whose anchor is its node IP is adopted', async () => {
  const cluster = await cloudCluster({ cloud: 'aws', nodes: 3 })
  await cluster.cloud.api.reassign(FLOATING_IP, 'h3')
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h3')
  await (await Traffic.start(cluster)).finish()
  expect(destinations(cluster)).toEqual(['h3'])
})

it('assigns a new address, repairs it after it was unassigned, and leaves other addresses alone', async () => {
  const otherAddresses = [{ address: '203.0.113.20', server: 'h1' }, { address: '203.0.113.21' }]
  const cluster = await cloudCluster({ cloud: 'hetzner', unassigned: true, otherAddresses })
  const { api, network } = cluster.cloud
  const first = await cluster.untilSettled(FLOATING_IP)
  expect(destinations(cluster)).toEqual([first])
  const traffic = await Traffic.start(cluster)

  await api.reassign(FLOATING_IP, undefined)
  await untilMoveRequested(cluster, 2)
  const second = await cluster.untilSettled(FLOATING_IP)
  await traffic.finish()
  expect(destinations(cluster)).toEqual([first, undefined, second])
  expect(network.moves.filter(({ address }) => address !== FLOATING_IP)).toEqual([])
  for (const { address, server } of otherAddresses) expect(api.assignmentOf(address)).toBe(server)
})

it.each(['hetzner', 'aws'] as const)('%s: a move that did not take effect is repeated', async (cloud) => {
  const cluster = await cloudCluster({ cloud })
  const { api } = cluster.cloud
  const traffic = await Traffic.start(cluster)
  const stopwatch = new Stopwatch(cluster, traffic)
  api.setFault('ineffective')
  await startDrain(cluster, 'h1')
  const move = await untilMoveRequested(cluster)
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h2')
  await traffic.finish()
  expect(destinations(cluster)).toEqual(['h2'])
  stopwatch.report({
    'repeated after': { ms: move.requestedMs - stopwatch.startedMs },
    stall: { ms: traffic.longestStallMs(stopwatch.startedMs) },
  })
})

// test/world/floating-ips.test.ts varies the cluster size and the sides.
it(
  'in a partition with the API reachable from both sides, the address moves at most once',
  { timeout: PARTITION_MS + 600_000 },
  async () => {
    const cluster = await cloudCluster({ cloud: 'hetzner', nodes: 2 })
    const { lab } = cluster
    const { network } = cluster.cloud
    await network.partition(['h1'])
    await untilSeen(lab, 'h1', 'h2', 'dead')
    await untilSeen(lab, 'h2', 'h1', 'dead')
    // This pause is the length of the fault.
    await sleep(PARTITION_MS)
    const isMoving = () => network.moves.some(({ finishedMs }) => finishedMs === undefined)
    await eventually('a move is in progress', isMoving, (is) => !is)
    expect(await lab.waitAnswers([FLOATING_IP], 120_000)).toBeUndefined()

    await network.partition([])
    await untilEligible(lab)
    await cluster.untilSettled(FLOATING_IP)
    await (await Traffic.start(cluster)).finish()
    expect(destinations(cluster).length, destinations(cluster).join(', ')).toBeLessThanOrEqual(1)
  },
)

it('spreads connections over all nodes with the policy of dpr init', async () => {
  const cluster = await cloudCluster({ cloud: 'hetzner', policy: 'above-average' })
  await (await Traffic.start(cluster)).finish()
})
