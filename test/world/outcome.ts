/** Reduces a run to its verdict and to what it has cost the clients. `--out` writes one such object per line. */
import type { Attempt, History } from '../../lab/invariants/history.ts'
import { isDisturbed } from '../../lab/invariants/new-connections.ts'
import type { Run } from '../../lab/world/run.ts'
import { causeOf, failuresOf } from './report.ts'

export interface Outcome {
  verdict: 'passed' | 'known problems' | 'failed'
  errors: readonly string[]
  /** `cause` is the known problem that explains a violation. */
  violations: { invariant: string; atMs: number; text: string; cause: string | undefined }[]
  /** By address or role, from the first step on. */
  moves: Record<string, number>
  connections: number
  /** Including those that the fault excuses. */
  lostConnections: number
  failedConnects: number
  /** The longest time from a change to the end of the failed or delayed new connections that began before the next. */
  disruptionMs: number
  /** The same two figures for only the new connections that some node could have served. */
  servable: { failedConnects: number; disruptionMs: number }
  virtualMs: number
}

export function outcomeOf(run: Run): Outcome {
  const { history, errors, scheduler } = run.world
  const firstMs = Math.min(...run.steps.map(({ fromMs }) => fromMs))
  const moves = Map.groupBy(
    history.moves.filter(({ atMs }) => atMs >= firstMs),
    ({ subject }) => subject,
  )
  const passed = run.violations.length > 0 ? 'known problems' : 'passed'
  return {
    verdict: failuresOf(run).length > 0 ? 'failed' : passed,
    errors,
    violations: run.violations.map((one) => {
      return { invariant: one.invariant, atMs: Math.round(one.atMs), text: one.text, cause: causeOf(one, run) }
    }),
    moves: Object.fromEntries(moves.entries().map(([subject, { length }]) => [subject, length])),
    connections: history.connections.length + history.attempts.length,
    lostConnections: history.connections.filter(({ end }) => end !== undefined && end.how !== 'closed').length,
    ...costOf(history.attempts, history),
    servable: costOf(
      history.attempts.filter(({ isServable }) => isServable),
      history,
    ),
    virtualMs: Math.round(scheduler.now()),
  }
}

export function costOf(attempts: readonly Attempt[], { changes }: Pick<History, 'changes'>): Outcome['servable'] {
  const disruptionMs = attempts
    .filter(isDisturbed)
    .map(({ startedMs, endedMs }) => endedMs - (changes.findLast(({ atMs }) => atMs <= startedMs)?.atMs ?? startedMs))
    .reduce((longestMs, ms) => Math.max(longestMs, Math.round(ms)), 0)
  return { failedConnects: attempts.filter(({ backend }) => backend === undefined).length, disruptionMs }
}
