/** A restarted node lists the members that its previous run saved, until peers confirm or replace them. */
import { expect, test } from 'vitest'
import { aliasAddressOf } from '../../../system/ip/alias-address.ts'
import type { OwnRecord } from '../../../gossip/types.ts'
import { VirtualCluster } from './virtual-cluster.ts'

const HOUR_MS = 3_600_000
const VIP = { homes: ['10.1.9.1'] }
const NODE_IP = {
  homes: [aliasAddressOf('10.1.0.3')],
  own: [{ address: '10.1.0.3', inner: aliasAddressOf('10.1.0.3') }],
}
const VOTER = { homes: [], configured: { 'hooks.failover': 'majority' } }

async function running(record: Partial<OwnRecord> = VIP, config = {}): Promise<VirtualCluster> {
  const cluster = await VirtualCluster.create(1, 3, config)
  cluster.startAcquainted()
  cluster.setRecord(2, record)
  cluster.run(1_000)
  return cluster
}

function restart(cluster: VirtualCluster, downMs: number, meanwhile = (): void => undefined): void {
  const pages = cluster.host(0).core.saved(cluster.nowMs)
  cluster.crash(0)
  meanwhile()
  const { core } = cluster.start(0, 100)
  for (const page of pages) core.restore(cluster.nowMs, page, downMs)
}

test('running peers are confirmed without having to refute anything', async () => {
  const cluster = await running()
  restart(cluster, 1_000)
  expect([1, 2].map((index) => cluster.view(0, index)?.status)).toEqual(['dead', 'dead'])
  cluster.connect(0, 1)
  expect(cluster.run(100, () => cluster.converged())).toBe(true)
  cluster.run(15_000)
  expect([1, 2].map((index) => cluster.host(index).core.counters.refutations)).toEqual([0, 0])
  expect(cluster.host(0).core.neighbours()).toHaveLength(2)
  cluster.crash(2)
  expect(cluster.run(3_000, () => cluster.allSee(2, 'dead'))).toBe(true)
})

test('a member that left in the meantime is listed as left', async () => {
  const cluster = await running()
  restart(cluster, 1_000, () => {
    cluster.leave(2)
    cluster.run(100)
    cluster.crash(2)
  })
  cluster.connect(0, 1)
  expect(cluster.run(1_000, () => cluster.allSee(2, 'left'))).toBe(true)
})

test('a member that no peer knows is gossiped as dead after a while, and can return', async () => {
  const cluster = await running()
  restart(cluster, 1_000, () => {
    cluster.crash(1)
    cluster.crash(2)
    cluster.start(1, 100)
  })
  cluster.connect(0, 1)
  cluster.run(9_000)
  expect(cluster.view(1, 2)).toBeUndefined()
  expect(cluster.run(2_000, () => cluster.allSee(2, 'dead'))).toBe(true)
  cluster.start(2, 100)
  cluster.connect(2, 1)
  expect(cluster.run(1_000, () => cluster.converged())).toBe(true)
})

test.each([
  { name: 'no address', record: { homes: [] }, hours: 0.9, isListed: true },
  { name: 'no address', record: { homes: [] }, hours: 1.1, isListed: false },
  { name: 'a node IP', record: NODE_IP, hours: 0.9, isListed: true },
  { name: 'a node IP', record: NODE_IP, hours: 1.1, isListed: false },
  { name: 'a VIP', record: VIP, hours: 23, isListed: true },
  { name: 'a VIP', record: VIP, hours: 25, isListed: false },
  { name: 'a vote', record: VOTER, hours: 2_000, isListed: true },
])('a member with $name after $hours hours of downtime is listed: $isListed', async ({ record, hours, isListed }) => {
  const cluster = await running(record)
  restart(cluster, hours * HOUR_MS, () => cluster.crash(2))
  expect(cluster.view(0, 2) !== undefined).toBe(isListed)
})

test('a dead voter never expires, and one that has left expires late', async () => {
  const cluster = await running(VOTER, { forgetAfterMs: 2_000, forgetQuietMs: 500 })
  cluster.setRecord(1, VOTER)
  cluster.leave(1)
  cluster.run(100)
  cluster.crash(1)
  cluster.crash(2)
  const statuses = () => [1, 2].map((index) => cluster.view(0, index)?.status)
  cluster.run(100_000)
  expect(statuses()).toEqual(['left', 'dead'])
  cluster.run(1_400_000)
  expect(statuses()).toEqual([undefined, 'dead'])
})
