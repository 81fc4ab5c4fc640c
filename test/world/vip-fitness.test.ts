/** A VIP goes to a node that can serve it, and stays there. It starts on h1. */
import { describe, expect, it } from 'vitest'
import { isIpv4 } from '../../lab/world/network/frames.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const TWO_NICS = { nodes: 2, layout: 'two-nics' } as const
const holders = (c: Cluster) =>
  c.site.world.history.moves.flatMap(({ subject, to }) => (subject === '10.1.0.101' ? to : []))
const deadPort = (c: Cluster, name = 'h1') =>
  c.drop(({ from, to, via }) => via !== 'private' && [from, to].includes(name))
const backends = async (c: Cluster) =>
  new Set(await Promise.all([0, 1, 2, 3, 4, 5].map((i) => c.request(undefined, i))))

describe('an owner that clients cannot reach', () => {
  it.each<[string, Setup, (c: Cluster) => () => void]>([
    ['a dead public port', TWO_NICS, deadPort],
    ['a port that only receives', TWO_NICS, (c) => c.drop(({ from, via }) => via !== 'private' && from === 'h1')],
    ['a port that only sends', TWO_NICS, (c) => c.drop(({ to, via }) => via !== 'private' && to === 'h1')],
    ['a lost router', { nodes: 2 }, (c) => c.drop(({ from, to }) => from === 'h1' && to === 'router')],
  ])('is replaced within 4 s of %s, until the repair', (_, setup, cut) =>
    inCluster(setup, async (c) => {
      const repair = cut(c)
      await c.pass(4_000)
      expect(holders(c)).toEqual(['h1', 'h2'])
      expect(await backends(c)).toEqual(new Set(['h2']))
      await c.pass(20_000)
      expect(await c.warnings(['h1'])).toMatch(/router 10.1.0.254 does not answer on eth0/u)
      repair()
      await c.pass(4_000)
      expect(holders(c)).toEqual(['h1', 'h2'])
      await c.pass(8_000)
      expect(holders(c)).toEqual(['h1', 'h2', 'h1'])
      expect(await c.warnings()).toBe('')
    }),
  )

  it('waits twice as long for the failback after each fault', { tags: ['long'] }, () =>
    inCluster(TWO_NICS, async (c) => {
      for (const delayMs of [5_000, 10_000, 20_000]) {
        const repair = deadPort(c)
        await c.pass(5_000)
        repair()
        expect(await c.within(delayMs + 2_000, () => holders(c).at(-1) === 'h1')).toBeGreaterThan(delayMs - 200)
      }
    }),
  )

  it.each(['h1', 'h2'])('does not get the VIP back when %s restarts', { tags: ['long'] }, (name) =>
    inCluster(TWO_NICS, async (c) => {
      deadPort(c)
      await c.pass(5_000)
      const start = c.terminate(name)
      await c.pass(1_000)
      start()
      await c.pass(15_000)
      expect((await c.events('claimed', ['h1'])).length).toBe(name === 'h1' ? 0 : 1)
      expect(await backends(c)).toEqual(new Set(['h2']))
    }),
  )

  it('does not take the VIP back after a crash, although it still reaches its peer', () =>
    inCluster({ nodes: 2 }, async (c) => {
      c.drop(({ from, to }) => from === 'h1' && to === 'router')
      await c.pass(6_000)
      c.crash('h1')()
      await c.pass(12_000)
      expect(await c.events('claimed', ['h1'])).toEqual([])
    }))

  it('is replaced even by a drained node', () =>
    inCluster(TWO_NICS, async (c) => {
      await c.post('h2', 'drain')
      deadPort(c)
      await c.pass(10_000)
      expect(holders(c)).toEqual(['h1', 'h2'])
      expect(await backends(c)).toEqual(new Set(['h2']))
    }))
})

describe('nothing moves', { tags: ['long'] }, () => {
  it('while the router fails again and again', () =>
    inCluster({ ...TWO_NICS, nodes: 3 }, async (c) => {
      for (const ms of [1_700, 2_300, 2_900, 8_000]) {
        const repair = c.isolate('router')
        await c.pass(ms)
        repair()
        await c.pass(3_300)
      }
      expect(await c.events('claimed')).toHaveLength(1)
    }))

  it('to a node that restarts during an outage of the router', () =>
    inCluster({}, async (c) => {
      c.isolate('router')
      await c.pass(6_000)
      c.crash('h3')()
      await c.pass(12_000)
      expect(await c.events('claimed')).toHaveLength(1)
    }))

  it('and all nodes keep serving while the router ignores all ARP requests', () =>
    inCluster({}, async (c) => {
      await backends(c)
      c.drop(({ from }, frame) => from === 'router' && !isIpv4(frame))
      for (let i = 0; i < 20; i++) await Promise.all([backends(c), c.pass(500)])
      expect(await backends(c)).toEqual(new Set(c.names))
      expect(await c.events('claimed')).toHaveLength(1)
    }))

  it('to a standby with a dead port, not even in a drain', () =>
    inCluster(TWO_NICS, async (c) => {
      deadPort(c, 'h2')
      await c.pass(6_000)
      expect(await backends(c)).toEqual(new Set(['h1']))
      await c.post('h1', 'drain')
      await c.pass(10_000)
      expect(await c.events('claimed')).toHaveLength(1)
      expect(await backends(c)).toEqual(new Set(['h1']))
    }))

  it('from an owner that serves clients, although the router ignores its ARP requests', () =>
    inCluster(TWO_NICS, (c) =>
      c.withTraffic(async () => {
        const repair = c.drop(({ from, to }, frame) => from === 'router' && to === 'h1' && !isIpv4(frame))
        await c.pass(10_000)
        repair()
        expect(holders(c)).toEqual(['h1'])
      }),
    ))

  it('to a drained node without a server that loses its peers', () =>
    inCluster({}, async (c) => {
      await c.post('h3', 'drain')
      c.node('h3').kill('server')
      await c.pass(4_000)
      c.partition(['h3'])
      await c.pass(15_000)
      expect(holders(c)).toEqual(['h1'])
    }))
})

it('an owner without a path to the only backend node is replaced', () =>
  inCluster({}, async (c) => {
    for (const name of ['h1', 'h2']) c.node(name).kill('server')
    await c.pass(4_000)
    expect(holders(c)).toEqual(['h1'])
    c.drop(({ from, to }) => [from, to].includes('h1') && [from, to].includes('h3'))
    await c.pass(12_000)
    expect(await backends(c)).toEqual(new Set(['h3']))
    await c.pass(20_000)
    expect(holders(c)).toHaveLength(2)
  }))

it('a preferred owner leaves its VIP to the only backend node, whose claim it cannot verify', { tags: ['long'] }, () =>
  inCluster({}, async (c) => {
    for (const name of ['h1', 'h2']) c.node(name).kill('server')
    await c.post('h2', 'drain')
    c.drop(({ from, to }) => [from, to].includes('h1') && [from, to].includes('h3'))
    await c.pass(12_000)
    expect(await c.watch(20_000, () => holders(c).join())).toEqual([expect.stringMatching(/h3$/u)])
    expect(await c.events('claim-doubted')).toEqual([])
  }),
)
