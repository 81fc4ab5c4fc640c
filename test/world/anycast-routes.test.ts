/** Which nodes announce an anycast VIP during faults. Each test lists every change, so a flap fails it. */
import { expect, it } from 'vitest'
import { inCluster, type Cluster } from './cluster.ts'

const ANYCAST = { mode: 'anycast' } as const

function routes(cluster: Cluster, ms: number): Promise<string[]> {
  return cluster.watch(ms, () =>
    cluster.names.filter((name) => cluster.node(name).stack.filters?.routes().length).join(' '),
  )
}

it.each([
  ['bpf', 10_000],
  ['tun', 3_000],
] as const)('a stalled %s node loses its route within %i ms, until it runs again', (datapath, withinMs) =>
  inCluster({ ...ANYCAST, datapath }, async (cluster) => {
    const resume = cluster.stall('h1')
    expect(await routes(cluster, withinMs - 1_100)).toEqual(['h1 h2 h3'])
    expect(await routes(cluster, 1_100)).toEqual(['h1 h2 h3', 'h2 h3'])
    resume()
    expect(await routes(cluster, 15_000)).toEqual(['h2 h3', 'h1 h2 h3'])
  }),
)

it('the last survivor keeps its route during a stall', () =>
  inCluster({ ...ANYCAST, nodes: 2 }, async (cluster) => {
    cluster.powerOff('h2')
    await cluster.pass(5_000)
    cluster.stall('h1')
    await cluster.pass(15_000)
    expect(await cluster.request()).toBe('h1')
  }))

it('a drained node without a server announces no route when it loses its peers', () =>
  inCluster(ANYCAST, async (cluster) => {
    await cluster.post('h3', 'drain')
    cluster.node('h3').kill('server')
    await cluster.pass(5_000)
    const heal = cluster.partition(['h3'])
    expect(await routes(cluster, 20_000)).toEqual(['h1 h2'])
    heal()
    expect(await routes(cluster, 10_000)).toEqual(['h1 h2'])
  }))

it('a node that has lost its peers announces its route only while it has a server', () =>
  inCluster({ ...ANYCAST, nodes: 2 }, async (cluster) => {
    const start = cluster.node('h2').kill('server')
    expect(await routes(cluster, 5_000)).toEqual(['h1 h2'])
    cluster.partition(['h2'])
    expect(await routes(cluster, 10_000)).toEqual(['h1 h2', 'h1'])
    start()
    expect(await routes(cluster, 10_000)).toEqual(['h1', 'h1 h2'])
  }))

it('all routes stay while a database has no primary, and while its primary is drained', () =>
  inCluster({ ...ANYCAST, services: ['db'] }, async (cluster) => {
    cluster.node('h1').isPrimary = false
    expect(await routes(cluster, 12_000)).toEqual(['h1 h2 h3'])
    cluster.node('h1').isPrimary = true
    await cluster.pass(5_000)
    await cluster.post('h1', 'drain', { force: true })
    expect(await routes(cluster, 5_000)).toEqual(['h1 h2 h3'])
  }))
