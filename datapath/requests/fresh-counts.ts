/**
 * The counts of one score set as the scores use them: a node's latest load push, plus the connections that this node has
 * redirected to it since. Must match ../kernel/programs/include/fresh-counts.h.
 */
import {
  FIRST_WAIT,
  FIRST_WAITS,
  FRESH_COUNTS,
  LOAD_PUSH,
  METER,
  METER_MEMBERS,
  OVERDUE_MAX,
  PUSH_NODES,
  PUSH_SET,
  RULE_REPORTS,
  SCORE_ONE,
  SCORE_SET,
  SCORE_SETS,
  TERMS,
} from './layout.generated.ts'

export class FreshCounts {
  readonly #words: Int32Array
  readonly #bytes: Uint8Array
  readonly #set: number
  readonly #pushAt: number

  constructor(words: Int32Array, set: number) {
    this.#words = words
    this.#bytes = new Uint8Array(words.buffer)
    this.#set = set
    this.#pushAt = METER.push + LOAD_PUSH.sets + set * PUSH_SET.bytes
  }

  /** Whether this node exchanges pushes of the set's service with any peer. */
  get isOn(): boolean {
    return this.#word(this.#pushAt + PUSH_SET.key) !== 0
  }

  get rule(): number {
    if (this.#word(METER.isFlooded) !== 0) return RULE_REPORTS
    return this.#word(METER.sets + this.#set * SCORE_SET.bytes + SCORE_SET.rule)
  }

  isPushing(member: number): boolean {
    return this.#peerOf(member) !== 0
  }

  /** Identifies a peer's latest push; 0 if there is none or it is superseded. */
  stamp(member: number): number {
    const stamp = this.#pushed(member, FRESH_COUNTS.arrived)
    return stamp === this.#term(member, TERMS.superseded) ? 0 : stamp
  }

  /** Uses a peer's load reports until it sends a push with another stamp. */
  supersede(member: number, stamp: number): void {
    if (stamp !== 0) this.#words[termsAt(this.#set, member) + TERMS.superseded / 4] = stamp
    this.#words[(this.#countsAt(member) + FRESH_COUNTS.openMark) / 4] = this.#term(member, TERMS.open)
  }

  connections(member: number): number {
    if (this.stamp(member) !== 0) return this.#pushed(member, FRESH_COUNTS.open) + this.#redirectedSince(member)
    const isSelf = member === this.#word(METER.self)
    const base = isSelf ? this.#word(this.#pushAt + PUSH_SET.openBase) : this.#term(member, TERMS.openBase)
    return Math.max(0, (this.#term(member, TERMS.open) + base) | 0)
  }

  /** See `overdue_connections` in ../kernel/programs/include/first-bytes.h. */
  overdueConnections(member: number): number {
    const set = METER.sets + this.#set * SCORE_SET.bytes
    const wait = METER.waits + ((member * SCORE_SETS + this.#set) % FIRST_WAITS) * FIRST_WAIT.bytes
    const since = this.#word(wait + FIRST_WAIT.since)
    const overdue = (this.#word(set + SCORE_SET.overdueBefore) - since) >>> 0
    if (since === 0 || this.#term(member, TERMS.live) <= 0 || overdue > OVERDUE_MAX) return 0
    return (this.#word(set + SCORE_SET.served) - this.#word(wait + FIRST_WAIT.served)) >>> 0
  }

  /** Requests in flight, in units of `SCORE_ONE`. */
  load(member: number): number {
    const isPushed = this.stamp(member) !== 0
    const live = isPushed
      ? this.#pushed(member, FRESH_COUNTS.live) + this.#redirectedSince(member)
      : this.#term(member, TERMS.live)
    const isExact = isPushed || member === this.#word(METER.self)
    return this.#term(member, isExact ? TERMS.padding : TERMS.base) + live * SCORE_ONE
  }

  #redirectedSince(member: number): number {
    return Math.max(0, (this.#term(member, TERMS.open) - this.#pushed(member, FRESH_COUNTS.openMark)) | 0)
  }

  #pushed(member: number, field: number): number {
    return this.#word(this.#countsAt(member) + field)
  }

  #countsAt(member: number): number {
    return METER.push + LOAD_PUSH.counts + (this.#set * PUSH_NODES + this.#peerOf(member)) * FRESH_COUNTS.bytes
  }

  #peerOf(member: number): number {
    return this.#bytes[METER.push + LOAD_PUSH.peerOf + (member & (METER_MEMBERS - 1))]!
  }

  #term(member: number, field: number): number {
    return this.#words[termsAt(this.#set, member) + field / 4]!
  }

  #word(offset: number): number {
    return this.#words[offset / 4] ?? 0
  }
}

/** Returns the word index of a node's terms. */
export function termsAt(set: number, member: number): number {
  return (METER.terms + (set * METER_MEMBERS + (member & (METER_MEMBERS - 1))) * TERMS.bytes) / 4
}
