/**
 * IP fragment tracking. Non-first fragments carry no ports, so they follow the first fragment (RFC 791, 3.2). A
 * fixed-size set-associative table maps (source, destination, ID, protocol) to the first fragment's destination for two
 * seconds. A full set evicts its oldest entry.
 *
 *   first fragment ─▶ route by ports, record the result, release queued fragments
 *   later fragment ─▶ first seen? ──▶ follow it; drop if the first was dropped or if they overlap
 *                  └▶ from a peer? ─▶ deliver locally, like all packets from peers
 *                  └▶ otherwise ────▶ queue (`FragmentQueue`)
 *
 * Only the backend node reassembles datagrams. Fragments are buffered here only until their destination is known.
 */
import { COUNTER, DROP } from '../counters.ts'
import { LOCAL } from './flow-table.ts'
import type { Routing } from './routing.ts'
import { sipHash4, type SipKey } from '../../system/siphash.ts'
import {
  type Packet,
  VERDICT_DROP,
  VERDICT_HOLD,
  VERDICT_LOCAL,
  VERDICT_REPLY,
  VERDICT_RESET,
  VERDICT_WAIT,
  REASON,
} from './packet.ts'
import type { DestinationChoice } from './destination-choice.ts'
import type { IpView } from '../packet/ip-view.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'

/** Size (a power of two) and entry lifetime of the first-fragment table. */
const SLOTS = 1_024
const LIFETIME_MS = 2_000
/** Slots per set (a power of two). With one, any two datagrams whose fragments interleave could evict each other. */
const WAYS = 4
/** Pseudo-destinations for first fragments that were not delivered. Greater than `LOCAL` and all node indices. */
const DROPPED = 0x1_0000
const HELD = 0x1_0001
/** Pseudo-destination for first fragments delivered locally after restoring the VIP (decapsulation.ts). */
const RESTORED = 0x1_0002
/** Pseudo-destination for first fragments of relayed replies. The backend node's index is added to it. */
const REPLIED = 0x2_0000

/** Limits for queued out-of-order fragments. */
export const EARLY_PACKETS_MAX = 1_024
export const EARLY_BYTES_MAX = 2 * 1024 * 1024
export const EARLY_LIFETIME_MS = 2_000
/** Number of hash buckets (a power of two) that count queued fragments. An empty bucket avoids a queue search. */
const BUCKETS = 4_096

export class Fragments {
  readonly #source = new Uint32Array(SLOTS)
  readonly #destination = new Uint32Array(SLOTS)
  readonly #idProtocol = new Uint32Array(SLOTS)
  readonly #where = new Int32Array(SLOTS)
  readonly #generation = new Uint32Array(SLOTS)
  /** Offset at which the first fragment's payload ends, in bytes. */
  readonly #firstEnd = new Uint16Array(SLOTS)
  readonly #untilMs = new Float64Array(SLOTS)
  /** Per set: the number of insertions, modulo 256. It selects the slot of the oldest entry. */
  readonly #inserted = new Uint8Array(SLOTS / WAYS)
  readonly #key: SipKey
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #values: Float64Array
  readonly #packet: Packet

  constructor(key: SipKey, routing: Routing, choice: DestinationChoice, values: Float64Array, packet: Packet) {
    this.#key = key
    this.#routing = routing
    this.#choice = choice
    this.#values = values
    this.#packet = packet
  }

  /** Records the destination of a first fragment. A newer datagram with the same ID replaces the older one. */
  first(verdict: number, nowMs: number): void {
    const packet = this.#packet
    const { member } = packet
    const set = this.#set()
    let slot = this.#find(set, nowMs)
    if (slot < 0) slot = set * WAYS + (this.#inserted[set]!++ % WAYS)
    this.#source[slot] = packet.source
    this.#destination[slot] = packet.destination
    this.#idProtocol[slot] = idProtocolOf(packet)
    this.#firstEnd[slot] = packet.totalBytes - packet.headerBytes
    this.#untilMs[slot] = nowMs + LIFETIME_MS
    let where = member
    if (verdict === VERDICT_LOCAL) where = packet.isRestored ? RESTORED : LOCAL
    else if (verdict === VERDICT_DROP) where = DROPPED
    else if (verdict === VERDICT_HOLD || verdict === VERDICT_RESET) where = HELD
    else {
      this.#generation[slot] = this.#routing.generation[member]!
      if (verdict === VERDICT_REPLY) where += REPLIED
    }
    this.#where[slot] = where
  }

  /** Returns the verdict for a non-first fragment. */
  later(sentByMember: boolean, nowMs: number): number {
    const packet = this.#packet
    const slot = this.#find(this.#set(), nowMs)
    if (slot < 0) {
      if (sentByMember) return packet.local(REASON['from-member'])
      this.#values[COUNTER.fragmentsWaited]!++
      packet.why = REASON.fragment
      return VERDICT_WAIT
    }
    // An overlapping fragment could overwrite the L4 header that determined the verdict (RFC 1858, 3).
    if (packet.fragmentOffset < this.#firstEnd[slot]!) return packet.drop(DROP['fragment-overlap'])
    const where = this.#where[slot]!
    if (where === DROPPED) return packet.drop(DROP['fragment-refused'])
    if (where === HELD) return packet.hold(REASON.fragment)
    if (where >= REPLIED) return this.#laterReply(where - REPLIED)
    packet.isRestored = where === RESTORED
    if (where === LOCAL || where === RESTORED) return packet.local(REASON.fragment)
    if (sentByMember && packet.own === undefined) return packet.drop(DROP.loop)
    const held = this.#routing.present[where] === 1 && this.#routing.generation[where] === this.#generation[slot]
    return held ? this.#choice.verdictFor(where, REASON.fragment) : packet.drop(DROP['destination-gone'])
  }

  /**
   * Returns the verdict for a non-first fragment of a reply. It must come from the peer that sent the first fragment.
   */
  #laterReply(member: number): number {
    const packet = this.#packet
    if (this.#routing.address[member] !== packet.sender) return packet.drop(DROP['inner-reply'])
    packet.why = REASON.fragment
    packet.member = member
    return VERDICT_REPLY
  }

  #set(): number {
    const packet = this.#packet
    return sipHash4(this.#key, packet.source, packet.destination, idProtocolOf(packet), 0) & (SLOTS / WAYS - 1)
  }

  /** Returns the slot of the packet's datagram, or −1. */
  #find(set: number, nowMs: number): number {
    const packet = this.#packet
    for (let slot = set * WAYS; slot < (set + 1) * WAYS; slot++) {
      const isSame =
        this.#source[slot] === packet.source &&
        this.#destination[slot] === packet.destination &&
        this.#idProtocol[slot] === idProtocolOf(packet)
      if (isSame && this.#untilMs[slot]! > nowMs) return slot
    }
    return -1
  }
}

/** Identifies the datagram that a fragment belongs to (RFC 791, 3.2). */
export interface Datagram {
  source: number
  destination: number
  id: number
  protocol: number
}

/**
 * Queues fragments that arrive before the first fragment of their datagram, which determines their destination.
 * Descriptors and data are stored in two ring buffers, in arrival order:
 *
 *   packets   [ … | taken | waiting | waiting | taken | waiting | … ]      at most `packetsMax`
 *                   ▲ oldest                            ▲ newest
 *   bytes     [ … frame … | frame | … ]                                    at most `bytesMax`
 *
 * Fragments expire after two seconds, and the oldest is evicted when either ring is full. A flood therefore only
 * shortens the time that other fragments can wait. Data is copied, and nothing is allocated per packet.
 */
export class FragmentQueue {
  /** Number of queued fragments. */
  waiting = 0
  /** Number of fragments that expired or did not fit. The caller resets this counter. */
  dropped = 0

  readonly #memory: Uint8Array
  readonly #packetsMax: number
  readonly #lifetimeMs: number
  readonly #source: Uint32Array
  readonly #destination: Uint32Array
  readonly #idProtocol: Uint32Array
  readonly #isWaiting: Uint8Array
  readonly #start: Int32Array
  readonly #bytes: Int32Array
  readonly #sinceMs: Float64Array
  readonly #buckets = new Uint16Array(BUCKETS)
  /** Index of the oldest descriptor, and the number of descriptors in the ring, including released ones. */
  #oldest = 0
  #count = 0
  /** Write offset in the data ring. */
  #write = 0

  constructor(bytesMax = EARLY_BYTES_MAX, packetsMax = EARLY_PACKETS_MAX, lifetimeMs = EARLY_LIFETIME_MS) {
    this.#memory = new Uint8Array(bytesMax)
    this.#packetsMax = packetsMax
    this.#lifetimeMs = lifetimeMs
    this.#source = new Uint32Array(packetsMax)
    this.#destination = new Uint32Array(packetsMax)
    this.#idProtocol = new Uint32Array(packetsMax)
    this.#isWaiting = new Uint8Array(packetsMax)
    this.#start = new Int32Array(packetsMax)
    this.#bytes = new Int32Array(packetsMax)
    this.#sinceMs = new Float64Array(packetsMax)
  }

  /** Queues a copy of `length` bytes of `frame`, starting at `from`. `view` must describe the frame's IP packet. */
  keep(view: IpView, frame: Uint8Array, from: number, length: number, nowMs: number): void {
    if (length > this.#memory.length) {
      this.dropped++
      return
    }
    let start = this.#freeOffset(length)
    for (; start < 0; start = this.#freeOffset(length)) this.#forgetOldest()
    const packet = (this.#oldest + this.#count) % this.#packetsMax
    this.#count++
    this.#source[packet] = view.source
    this.#destination[packet] = view.destination
    this.#idProtocol[packet] = idProtocolOf(view)
    this.#isWaiting[packet] = 1
    this.#start[packet] = start
    this.#bytes[packet] = length
    this.#sinceMs[packet] = nowMs
    this.#memory.set(frame.subarray(from, from + length), start)
    this.#write = start + length
    this.#buckets[this.#bucket(packet)]!++
    this.waiting++
  }

  /**
   * Dequeues the oldest fragment of a datagram and copies it to `into` at offset `at`.
   * @returns the fragment's length, or 0 if none is queued
   */
  take(datagram: Datagram, into: Uint8Array, at: number): number {
    if (this.#buckets[bucketOf(datagram.source, datagram.destination, idProtocolOf(datagram))] === 0) return 0
    const idProtocol = idProtocolOf(datagram)
    for (let i = 0; i < this.#count; i++) {
      const packet = (this.#oldest + i) % this.#packetsMax
      if (
        this.#isWaiting[packet] === 1 &&
        this.#source[packet] === datagram.source &&
        this.#destination[packet] === datagram.destination &&
        this.#idProtocol[packet] === idProtocol
      ) {
        const start = this.#start[packet]!
        const length = this.#bytes[packet]!
        into.set(this.#memory.subarray(start, start + length), at)
        this.#taken(packet)
        return length
      }
    }
    return 0
  }

  /** Drops expired fragments. */
  expire(nowMs: number): void {
    while (this.#count > 0) {
      const packet = this.#oldest
      if (this.#isWaiting[packet] === 1 && this.#sinceMs[packet]! + this.#lifetimeMs > nowMs) return
      this.#forgetOldest()
    }
  }

  /** Returns the offset at which `length` bytes fit, or −1 if the oldest fragment must be evicted first. */
  #freeOffset(length: number): number {
    if (this.#count === 0) return 0
    if (this.#count === this.#packetsMax) return -1
    const oldestAt = this.#start[this.#oldest]!
    if (this.#write <= oldestAt) return oldestAt - this.#write >= length ? this.#write : -1
    if (this.#memory.length - this.#write >= length) return this.#write
    return oldestAt >= length ? 0 : -1
  }

  #forgetOldest(): void {
    if (this.#isWaiting[this.#oldest] === 1) {
      this.dropped++
      this.#taken(this.#oldest)
    }
    this.#oldest = (this.#oldest + 1) % this.#packetsMax
    this.#count--
  }

  #taken(packet: number): void {
    this.#isWaiting[packet] = 0
    this.#buckets[this.#bucket(packet)]!--
    this.waiting--
  }

  #bucket(packet: number): number {
    return bucketOf(this.#source[packet]!, this.#destination[packet]!, this.#idProtocol[packet]!)
  }
}

/** Packs ID and protocol into one number. The 32-bit IPv6 ID is unique without the protocol (RFC 8200, 4.5). */
function idProtocolOf({ destination, id, protocol }: Datagram): number {
  return isIpv6Number(destination) ? id : ((id << 16) | protocol) >>> 0
}

/** Hashes a datagram. The hash needs no key, because a collision only costs one search of the ring. */
function bucketOf(source: number, destination: number, idProtocol: number): number {
  return (Math.imul(source ^ Math.imul(destination, 0x85eb_ca6b) ^ idProtocol, 0x9e37_79b1) >>> 16) & (BUCKETS - 1)
}
