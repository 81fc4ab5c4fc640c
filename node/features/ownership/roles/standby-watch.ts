/**
 * Tells a standby, which answers the check of a single-primary service and fails it, from a dead server. Only a standby
 * can be promoted. No I/O.
 */
import { timeoutMsOf } from '../../../base/config/implied-check.ts'
import type { CheckResult } from '../../../host/checks/check-basics.ts'
import type { Health, Service } from '../../../state/services/service.ts'

/** A server may fail the check for this long after it has started without being a standby. */
const STARTUP_MS = 5_000

interface FamilyVerdict {
  health: Health
  /** The latest check result; undefined before the first one. */
  latest: CheckResult | undefined
}

export class StandbyWatch {
  isStandby: boolean
  #deadMs = -Infinity
  #answeredMs: number | undefined

  /** @param isStandby according to the previous daemon */
  constructor(isStandby: boolean) {
    this.isStandby = isStandby
  }

  /** @param verdicts one for each address family */
  update({ check }: Service, verdicts: readonly FamilyVerdict[], nowMs: number): void {
    if (verdicts.some(({ health }) => health === 'healthy')) {
      this.isStandby = false
      this.#deadMs = -Infinity
      return
    }
    if (check === undefined || verdicts.every(({ latest }) => latest === undefined || latest.outcome === 'unknown'))
      return
    const results = verdicts.flatMap(({ health, latest }) => (health === 'refused' ? [] : (latest ?? [])))
    if (results.some((result) => result.outcome === 'passed' || isDeclined(result))) {
      this.#answeredMs = nowMs
      this.isStandby ||= results.some(isDeclined) && nowMs - this.#deadMs >= STARTUP_MS
      return
    }
    this.#deadMs = nowMs
    this.#answeredMs ??= nowMs
    // A promotion may keep a server too busy for one check.
    if (results.length === 0 || nowMs - this.#answeredMs > check.intervalMs + timeoutMsOf(check)) this.isStandby = false
  }
}

function isDeclined(result: CheckResult): boolean {
  return result.outcome === 'failed' && !result.isTimeout && !result.isClosed
}
