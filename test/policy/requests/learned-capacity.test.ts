import { describe, expect, it } from 'vitest'
import { Admission } from '../../../policy/requests/admission.ts'
import { CapacityLearner, type ReportingNode } from '../../../policy/requests/learned-capacity.ts'
import { liveTerms } from '../../../policy/requests/live-terms.ts'
import { RequestLoadEstimator } from '../../../policy/requests/request-load.ts'

/** A node that answers 100 requests a second. */
function node(responseMs: number, changes: Partial<ReportingNode> = {}, precision = 1e6): ReportingNode {
  const requests = { inFlight: responseMs / 10, rate: 100, responseMs, precision }
  return { inService: true, capacity: 1, flows: 50, requests, ...changes }
}

const learn = (nodes: ReportingNode[], learner = new CapacityLearner()) => learner.learn(nodes, 100)
const close = (values: number[]) => values.map((value) => expect.closeTo(value, 1))
const capacities = (...args: Parameters<typeof learn>) => learn(...args).nodes.map(({ capacity }) => capacity)

describe('learned capacity', () => {
  it('follows the response time and the configured capacity', () => {
    const nodes = [node(100), node(100), node(100), node(400), node(100, { capacity: 2 })]
    expect(capacities(nodes)).toEqual(close([1, 1, 1, 0.25, 2]))
  })

  it('gives little weight to few samples, so an unused node is tried again', () => {
    expect(capacities([node(100), node(100), node(4_000, {}, 0.01)])).toEqual(close([1, 1, 1]))
  })

  it.each([[[100, 1]], [[100, 100, 1]], [[100, 100, 1, 1]]])(
    'a node that fails fast looks like a healthy one: %j',
    (times) => {
      const { nodes } = learn(times.map((timeMs) => node(timeMs)))
      expect(nodes.map(({ load, capacity }) => load / capacity)).toEqual(close(times.map(() => 10)))
    },
  )

  it('a node that starts to fail half of its requests looks like a healthy one', () => {
    const learner = new CapacityLearner()
    learn([node(100), node(100), node(100)], learner)
    for (let i = 0; i < 6_000; i++) learn([node(100), node(100), node(50)], learner)
    expect(learn([node(100), node(100), node(50)], learner).nodes[2]).toMatchObject({ load: 10, capacity: 1 })
  })

  it.each([0.5, 10])(
    'a node that fails in %d ms after a run of cheap requests looks like a healthy one',
    (failureMs) => {
      const learner = new CapacityLearner()
      const run = (ticks: number, times: number[]) =>
        Array.from({ length: ticks }, () =>
          learn(
            times.map((timeMs) => node(timeMs)),
            learner,
          ),
        ).at(-1)!
      if (failureMs > 1) run(10, [100, 100, 100])
      run(40, [10, 10, 10])
      run(50, [100, 100, 100])
      expect(run(50, [100, 100, failureMs]).nodes[2]!.load).toBeGreaterThan(8.5)
    },
  )

  it('an idle node keeps a connection if it is small, but not if it is slow', () => {
    const keeps = (own: ReportingNode): boolean => {
      const idle = [own, node(100), node(100)].map((one) => ({
        ...one,
        requests: { ...one.requests!, inFlight: 0, rate: 0 },
      }))
      const facts = { self: 0, uncounted: 0, shareAtReport: () => 0, rttMs: () => 0 }
      const { terms, limits } = liveTerms(learn(idle), facts, { tolerance: 0.05, z: 1 })
      return 1 / terms[0]!.capacity <= limits.keepUpTo
    }
    expect([node(100, { capacity: 0.25 }), node(120), node(300)].map(keeps)).toEqual([true, true, false])
  })

  it('the only node that does not queue stays the reference', () => {
    const learner = new CapacityLearner()
    learn([node(100), node(100), node(100)], learner)
    for (let i = 0; i < 6_000; i++) learn([node(600), node(600), node(100)], learner)
    expect(capacities([node(600), node(600), node(100)], learner)).toEqual(close([1, 1, 6]))
  })

  it('the baseline response time follows a site that slows down on all nodes', () => {
    const learner = new CapacityLearner()
    learn([node(10), node(10), node(10)], learner)
    for (let i = 0; i < 6_000; i++) learn([node(100), node(100), node(1)], learner)
    expect(learn([node(100), node(100), node(1)], learner).usualMs).toBeGreaterThan(95)
  })

  it('estimates a node without request metrics from its flows, and excludes out-of-service nodes from the average', () => {
    const cluster = learn([node(100), node(100, { requests: undefined, flows: 100 }), node(900, { inService: false })])
    expect(cluster.nodes[1]).toMatchObject({ load: 20, capacity: 1 })
    expect(cluster.average).toBeCloseTo(15)
  })

  it('assumes the mean load of a node that reports neither requests nor flows', () => {
    const cluster = learn([node(100), node(300), node(100, { requests: undefined, flows: undefined })])
    expect(cluster.nodes[2]!.load).toBeCloseTo(20)
  })

  it.each([0, 1e-3, 4e6])('stays finite for any input: %d', (value) => {
    const odd = { inFlight: value, rate: value, responseMs: value, precision: value }
    for (const others of [[], [node(100)], [node(0, { inService: false })]]) {
      const { nodes, average } = learn([node(1, { requests: odd }), ...others])
      expect(
        [average, ...nodes.flatMap((one) => [one.load, one.capacity, one.responseMs])].every((one) =>
          Number.isFinite(one),
        ),
      ).toBe(true)
    }
  })
})

describe('admission control', () => {
  const limitOf = (admission: Admission, times: number[], refused: number, nowMs: number) => {
    const nodes = times.map((timeMs) => node(timeMs))
    return admission.limit(nodes, learn(nodes), 500, refused, nowMs)
  }

  it('starts only when every node exceeds the limit, then admits what a node completes within it', () => {
    expect(limitOf(new Admission(), [900, 900, 400], 0, 0)).toBe(Infinity)
    expect(limitOf(new Admission(), [900, 900, 900], 0, 0)).toBeCloseTo(51)
  })

  it('stays on while it refuses clients, and ends 2 s later', () => {
    const admission = new Admission()
    limitOf(admission, [900, 900], 0, 0)
    expect(limitOf(admission, [450, 450], 7, 5_000)).toBeCloseTo(51)
    expect(limitOf(admission, [450, 450], 7, 6_900)).toBeCloseTo(51)
    expect(limitOf(admission, [450, 450], 7, 7_100)).toBe(Infinity)
  })

  it('does not start without nodes in service, or on stale response times', () => {
    for (const nodes of [[node(900, { inService: false })], [node(900, {}, 1)]]) {
      const admission = new Admission()
      expect(admission.limit(nodes, learn(nodes), 500, 0, 0)).toBe(Infinity)
      expect(limitOf(admission, [100], 0, 100)).toBe(Infinity)
    }
  })

  it('a lull does not lower the limit at once', () => {
    const admission = new Admission()
    limitOf(admission, [900], 0, 0)
    const lull = [node(900, { requests: { inFlight: 0, rate: 10, responseMs: 900, precision: 50 } })]
    expect(admission.limit(lull, learn(lull), 500, 0, 3_000)).toBeGreaterThan(35)
  })

  it('is off without a limit', () => {
    expect(new Admission().limit([node(9_000)], learn([node(9_000)]), undefined, 0, 0)).toBe(Infinity)
  })
})

it('a report converges to the measured values, and its precision decays without responses', () => {
  const estimator = new RequestLoadEstimator()
  const after = (ticks: number, responses: number) =>
    Array.from({ length: ticks }, () =>
      estimator.add(
        { inFlight: responses, responses, timed: responses, sumMs: 80 * responses, sumSquares: 6_400 * responses },
        100,
      ),
    ).at(-1)!
  expect(Object.values(after(300, 10))).toEqual(close([10, 100, 80, 820.2]))
  expect(after(300, 0)).toMatchObject({ responseMs: 0, precision: 0 })
})
