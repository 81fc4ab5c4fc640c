/** What a daemon without traffic does in a minute, also while a fault lasts. */
import { expect, it } from 'vitest'
import { firstInCi } from '../long.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { failover, succession } from './vip-observer.ts'

const NODE_IP: Setup = { mode: 'node-ip' }
const isTunneled = (frame: Uint8Array): boolean => frame[12] === 8 && frame[13] === 0 && frame[23] === 4

/** Counts the control loop rounds and all events of a daemon: timers, messages and check results. */
async function minuteOf(cluster: Cluster, name: string): Promise<{ rounds: number; events: number }> {
  const { process } = cluster.node(name).daemon!
  const post = process.post.bind(process)
  const before = await cluster.status(name)
  let events = 0
  process.post = (task, ms) =>
    post(() => {
      events++
      task()
    }, ms)
  await cluster.pass(60_000)
  return { events, rounds: (await cluster.status(name)).picture - before.picture }
}

firstInCi(3).each<[string, Setup, (cluster: Cluster) => unknown, number, number]>([
  ['no fault', NODE_IP, () => undefined, 70, 1_900],
  ['a dead host', NODE_IP, (cluster) => cluster.powerOff('h3'), 70, 1_900],
  ['a dead host, floating VIP', {}, (cluster) => cluster.powerOff('h3'), 70, 1_900],
  ['a dead anycast host, which is still probed', { mode: 'anycast' }, (cluster) => cluster.powerOff('h3'), 130, 2_450],
  ['a dead daemon', NODE_IP, (cluster) => cluster.crash('h3'), 95, 1_900],
  ['the only peer is dead', { nodes: 2 }, (cluster) => cluster.powerOff('h2'), 70, 1_500],
  ['a member has left', NODE_IP, (cluster) => cluster.terminate('h3'), 95, 1_900],
  ['a failed path', NODE_IP, (cluster) => cluster.partition(['h3'], isTunneled), 70, 1_900],
  ['drained', {}, (cluster) => cluster.post('h1', 'drain'), 70, 1_900],
  ['a failing check', NODE_IP, (cluster) => cluster.node('h1').kill('server'), 70, 1_900],
])('%s', (_title, setup, fault, roundsMax, eventsMax) =>
  inCluster({ load: 'requests', policy: 'above-average', ...setup }, async (cluster) => {
    await fault(cluster)
    await cluster.pass(25_000)
    const { rounds, events } = await minuteOf(cluster, 'h1')
    expect(rounds).toBeLessThanOrEqual(roundsMax)
    expect(events).toBeLessThanOrEqual(eventsMax)
  }),
)

it('a quiet daemon sees a lost carrier within 100 ms, and a stall of 0.85 s but none of 0.55 s', () =>
  inCluster({ nodes: 2 }, async (cluster) => {
    const { entries } = cluster.site.world.timeline
    const changes = () => entries.filter(({ text }) => text.includes('network interfaces changed')).length
    for (let phase = 0; phase < 4; phase++) {
      await cluster.pass(20_080)
      const before = changes()
      const plug = cluster.unplug('h2')
      await cluster.pass(105)
      expect(changes()).toBe(before + 1)
      plug()
    }
    await cluster.pass(20_000)
    for (const stallMs of [550, 550, 550, 550, 850]) {
      const resume = cluster.stall('h1')
      await cluster.pass(stallMs)
      resume()
      await cluster.pass(20_050)
      expect(await cluster.events('unsure', ['h1'])).toHaveLength(stallMs > 600 ? 2 : 0)
    }
  }))

firstInCi().each(['powerOff', 'isolate'] as const)(
  '%s moves an idle VIP within 1.6 s, later than any unnoticed stall',
  (fault) =>
    inCluster({}, async (cluster) => {
      await cluster.pass(30_000)
      cluster[fault]('h1')
      expect((await succession(cluster, 850)).filter((name) => name !== 'h1')).toEqual([])
      await failover(cluster, 750)
    }),
)
