/**
 * Least-requests backend selection in user space, based on live counts of requests in flight.
 * ../kernel/programs/include/live-choice.h makes the same choice from the same shared memory.
 * policy/requests/live-terms.ts explains the score.
 */
import { METER, METER_CANDIDATES, METER_MEMBERS, SCORE_ONE, TERMS } from './layout.generated.ts'

/** The terms of a node's score; see `NodeTerms` in policy/requests/live-terms.ts. */
export interface Terms {
  base: number
  capacity: number
  penalty: number
}

/** Result of `choose`: every candidate is above the admission limit. */
export const REFUSED = -1
const WORD_MAX = 2 ** 31 - 1

export class LiveChoice {
  readonly #words: Int32Array

  /** @param words the request meter's memory, at least up to `METER.buckets` */
  constructor(words: Int32Array) {
    this.#words = words
  }

  get isPlacing(): boolean {
    return this.#words[METER.isPlacing / 4] !== 0
  }

  get keepUpTo(): number {
    return this.#words[METER.keepUpTo / 4]! / SCORE_ONE
  }

  setPlacing(isPlacing: boolean): void {
    this.#words[METER.isPlacing / 4] = Number(isPlacing)
  }

  /**
   * Sets the score thresholds for serving a connection locally and for refusing it. A `refuseAbove` of Infinity admits
   * every connection.
   */
  setLimits(keepUpTo: number, refuseAbove: number): void {
    this.#words[METER.keepUpTo / 4] = fixed(Math.min(keepUpTo, refuseAbove))
    this.#words[METER.refuseAbove / 4] = fixed(refuseAbove)
  }

  setTerms(member: number, { base, capacity, penalty }: Terms): void {
    const at = termsAt(member)
    this.#words[at + TERMS.base / 4] = fixed(base)
    this.#words[at + TERMS.cost / 4] = fixed(1 / capacity)
    this.#words[at + TERMS.penalty / 4] = fixed(penalty)
  }

  live(member: number): number {
    return this.#words[termsAt(member) + TERMS.live / 4]!
  }

  addLive(member: number, change: number): void {
    Atomics.add(this.#words, termsAt(member) + TERMS.live / 4, change)
  }

  score(member: number): number {
    return this.#score(member) / SCORE_ONE
  }

  /**
   * Whether this node should serve a new flow locally: its score is at most `keepUpTo`, the cluster average plus a
   * margin.
   */
  keeps(self: number): boolean {
    return this.#score(self) <= this.#words[METER.keepUpTo / 4]!
  }

  /**
   * Returns the candidate with the lowest score, or REFUSED. This node wins a tie.
   * @param selfServes whether this node is a candidate
   * @param cursor ring slot of the first candidate
   * @param mayRefuse false for UDP, which cannot reject a client
   */
  choose(self: number, selfServes: boolean, ring: ArrayLike<number>, cursor: number, mayRefuse: boolean): number {
    let best = self
    let lowest = selfServes ? this.#score(self) : WORD_MAX + 1
    for (let i = 0; i < METER_CANDIDATES; i++) {
      const member = ring[((cursor + i) >>> 0) % ring.length]!
      const score = this.#score(member)
      if (score >= lowest) continue
      best = member
      lowest = score
    }
    return mayRefuse && lowest > this.#words[METER.refuseAbove / 4]! ? REFUSED : best
  }

  #score(member: number): number {
    const words = this.#words
    const at = termsAt(member)
    const load = Math.max(0, words[at + TERMS.base / 4]! + words[at + TERMS.live / 4]! * SCORE_ONE) + SCORE_ONE
    return Math.min(
      WORD_MAX,
      Math.floor((load * words[at + TERMS.cost / 4]!) / SCORE_ONE) + words[at + TERMS.penalty / 4]!,
    )
  }
}

function termsAt(member: number): number {
  return (METER.terms + (member & (METER_MEMBERS - 1)) * TERMS.bytes) / 4
}

function fixed(value: number): number {
  return Math.round(Math.max(-WORD_MAX, Math.min(WORD_MAX, value * SCORE_ONE)))
}
