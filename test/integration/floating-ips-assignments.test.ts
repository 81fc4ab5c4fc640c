/**
 * When a floating IP must stay where it is, and when the cluster adopts or repairs an assignment.
 * test/world/floating-ips.test.ts has partitions and moves that do not take effect.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { DEFAULTS } from '../../node/base/config/keys.ts'
import { FLOATING_IP, type CloudCluster } from './cloud-cluster.ts'
import { cloudCluster, Traffic, untilMoveRequested } from './floating-ip-traffic.ts'
import { untilEligible } from './hosts.ts'

/** On a busy machine, a start can outlast the default lease, and the address then moves. */
const RESTART_LEASE_MS = 120_000

const destinations = ({ cloud }: CloudCluster) => cloud.network.moves.map(({ server }) => server)

/** Restarts the receiver with both signals, and then the other node. Nothing may move, and no connection may end. */
async function restartDaemons(cluster: CloudCluster, traffic: Traffic, backendSignal: NodeJS.Signals): Promise<void> {
  for (const [host, signal] of [
    ['h1', 'SIGTERM'],
    ['h1', 'SIGKILL'],
    ['h2', backendSignal],
  ] as const) {
    await cluster.lab.killDaemon(host, signal)
    await cluster.startDaemon(host)
    await untilEligible(cluster.lab)
    expect(await cluster.untilSettled(FLOATING_IP)).toBe('h1')
    await traffic.expectFlowing()
  }
  expect(destinations(cluster)).toEqual([])
}

async function reassignByHand(cluster: CloudCluster): Promise<void> {
  await cluster.cloud.api.reassign(FLOATING_IP, 'h2')
  await untilMoveRequested(cluster)
  expect(await cluster.untilSettled(FLOATING_IP)).toBe('h2')
}

it('digitalocean: restarts move nothing, a manual reassignment is adopted, and no connection is lost', async () => {
  const cluster = await cloudCluster({ cloud: 'digitalocean', datapath: 'bpf', restartLeaseMs: RESTART_LEASE_MS })
  const traffic = await Traffic.start(cluster)
  await restartDaemons(cluster, traffic, 'SIGTERM')
  await reassignByHand(cluster)
  await traffic.finish()
  expect(destinations(cluster)).toEqual(['h2'])
})

it('aws, TUN datapath: restarts move nothing and lose nothing, and a manual reassignment is adopted', async () => {
  const cluster = await cloudCluster({ cloud: 'aws', datapath: 'tun', restartLeaseMs: RESTART_LEASE_MS })
  const traffic = await Traffic.start(cluster)
  await restartDaemons(cluster, traffic, 'SIGKILL')
  // Until h2 learns of the assignment, it takes the packets for traffic to its node IP, and resets open connections.
  await traffic.finish()
  await reassignByHand(cluster)
  await (await Traffic.start(cluster)).finish()
  expect(destinations(cluster)).toEqual(['h2'])
})

// `Traffic.start` also checks that the policy of `dpr init` spreads connections over all nodes.
it('assigns a new address, repairs it after it was unassigned, and leaves other addresses alone', async () => {
  const otherAddresses = [{ address: '203.0.113.20', server: 'h1' }, { address: '203.0.113.21' }]
  const cluster = await cloudCluster({ cloud: 'hetzner', unassigned: true, otherAddresses, policy: 'above-average' })
  const { api, network } = cluster.cloud
  const first = await cluster.untilSettled(FLOATING_IP)
  expect(destinations(cluster)).toEqual([first])
  // A node in slow start may get none of so few connections.
  await sleep(DEFAULTS.policy.slowStartMs)
  const traffic = await Traffic.start(cluster)

  await api.reassign(FLOATING_IP, undefined)
  await untilMoveRequested(cluster, 2)
  const second = await cluster.untilSettled(FLOATING_IP)
  await traffic.finish()
  expect(destinations(cluster)).toEqual([first, undefined, second])
  expect(network.moves.filter(({ address }) => address !== FLOATING_IP)).toEqual([])
  for (const { address, server } of otherAddresses) expect(api.assignmentOf(address)).toBe(server)
})
