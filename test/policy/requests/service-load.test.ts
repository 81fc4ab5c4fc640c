import { expect, it } from 'vitest'
import { emptyReading } from '../../../datapath/requests/service-counters.ts'
import { Admission } from '../../../policy/requests/admission.ts'
import { CapacityLearner } from '../../../policy/requests/learned-capacity.ts'
import { RequestLoadEstimator, type RequestSample } from '../../../policy/requests/request-load.ts'
import { type FlowSample, ServiceLoadEstimator } from '../../../policy/requests/service-load.ts'

const IDLE = { inFlight: 0, responses: 0, timed: 0, sumMs: 0, sumSquares: 0 }

/** Returns a function that repeats a sample of 100 ms. */
function estimating() {
  const estimator = new ServiceLoadEstimator()
  return (times: number, flows: Partial<FlowSample>, requests: Partial<RequestSample> = {}) =>
    Array.from({ length: times }, () =>
      estimator.add({ ...IDLE, ...requests }, { ...emptyReading(), ...flows }, 100),
    ).at(-1)!
}

it('new connections count at once, and the flow table corrects closes that the meter has missed', () => {
  const after = estimating()
  expect(after(1, { opened: 30 }).connections).toBeGreaterThan(25)
  expect(after(50, { connections: 30 }).connections).toBeCloseTo(30, 1)
  expect(after(50, { connections: 4 }).connections).toBeCloseTo(4, 1)
})

it('only many brief connections lower the persistence', () => {
  expect(estimating()(200, { brief: 0.1 }).persistence).toBeGreaterThan(0.7)
  expect(estimating()(200, { brief: 10 }).persistence).toBeLessThan(0.05)
  expect(estimating()(200, { brief: 10, longLived: 90 }).persistence).toBeCloseTo(0.9, 1)
})

it('waits for late responses are load', () => {
  const load = estimating()(200, { late: 1, lateMs: 500 }, { responses: 1, timed: 1, sumMs: 2, sumSquares: 4 })
  expect([load.inFlight, load.responseMs]).toEqual([expect.closeTo(5, 1), expect.closeTo(251, 0)])
})

it("a multiplexed service's few samples include the head start, and show a slow node for a long time", () => {
  const nodes = [1_500, 150, 150].map((waitMs) => {
    const after = estimating()
    const [busy, sample] = [
      { inFlight: 4, responses: 2, overlapped: 2 },
      { timed: 1, sumMs: 100, sumSquares: 100 ** 2 },
    ]
    for (let channel = 0; channel < 4; channel++) after(1, { lateMs: waitMs - 100 }, { ...busy, ...sample })
    return { inService: true, capacity: 1, flows: 4, requests: after(100, {}, busy) }
  })
  expect(nodes.map(({ requests }) => Math.round(requests.responseMs))).toEqual([1_500, 150, 150])
  expect(new CapacityLearner().learn(nodes, 100).nodes[0]!.capacity).toBeLessThan(0.4)
})

it('abandoned requests are remembered until the node has answered many others', () => {
  const after = estimating()
  after(1, { unanswered: 10 })
  expect(after(50, {}).stalled).toBeGreaterThan(7)
  expect(after(50, {}, { responses: 20 }).stalled).toBeLessThan(0.1)
})

it.each([
  [0, true],
  [45, false],
])('with %i of 50 responses on multiplexed flows, admission control trusts the others: %s', (overlapped, isOn) => {
  const sample = { inFlight: 9, responses: 50, overlapped, timed: 5, sumMs: 5 * 900, sumSquares: 5 * 900 ** 2 }
  const nodes = [{ inService: true, capacity: 1, flows: 9, requests: new RequestLoadEstimator().add(sample, 100) }]
  expect(Number.isFinite(new Admission().limit(nodes, new CapacityLearner().learn(nodes, 100), 500, 0, 0))).toBe(isOn)
})

it('the load of a pool ends when the pool closes', () => {
  const after = estimating()
  expect(after(100, { connections: 15 }, { inFlight: 6, responses: 8 }).inFlight).toBeCloseTo(6)
  expect(after(1, { connections: 15, closed: 15 })).toMatchObject({
    inFlight: expect.closeTo(0),
    rate: expect.closeTo(0),
  })
})
