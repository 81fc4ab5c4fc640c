/**
 * Whether one way to one member is open. Pure: what was sent, what came back and the time in, a state out.
 *
 *              an answer
 *   unknown ───────────────▶ up ◀──────────────┐
 *      │                     │                 │ 2 answers in a row; twice as many
 *      │ 3 missing in a row  │ 3 missing       │ each time that it falls again within a minute
 *      └───────────▶ down ◀──┘ in a row ───────┘
 *
 * While all is well one probe a second leaves, or fewer where no flow uses the ways; a miss is followed at once by the next. So a
 * way in use that breaks is found out after 1.1 + 3 × 0.5 s at most, and a member that stood still for less than 1.5 s keeps it.
 */
import { PATH_DOWN, PATH_UNKNOWN, PATH_UP } from './path-states.ts'

/** Time without an answer that is a miss; longer round trips do not occur on a network that such a cluster can use. */
export const PROBE_ANSWER_MS = 500
export const MISSES_MAX = 3
const ANSWERS_TO_RISE = 2
const ANSWERS_TO_RISE_MAX = 16
const FLAP_MS = 60_000
/** Time after which a way that comes back is asked again. */
const CONFIRM_MS = 500
/** Probes whose answers are still taken, a power of two: those of the last second or so, however late they come. */
const OUTSTANDING = 4
/** Weight of a new round trip in the smoothed one (RFC 6298, 2.3). */
const RTT_WEIGHT = 1 / 8
/** Weight of a longer round trip, up to twice as long, in the least one. */
const LEAST_RTT_WEIGHT = 1 / 32

export class PathHealth {
  state = PATH_UNKNOWN
  /** Smoothed round trip, ms; 0 before the first answer. */
  rttMs = 0
  /** Round trip without queueing and scheduling delays, ms: it falls at once and rises slowly. */
  leastRttMs = 0
  lastAnswerMs = 0
  /** When the next probe is due. */
  nextMs: number

  readonly #sentMs = new Float64Array(OUTSTANDING)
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

  /** Whether the way is in doubt, before it is certain: an answer is missing, or was. */
  get isDoubtful(): boolean {
    return this.state !== PATH_UP || this.#misses > 0
  }

  /** When something has to be done: the next probe, or giving up on the last one. */
  get dueMs(): number {
    return this.#isWaiting ? Math.min(this.#lastSentMs + PROBE_ANSWER_MS, this.nextMs) : this.nextMs
  }

  /** Counts the last probe as missed if its time is over. */
  giveUp(nowMs: number): void {
    if (!this.#isWaiting || nowMs - this.#lastSentMs < PROBE_ANSWER_MS) return
    this.#isWaiting = false
    this.#answersInRow = 0
    this.#misses++
    if (this.#misses >= MISSES_MAX && this.state !== PATH_DOWN) {
      this.state = PATH_DOWN
      const fellSoon = this.#wasUp && nowMs - this.#upSinceMs < FLAP_MS
      this.#answersToRise = fellSoon ? Math.min(2 * this.#answersToRise, ANSWERS_TO_RISE_MAX) : ANSWERS_TO_RISE
    }
    if (this.state !== PATH_DOWN) this.nextMs = nowMs
  }

  /** Notes that a probe leaves; the next one is due after `intervalMs`. @returns its sequence, from 1 */
  sent(nowMs: number, intervalMs: number): number {
    this.#sequence++
    this.#sentMs[this.#sequence % OUTSTANDING] = nowMs
    this.#isWaiting = true
    this.nextMs = nowMs + intervalMs
    return this.#sequence
  }

  /** Notes an answer. @returns whether it is to a probe that was not answered yet; anything else is old, or a replay */
  answered(sequence: number, nowMs: number): boolean {
    if (sequence <= this.#answered || sequence > this.#sequence || sequence <= this.#sequence - OUTSTANDING)
      return false
    const rttMs = nowMs - this.#sentMs[sequence % OUTSTANDING]!
    this.rttMs = this.rttMs === 0 ? rttMs : this.rttMs + RTT_WEIGHT * (rttMs - this.rttMs)
    const leastMs = this.leastRttMs || rttMs
    this.leastRttMs = Math.min(rttMs, leastMs + LEAST_RTT_WEIGHT * (Math.min(rttMs, 2 * leastMs) - leastMs))
    this.lastAnswerMs = nowMs
    this.#answered = sequence
    this.#isWaiting = false
    this.#misses = 0
    this.#answersInRow++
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

  /** Makes the next probe due at once, unless one has left a moment ago. Call it when something suggests a look. */
  hurry(nowMs: number): void {
    this.nextMs = Math.min(this.nextMs, Math.max(nowMs, this.#lastSentMs + CONFIRM_MS))
  }

  /** Makes the next probe due by `byMs`. */
  hasten(byMs: number): void {
    this.nextMs = Math.min(this.nextMs, byMs)
  }

  get #lastSentMs(): number {
    return this.#sentMs[this.#sequence % OUTSTANDING]!
  }
}
