import { expect, it } from 'vitest'
import type { DatapathActivity } from '../../../datapath/datapath.ts'
import type { RequestFigures } from '../../../gossip/types.ts'
import { RoundPace } from '../../../node/control/round-pace.ts'
import type { ClusterState } from '../../../node/state/cluster-state.ts'

it.each([
  ['requests', { requests: { inFlight: 5 } as RequestFigures }, [10, 2, 1]],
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
