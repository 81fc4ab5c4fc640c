/**
 * The flow table, which maps a 5-tuple to its backend node. It is a fixed-size open-addressing hash table in typed
 * arrays, so a flood cannot increase memory use and nothing is allocated per packet.
 *
 *   index (power of two ≥ 2 × capacity)      entries (parallel typed arrays)      one queue per state
 *   [ 0 | 7 | 0 | 3 | … ] entry number + 1 → client, VIP, ports, state …       ← oldest ⇄ … ⇄ newest
 *
 * Expiry is O(1): all entries in a state have the same timeout, so each state has a FIFO queue. To keep the common case
 * cheap, a packet requeues its entry only after 1/16 of the timeout. Expiry also checks the last-seen time, so an entry
 * never expires early.
 */
import {
  ENDED,
  FIN,
  FLOW_TIMEOUT_MS,
  FREE,
  HALF_OPEN,
  isUnproven,
  NEXT_STATE,
  OPENED,
  RST,
  STATE_COUNT,
  STRAYED,
  UDP_CONFIRMED,
  UDP_IDLE,
  UDP_UNCONFIRMED,
  UDP_YOUNG,
  YOUNG,
} from './flow-states.ts'
import { QuicIds } from './quic-ids.ts'
import { halfSipHash4, halfSipKey, type HalfSipKey, type SipKey } from '../../system/siphash.ts'

export * from './flow-states.ts'

/**
 * Maximum fraction of the table for half-open TCP and unconfirmed UDP entries. A larger value keeps handshakes longer
 * during a flood. A smaller value leaves more space for established flows.
 */
export const UNPROVEN_SHARE = 0.25
/**
 * When the table is full, a flow that has been idle this long since its handshake may be evicted. A real client has
 * usually sent data by then, whereas an attacker who spoofed the SYN and the ACK has not.
 */
export const OPENED_SPARED_MS = 60_000
/**
 * Evicting a half-open entry younger than this may break a handshake in progress, because clients retransmit a SYN
 * after 1 and 3 s (RFC 6298). After such an eviction, new flows are placed by Maglev hash, which needs no entry.
 */
export const EARLY_EVICTION_MS = 3_000
/**
 * Peers and the previous daemon report every closed flow as `FIN`, which cannot be evicted. Beyond this fraction of the
 * table, such flows are added as `ENDED`, so that those of a larger or full table leave space for the open flows.
 */
const IMPORTED_FIN_SHARE = 1 / 8
/** Maximum entries examined per `expire` call. Limits the pause in the packet loop. */
const EXPIRE_BUDGET = 2_048
/** Resolution of entry creation times. A 32-bit value wraps after 13 years. */
export const CREATED_UNIT_MS = 100
const NONE = -1
/** Label for deriving the table's hash key from the shared secret (ASCII "flow"). */
const KEY_PURPOSE = 0x776f6c66

/** Destination value for local flows. */
export const LOCAL = 0xffff

/** Receives every flow table change that affects the active flow counts. */
export interface FlowListener {
  /**
   * Called after an entry changes state. `from` is `FREE` for a new entry. `to` is `FREE` for a removed entry, whose
   * fields are still readable. If `from` equals `to`, a UDP flow no longer needs QUIC inspection (`QuicIds.isSettled`).
   */
  moved(entry: number, from: number, to: number): void
  /** Called if a lookup finds no entry. May insert the flow. @returns its entry, or −1 */
  missed?(client: number, vip: number, ports: number, protocol: number): number
}

export class FlowTable {
  readonly capacity: number
  readonly client: Uint32Array
  readonly vip: Uint32Array
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  readonly ports: Uint32Array
  readonly protocol: Uint8Array
  readonly state: Uint8Array
  readonly destination: Uint16Array
  readonly generation: Uint32Array
  /**
   * TCP: the client's initial sequence number, which distinguishes a retransmitted SYN from port reuse. UDP: arrival
   * time of the first packet, in ms modulo 2^32.
   */
  readonly initialSequence: Uint32Array
  /** The client's next expected sequence number. Used to detect blind FIN and RST attacks. */
  readonly nextSequence: Uint32Array
  /** The client's last ACK number, for redirected TCP flows. 0 if not yet seen. */
  readonly lastAck: Uint32Array
  /** QUIC connection IDs of UDP flows. */
  readonly ids: QuicIds
  entries = 0
  /** Eviction counters: half-open or unconfirmed entries, closed entries, and entries idle since the handshake. */
  evicted = 0
  endedEvicted = 0
  openedEvicted = 0
  /** Last time a half-open or unconfirmed entry younger than `EARLY_EVICTION_MS` was evicted. */
  crowdedMs = -Infinity

  /**
   * Whether a half-open socket of this host gets no entry. The eBPF programs track handshakes themselves. They would take
   * a new entry for a recent SYN, and deliver packets of a connection that the client has since opened on another node.
   */
  ignoresHalfOpenSocket: (vip: number, port: number) => boolean = () => false
  /** Maximum number of half-open and unconfirmed entries. */
  readonly unprovenMax: number
  readonly #created: Uint32Array
  readonly #hash: Int32Array
  readonly #touchedMs: Float64Array
  readonly #queuedMs: Float64Array
  readonly #next: Int32Array
  readonly #previous: Int32Array
  readonly #head = new Int32Array(STATE_COUNT).fill(NONE)
  readonly #tail = new Int32Array(STATE_COUNT).fill(NONE)
  readonly #count = new Int32Array(STATE_COUNT)
  readonly #index: Int32Array
  readonly #mask: number
  readonly #key: HalfSipKey
  readonly #listener: FlowListener
  #free = 0
  /** No entry from this index on has ever been used, so a scan can stop here. */
  highWater = 0

  /**
   * @param capacity maximum number of entries, 16 to 2^24
   */
  constructor(capacity: number, key: SipKey, listener: FlowListener) {
    if (!Number.isInteger(capacity) || capacity < 16 || capacity > 2 ** 24) {
      throw new RangeError(`flow table capacity must be between 16 and ${2 ** 24}, got ${capacity}`)
    }
    this.capacity = capacity
    this.client = new Uint32Array(capacity)
    this.vip = new Uint32Array(capacity)
    this.ports = new Uint32Array(capacity)
    this.protocol = new Uint8Array(capacity)
    this.state = new Uint8Array(capacity)
    this.destination = new Uint16Array(capacity)
    this.generation = new Uint32Array(capacity)
    this.initialSequence = new Uint32Array(capacity)
    this.nextSequence = new Uint32Array(capacity)
    this.lastAck = new Uint32Array(capacity)
    this.#created = new Uint32Array(capacity)
    this.#hash = new Int32Array(capacity)
    this.#touchedMs = new Float64Array(capacity)
    this.#queuedMs = new Float64Array(capacity)
    // The free list is stored in `#next` as relative offsets, where 0 means the adjacent entry. Unused entries thus
    // need no initialization and stay on unallocated zero pages.
    this.#next = new Int32Array(capacity)
    this.#previous = new Int32Array(capacity)
    const slots = 2 ** Math.ceil(Math.log2(capacity * 2))
    // Pre-fault the index. Otherwise an idle node would touch its pages gradually for hours, which looks like a memory
    // leak.
    this.#index = new Int32Array(slots).fill(0)
    this.#mask = slots - 1
    this.#key = halfSipKey(key, KEY_PURPOSE)
    this.ids = new QuicIds(this, key)
    this.#listener = listener
    this.unprovenMax = Math.max(1, Math.floor(capacity * UNPROVEN_SHARE))
  }

  /** True if the table has no free entry and no entry that can be evicted. */
  isFull(nowMs: number): boolean {
    return this.#free >= this.capacity && this.unproven === 0 && this.#evictionCandidate(nowMs) === NONE
  }

  count(state: number): number {
    return this.#count[state]!
  }

  /** Number of half-open and unconfirmed entries. */
  get unproven(): number {
    const count = this.#count
    return count[YOUNG]! + count[HALF_OPEN]! + count[UDP_YOUNG]! + count[UDP_UNCONFIRMED]!
  }

  /** Returns the state in which to add a flow of a peer or of the previous daemon. */
  importedState(state: number): number {
    return state === FIN && this.count(FIN) >= this.capacity * IMPORTED_FIN_SHARE ? ENDED : state
  }

  /** Number of closed entries that a new flow may evict. */
  get closed(): number {
    return this.#count[ENDED]! + this.#count[RST]!
  }

  /** Number of entries that a new flow cannot evict, or only at the risk of breaking an idle connection. */
  get protected(): number {
    return this.entries - this.unproven - this.closed - this.#count[STRAYED]!
  }

  /**
   * Last time user space saw a packet of the flow or found its socket. For flows handled by the eBPF datapath, the eBPF
   * map has a newer value (kernel-flow-table.ts).
   */
  seenAtMs(entry: number): number {
    return this.#touchedMs[entry]!
  }

  /** Sets the last-seen time of a flow whose packets were handled outside this table. */
  setSeen(entry: number, seenMs: number): void {
    this.#touchedMs[entry] = seenMs
  }

  /** Creation time of the entry, with 100 ms resolution. */
  createdAtMs(entry: number): number {
    return this.#created[entry]! * CREATED_UNIT_MS
  }

  /** Time at which the entry entered its current state or was last requeued. */
  queuedAtMs(entry: number): number {
    return this.#queuedMs[entry]!
  }

  /** Computes the flow hash for `find` and `insert`. The value is meaningful only on this node. */
  hashOf(client: number, vip: number, ports: number, protocol: number): number {
    return halfSipHash4(this.#key, client, vip, ports, protocol)
  }

  /** Returns the flow's entry, or −1. */
  find(hash: number, client: number, vip: number, ports: number, protocol: number): number {
    const index = this.#index
    const mask = this.#mask
    for (let slot = hash & mask; ; slot = (slot + 1) & mask) {
      const entry = index[slot]! - 1
      if (entry < 0) return this.#listener.missed?.(client, vip, ports, protocol) ?? NONE
      if (
        this.#hash[entry] === hash &&
        this.client[entry] === client &&
        this.vip[entry] === vip &&
        this.ports[entry] === ports &&
        this.protocol[entry] === protocol
      ) {
        return entry
      }
    }
  }

  /**
   * Adds a flow. The flow must not already be in the table.
   * @returns the new entry, or −1 if the table is full
   */
  insert(
    hash: number,
    client: number,
    vip: number,
    ports: number,
    protocol: number,
    state: number,
    destination: number,
    generation: number,
    nowMs: number,
  ): number {
    if (isUnproven(state) && this.unproven >= this.unprovenMax) this.#evictUnproven(nowMs)
    if (this.#free >= this.capacity) this.#evictOne(nowMs)
    const entry = this.#free
    if (entry >= this.capacity) return NONE
    this.#free = entry + 1 + this.#next[entry]!
    if (entry >= this.highWater) this.highWater = entry + 1
    this.client[entry] = client
    this.vip[entry] = vip
    this.ports[entry] = ports
    this.protocol[entry] = protocol
    this.destination[entry] = destination
    this.generation[entry] = generation
    this.initialSequence[entry] = 0
    this.nextSequence[entry] = 0
    this.lastAck[entry] = 0
    this.#hash[entry] = hash
    this.#touchedMs[entry] = nowMs
    this.#created[entry] = nowMs / CREATED_UNIT_MS
    let slot = hash & this.#mask
    while (this.#index[slot] !== 0) slot = (slot + 1) & this.#mask
    this.#index[slot] = entry + 1
    this.entries++
    this.state[entry] = state
    this.ids.begin(entry, protocol)
    this.#enqueue(entry, state, nowMs)
    this.#listener.moved(entry, FREE, state)
    return entry
  }

  remove(entry: number): void {
    const state = this.state[entry]!
    this.ids.forget(entry)
    this.#dequeue(entry, state)
    this.#unindex(entry)
    this.state[entry] = FREE
    this.#next[entry] = this.#free - entry - 1
    this.#free = entry
    this.entries--
    this.#listener.moved(entry, state, FREE)
  }

  /** Changes an entry's state and refreshes its last-seen time. */
  setState(entry: number, state: number, nowMs: number): void {
    const from = this.state[entry]!
    this.#touchedMs[entry] = nowMs
    this.#dequeue(entry, from)
    this.state[entry] = state
    this.#enqueue(entry, state, nowMs)
    if (state === UDP_CONFIRMED && from !== UDP_IDLE && from !== state) this.ids.prove(entry)
    if (from !== state) this.#listener.moved(entry, from, state)
  }

  /** Extracts the QUIC connection ID, if any, from the UDP payload between `at` and `end`. */
  read(entry: number, bytes: Uint8Array, at: number, end: number): void {
    const state = this.state[entry]!
    if (this.ids.learn(entry, bytes, at, end)) this.#listener.moved(entry, state, state)
  }

  /** Marks a flow as moved to another entry node, without refreshing its last-seen time. */
  stray(entry: number, nowMs: number): void {
    this.#grow(entry, this.state[entry]!, STRAYED, nowMs)
  }

  /** Refreshes the entry's last-seen time. */
  touch(entry: number, nowMs: number): void {
    this.#touchedMs[entry] = nowMs
    const state = this.state[entry]!
    if (state !== YOUNG && state !== UDP_YOUNG && nowMs - this.#queuedMs[entry]! > FLOW_TIMEOUT_MS[state]! / 16) {
      this.#dequeue(entry, state)
      this.#enqueue(entry, state, nowMs)
    }
  }

  /** Expires timed-out entries, up to `EXPIRE_BUDGET` per call. Under load, call it every few milliseconds. */
  expire(nowMs: number): void {
    let budget = EXPIRE_BUDGET
    for (let state = YOUNG; state < STATE_COUNT; state++) {
      const timeout = FLOW_TIMEOUT_MS[state]!
      for (; budget > 0; budget--) {
        const entry = this.#head[state]!
        if (entry === NONE || this.#queuedMs[entry]! + timeout > nowMs) break
        const next = NEXT_STATE[state]
        const young = state === YOUNG || state === UDP_YOUNG
        if (young || this.#touchedMs[entry]! + timeout <= nowMs) {
          if (next === undefined) this.remove(entry)
          else this.#grow(entry, state, next, nowMs)
        } else {
          this.#dequeue(entry, state)
          this.#enqueue(entry, state, nowMs)
        }
      }
    }
  }

  /** Yields the used entries in index order. */
  *used(): Generator<number> {
    let left = this.entries
    for (let entry = 0; left > 0 && entry < this.capacity; entry++) {
      if (this.state[entry] === FREE) continue
      left--
      yield entry
    }
  }

  /** Changes an entry's state without refreshing its last-seen time. */
  #grow(entry: number, from: number, to: number, nowMs: number): void {
    this.#dequeue(entry, from)
    this.state[entry] = to
    this.#enqueue(entry, to, nowMs)
    this.#listener.moved(entry, from, to)
  }

  /**
   * Evicts one entry from a full table. Closed flows go first, then flows idle since the handshake, then half-open and
   * unconfirmed flows.
   */
  #evictOne(nowMs: number): void {
    const entry = this.#evictionCandidate(nowMs)
    if (entry === NONE) {
      this.#evictUnproven(nowMs)
      return
    }
    if (this.state[entry] === OPENED) this.openedEvicted++
    else this.endedEvicted++
    this.remove(entry)
  }

  #evictionCandidate(nowMs: number): number {
    const over = this.#olderHead(RST, ENDED)
    if (over !== NONE) return over
    // Evicting a strayed flow is safe: its next packet triggers a flow lookup.
    const strayed = this.#head[STRAYED]!
    if (strayed !== NONE) return strayed
    const opened = this.#head[OPENED]!
    return opened !== NONE && this.#queuedMs[opened]! + OPENED_SPARED_MS <= nowMs ? opened : NONE
  }

  #evictUnproven(nowMs: number): void {
    const grown = this.#olderHead(HALF_OPEN, UDP_UNCONFIRMED)
    const oldest = grown === NONE ? this.#olderHead(YOUNG, UDP_YOUNG) : grown
    if (oldest === NONE) return
    this.evicted++
    if (nowMs - this.#touchedMs[oldest]! < EARLY_EVICTION_MS) this.crowdedMs = nowMs
    this.remove(oldest)
  }

  /** Returns the older of the heads of two state queues, or `NONE`. */
  #olderHead(a: number, b: number): number {
    const headA = this.#head[a]!
    const headB = this.#head[b]!
    if (headA === NONE || headB === NONE) return headA === NONE ? headB : headA
    return this.#queuedMs[headA]! <= this.#queuedMs[headB]! ? headA : headB
  }

  #enqueue(entry: number, state: number, nowMs: number): void {
    const tail = this.#tail[state]!
    this.#queuedMs[entry] = nowMs
    this.#next[entry] = NONE
    this.#previous[entry] = tail
    if (tail === NONE) this.#head[state] = entry
    else this.#next[tail] = entry
    this.#tail[state] = entry
    this.#count[state] = this.#count[state]! + 1
  }

  #dequeue(entry: number, state: number): void {
    const next = this.#next[entry]!
    const previous = this.#previous[entry]!
    if (previous === NONE) this.#head[state] = next
    else this.#next[previous] = next
    if (next === NONE) this.#tail[state] = previous
    else this.#previous[next] = previous
    this.#count[state] = this.#count[state]! - 1
  }

  /** Removes an entry from the hash index by backward-shift deletion (Knuth 6.4, algorithm R). */
  #unindex(entry: number): void {
    const index = this.#index
    const mask = this.#mask
    let hole = this.#hash[entry]! & mask
    while (index[hole] !== entry + 1) hole = (hole + 1) & mask
    for (let slot = (hole + 1) & mask; ; slot = (slot + 1) & mask) {
      const other = index[slot]! - 1
      if (other < 0) break
      const ideal = this.#hash[other]! & mask
      // `other` may move into the hole only if its ideal slot is not cyclically within (hole, slot].
      if (((slot - ideal) & mask) >= ((slot - hole) & mask)) {
        index[hole] = other + 1
        hole = slot
      }
    }
    index[hole] = 0
  }
}
