/**
 * Least-requests backend selection in user space, based on the live counts of one score set.
 * ../kernel/programs/include/live-choice.h makes the same choice from the same shared memory.
 * policy/requests/live-terms.ts explains the score.
 */
import { FreshCounts, termsAt } from './fresh-counts.ts'
import {
  FRESH_CANDIDATES,
  METER,
  METER_CANDIDATES,
  OPEN_COST_SHIFT,
  OVERDUE_WEIGHT,
  RULE_CONNECTIONS,
  RULE_REPORTS,
  RULE_REQUESTS,
  SCORE_ONE,
  SCORE_SET,
  TERMS,
} from './layout.generated.ts'

/** The terms of a node's score; see `NodeTerms` in policy/requests/live-terms.ts. */
export interface Terms {
  base: number
  capacity: number
  penalty: number
  openExcess?: number
  openCost?: number
}

/** See `ScoreLimits` in policy/requests/live-terms.ts. */
export interface Limits {
  keepUpTo: number
  fullKeepUpTo?: number
  openTolerance?: number
  openMax?: number
}

/** Result of `choose`: every candidate is above the admission limit. */
export const REFUSED = -1
const WORD_MAX = 2 ** 31 - 1

export class LiveChoice {
  readonly fresh: FreshCounts
  readonly #words: Int32Array
  readonly #set: number
  readonly #limitsAt: number

  /** @param words the request meter's memory, at least up to the terms of this score set */
  constructor(words: Int32Array, set = 0) {
    this.#words = words
    this.#set = set
    this.fresh = new FreshCounts(words, set)
    this.#limitsAt = (METER.sets + set * SCORE_SET.bytes) / 4
  }

  get isPlacing(): boolean {
    return this.#words[METER.isPlacing / 4] !== 0
  }

  /** The highest score at which this node serves new flows locally: the cluster average plus a margin. */
  keepUpTo(ring: ArrayLike<number>): number {
    return this.#keepUpTo(ring) / SCORE_ONE
  }

  /** How many ring slots are compared for each flow. */
  candidates(ring: ArrayLike<number>): number {
    return Math.min(ring.length, this.fresh.rule === RULE_REPORTS ? METER_CANDIDATES : FRESH_CANDIDATES)
  }

  setPlacing(isPlacing: boolean): void {
    this.#words[METER.isPlacing / 4] = Number(isPlacing)
  }

  /** Sets this node's member index, under which its own requests are counted. */
  setSelf(member: number): void {
    this.#words[METER.self / 4] = member
  }

  /** @param refuseAbove the score above which a connection is refused, in every set. Infinity admits all. */
  setLimits(
    { keepUpTo, fullKeepUpTo = keepUpTo, openTolerance = 0, openMax = 0 }: Limits,
    refuseAbove = Infinity,
  ): void {
    const [words, at] = [this.#words, this.#limitsAt]
    words[at + SCORE_SET.keepUpTo / 4] = fixed(Math.min(keepUpTo, refuseAbove))
    words[at + SCORE_SET.fullKeepUpTo / 4] = fixed(Math.min(fullKeepUpTo, refuseAbove))
    words[at + SCORE_SET.openTolerance / 4] = fixed(openTolerance)
    words[at + SCORE_SET.openMax / 4] = fixed(openMax)
    words[METER.refuseAbove / 4] = fixed(refuseAbove)
  }

  /** @param openMark the value of `opened` to which `openExcess` refers */
  setTerms(member: number, terms: Terms, openMark = this.opened(member)): void {
    const [words, at] = [this.#words, this.#termsAt(member)]
    words[at + TERMS.base / 4] = fixed(terms.base)
    words[at + TERMS.cost / 4] = fixed(1 / terms.capacity)
    words[at + TERMS.penalty / 4] = fixed(terms.penalty)
    words[at + TERMS.openMark / 4] = openMark
    words[at + TERMS.openExcess / 4] = fixed(terms.openExcess ?? 0)
    words[at + TERMS.openCost / 4] = Math.min(WORD_MAX, Math.round((terms.openCost ?? 0) * 2 ** OPEN_COST_SHIFT))
  }

  /** See `struct score_set`. */
  setRule(rule: number, margin = 0, idleScore = 0): void {
    this.#words[this.#limitsAt + SCORE_SET.freshMargin / 4] = fixed(margin)
    this.#words[this.#limitsAt + SCORE_SET.idleScore / 4] = fixed(idleScore)
    this.#words[this.#limitsAt + SCORE_SET.rule / 4] = rule
  }

  /** See `struct terms`. A node with weight 0 is left out of least-connections balancing. */
  setFreshTerms(
    member: number,
    { openBase, weight, padding }: Record<'openBase' | 'weight' | 'padding', number>,
  ): void {
    const [words, at] = [this.#words, this.#termsAt(member)]
    words[at + TERMS.openBase / 4] = openBase
    words[at + TERMS.connectionCost / 4] = weight > 0 ? Math.min(WORD_MAX, Math.ceil(SCORE_ONE ** 2 / weight)) : 0
    words[at + TERMS.padding / 4] = fixed(padding)
  }

  live(member: number): number {
    return this.#words[this.#termsAt(member) + TERMS.live / 4]!
  }

  addLive(member: number, change: number): void {
    Atomics.add(this.#words, this.#termsAt(member) + TERMS.live / 4, change)
  }

  /** Connections given to a node, minus those seen to close. The count drifts and wraps, so only differences matter. */
  opened(member: number): number {
    return this.#words[this.#termsAt(member) + TERMS.open / 4]!
  }

  addOpened(member: number, change: number): void {
    Atomics.add(this.#words, this.#termsAt(member) + TERMS.open / 4, change)
  }

  /** @param ramp `SnapshotTable.ramp`, if the member is this node */
  score(member: number, ramp = 1): number {
    return this.#rampedScore(member, ramp) / SCORE_ONE
  }

  /** Whether this node should serve a new flow locally. */
  keeps(self: number, ring: ArrayLike<number> = [], ramp = 1): boolean {
    return this.#rampedScore(self, ramp) <= this.#keepUpTo(ring)
  }

  /**
   * Returns the candidate with the lowest score, or REFUSED. This node wins a tie.
   * @param selfServes whether this node is a candidate
   * @param cursor ring slot of the first candidate
   * @param mayRefuse false for UDP, which cannot reject a client
   */
  choose(
    self: number,
    selfServes: boolean,
    ring: ArrayLike<number>,
    cursor: number,
    mayRefuse: boolean,
    ramp = 1,
  ): number {
    let best = self
    let lowest = selfServes ? this.#rampedScore(self, ramp) : WORD_MAX + 1
    for (let i = 0, count = this.candidates(ring); i < count; i++) {
      const member = ring[((cursor + i) >>> 0) % ring.length]!
      const score = this.#score(member)
      if (score >= lowest) continue
      best = member
      lowest = score
    }
    return mayRefuse && lowest > this.#words[METER.refuseAbove / 4]! ? REFUSED : best
  }

  #keepUpTo(ring: ArrayLike<number>): number {
    const words = this.#words
    const isFull = this.#openTerm(words[METER.self / 4]!) > words[this.#limitsAt + SCORE_SET.openTolerance / 4]!
    const reported = words[this.#limitsAt + (isFull ? SCORE_SET.fullKeepUpTo : SCORE_SET.keepUpTo) / 4]!
    const { rule } = this.fresh
    if (rule === RULE_REPORTS) return reported
    const fresh = this.#meanScore(ring) + words[this.#limitsAt + SCORE_SET.freshMargin / 4]!
    const limit = rule === RULE_CONNECTIONS ? fresh : Math.min(fresh, reported)
    return Math.max(limit, words[this.#limitsAt + SCORE_SET.idleScore / 4]!)
  }

  #meanScore(ring: ArrayLike<number>): number {
    let sum = 0
    let count = 0
    for (let i = this.candidates(ring) - 1; i >= 0; i--) {
      const score = Math.max(0, this.#score(ring[i]!, 0))
      if (score === WORD_MAX) continue
      sum += score
      count++
    }
    return count > 0 ? Math.floor(sum / count) : WORD_MAX
  }

  /** During slow start, this node's requests in flight weigh on a smaller capacity. */
  #rampedScore(self: number, ramp: number): number {
    const score = this.#score(self)
    if (ramp === 1) return score
    const at = this.#termsAt(self)
    const load = Math.max(0, this.#words[at + TERMS.base / 4]! + this.live(self) * SCORE_ONE) + SCORE_ONE
    return Math.max(
      score,
      Math.min(WORD_MAX, Math.floor((load * this.#words[at + TERMS.cost / 4]!) / (SCORE_ONE * ramp))),
    )
  }

  #score(member: number, overdueWeight = OVERDUE_WEIGHT): number {
    const words = this.#words
    const at = this.#termsAt(member)
    const { rule } = this.fresh
    if (rule === RULE_CONNECTIONS) {
      const cost = words[at + TERMS.connectionCost / 4]!
      const connections = this.fresh.connections(member) + overdueWeight * this.fresh.overdueConnections(member)
      return cost === 0 ? WORD_MAX : Math.min(WORD_MAX, Math.floor((connections * cost) / SCORE_ONE))
    }
    const reported = words[at + TERMS.base / 4]! + words[at + TERMS.live / 4]! * SCORE_ONE
    const load = Math.max(0, rule === RULE_REQUESTS ? this.fresh.load(member) : reported) + SCORE_ONE
    const own = this.#openTerm(words[METER.self / 4]!)
    const limit = words[this.#limitsAt + SCORE_SET.openMax / 4]!
    const difference = words[at + TERMS.openCost / 4] === 0 ? 0 : this.#openTerm(member) - own
    const open = within(own, limit) + within(difference, limit)
    return Math.min(
      WORD_MAX,
      Math.floor((load * words[at + TERMS.cost / 4]!) / SCORE_ONE) + words[at + TERMS.penalty / 4]! + open,
    )
  }

  #openTerm(member: number): number {
    const words = this.#words
    const at = this.#termsAt(member)
    const opened = (words[at + TERMS.open / 4]! - words[at + TERMS.openMark / 4]!) | 0
    const excess = words[at + TERMS.openExcess / 4]! + opened * SCORE_ONE
    return Math.floor((excess * words[at + TERMS.openCost / 4]!) / 2 ** OPEN_COST_SHIFT)
  }

  #termsAt(member: number): number {
    return termsAt(this.#set, member)
  }
}

function within(value: number, limit: number): number {
  return Math.max(-limit, Math.min(limit, value))
}

function fixed(value: number): number {
  return Math.round(Math.max(-WORD_MAX, Math.min(WORD_MAX, value * SCORE_ONE)))
}
