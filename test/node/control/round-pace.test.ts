import { expect, it } from 'vitest'
import type { DatapathActivity } from '../../../datapath/datapath.ts'
import type { RequestFigures } from '../../../gossip/types.ts'
import { RoundPace } from '../../../node/control/round-pace.ts'
import type { ClusterState } from '../../../node/state/cluster-state.ts'

it.each([
  ['requests', { requests: { inFlight: 5, rate: 50 } as RequestFigures }, [10, 2, 1]],
  ['flows', {}, [10, 10, 10]],
])('rounds of a busy node in seconds 0, 4 and 12 after a membership change, load source %s', (_, report, expected) => {
  const pace = new RoundPace()
  const membershipState = {} as ClusterState['membershipState']
  const seconds: number[] = []
  for (let nowMs = 0; nowMs < 13_000; nowMs += 100) {
    const due = pace.due(nowMs)
    expect(due).toBeDefined()
    pace.noteReport(report, { flowsStarted: nowMs, activeFlows: 5 } as DatapathActivity, nowMs)
    if (due !== 'round') continue
    pace.noteRound({ members: [], membershipState, nowMs })
    seconds.push(Math.floor(nowMs / 1_000))
  }
  expect([0, 4, 12].map((second) => seconds.filter((one) => one === second).length)).toEqual(expected)
})

/** Runs a node and a peer with the same traffic for 30 s, and counts the work that is due in the last 10 s. */
function run(flowsPerSecond: number, activeFlows: number, figures: Partial<RequestFigures> | undefined) {
  const requests = figures as RequestFigures
  const pace = new RoundPace()
  const members = [
    { self: false, status: 'alive', report: { load: activeFlows, requests }, record: { capacityFlows: 1 } },
  ] as unknown as ClusterState['members']
  const membershipState = {} as ClusterState['membershipState']
  const work = { round: 0, report: 0 }
  for (let nowMs = 0; nowMs < 30_000; nowMs += 100) {
    const due = pace.due(nowMs)
    if (due === undefined) continue
    const flowsStarted = Math.floor((flowsPerSecond * nowMs) / 1_000)
    pace.noteReport({ requests }, { flowsStarted, activeFlows, pathsVersion: 0 }, nowMs)
    if (due === 'round') pace.noteRound({ members, membershipState, nowMs })
    if (nowMs >= 20_000) work[due]++
  }
  return { work, isAtRest: pace.isAtRest(30_000) }
}

it.each([0.3, 3, 300])('the daemon does the same work with %d requests in flight', (inFlight) => {
  const { work } = run(20, Math.ceil(inFlight), { inFlight, rate: 20 })
  expect(work).toEqual({ round: 10, report: 40 })
})

it.each([
  ['without clients', 0, 0, { inFlight: 0, rate: 0 }, true],
  ['with idle connections', 0, 500, { inFlight: 0, rate: 0 }, true],
  ['with new connections', 2, 0, { inFlight: 0, rate: 0 }, false],
  ['with requests on open connections', 0, 5, { inFlight: 0.1, rate: 15 }, false],
  ['with a hung server', 0, 5, { inFlight: 5, rate: 0 }, false],
  ['with open connections whose requests are not measured', 0, 5, undefined, false],
])('whether a node is at rest %s', (_, flowsPerSecond, activeFlows, requests, expected) => {
  expect(run(flowsPerSecond, activeFlows, requests).isAtRest).toBe(expected)
})
