/**
 * Computes every condition that this node can see without asking its peers, for the log, the events and the metric.
 * It does so with each status, and by itself soon after a change.
 */
import type { ConditionLog } from '../../base/conditions/condition-log.ts'
import type { ConditionJson } from '../../base/conditions/condition.ts'
import { conditionType } from '../../base/conditions/table.ts'
import { STARTUP_HOLD_MS } from '../../base/constants.ts'
import type { EventLog } from '../../base/event-log.ts'
import { isSameList } from '../../base/memo.ts'
import type { StatusJson } from '../../base/schema/control-api.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import type { ExitRequests } from '../../host/process/exits.ts'
import { conditionsOfNode } from '../../interfaces/status/cluster-conditions.ts'
import { ownView } from '../../interfaces/cluster-query/own-view.ts'

export const CONDITION_TICK_MS = 1_000
/** Some conditions begin or end only because time passes. After a change, the interval doubles up to this limit. */
const INTERVAL_MS_MAX = 10_000
/** Time in which a node that was isolated meets its other peers again, once it has met the first. */
const REJOIN_MS = 3_000

export interface ConditionWatchOptions {
  control: Pick<ControlPlane, 'clusterState'>
  /** Builds the status, and passes it to `follow`. */
  status: () => unknown
  conditionLog: ConditionLog
  eventLog: Pick<EventLog, 'last'>
  exits: Pick<ExitRequests, 'request'>
  nowMs: () => number
}

export class ConditionWatch {
  /** The result of the last `follow`. */
  conditions: ConditionJson[] = []
  readonly #options: ConditionWatchOptions
  #inputs: readonly unknown[] = []
  #changedMs = 0
  #followedMs = 0
  #servingSinceMs = Infinity
  #rejoinedMs = -Infinity

  constructor(options: ConditionWatchOptions) {
    this.#options = options
  }

  get #isStarting(): boolean {
    return this.#options.nowMs() - this.#servingSinceMs < STARTUP_HOLD_MS
  }

  /** Call it every `CONDITION_TICK_MS` while the daemon serves. */
  tick(): void {
    const { control, eventLog, status } = this.#options
    const { membershipState, services, pathsKey, ejections, isStale } = control.clusterState
    const inputs = [membershipState, services, pathsKey, ejections, isStale, this.#isStarting, eventLog.last]
    const nowMs = this.#options.nowMs()
    if (!isSameList(inputs, this.#inputs)) this.#changedMs = nowMs
    this.#inputs = inputs
    this.#servingSinceMs = Math.min(this.#servingSinceMs, nowMs)
    if (nowMs - this.#followedMs >= Math.min(this.#followedMs - this.#changedMs, INTERVAL_MS_MAX)) status()
  }

  /** @param conditions those that this node has raised */
  follow(status: StatusJson, conditions: ConditionJson[]): void {
    const { control, conditionLog, exits, nowMs } = this.#options
    const { clusterState } = control
    const cluster = ownView(clusterState, status, conditions)
    const wasIsolated = this.conditions.some(isIsolation)
    this.conditions = conditionsOfNode(cluster)
    this.#followedMs = nowMs()
    if (wasIsolated && !this.conditions.some(isIsolation)) this.#rejoinedMs = nowMs()
    const seesPeers = nowMs() - this.#rejoinedMs >= REJOIN_MS
    // A starting node has not met all peers, and the peers of an exiting node report what it leaves behind.
    if (this.#isStarting || exits.request !== undefined) return
    const unknown = new Set(this.conditions.flatMap(({ code, subject }) => (code === 'service-unknown' ? subject : [])))
    conditionLog.follow(this.conditions, ({ code, about, subject, reportedBy }) => {
      if (clusterState.isStale) return code === 'node-stalled'
      if (reportedBy !== undefined) return true
      // A node that runs logs its own state.
      if (about === 'node') {
        // An end is known at once.
        const isPending = !seesPeers && this.conditions.some((one) => one.code === code && one.subject === subject)
        return subject === status.name || (!isPending && conditionType(code)!.isLoggedByPeers === true)
      }
      // An outage has not ended when its clients give up.
      return about !== 'service' || code === 'service-unknown' || !unknown.has(subject)
    })
  }
}

function isIsolation({ code }: ConditionJson): boolean {
  return code === 'node-isolated'
}
