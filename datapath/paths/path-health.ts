/**
 * Health state machine for one path to one peer. No I/O: it takes probe events and the current time.
 *
 *              a reply
 *   unknown ───────────────▶ up ◀──────────────┐
 *      │                     │                 │ 2 consecutive replies; doubled each time
 *      │ 3 consecutive       │ 3 consecutive   │ the path fails again within a minute
 *      │ timeouts            │ timeouts        │
 *      └───────────▶ down ◀──┴─────────────────┘
 *
 * A healthy path is probed once per second, or less often if no flows are redirected. A timeout triggers the next probe
 * immediately. A failure of a path in use is therefore detected within 1.1 + 3 × 0.5 s, and a peer that stalls for less
 * than 1.5 s stays up.
 *
 * The probe of a suspect path can have several steps, one per origin. Only the reply to the last step counts.
 */
import { AS_NODE, type ProbeOrigin } from '../snapshot.ts'
import { PATH_DOWN, PATH_UNKNOWN, PATH_UP } from './path-states.ts'

/** Probe timeout. Networks that are suitable for a cluster have shorter round-trip times. */
export const PROBE_TIMEOUT_MS = 500
export const MISSES_MAX = 3
/** A path in use is probed more often than this. */
const PAUSE_MS = 1_150
const ANSWERS_TO_RISE = 2
const ANSWERS_TO_RISE_MAX = 16
const FLAP_MS = 60_000
/** Probe interval while a path is recovering. */
const CONFIRM_MS = 500
/** Number of recent probes for which late replies are still accepted, about one second's worth. A power of two. */
const OUTSTANDING = 4
/** Weight of a new sample in the smoothed RTT (RFC 6298, 2.3). */
const RTT_WEIGHT = 1 / 8
/**
 * Weight with which a sample above the minimum RTT raises that minimum. The sample is first capped at twice the
 * minimum.
 */
const LEAST_RTT_WEIGHT = 1 / 32

export class PathHealth {
  state = PATH_UNKNOWN
  /** Smoothed RTT in ms; 0 before the first reply. */
  rttMs = 0
  /** Minimum RTT in ms, which excludes queueing and scheduling delays. It falls immediately and rises slowly. */
  leastRttMs = 0
  lastAnswerMs = 0
  /** Time of the first reply since the last timeout. */
  answeringSinceMs = 0
  /** When the first probe of the latest series of timeouts was sent. */
  lostSinceMs = 0
  /** When the next probe is due. */
  nextMs: number
  /** The origin at which the last two probes stopped although their first step had passed; else `AS_NODE`. */
  filtered: ProbeOrigin = AS_NODE

  /** The step that the last probe has reached, and the step at which the one before timed out. */
  #step: ProbeOrigin = AS_NODE
  #lostStep: ProbeOrigin = AS_NODE
  /** Sequence number of the last probe that has reached each step. */
  readonly #reached = [0, 0, 0]
  /** When the latest step of each recent probe was sent, and when the last probe began. */
  readonly #sentMs = new Float64Array(OUTSTANDING)
  #lastSentMs = 0
  #sequence = 0
  #answered = 0
  #isWaiting = false
  #misses = 0
  #answersInRow = 0
  #answersToRise = ANSWERS_TO_RISE
  #upSinceMs = -Infinity
  #wasUp = false

  constructor(nowMs: number) {
    this.nextMs = nowMs
  }

  /** Whether the path is suspect: it is not up, or its last probe timed out. */
  get isSuspect(): boolean {
    return this.state !== PATH_UP || this.#misses > 0
  }

  /** Whether the path is still up, but the first probe after a pause has timed out. It may have failed long ago. */
  get isOverdue(): boolean {
    return this.state === PATH_UP && this.lostSinceMs - this.lastAnswerMs > PAUSE_MS
  }

  /** Time of the next event: the next probe, or the timeout of the last probe. */
  get dueMs(): number {
    return this.#isWaiting ? Math.min(this.#lastSentMs + PROBE_TIMEOUT_MS, this.nextMs) : this.nextMs
  }

  /** Counts the last probe as lost if it has timed out. */
  giveUp(nowMs: number): void {
    if (!this.#isWaiting || nowMs - this.#lastSentMs < PROBE_TIMEOUT_MS) return
    this.#isWaiting = false
    this.#answersInRow = 0
    this.filtered = this.#step === this.#lostStep ? this.#step : AS_NODE
    this.#lostStep = this.#step
    if (this.#misses++ === 0) this.lostSinceMs = this.#lastSentMs
    if (this.#misses >= MISSES_MAX && this.state !== PATH_DOWN) {
      this.state = PATH_DOWN
      const fellSoon = this.#wasUp && nowMs - this.#upSinceMs < FLAP_MS
      this.#answersToRise = fellSoon ? Math.min(2 * this.#answersToRise, ANSWERS_TO_RISE_MAX) : ANSWERS_TO_RISE
    }
    if (this.state !== PATH_DOWN) this.nextMs = nowMs
  }

  /** Records a sent probe and schedules the next one after `intervalMs`. @returns its sequence number, starting at 1 */
  sent(nowMs: number, intervalMs: number): number {
    this.#sequence++
    this.#sentMs[this.#sequence % OUTSTANDING] = this.#lastSentMs = nowMs
    this.#isWaiting = true
    this.#step = AS_NODE
    this.nextMs = nowMs + intervalMs
    return this.#sequence
  }

  /** Records that a probe continues with a further step. @returns false if the reply was stale or replayed */
  continued(sequence: number, step: ProbeOrigin, nowMs: number): boolean {
    if (!this.#isOutstanding(sequence) || sequence <= this.#reached[step]!) return false
    this.#reached[step] = sequence
    this.#sentMs[sequence % OUTSTANDING] = nowMs
    if (sequence === this.#sequence) this.#step = step
    return true
  }

  /** Records the reply to a probe's last step. @returns false if the reply is stale or replayed */
  answered(sequence: number, nowMs: number): boolean {
    if (!this.#isOutstanding(sequence)) return false
    this.filtered = this.#lostStep = AS_NODE
    const rttMs = nowMs - this.#sentMs[sequence % OUTSTANDING]!
    this.rttMs = this.rttMs === 0 ? rttMs : this.rttMs + RTT_WEIGHT * (rttMs - this.rttMs)
    const leastMs = this.leastRttMs || rttMs
    this.leastRttMs = Math.min(rttMs, leastMs + LEAST_RTT_WEIGHT * (Math.min(rttMs, 2 * leastMs) - leastMs))
    this.lastAnswerMs = nowMs
    this.#answered = sequence
    this.#isWaiting = false
    this.#misses = 0
    if (this.#answersInRow++ === 0) this.answeringSinceMs = nowMs
    if (this.state === PATH_UP) return true
    if (!this.#wasUp || this.#answersInRow >= this.#answersToRise) {
      this.state = PATH_UP
      this.#wasUp = true
      this.#upSinceMs = nowMs
    } else {
      this.nextMs = Math.min(this.nextMs, nowMs + CONFIRM_MS)
    }
    return true
  }

  /** Schedules the next probe as soon as possible, but at least `CONFIRM_MS` after the previous one. */
  hurry(nowMs: number): void {
    this.nextMs = Math.min(this.nextMs, Math.max(nowMs, this.#lastSentMs + CONFIRM_MS))
  }

  /** Schedules the next probe no later than `byMs`. */
  hasten(byMs: number): void {
    this.nextMs = Math.min(this.nextMs, byMs)
  }

  #isOutstanding(sequence: number): boolean {
    return sequence > this.#answered && sequence <= this.#sequence && sequence > this.#sequence - OUTSTANDING
  }
}
