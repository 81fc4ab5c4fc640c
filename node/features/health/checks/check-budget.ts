/**
 * Fits a node's health checks into a budget of CPU time, by stretching their intervals (docs/design/check-cost.md). The
 * costs are constants, not measurements, so an overloaded host gets the same schedule as an idle one. Pure.
 */
import type { CheckResult, CheckSpec } from '../../../host/checks/check-basics.ts'
import { schemeOf } from '../../../host/checks/web-check.ts'

/** CPU time per second for the regular runs of all checks. */
export const BUDGET_MS = 70
/** CPU time for the runs that a stretched check makes ahead of its interval: per second, and at most at once. */
export const RESERVE = { msPerSecond: 10, msMax: 4_000 }
/** CPU time of the runs that one tick starts. Further runs wait for the next tick. */
export const TICK_BUDGET_MS = 30
/** CPU time of the runs that start in one turn of the event loop. Failures, and their log lines, multiply it. */
export const TURN_BUDGET_MS = 4
/** Checks that select a role may exceed `BUDGET_MS` up to this, because a late result means a second primary. */
const ROLES_BUDGET_MS = 250

/** The daemon's CPU time for one run among many, ms. A failure adds a probe from outside, or polls until the timeout. */
export const COST_MS = { halfOpen: 0.12, exchange: 0.5, http: 1.2, tls: 6, program: 2, failure: 0.4 }

export interface BudgetedCheck {
  readonly spec: CheckSpec
  readonly target: { readonly port: number }
  /** Whether the result decides which node is the primary, the active node or a backup. */
  readonly hasRoles: boolean
  /** The outcome that the next run will probably have. */
  expected: CheckResult['outcome']
}

export function costMsOf({ spec, target, expected }: BudgetedCheck): number {
  const kind = expected === 'refused' ? 'halfOpen' : kindOf(spec, spec.port ?? target.port)
  return COST_MS[kind] + (expected === 'passed' ? 0 : COST_MS.failure)
}

function kindOf(spec: CheckSpec, port: number): keyof typeof COST_MS {
  const { type, sendHex, expectHex } = spec
  if (type === 'program') return 'program'
  if (type === 'web' || type === 'http' || type === 'https') return schemeOf(spec, port) === 'https' ? 'tls' : 'http'
  return type === 'tcp' && (sendHex ?? expectHex) === undefined ? 'halfOpen' : 'exchange'
}

/**
 * Returns the factor by which each check's interval is stretched. The checks with roles take their part first, and
 * leave the others at least half of the budget. Those are grouped by kind, and by whether they are written or implied.
 * The groups share the rest by max-min fairness, so a few checks keep their intervals beside a thousand of another kind.
 */
export function stretchFactors(checks: readonly BudgetedCheck[]): number[] {
  const groups = new Map<string, { demandMs: number; factor: number }>()
  const roles = { demandMs: 0, factor: 1 }
  const groupOfEach = checks.map((check) => {
    const { spec, target, hasRoles } = check
    const key = `${kindOf(spec, spec.port ?? target.port)} ${spec.implied === undefined}`
    const group = hasRoles ? roles : groups.getOrInsertComputed(key, () => ({ demandMs: 0, factor: 1 }))
    group.demandMs += (costMsOf(check) * 1_000) / spec.intervalMs
    return group
  })
  roles.factor = factorOf(roles.demandMs, ROLES_BUDGET_MS)
  let leftMs = Math.max(BUDGET_MS / 2, BUDGET_MS - roles.demandMs)
  for (const [place, group] of [...groups.values()].toSorted((a, b) => a.demandMs - b.demandMs).entries()) {
    group.factor = factorOf(group.demandMs, leftMs / (groups.size - place))
    leftMs -= group.demandMs / group.factor
  }
  return groupOfEach.map(({ factor }) => factor)
}

/** Rounds up to a tenth, so that the intervals do not change with every result. */
function factorOf(demandMs: number, shareMs: number): number {
  return Math.max(1, Math.ceil((10 * demandMs) / shareMs - 1e-6) / 10)
}
