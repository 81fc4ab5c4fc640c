/** How several entry nodes split long-lived connections, with and without load pushes. */
import { describe, expect, it } from 'vitest'
import { RULE_CONNECTIONS, RULE_REPORTS, RULE_REQUESTS } from '../../../../../datapath/requests/layout.generated.ts'
import { EntryNodes, type NodeSpec } from './entry-nodes.ts'

const SKEWED = [0, 1, 0, 0, 2, 0, 3, 0]
const times = <Item>(count: number, item: Item): Item[] => Array.from({ length: count }, () => item)
const ping = (responseMs: number): NodeSpec => ({ load: () => ({ responseMs, rate: 1, precision: 80 }) })
const calls = (responseMs: number, perSecond: number) => (connections: number) => ({
  responseMs,
  rate: perSecond * connections,
  precision: 3,
})
const short = (responseMs: number, rate: number): NodeSpec => ({
  load: () => ({
    responseMs,
    rate,
    inFlight: (rate * responseMs) / 1_000,
    precision: 8 * rate,
    persistence: 3 / (3 + rate),
  }),
})

describe.each([0, 40])('a burst with gaps of %i ms', (gapMs) => {
  it.each<[title: string, nodes: NodeSpec[], expected: number[]]>([
    ['on 2 nodes', times(2, {}), [8, 8]],
    ['on 4 nodes', times(4, {}), times(4, 16)],
    ['on 16 nodes', times(16, {}), times(16, 1)],
    ['of busy channels', times(4, { isBusy: true, load: calls(75, 20) }), times(4, 4)],
    ['with slow first responses', times(4, { isBusy: true }), times(4, 4)],
    ['beside short connections', times(4, short(0.5, 5)), times(4, 4)],
    ['follows the capacities', [1, 3, 2, 7].map((capacity) => ({ capacity })), [2, 6, 4, 14]],
    ['ignores noise', [ping(0.2), ping(9), { ...ping(1), rttMs: 3 }, {}], times(4, 4)],
  ])('%s', (_title, nodes, expected) => {
    const entries = SKEWED.filter((entry) => entry < nodes.length)
    expect(
      new EntryNodes(nodes).burst(
        expected.reduce((sum, count) => sum + count),
        gapMs,
        entries,
      ),
    ).toEqual(expected)
  })
})

it.each<[title: string, timesMs: number[], expected: number[]]>([
  ['four times slower gets far fewer', [600, 150, 150, 150], [2, 6, 6, 6]],
  ['slower only by chance gets as many', [200, 150, 170, 140], [5, 5, 5, 5]],
])('a node that is %s multiplexed channels, also in a burst', (_title, timesMs, expected) => {
  const specs = timesMs.map((responseMs) => ({
    isBusy: true,
    isMultiplexed: true,
    load: (connections: number) => ({ ...calls(responseMs, 4)(connections), precision: 80 }),
  }))
  const cluster = new EntryNodes(specs)
  for (const member of specs.keys()) cluster.add(member, 1)
  cluster.wait(2_000)
  expect(cluster.burst(16, 0, SKEWED)).toEqual(expected)
})

it('a burst stays in its region', () => {
  expect(new EntryNodes([{}, {}, { rttMs: 40 }]).burst(12, 2, [0, 0, 1])).toEqual([6, 6, 0])
})

it('a node that does not push gets its share', () => {
  expect(new EntryNodes([{}, {}, {}, { isPushing: false }]).burst(16, 2, [0])).toEqual(times(4, 4))
})

it('a node at the average keeps a connection, although a peer has fewer', () => {
  const cluster = new EntryNodes(times(3, {}))
  for (const [member, count] of [2, 4, 0].entries()) cluster.add(member, count)
  expect(cluster.burst(2, 0, [0])).toEqual([3, 4, 1])
})

it.each([0, 1])('a pool avoids a hung server as soon as the load reports show it (entry node %i)', (entry) => {
  const cluster = new EntryNodes([{ isBusy: true }, ping(1), ping(1)])
  expect(cluster.burst(24, 60, [entry])[0]).toBeLessThanOrEqual(3)
})

it('load reports repair a lost push', () => {
  const cluster = new EntryNodes(times(2, {}))
  cluster.nodes[0]!.pushes.store(1, { open: 5 })
  cluster.wait(3_000)
  expect(cluster.burst(4, 0, [0])).toEqual([2, 2])
})

it('a node whose pushes are lost attracts nothing once its load report has arrived', () => {
  const cluster = new EntryNodes(times(3, {}))
  cluster.burst(3, 0, [0])
  cluster.nodes[2]!.choice.addOpened(2, 4)
  cluster.wait(400)
  expect(cluster.burst(8, 0, [0, 1])).toEqual([5, 5, 5])
})

it('a newer load report with more requests supersedes a push', () => {
  const cluster = new EntryNodes(times(3, short(100, 20)))
  const { pushes, choice } = cluster.nodes[0]!
  pushes.store(1, { live: 0 })
  pushes.store(2, { live: 2 })
  cluster.wait(400)
  expect([choice.fresh.rule, choice.fresh.stamp(1), choice.fresh.stamp(2)]).toEqual([RULE_REQUESTS, 0, 1])
})

it.each<[title: string, nodes: NodeSpec[], rule: number]>([
  ['an idle service', times(3, {}), RULE_CONNECTIONS],
  ['small busy servers', times(3, short(60, 15)), RULE_REQUESTS],
  ['no peer that pushes', [{}, { isPushing: false }], RULE_REPORTS],
  ['many short requests', times(3, short(5, 500)), RULE_REPORTS],
  ['a slow node', [ping(5), ping(5), ping(90)], RULE_REPORTS],
  ['a hung node', [{}, {}, { load: () => ({ inFlight: 2, connections: 2 }) }], RULE_REPORTS],
  ['a node far below its share', [{}, { load: () => ({ connections: 50 }) }], RULE_REPORTS],
  ['browsers', times(3, { load: () => ({ inFlight: 0.5, rate: 10, connections: 6 }) }), RULE_REPORTS],
  ['a busy region beside another', [short(60, 15), short(60, 15), { rttMs: 40 }], RULE_REPORTS],
])('the rule for %s', (_title, nodes, rule) => {
  expect(new EntryNodes(nodes).nodes[0]!.choice.fresh.rule).toBe(rule)
})

describe.each([false, true])('a node without clients gets its share of 28 channels (pushes: %s)', (isPushing) => {
  it.each<[title: string, node: NodeSpec]>([
    ['with short calls, 1 ms away', { isBusy: true, rttMs: 1, load: calls(5, 20) }],
    ['that open between calls', { load: (count) => ({ ...calls(100, 3)(count), inFlight: 0.3 * count }) }],
  ])('%s', (_title, node) => {
    const fourth = new EntryNodes(times(4, { ...node, isPushing })).burst(28, 400, [0, 1, 2])[3]
    expect(fourth).toBeGreaterThanOrEqual(isPushing ? 7 : 5)
  })
})
