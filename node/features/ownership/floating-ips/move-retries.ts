/**
 * Repeats the assignment of a floating IP that the provider lists on this node although no packets arrive. If that does
 * not help, the node advertises that it is cut off, so that the next candidate takes the address. Pure.
 *
 * The node stays cut off for as long as no other node receives the address. An address that works nowhere therefore
 * visits each node once.
 */
import { doubledMs } from '../../../../system/backoff.ts'

/** Silence before a retry. AWS delivers packets up to 6 s after it has confirmed a move. */
const SILENT_MS = 7_000
/** Numbers of retries: before the next candidate's turn, before the pause starts to double, and in total. */
const RETRIES = { own: 2, quick: 8, max: 14 }
/** An API that confirms a move faster than this has not waited for it, so the move may just be slow. */
const INSTANT_MS = 500
/** For how long another node must receive the address before this one is a candidate again. Doubles each time. */
const PENALTY_MS = { first: 60_000, max: 3_600_000 }

export interface RetryInput {
  /** Time since the last update, without stalls of this process. */
  elapsedMs: number
  /** `missing`: the provider has confirmed this node's claim, and packets are expected. */
  packets: 'here' | 'missing' | 'at-peer' | 'unknown'
  /** False if only the probes of an idle site are missing. */
  missesClients: boolean
}

export class MoveRetries {
  readonly #moveTimeoutMs: number
  #count = 0
  #missingMs = 0
  #pausedMs = 0
  #isCalling = false
  #isInstant = false
  #missesClients = false
  #penaltyMs = PENALTY_MS.first
  #atPeerMs = 0
  hasFailed = false

  constructor(moveTimeoutMs: number) {
    this.#moveTimeoutMs = moveTimeoutMs
  }

  get isDue(): boolean {
    const pauseMs = doubledMs([SILENT_MS, Infinity], Math.max(0, this.#count - RETRIES.quick))
    return this.#count < (this.#missesClients ? RETRIES.max : RETRIES.own) && this.#pausedMs >= pauseMs
  }

  update({ elapsedMs, packets, missesClients }: RetryInput): void {
    this.#missesClients = missesClients
    if (packets === 'missing') {
      this.#missingMs += elapsedMs
      if (!this.#isCalling) this.#pausedMs += elapsedMs
    } else this.#count = this.#missingMs = this.#pausedMs = 0
    this.#atPeerMs = packets === 'at-peer' ? this.#atPeerMs + elapsedMs : 0
    if (packets === 'here') {
      this.hasFailed = false
      this.#penaltyMs = PENALTY_MS.first
    } else if (this.hasFailed && this.#atPeerMs >= this.#penaltyMs) {
      this.hasFailed = false
      this.#penaltyMs = Math.min(PENALTY_MS.max, 2 * this.#penaltyMs)
    }
  }

  /**
   * Takes the step that is due.
   * @param hasSuccessor whether a peer would take the address. A call now could overtake its move.
   * @returns whether to call the API. If so, `ended` must follow.
   */
  begin(hasSuccessor: boolean): boolean {
    const mayBeSlow = this.#isInstant && this.#missingMs < this.#moveTimeoutMs / 2 && this.#count < RETRIES.max - 1
    const givesUp = !this.hasFailed && this.#count >= RETRIES.own && !mayBeSlow
    this.hasFailed ||= givesUp
    this.#count++
    this.#pausedMs = 0
    return (this.#isCalling = !(givesUp && hasSuccessor))
  }

  ended(callMs: number): void {
    this.#isCalling = false
    this.#isInstant = callMs < INSTANT_MS
  }
}
