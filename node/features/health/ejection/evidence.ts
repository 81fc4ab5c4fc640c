/**
 * Compares the handshake results of one backend node with those of the other nodes (docs/design/ejection.md). Does no
 * I/O.
 *
 * There are two kinds of failure. A *confirmed* failure is a retransmitted SYN or a refusal, which shows that a real
 * client was waiting. A *silent* failure is a handshake that did not complete. It is weaker evidence, because
 * handshakes from spoofed SYNs never complete either.
 */
import { addCounts, NO_COUNTS, type Counts, type HandshakeHistory } from './handshake-history.ts'

/** Time allowed for a handshake before it counts as failed. */
export const ROUND_TRIP_MS = 300
/**
 * Earliest time at which a SYN retransmission is reported: the initial RTO of 1 s (RFC 6298) minus one reporting
 * interval.
 */
export const RETRANSMIT_MS = 900
/** Latest time at which the first SYN retransmission is reported. Older clients wait 3 s. */
const RETRANSMIT_MAX_MS = 3_500
/** Minimum number of flows needed to compute a completion rate. */
export const SAMPLE_MIN = 10
/** Minimum number of confirmed failures for an ejection. */
export const CONFIRMED_MIN = 4
/** Minimum duration of a failure streak with retransmitted SYNs before an ejection. */
const DROP_SPAN_MS = 600
/**
 * Minimum duration of a streak of refusals or unanswered handshakes before an ejection. It is longer than
 * `DROP_SPAN_MS`, because a normal server restart also causes these failures.
 */
const REFUSAL_SPAN_MS = 2_500
/** Minimum fraction of completed handshakes for `completesMost`. */
export const MOST = 0.75
/** Required significance: chance explains the difference with a probability below e^-9, about 1 in 8,000. */
const SIGNIFICANCE = 9
/**
 * A node that fails only some of its flows is ejected after this many consecutive bad periods, so that a short burst of
 * faulty clients does not cause an ejection.
 */
export const PARTIAL_PERIODS = 3
export const PARTIAL_PERIOD_MS = 2_000

/** A backend node's failed flows since its last completed handshake. */
export interface FailureStreak {
  /** Start of the first flow. */
  readonly sinceMs: number
  /** Flows with a retransmitted SYN that were not refused. */
  readonly dropped: number
  readonly refused: number
  /** Flows for which no reply was seen. */
  readonly silent: number
}

/** Summed handshake counts of the other backend nodes, used as the baseline for comparison. */
export interface Reference extends Counts {
  readonly backends: number
}

/**
 * Returns a backend node's failed flows since its last completed handshake, or undefined if there are none. Flows up to
 * `afterMs` are ignored.
 */
export function failureStreak(history: HandshakeHistory, afterMs: number, nowMs: number): FailureStreak | undefined {
  const sinceMs = history.first('started', Math.max(history.last('completed', nowMs), afterMs))
  const dueMs = nowMs - ROUND_TRIP_MS
  if (sinceMs > dueMs) return undefined
  const { started, retransmitted, replied, refused } = history.sum(sinceMs, dueMs)
  const retransmittable = retransmitted === 0 ? 0 : startedBeforeRetransmission(history, sinceMs, dueMs)
  return {
    sinceMs,
    dropped: Math.max(0, Math.min(retransmitted, retransmittable) - refused),
    refused: Math.min(refused, started),
    silent: Math.max(0, started - replied),
  }
}

/**
 * Counts the flows that started at the right time to have caused a reported SYN retransmission. The count caps the
 * number of confirmed failures. Without the cap, one client's retransmissions on a quiet site would be attributed to
 * earlier port scans.
 */
function startedBeforeRetransmission(history: HandshakeHistory, fromMs: number, toMs: number): number {
  let flows = 0
  for (let atMs = fromMs; atMs <= toMs - RETRANSMIT_MS; atMs = history.first('started', atMs)) {
    const { retransmitted } = history.sum(atMs, Math.min(toMs, atMs + RETRANSMIT_MAX_MS))
    flows += Math.min(history.sum(atMs, atMs).started, retransmitted)
  }
  return flows
}

export function confirmedFailures({ started, retransmitted, refused }: Counts): number {
  return Math.min(started, Math.max(retransmitted, refused))
}

/**
 * Computes the baseline: the summed handshake counts of the other nodes in the period. Nodes that completed no
 * handshake are excluded, because they may be broken too.
 */
export function referenceOf(others: readonly HandshakeHistory[], fromMs: number, toMs: number): Reference {
  const working = others.map((history) => history.sum(fromMs, toMs)).filter(({ completed }) => completed > 0)
  return { ...working.reduce((sum, counts) => addCounts(sum, counts), NO_COUNTS), backends: working.length }
}

/**
 * Whether most handshakes complete. Only in that case does an unanswered handshake indicate a faulty node. False during
 * a SYN flood.
 */
export function completesMost({ started, completed }: Counts): boolean {
  return completed > 0 && completed >= MOST * started
}

/**
 * Whether a node's failure streak justifies an ejection. The other nodes are compared only for the period between the
 * first and the last failed flow, because their later successes could just mean that a client-side problem has ended.
 */
export function isOutlier(
  history: HandshakeHistory,
  { sinceMs, dropped, refused, silent }: FailureStreak,
  others: readonly HandshakeHistory[],
  nowMs: number,
): boolean {
  const dueMs = nowMs - ROUND_TRIP_MS
  const lastStartMs = history.last('started', dueMs)
  const concurrent = referenceOf(others, sinceMs, lastStartMs)
  const isCalm = completesMost(concurrent)
  const othersFailed = confirmedFailures(referenceOf(others, sinceMs, nowMs))
  const isConfirmed = (failed: number, untilMs: number, spanMs: number): boolean => {
    if (failed < CONFIRMED_MIN || untilMs - sinceMs < spanMs) return false
    const { completed } = referenceOf(others, sinceMs, untilMs)
    return completed >= othersFailed && significance(failed, 0, othersFailed, completed) >= SIGNIFICANCE
  }
  // During a SYN flood the last flow is probably spoofed, so end the period at the last flow with a retransmitted SYN,
  // which came from a real client.
  const lastDropMs = isCalm ? lastStartMs : history.last('retransmitted', dueMs) - RETRANSMIT_MS
  if (isConfirmed(dropped, lastDropMs, DROP_SPAN_MS)) return true
  if (isConfirmed(refused, history.last('refused', nowMs), REFUSAL_SPAN_MS)) return true
  const { started, completed, backends } = concurrent
  return (
    isCalm &&
    lastStartMs - sinceMs >= REFUSAL_SPAN_MS &&
    // Cap the failures at the other nodes' average number of completed handshakes. That average estimates how many real
    // clients this node received, so spoofed SYNs cannot inflate the sample.
    Math.min(silent, completed / backends) >= SAMPLE_MIN &&
    significance(silent, 0, Math.max(0, started - completed), completed) >= SIGNIFICANCE
  )
}

/** Whether a backend node has failed at least half of its real clients in the period that ends at `toMs`. */
export function failsHalf(history: HandshakeHistory, toMs: number): boolean {
  const counts = history.sum(toMs - PARTIAL_PERIOD_MS, toMs)
  // A node that completes most handshakes in this period is not failing. Any retransmissions may belong to earlier
  // flows.
  if (completesMost(counts)) return false
  return confirmedFailures(counts) >= Math.max(CONFIRMED_MIN, counts.completed)
}

/**
 * Whether a backend node has consistently failed at least half of its real clients while the other nodes failed few.
 */
export function isPartialOutlier(
  history: HandshakeHistory,
  others: () => readonly HandshakeHistory[],
  nowMs: number,
): boolean {
  for (let period = 0; period < PARTIAL_PERIODS; period++) {
    const toMs = nowMs - period * PARTIAL_PERIOD_MS
    if (!failsHalf(history, toMs)) return false
    const own = history.sum(toMs - PARTIAL_PERIOD_MS, toMs)
    const reference = referenceOf(others(), toMs - PARTIAL_PERIOD_MS, toMs)
    const othersFailed = confirmedFailures(reference)
    if (reference.completed < 4 * othersFailed) return false
    if (own.completed * reference.started > MOST * reference.completed * own.started) return false
    if (significance(confirmedFailures(own), own.completed, othersFailed, reference.completed) < SIGNIFICANCE)
      return false
  }
  return true
}

/**
 * Log-likelihood ratio (half the G statistic) of a 2×2 table, against the hypothesis that both rows have the same
 * failure rate.
 */
function significance(failed: number, completed: number, othersFailed: number, othersCompleted: number): number {
  const entropy = (a: number, b: number): number => xLogX(a + b) - xLogX(a) - xLogX(b)
  const pooled = entropy(failed + othersFailed, completed + othersCompleted)
  return pooled - entropy(failed, completed) - entropy(othersFailed, othersCompleted)
}

function xLogX(x: number): number {
  return x > 0 ? x * Math.log(x) : 0
}
