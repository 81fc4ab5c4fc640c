/** A floating VIP in a partition whose sides both reach the router. The VIP starts on h1. */
import { expect, it } from 'vitest'
import { ARP_REQUEST, parseArp } from '../../datapath/packet/arp.ts'
import { type Cluster, inCluster } from './cluster.ts'

const holders = (c: Cluster) => c.site.world.history.moves.map(({ to }) => to)

it.each<[string, number, (c: Cluster) => () => void]>([
  ['between two nodes', 2, (c) => c.partition(['h1'])],
  ['of the owner', 3, (c) => c.partition(['h1'])],
  ['of a standby', 3, (c) => c.partition(['h2'])],
  ['in which the owner still hears its peer', 2, (c) => c.drop(({ from, to }) => from === 'h1' && to === 'h2')],
])('a partition %s moves the VIP away and back', (_, nodes, cut) =>
  inCluster({ nodes }, async (c) => {
    await c.request()
    const heal = cut(c)
    await c.pass(40_000)
    heal()
    await c.pass(10_000)
    expect(holders(c)).toEqual(['h1', expect.any(String), 'h1'])
  }),
)

it.each([2, 3])('of %i nodes, the side whose servers recover in a partition keeps yielding', (nodes) =>
  inCluster({ nodes }, async (c) => {
    await c.request()
    const starts = c.names.slice(1).map((name) => c.node(name).kill('server'))
    await c.pass(15_000)
    c.partition(['h1'])
    await c.pass(15_000)
    for (const start of starts) start()
    await c.pass(30_000)
    expect(holders(c)).toEqual(['h1', expect.any(String), 'h1'])
  }),
)

it('a server that restarts in a partition does not make its side yield', () =>
  inCluster({ nodes: 2 }, async (c) => {
    await c.pass(10_000)
    c.partition(['h1'])
    await c.pass(5_000)
    const start = c.node('h2').kill('server')
    await c.pass(5_000)
    start()
    // h1 tries once a minute, and h2 takes the clients back.
    await c.within(70_000, () => holders(c).at(-1) === 'h1')
    await c.within(5_100, () => holders(c).at(-1) === 'h2')
  }))

it('a primary that is promoted in a partition gets the VIP', () =>
  inCluster({ nodes: 2, services: ['db'] }, async (c) => {
    c.partition(['h1'])
    await c.pass(20_000)
    expect(holders(c).at(-1)).toBe('h1')
    for (const name of c.names) c.node(name).isPrimary = name === 'h2'
    await c.within(15_000, () => holders(c).at(-1) === 'h2')
  }))

it('without failback, a second partition moves the VIP once too', () =>
  inCluster({ nodes: 2, config: { nopreempt: true } }, async (c) => {
    for (const name of c.names) {
      const heal = c.partition([name])
      await c.pass(20_000)
      heal()
      await c.pass(10_000)
    }
    expect(holders(c)).toEqual(['h1', 'h2', 'h1'])
  }))

it('a router that never asks again returns to the old owner after the new one has died', () =>
  inCluster({ nodes: 2 }, async (c) => {
    c.partition(['h1'])
    await c.pass(10_000)
    c.powerOff('h2')
    await c.pass(60_000)
    expect(holders(c)).toEqual(['h1', 'h2', 'h1'])
  }))

it('a router that has missed a failover learns of it within 5 s', () =>
  inCluster({}, async (c) => {
    const reconnect = c.drop(({ to }) => to === 'router')
    c.powerOff('h1')
    await c.pass(15_000)
    reconnect()
    await c.within(5_100, () => holders(c).length === 2)
  }))

/** Stops h1 as `dpr node stop` does. @returns a function that starts it again */
async function stop(c: Cluster): Promise<() => void> {
  const start = c.node('h1').hold('daemon')
  await c.post('h1', 'stop', { drainMs: 100 })
  await c.pass(5_000)
  return start
}

it('a stopped node that starts in a partition leaves the VIP to its peer, which expects no rival', () =>
  inCluster({ nodes: 2 }, async (c) => {
    const start = await stop(c)
    const heal = c.partition(['h1'])
    start()
    await c.pass(20_000)
    expect(await c.watch(20_000, () => holders(c).at(-1))).toEqual(['h2'])
    heal()
    await c.pass(10_000)
    expect(holders(c).at(-1)).toBe('h1')
  }))

it('a primary that has rejoined after a stop keeps the VIP if it reboots in a partition', () =>
  inCluster({ nodes: 2, services: ['web', 'db'] }, async (c) => {
    const start = await stop(c)
    start()
    await c.pass(15_000)
    const boot = c.powerOff('h1')
    c.partition(['h1'])
    await c.pass(5_000)
    boot()
    await c.pass(50_000)
    // h2 tries once a minute, and h1 takes the clients back.
    await c.within(30_000, () => holders(c).at(-1) === 'h2')
    await c.within(5_100, () => holders(c).at(-1) === 'h1')
  }))

it.each([
  ['isolate', 1, 'h1 h2 h1 h2'],
  ['powerOff', 4, 'h1 h2 h1 h2 h1 h2'],
] as const)('an owner that returns in a partition after %s yields after %i announcements', (fault, count, moves) =>
  inCluster({ nodes: 2 }, async (c) => {
    const repair = c[fault]('h1')
    await c.pass(5_000)
    c.partition(['h1'])
    repair()
    // h2 may be dead, so h1 must announce the VIP. The router's cache would hide how often it does.
    let announcements = 0
    c.drop(({ from, to }, frame) => {
      const arp = from === 'h1' && to === 'router' ? parseArp(frame) : undefined
      if (arp?.operation === ARP_REQUEST && arp.sender === arp.target) announcements++
      return false
    })
    await c.pass(30_000)
    expect([announcements, holders(c).join(' ')]).toEqual([count, moves])
  }),
)
