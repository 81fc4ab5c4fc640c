/** Invariant 2: new connections succeed, within the times of guarantees.ts. */
import { CONNECTS_PER_S, SERVED_WITHIN_MS } from './guarantees.ts'
import { type Attempt, byTarget, type History } from './history.ts'
import type { Violation } from './invariants.ts'

/** A slower attempt has lost a SYN. */
const PROMPT_MS = 900
/** The round trips to a provider's API that precede a move. */
const API_CALLS_MS = 500

export function isDisturbed({ backend, startedMs, endedMs }: Attempt): boolean {
  return backend === undefined || endedMs - startedMs > PROMPT_MS
}

/** However faults overlap, new connections succeed if a node could serve them and DPR can send them there. */
export function* unservedTargets(history: History): Generator<Violation> {
  for (const attempts of byTarget(history.attempts)) {
    const { service, target } = attempts[0]!
    const limitMs = SERVED_WITHIN_MS + (history.extraMs.get(target) ?? 0)
    for (const { atMs, toMs } of history.periods()) {
      const due = attempts.filter((one) => one.isServable && one.startedMs >= atMs + limitMs && one.endedMs <= toMs)
      const failed = due.filter(({ backend }) => backend === undefined)
      if (failed.length === 0) continue
      const text = `${failed.length} of ${due.length} connections to ${service} at ${target} failed, over ${limitMs / 1_000} s after the last change`
      yield { invariant: 'new connections succeed', fromMs: atMs, atMs: failed[0]!.startedMs, text, service, target }
    }
  }
}

/** After a single fault has begun or ended, they succeed at the first try within the guaranteed time. */
export function* lateRecoveries(history: History): Generator<Violation> {
  const { guaranteeOf, untilMs } = history.single ?? {}
  for (const attempts of byTarget(history.attempts)) {
    const { service, target } = attempts[0]!
    const guarantee = guaranteeOf?.(service)
    if (guarantee?.servedWithinMs === undefined) continue
    const providerMs = history.extraMs.has(target) ? history.extraMs.get(target)! + API_CALLS_MS : 0
    const limitMs = guarantee.servedWithinMs + providerMs
    for (const { atMs: fromMs, toMs } of history.periods().filter(({ atMs }) => atMs < untilMs!)) {
      const last = attempts
        .filter(({ startedMs }) => startedMs >= fromMs + limitMs && startedMs + PROMPT_MS < toMs)
        .findLast((one) => one.isServable && isDisturbed(one))
      if (last === undefined) continue
      const [afterS, limitS] = [((last.startedMs - fromMs) / 1_000).toFixed(1), limitMs / 1_000]
      const text = `a connection to ${service} at ${target} ${last.backend ? 'was delayed' : 'failed'} ${afterS} s after the change; the guarantee is ${limitS} s`
      yield { invariant: 'new connections succeed', fromMs, atMs: last.startedMs, text, service, target }
    }
  }
}

/** A single fault stays within its budget of failed connects. Those that no node could serve do not count. */
export function* excessFailures({ single, attempts, extraMs }: History): Generator<Violation> {
  if (single === undefined) return
  const failed = attempts.filter((one) => !one.backend && one.isServable && one.endedMs < single.untilMs)
  for (const [service, some] of Map.groupBy(failed, (one) => one.service)) {
    const { failedConnects } = single.guaranteeOf(service)
    // Planned work must hide the provider's delay.
    const providerMs = failedConnects === 0 ? 0 : Math.max(...some.map(({ target }) => extraMs.get(target) ?? 0))
    const budget = failedConnects + Math.ceil((CONNECTS_PER_S * providerMs) / 1_000)
    if (some.length <= budget) continue
    const text = `${some.length} connections to ${service} failed; the budget is ${budget}`
    yield { invariant: 'few connects fail', fromMs: some[0]!.startedMs, atMs: some.at(-1)!.endedMs, text, service }
  }
}
