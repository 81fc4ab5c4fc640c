/** What a starting node announces before it has met a peer. */
import { expect, it } from 'vitest'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

/** Starts h1. @returns for how long its daemon served before it announced an address */
async function silenceMs(c: Cluster, start: () => void): Promise<number> {
  start()
  await c.within(15_000, () => c.running.includes('h1') && c.node('h1').daemon!.isReady)
  const readyMs = c.nowMs
  while ((await c.status('h1')).announces.length === 0 && c.nowMs - readyMs < 150_000) await c.pass(500)
  return c.nowMs - readyMs
}

const blockGossip = (c: Cluster) => c.partition(['h1'], (frame) => hasPort(frame, GOSSIP_PORT))

const rows: [title: string, Setup, (c: Cluster) => unknown, fromS: number, toS: number][] = [
  ['its seed is behind a firewall', { mode: 'anycast' }, blockGossip, 115, 125],
  ['its seed has no daemon', {}, (c) => c.node('h2').hold('daemon'), 2, 4],
  ['its seed answers', { mode: 'anycast' }, () => undefined, 0, 2],
  ['its seed has no daemon', { mode: 'anycast' }, (c) => c.node('h2').hold('daemon'), 2, 4],
  ['its seed is off', { mode: 'anycast' }, (c) => c.isolate('h2'), 2, 4],
  ['it has no seed', { mode: 'anycast', config: { gossip: { mdns: false } } }, () => undefined, 0, 1],
]
rows.forEach(([title, setup, fault, fromS, toS], row) =>
  it(
    `a new node waits ${fromS} to ${toS} s if ${title} (${setup.mode ?? 'floating-vip'})`,
    row === 3 ? {} : { tags: 'long' },
    () => {
      let start: () => void
      const prepare = (c: Cluster) => ((start = c.node('h1').hold('daemon')), fault(c))
      return inCluster({ ...setup, nodes: 2, prepare }, async (c) => {
        const seconds = (await silenceMs(c, start)) / 1_000
        expect(seconds).toBeGreaterThanOrEqual(fromS)
        expect(seconds).toBeLessThanOrEqual(toS)
      })
    },
  ),
)

it('the last survivor of a power failure waits briefly, even behind a firewall', { tags: 'long' }, () =>
  inCluster({ mode: 'anycast', nodes: 2 }, async (c) => {
    await c.pass(20_000)
    const start = c.powerOff('h1')
    c.crash('h2')
    blockGossip(c)
    const seconds = (await silenceMs(c, start)) / 1_000
    expect(seconds).toBeGreaterThanOrEqual(2)
    expect(seconds).toBeLessThanOrEqual(4)
  }),
)

it('a restart without a peer withdraws no route', { tags: 'long' }, () =>
  inCluster({ mode: 'anycast', nodes: 2 }, async (c) => {
    c.powerOff('h2')
    await c.pass(10_000)
    const start = c.terminate('h1')
    await c.pass(6_500)
    start()
    expect(await c.watch(10_000, () => c.request())).toEqual(['h1'])
  }),
)
