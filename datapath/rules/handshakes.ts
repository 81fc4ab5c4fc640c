/**
 * Handshake tracking on the entry node. Every new flow that this node places has a record until its handshake
 * completes, whether or not it has a flow table entry. The record holds the backend node and five flags:
 *
 *   REPEATED   the client retransmitted its SYN while the flow was on this backend node
 *   MOVED      the flow was on another backend node before
 *   REPLIED    a reply was relayed to the client, so the flow must not move
 *   REFUSED    the backend node answered with a RST or an ICMP error
 *   HASHED     the flow began during a flood, so the Maglev table placed it and can find it again
 *
 * A backend node's reply may be relayed at the same moment as a retransmitted SYN is moved to another backend node.
 * Both operations update the record by compare-and-swap, so only one of them succeeds. The eBPF programs
 * (../kernel/programs/include/handshakes.h) apply the same operations to the same memory.
 *
 * The table is set-associative, and the oldest record is evicted. HASHED records count as older, so a flood leaves the
 * handshakes that began before it time to complete. A flow without a record is not counted and is never moved to
 * another backend node.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import type { HandshakeCounts } from '../datapath.ts'
import { clientBit, HandshakeCounters, ROWS_BYTES } from './handshake-counters.ts'
import {
  HANDSHAKE,
  HANDSHAKE_HASHED,
  HANDSHAKE_HASHED_AGE,
  HANDSHAKE_LIFETIME,
  HANDSHAKE_MEMBER,
  HANDSHAKE_MOVED,
  HANDSHAKE_REFUSED,
  HANDSHAKE_REPEAT_GAP,
  HANDSHAKE_REPEATED,
  HANDSHAKE_REPLIED,
  HANDSHAKE_TIME_SHIFT,
  HANDSHAKE_UNIT_SHIFT,
  HANDSHAKE_USED,
  HANDSHAKE_WAYS,
  HANDSHAKES_COMPLETED as COMPLETED,
  HANDSHAKES_REFUSED as REFUSED,
  HANDSHAKES_REPLIED as REPLIED,
  HANDSHAKES_RETRANSMITTED as RETRANSMITTED,
  HANDSHAKES_STARTED as STARTED,
} from './handshakes-layout.generated.ts'
import type { Packet } from './packet.ts'
import type { Routing } from './routing.ts'

/** A record is two words: the tag, then the state. */
const BUCKET_WORDS = (HANDSHAKE_WAYS * HANDSHAKE.bytes) / 4
/** Without eBPF, the table has 2^13 buckets. */
const BUCKET_BITS = 13
/** Time unit of the records, 67 ms: a multiple of the eBPF programs' tick of 2^20 ns. */
const UNIT_MS = 2 ** (20 + HANDSHAKE_UNIT_SHIFT) / 1e6
const AGE_MAX = 0xffff
const NONE = -1

export interface HandshakeMemory {
  /** Contains the buckets of records. With the eBPF datapath, each follows the half-open flows of the same hash. */
  records: Int32Array
  /** The counters, `ROWS_BYTES` long. */
  rows: Int32Array
  /** Keyed 32-bit hash of a flow. All users of `records` must use the same one. */
  hashOf(client: number, vip: number, ports: number, protocol: number): number
  /** Returns the index in `records` of a hash's bucket. */
  bucketOf(hash: number): number
}

/** Returns memory that no eBPF program shares. */
export function privateHandshakeMemory(hashOf: HandshakeMemory['hashOf']): HandshakeMemory {
  return {
    records: new Int32Array(BUCKET_WORDS << BUCKET_BITS),
    rows: new Int32Array(ROWS_BYTES / 4),
    hashOf,
    bucketOf: (hash) => (hash >>> (32 - BUCKET_BITS)) * BUCKET_WORDS,
  }
}

/**
 * Call `select` first: the other methods apply to the selected handshake. `member` arguments are node indices, and
 * local flows use this node's index.
 */
export class Handshakes {
  readonly #memory: HandshakeMemory
  readonly #routing: Pick<Routing, 'services'>
  readonly #packet: Pick<Packet, 'addressOf'>
  readonly #words: Int32Array
  readonly #counters: HandshakeCounters
  readonly #flow = { client: 0, vip: 0, ports: 0, protocol: 0 }
  #bucket = 0
  #tag = 0
  #now = 0
  /** Index of the record's state word (or `NONE`), and the state that `select` read. */
  #at = NONE
  #state = 0

  constructor(memory: HandshakeMemory, routing: Pick<Routing, 'services'>, packet: Pick<Packet, 'addressOf'>) {
    this.#packet = packet
    this.#routing = routing
    this.#memory = memory
    this.#words = memory.records
    this.#counters = new HandshakeCounters(memory.rows)
  }

  /**
   * @param ports packed as in the flow table
   * @param initial sequence number of the SYN; 0 for UDP
   */
  select(client: number, vip: number, ports: number, protocol: number, initial: number, nowMs: number): this {
    const words = this.#words
    const hash = this.#memory.hashOf(client, vip, ports, protocol)
    this.#flow.client = client
    this.#flow.vip = vip
    this.#flow.ports = ports
    this.#flow.protocol = protocol
    this.#bucket = this.#memory.bucketOf(hash)
    this.#tag = hash ^ initial
    this.#now = Math.floor(nowMs / UNIT_MS) & AGE_MAX
    this.#at = NONE
    for (let at = this.#bucket + 1; at < this.#bucket + BUCKET_WORDS && this.#at === NONE; at += 2) {
      if (words[at - 1] !== this.#tag) continue
      this.#state = Atomics.load(words, at)
      if (this.#ageOf(this.#state) <= HANDSHAKE_LIFETIME) this.#at = at
    }
    return this
  }

  /** Records that the flow was assigned to a backend node. */
  start(member: number, isHashed: boolean): void {
    const state = HANDSHAKE_USED | (isHashed ? HANDSHAKE_HASHED : 0) | member
    if (this.#at === NONE) {
      const at = this.#oldest()
      this.#words[at - 1] = this.#tag
      Atomics.store(this.#words, at, this.#stamped(state))
    } else {
      if ((this.#state & HANDSHAKE_MEMBER) === member) return
      Atomics.store(this.#words, this.#at, this.#stamped(state | HANDSHAKE_MOVED))
    }
    this.#count(member, STARTED)
  }

  /**
   * Counts the SYN if it is a retransmission. Returns true if the client has retransmitted and no reply was relayed.
   */
  repeat(): boolean {
    if (this.#at === NONE) return false
    if (
      this.#ageOf(this.#state) > HANDSHAKE_REPEAT_GAP &&
      this.#swap(this.#stamped(this.#state | HANDSHAKE_REPEATED))
    ) {
      this.#count(this.#state, RETRANSMITTED)
    }
    return (this.#state & (HANDSHAKE_REPEATED | HANDSHAKE_REPLIED)) === HANDSHAKE_REPEATED
  }

  /**
   * Reassigns the handshake to another backend node. Returns false without reassigning it if a reply was already
   * relayed to the client.
   */
  move(member: number): boolean {
    if (this.#at === NONE || (this.#state & HANDSHAKE_REPLIED) !== 0) return false
    if (!this.#swap(this.#stamped(HANDSHAKE_USED | HANDSHAKE_MOVED | member))) return false
    this.#count(member, STARTED)
    return true
  }

  /** Records the final ACK of a TCP handshake. Returns the flow's backend node, or −1 if there is no record. */
  complete(): number {
    const state = this.#state
    if (this.#at === NONE || !this.#swap(0)) return NONE
    this.#count(state, COMPLETED)
    return state & HANDSHAKE_MEMBER
  }

  /**
   * Records a backend node's reply to a half-open TCP flow or a new UDP flow. A RST or ICMP error in response to the
   * first SYN is not relayed, so that the client retransmits and another node can serve it. A RST or ICMP error in
   * response to a retransmitted SYN is relayed.
   * @returns true if the reply should be relayed to the client
   */
  answer(member: number, isRefusal: boolean): boolean {
    const state = this.#state
    if (this.#at === NONE) return true
    if (this.#flow.protocol !== PROTOCOL_TCP) {
      if (this.#swap(0)) this.#count(state, isRefusal ? REFUSED : COMPLETED)
      return true
    }
    if ((state & HANDSHAKE_MEMBER) !== member) return false
    if ((state & HANDSHAKE_REPLIED) !== 0) return true
    const refused = isRefusal ? HANDSHAKE_REFUSED : 0
    const isRelayed = !isRefusal || (state & (HANDSHAKE_REPEATED | HANDSHAKE_MOVED)) !== 0
    if (!this.#swap(state | refused | (isRelayed ? HANDSHAKE_REPLIED : 0))) return false
    if ((state & refused) === 0) this.#count(member, isRefusal ? REFUSED : REPLIED)
    return isRelayed
  }

  /** Returns the counts since the last call. */
  takeCounts(): HandshakeCounts[] {
    return this.#counters.take()
  }

  #count(member: number, event: number): void {
    const { client, vip, ports, protocol } = this.#flow
    const service = this.#routing.services.find(protocol, ports & 0xffff, vip)
    if (service === undefined) return
    this.#counters.add(member & HANDSHAKE_MEMBER, event, service, this.#flow, clientBit(this.#packet.addressOf(client)))
  }

  /**
   * Time units since the last counted SYN, plus 1 in case another writer's clock is ahead. Free records have maximum
   * age.
   */
  #ageOf(state: number): number {
    return state === 0 ? AGE_MAX : (this.#now + 1 - (state >>> HANDSHAKE_TIME_SHIFT)) & AGE_MAX
  }

  #evictionAge(state: number): number {
    return state === 0
      ? 2 * AGE_MAX
      : this.#ageOf(state) + ((state & HANDSHAKE_HASHED) === 0 ? 0 : HANDSHAKE_HASHED_AGE)
  }

  #stamped(state: number): number {
    return (this.#now << HANDSHAKE_TIME_SHIFT) | (state & 0xffff)
  }

  #swap(state: number): boolean {
    if (Atomics.compareExchange(this.#words, this.#at, this.#state, state) !== this.#state) return false
    this.#state = state
    return true
  }

  #oldest(): number {
    let oldest = this.#bucket + 1
    for (let at = oldest + 2; at < this.#bucket + BUCKET_WORDS; at += 2) {
      if (this.#evictionAge(this.#words[at]!) >= this.#evictionAge(this.#words[oldest]!)) oldest = at
    }
    return oldest
  }
}
