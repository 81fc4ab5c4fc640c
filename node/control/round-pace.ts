/**
 * Decides how often the control loop must follow the loads. With load source `requests`, the datapath counts requests
 * itself and the routing tables do not depend on the loads. Traffic is then *light* unless many flows start, so a server
 * that falls behind gives the daemon no more work. Otherwise every node must also have about one flow at most, so that
 * none is above its threshold. Pure.
 */
import { LIGHT_FLOWS_PER_SECOND } from '../../datapath/counters.ts'
import type { DatapathActivity } from '../../datapath/datapath.ts'
import type { LoadReport } from '../../gossip/types.ts'
import { LOAD_SAMPLE_MS } from '../base/constants.ts'
import type { ClusterState } from '../state/cluster-state.ts'

const LIGHT_FLOWS = 1.5
/** A node is at rest after this time without a new flow, and with less than one request a second. */
const REST_MS = 2_000
/** Intervals between rounds and between load reports while traffic is light. Gossip probes are no more frequent. */
const LIGHT_ROUND_MS = 10 * LOAD_SAMPLE_MS
const LIGHT_REPORT_MS = 1.5 * LOAD_SAMPLE_MS
/** After a membership change, flow syncs and slow starts have steps that should not wait for a second. */
const AFTERMATH_MS = 15_000
/** With load source `requests`, such a step may be late by this share of the time since the change. */
const AFTERMATH_SLACK = 0.1

export class RoundPace {
  #roundMs = -Infinity
  #reportMs = -Infinity
  #membershipState: object | undefined
  #changedMs = -Infinity
  #flowsMs = -Infinity
  #counted = { flowsStarted: 0, perSecond: 0, atMs: -Infinity }
  #workedMs = -Infinity
  #isLight = false
  #isNodeIdle = false
  #isClusterLight = false
  #hasRequests = false

  /** Notes a round, and the load reports that it used. */
  noteRound({ members, membershipState, nowMs }: Pick<ClusterState, 'members' | 'membershipState' | 'nowMs'>): void {
    if (membershipState !== this.#membershipState) this.#changedMs = nowMs
    this.#membershipState = membershipState
    this.#roundMs = nowMs
    this.#isClusterLight = members.every(
      ({ self, status, report, record }) =>
        self || status !== 'alive' || (report.requests?.inFlight ?? report.load * record.capacityFlows) < LIGHT_FLOWS,
    )
  }

  /** Notes this node's latest load report. */
  noteReport({ requests }: Pick<LoadReport, 'requests'>, activity: DatapathActivity, nowMs: number): void {
    const { flowsStarted, activeFlows } = activity
    // A round may follow a report at once, which leaves no time to count flows.
    if (nowMs - this.#counted.atMs >= LOAD_SAMPLE_MS / 2) {
      const perSecond = (1_000 * (flowsStarted - this.#counted.flowsStarted)) / (nowMs - this.#counted.atMs)
      this.#counted = { flowsStarted, perSecond, atMs: nowMs }
    }
    const { perSecond } = this.#counted
    const hasWork = requests ? Math.max(requests.rate, requests.inFlight) >= 1 : activeFlows >= LIGHT_FLOWS
    if (hasWork || perSecond > 0) this.#workedMs = nowMs
    this.#isLight =
      perSecond <= LIGHT_FLOWS_PER_SECOND && (requests !== undefined || (!hasWork && this.#isClusterLight))
    this.#isNodeIdle = perSecond === 0 && activeFlows === 0
    if (!this.#isNodeIdle) this.#flowsMs = nowMs
    this.#hasRequests = requests !== undefined
    this.#reportMs = nowMs
  }

  /** The loads of peers do not matter to a node that has no flows to place. */
  get isNodeIdle(): boolean {
    return this.#isNodeIdle
  }

  /** Whether the last membership change is no longer recent. */
  isStable(nowMs: number): boolean {
    return nowMs - this.#changedMs >= AFTERMATH_MS
  }

  /** Whether a burst of the daemon's own work would delay hardly any client. */
  isAtRest(nowMs: number): boolean {
    return nowMs - this.#workedMs >= REST_MS
  }

  hasRecentFlows(nowMs: number): boolean {
    return nowMs - this.#flowsMs < AFTERMATH_MS
  }

  isLight(nowMs: number): boolean {
    return this.#isNodeIdle || (this.#isLight && this.isStable(nowMs))
  }

  /** Returns the work that the loads need now. */
  due(nowMs: number): 'round' | 'report' | undefined {
    if (nowMs - this.#roundMs >= LIGHT_ROUND_MS) return 'round'
    if (this.isLight(nowMs)) return nowMs - this.#reportMs >= LIGHT_REPORT_MS ? 'report' : undefined
    const mayWait = nowMs - this.#roundMs < AFTERMATH_SLACK * (nowMs - this.#changedMs)
    return this.#hasRequests && mayWait ? 'report' : 'round'
  }
}
