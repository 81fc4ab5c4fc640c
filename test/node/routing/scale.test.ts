/** The work that a change causes with 1,000 services on 100 nodes, as counts. `dpr bench scale` measures the times. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import type { Member } from '../../../gossip/types.ts'
import { ScaleCluster } from '../../../lab/bench/control/scale-cluster.ts'
import { MAGLEV_SLOTS } from '../../../node/base/constants.ts'

const SIZE = { services: 1_000, nodes: 100 }

function workOf(cluster: ScaleCluster, change: () => void) {
  const { control, datapath } = cluster
  const counts = () => [control.published.routing.policyRuns, datapath.writtenBytes]
  const [[runs, bytes], { states }] = [counts(), control.clusterState.services]
  change()
  cluster.settle((round) => round())
  const derived = control.clusterState.services.states.filter((state, place) => state !== states[place]).length
  return { derived, runs: counts()[0]! - runs!, bytes: counts()[1]! - bytes! }
}

describe.each(['Local', 'Cluster', 'file'] as const)('with services of kind %s', (source) => {
  const cluster = new ScaleCluster({ ...SIZE, source })
  const { control, datapath } = cluster
  const tables = () => control.published.snapshot!.tables
  const tablesWith = (node: number) => tables().filter(({ refusing }) => !refusing?.includes(node)).length

  it('a round without changes computes and writes nothing', () => {
    expect(workOf(cluster, () => control.runRound())).toEqual({ derived: 0, runs: 0, bytes: 0 })
  })

  it('no service is punted, and none has a Maglev table', () => {
    expect(control.published.snapshot!.services).toHaveLength(SIZE.services)
    expect(tables()).toHaveLength(source === 'Cluster' ? 1 : SIZE.services)
    expect(datapath.puntedServices).toBe(0)
    expect(tables().filter(({ hashTable }) => hashTable.length === MAGLEV_SLOTS)).toEqual([])
  })

  it.each([
    ['dies', 7, () => ({ status: 'dead' as const })],
    ['drains', 8, ({ record }: Member) => ({ record: { ...record, draining: true } })],
  ])('a node that %s changes only the tables that contain it', (_, node, change) => {
    const { index } = control.clusterState.known[node]!
    const affected = tablesWith(index)
    const { derived, runs } = workOf(cluster, () => cluster.changeMember(node, change))
    expect(derived).toBe(0)
    // With the policy `above-average`, 16 more tables have their turn to follow the loads.
    expect(runs).toBeGreaterThanOrEqual(affected)
    expect(runs).toBeLessThanOrEqual(affected + (source === 'file' ? 16 : 0))
    expect(tables().filter(({ ring, hashTable }) => ring.includes(index) || hashTable.includes(index))).toEqual([])
    expect(datapath.puntedServices).toBe(0)
  })

  it('a new load report recomputes at most 16 tables a round, and none that ignore it', () => {
    const change = () => cluster.changeMember(9, ({ report }) => ({ report: { ...report, load: 0.5 } }))
    expect(workOf(cluster, change).runs).toBe({ Local: 0, Cluster: 1, file: 16 }[source])
  })
})

it('a changed endpoint takes one policy run, and under 64 KiB', () => {
  const cluster = new ScaleCluster({ ...SIZE, source: 'Local' })
  // The first change also brings the second buffer of the datapath up to date.
  cluster.moveEndpoint()
  for (let change = 0; change < 200; change++) {
    const { derived, runs, bytes } = workOf(cluster, () => cluster.moveEndpoint())
    expect([derived, runs]).toEqual([1, 1])
    expect(bytes).toBeGreaterThan(0)
    expect(bytes).toBeLessThan(64 * 1_024)
  }
})

it('10,000 services that are created and deleted leave less than 1 MiB behind', { tags: 'long' }, () => {
  setFlagsFromString('--expose-gc')
  const gc = runInNewContext('gc') as () => void
  const usedBytes = () => {
    gc()
    gc()
    const { heapUsed, arrayBuffers } = process.memoryUsage()
    return heapUsed + arrayBuffers
  }
  const cluster = new ScaleCluster({ ...SIZE, source: 'Local' })
  const replace = (rounds: number) => {
    for (let round = 0; round < rounds; round++) {
      cluster.replaceServices()
      // A WeakMap's table grows until the next full collection and stays that large, which is no leak.
      gc()
    }
  }
  // Compiled code and hash tables reach their final size first.
  replace(4)
  const before = usedBytes()
  replace(10)
  expect(usedBytes() - before).toBeLessThan(2 ** 20)
  expect(cluster.datapath.puntedServices).toBe(0)
})
