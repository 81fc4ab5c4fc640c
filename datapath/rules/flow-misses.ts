/**
 * Flow miss handling: mid-stream TCP packets that match no flow entry. Another node may have the socket, and a RST from
 * the wrong node would kill the connection. Such a packet is therefore delivered locally only if no peer has the flow.
 *
 *   1  tcp-flows.ts finds no entry and calls `FlowMisses.evaluate`, which applies the VIP's flow miss policy from the
 *      snapshot (node/features/flows/sync/flow-miss-action.ts):
 *        flow sync in progress ────────────▶ hold, and buffer the last two packets per flow (`HeldPackets`)
 *        previous VIP owner's host is up ──▶ MAC-forward to it: its daemon is dead, but it may have the socket
 *        steady state ─────────────────────▶ hold, and start a flow lookup
 *   2  `FlowLookups` collects the flows to look up, and ../tun/flow-transfer.ts sends them to the main thread.
 *   3  node/features/flows/sync/flow-lookup.ts asks all peers whether they have the socket.
 *   4  A positive response creates an entry (`mergeHandoffFlows` in handoff-flows.ts). Otherwise `FlowLookups.deny`
 *      caches the negative result.
 *   5  `replay` in ../tun/packet-loop.ts reprocesses the held packets, which are now forwarded or delivered locally.
 *
 * Stateless services route by hash and have no flow misses.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import { COUNTER } from '../counters.ts'
import { isFar, LOOKUPS_PER_SECOND_MIN, ABSENT_MS, LOOKUP_TIMEOUT_MS } from '../flows/limits.ts'
import { portsOf, vipOf, clientOf, tupleCount, TUPLE_WORDS, type FlowTuples } from '../flows/transfer.ts'
import { ENDED, FIN, HALF_OPEN, LOCAL, RST, type FlowTable } from './flow-table.ts'
import { FLOW_MISSES_ASK, FLOW_MISSES_HOLD, FLOW_MISSES_PREVIOUS, FLOW_MISSES_WAIT, type Routing } from './routing.ts'
import { type Packet, REASON } from './packet.ts'
import type { DestinationChoice } from './destination-choice.ts'

/** Flow lookup burst size, as a fraction of the per-second rate. */
const LOOKUP_BURST_SHARE = 0.25

/**
 * Retries of a flow miss's lookup. On an overloaded host, the control plane needs much longer than one attempt to notice
 * that a peer is slow and to make the lookups wait for it.
 */
export const LOOKUP_RETRIES = 9
/**
 * Retries of the lookup that verifies a half-open flow. They outlast a network outage of 4 s and the reconnection to the
 * peers. More would delay slow handshakes further while a peer is unreachable.
 */
const VERIFY_RETRIES = 2
/** A client retransmits its SYN after 1 s (RFC 6298), so a half-open flow of this age may have a successor. */
const SYN_REPEATED_MS = 900
/** Dimensions of the set-associative lookup table. Both are powers of two. */
const SETS = 8_192
const WAYS = 4
/** Maximum lookups per batch sent to the main thread. */
const QUEUE_MAX = 4_096

/** States of a lookup table entry. */
const FREE = 0
const WANTED = 1
const ASKED = 2
const ABSENT = 3
const UNANSWERED = 4

/** Lookup status: pending, so the packet is held. */
export const LOOKUP_PENDING = 0
/** Lookup status: no peer has the flow. */
export const LOOKUP_NOT_FOUND = 1
/** Lookup status: timed out. */
export const LOOKUP_TIMED_OUT = 2
/** Lookup status: not started because of the rate limit. */
export const LOOKUP_RATE_LIMITED = 3

/** Maximum flows with buffered packets. The buffers take 16 MiB in total. */
export const HELD_FLOWS_MAX = 4_096
export const HELD_PACKET_BYTES = 2_048
export const PER_FLOW = 2
/** Number of hash buckets for flows with buffered packets, a power of two. */
const BUCKETS = 8_192
const NONE = -1

export class FlowMisses {
  readonly asked: FlowLookups
  readonly #flows: FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #values: Float64Array
  readonly #packet: Packet

  constructor(flows: FlowTable, routing: Routing, choice: DestinationChoice, values: Float64Array, packet: Packet) {
    this.asked = new FlowLookups()
    this.#flows = flows
    this.#routing = routing
    this.#choice = choice
    this.#values = values
    this.#packet = packet
  }

  /** Returns the verdict for a flow miss, without side effects. `missPolicy` is the VIP's flow miss policy. */
  evaluate(hash: number, missPolicy: number, nowMs: number): number {
    const packet = this.#packet
    if (missPolicy === FLOW_MISSES_HOLD) return packet.hold(REASON['orphan-held'])
    const previous = this.#previousOf(missPolicy)
    if (previous >= 0) return this.#choice.byLink(previous, REASON['orphan-previous'])
    if (missPolicy < FLOW_MISSES_ASK) return packet.local(REASON['orphan-local'])
    const { source, destination, ports, sequence } = packet
    const waitsIndefinitely = this.#waitsIndefinitely(missPolicy)
    switch (this.asked.foresee(hash, source, destination, ports, nowMs, waitsIndefinitely, sequence)) {
      case LOOKUP_PENDING:
        return packet.hold(REASON['orphan-asked'])
      case LOOKUP_RATE_LIMITED:
        return packet.hold(REASON['orphan-unasked'])
      case LOOKUP_NOT_FOUND:
        return packet.local(REASON['orphan-absent'])
      default:
        return packet.local(REASON['orphan-unanswered'])
    }
  }

  /** Applies the side effects of a `evaluate` verdict: starts a flow lookup and marks the packet for buffering. */
  learn(hash: number, missPolicy: number, nowMs: number): void {
    const packet = this.#packet
    const { why, source, destination, ports, sequence } = packet
    if (why === REASON['orphan-absent'] || why === REASON['orphan-unanswered']) this.#values[COUNTER.orphansLocal]!++
    if (why !== REASON['orphan-held'] && why !== REASON['orphan-local']) {
      // Forwarding to the previous VIP owner is only a guess, so also ask the live peers.
      const waitsIndefinitely = why === REASON['orphan-previous'] || this.#waitsIndefinitely(missPolicy)
      this.asked.treat(hash, source, destination, ports, nowMs, waitsIndefinitely, sequence, LOOKUP_RETRIES)
    }
    if (why !== REASON['orphan-held'] && why !== REASON['orphan-asked'] && why !== REASON['orphan-unasked']) return
    this.#keep(hash, source, ports)
  }

  /** Cancels the lookup for a flow that the packet has just opened. The lookup was for an earlier connection. */
  begun(hash: number): void {
    const { source, destination, ports } = this.#packet
    this.asked.answered(hash, source, destination, ports)
  }

  /**
   * Returns the verdict for an ICMP error that quotes an unknown anycast flow. ECMP may send the error to any node, so
   * it triggers a flow lookup like the flow's own packets. If no peer has the flow, the error is delivered locally.
   */
  quoted(hash: number, client: number, ports: number, nowMs: number): number {
    const packet = this.#packet
    const { destination } = packet
    const missPolicy = this.#routing.flowMissPolicyOf(destination)!
    const isAsked = missPolicy === FLOW_MISSES_ASK || missPolicy === FLOW_MISSES_WAIT
    const isHeld = isAsked && this.asked.treat(hash, client, destination, ports, nowMs, false) === LOOKUP_PENDING
    if (!isHeld) return packet.local(REASON['no-flow'])
    this.#keep(hash, client, ports)
    return packet.hold(REASON['orphan-asked'])
  }

  #keep(hash: number, client: number, ports: number): void {
    const packet = this.#packet
    packet.isKept = !packet.moreFragments
    packet.keptHash = hash
    packet.keptClient = client
    packet.keptPorts = ports
  }

  /**
   * True if an entry may belong to an earlier connection on the same client port. That applies to flows that were
   * closed or half-open when this node took over the VIP, because the client may have sent another SYN through the
   * previous VIP owner. It also applies to a local half-open socket if this node did not see the SYN.
   */
  isStale(entry: number): boolean {
    const { destination, initialSequence } = this.#flows
    const state = this.#flows.state[entry]!
    const isHalfOpen = state <= HALF_OPEN
    if (isHalfOpen && destination[entry] === LOCAL && initialSequence[entry] === 0) return true
    if (state !== FIN && state !== ENDED && state !== RST && !isHalfOpen) return false
    return this.#flows.seenAtMs(entry) < this.#routing.oursSince(this.#flows.vip[entry]!)
  }

  /**
   * Anycast: true if a half-open flow's next packet must wait for a flow lookup. The client may have retransmitted its
   * SYN through another entry node, which chose another backend node. Linux makes this likely with IPv6, because it
   * changes the flow label after a timeout. The entry is followed if the lookup finds nothing or times out.
   */
  isUnverified(entry: number, hash: number, nowMs: number): boolean {
    const { state, client, vip, ports } = this.#flows
    if (state[entry]! > HALF_OPEN || !this.#routing.isAnycast(vip[entry]!) || this.isStale(entry)) return false
    if (nowMs - this.#flows.seenAtMs(entry) < SYN_REPEATED_MS) return false
    if (!this.#choice.leaseFresh && this.#flows.destination[entry] !== LOCAL) return false
    if (this.#routing.flowMissPolicyOf(vip[entry]!) !== FLOW_MISSES_WAIT) return false
    return this.asked.foresee(hash, client[entry]!, vip[entry]!, ports[entry]!, nowMs, false) === LOOKUP_PENDING
  }

  /** True if a packet that does not fit its closed entry is dropped, because a peer may yet claim its connection. */
  awaitsLookup(hash: number, missPolicy: number, nowMs: number): boolean {
    if (missPolicy < FLOW_MISSES_ASK && missPolicy !== FLOW_MISSES_HOLD) return false
    const { source, destination, ports, sequence } = this.#packet
    return this.asked.foresee(hash, source, destination, ports, nowMs, true, sequence) === LOOKUP_PENDING
  }

  /**
   * True if a peer may have forwarded this unknown packet speculatively, and another node may have its connection. The
   * peer may instead have missed that this node has stopped, and then the client needs a RST.
   */
  mayBeGuess(hash: number, missPolicy: number, nowMs: number): boolean {
    if (nowMs >= this.#routing.guessesUntilMs) return false
    if (!this.verifiesGuesses(missPolicy)) return true
    const { source, destination, ports, sequence } = this.#packet
    return this.asked.foresee(hash, source, destination, ports, nowMs, true, sequence) !== LOOKUP_NOT_FOUND
  }

  /** A flow lookup proves nothing while this node is starting, or while its cluster state may be stale. */
  verifiesGuesses(missPolicy: number): boolean {
    return missPolicy === FLOW_MISSES_WAIT && this.#routing.guessesUntilMs < Infinity
  }

  /** Starts a flow lookup to check an entry or a peer's guess, and buffers the packet if it is held. */
  verify(hash: number, isHeld: boolean, nowMs: number): void {
    const { source, destination, ports, sequence } = this.#packet
    this.asked.treat(hash, source, destination, ports, nowMs, !isHeld, sequence, isHeld ? VERIFY_RETRIES : 0)
    if (isHeld) this.#keep(hash, source, ports)
  }

  /** Ends the lookup of a flow that a peer has reported, whether or not the report has replaced the entry. */
  answered(hash: number, client: number, vip: number, ports: number, nowMs: number): void {
    const entry = this.#flows.find(hash, client, vip, ports, PROTOCOL_TCP)
    if (entry >= 0 && this.isUnverified(entry, hash, nowMs)) this.#flows.touch(entry, nowMs)
    // If a closed entry has stayed, another lookup would not replace it either.
    const isClosed = entry >= 0 && this.#flows.state[entry]! >= FIN && !this.isStale(entry)
    if (isClosed) this.asked.notFound(hash, client, vip, ports, nowMs)
    else this.asked.answered(hash, client, vip, ports)
  }

  /**
   * True if lookups must not time out, because an unreachable peer may have the flow or the control plane is stalled.
   */
  #waitsIndefinitely(missPolicy: number): boolean {
    return missPolicy >= FLOW_MISSES_WAIT || !this.#choice.leaseFresh
  }

  /**
   * Returns the previous VIP owner if flow misses should be forwarded to it, otherwise −1. That node must be on the
   * same L2 segment, because only MAC forwarding works while its daemon is down.
   */
  #previousOf(missPolicy: number): number {
    const member = missPolicy - FLOW_MISSES_PREVIOUS
    return member >= 0 && this.#routing.present[member] === 1 && this.#routing.ifindex[member] !== 0 ? member : -1
  }

  /** True if a flow's buffered packets can be reprocessed. */
  mayReplay(hash: number, client: number, vip: number, ports: number, nowMs: number): boolean {
    const entry = this.#flows.find(hash, client, vip, ports, PROTOCOL_TCP)
    if (entry >= 0 && !this.isStale(entry)) {
      return !this.isUnverified(entry, hash, nowMs) || this.asked.mayDecide(hash, client, vip, ports, nowMs, false)
    }
    const missPolicy = this.#routing.flowMissPolicyOf(vip)
    if (missPolicy === FLOW_MISSES_HOLD) return false
    if (missPolicy === undefined || missPolicy < FLOW_MISSES_ASK || this.#previousOf(missPolicy) >= 0) return true
    return this.asked.mayDecide(hash, client, vip, ports, nowMs, this.#waitsIndefinitely(missPolicy))
  }
}

/**
 * Tracks flow lookups. A peer that has the socket responds, which creates a flow entry. Until then the flow's packets
 * are held. They are delivered locally only after a negative result or a timeout.
 *
 *   (unknown) ──first packet, within rate limit──▶ wanted ──sent──▶ asked ──not found──▶ absent ──10 s──▶ (unknown)
 *                                                     └── ten timeouts, all peers reachable ──▶ unanswered, for 10 s
 *                                                         (otherwise retry)
 *
 * The table is set-associative and has a fixed size. An ACK scan can evict other lookups, which restart when their
 * clients retransmit. Packets above the rate limit are held rather than reset, because a RST could kill a live
 * connection on another node and an ACK flood should get no response.
 */
export class FlowLookups {
  readonly #client = new Uint32Array(SETS * WAYS)
  readonly #vip = new Uint32Array(SETS * WAYS)
  readonly #ports = new Uint32Array(SETS * WAYS)
  readonly #state = new Uint8Array(SETS * WAYS)
  readonly #sinceMs = new Float64Array(SETS * WAYS)
  /** Sequence number of the packet that triggered the lookup, or 0 if unknown. */
  readonly #sequence = new Uint32Array(SETS * WAYS)
  /**
   * Number of retries before the lookup can time out. An attempt does not count if a peer was unreachable or the control
   * plane was stalled, because a missing response proves nothing in that case.
   */
  readonly #retries = new Uint8Array(SETS * WAYS)
  /** Table slots whose lookups have not yet been sent to the main thread. */
  readonly #queue = new Int32Array(QUEUE_MAX)
  #queued = 0
  readonly #limit = new TokenBucket(0, Infinity)

  constructor(perSecond = LOOKUPS_PER_SECOND_MIN) {
    this.setRate(perSecond)
  }

  /** Sets the lookup rate limit. `perSecond` is this worker's share of the node's limit. */
  setRate(perSecond: number): void {
    this.#limit.setRate(perSecond, Math.max(1, perSecond * LOOKUP_BURST_SHARE))
  }

  /** Number of lookups not yet sent to the main thread. */
  get wanted(): number {
    return this.#queued
  }

  /**
   * Returns the lookup status for a flow miss, and starts a lookup if needed.
   * @param hash the flow table hash
   * @param waitsIndefinitely true if the lookup must not time out, because an unreachable peer may have the flow
   * @param sequence the packet's sequence number, or 0 if unknown
   */
  treat(
    hash: number,
    client: number,
    vip: number,
    ports: number,
    nowMs: number,
    waitsIndefinitely: boolean,
    sequence = 0,
    retries = 0,
  ): number {
    const missPolicy = this.foresee(hash, client, vip, ports, nowMs, waitsIndefinitely, sequence)
    let at = this.#find(hash, client, vip, ports)
    if (missPolicy === LOOKUP_TIMED_OUT) {
      this.#state[at] = UNANSWERED
      this.#sinceMs[at] = nowMs
    }
    if (missPolicy !== LOOKUP_PENDING || (at >= 0 && this.#state[at]! < ABSENT && !this.#isDueAgain(at, nowMs))) {
      return missPolicy
    }
    this.#limit.take(nowMs)
    const left = at >= 0 && this.#state[at] === ASKED ? this.#retries[at]! - 1 : retries
    if (at < 0) at = this.#slotToReuse(hash)
    this.#client[at] = client
    this.#vip[at] = vip
    this.#ports[at] = ports
    this.#state[at] = WANTED
    this.#retries[at] = waitsIndefinitely ? Math.max(1, retries) : left
    this.#sinceMs[at] = nowMs
    this.#sequence[at] = sequence
    this.#queue[this.#queued++] = at
    return LOOKUP_PENDING
  }

  /** Like `treat`, but without side effects. */
  foresee(
    hash: number,
    client: number,
    vip: number,
    ports: number,
    nowMs: number,
    waitsIndefinitely: boolean,
    sequence = 0,
  ): number {
    const at = this.#find(hash, client, vip, ports)
    if (at >= 0) {
      const ageMs = nowMs - this.#sinceMs[at]!
      if (this.#state[at]! >= ABSENT) {
        // A timeout proves nothing, so it is no result for a packet that must wait for one. Neither is the result for a
        // stray packet, because a peer gets a half-closed flow only if the sequence number fits.
        const isOther = sequence !== 0 && this.#sequence[at] !== 0 && isFar(sequence, this.#sequence[at]!)
        if (ageMs < ABSENT_MS && (this.#state[at] === ABSENT ? !isOther : !waitsIndefinitely)) return LOOKUP_NOT_FOUND
      } else {
        return waitsIndefinitely || this.#retries[at]! > 0 || ageMs < LOOKUP_TIMEOUT_MS
          ? LOOKUP_PENDING
          : LOOKUP_TIMED_OUT
      }
    }
    return this.#queued < QUEUE_MAX && this.#limit.has(nowMs) ? LOOKUP_PENDING : LOOKUP_RATE_LIMITED
  }

  /**
   * True if a held packet should be reprocessed, because its lookup has finished, can now start or is due for a retry.
   * Lookups thus do not depend on the client's retransmissions, which back off exponentially. The client waits at most
   * three seconds longer than the outage lasts.
   */
  mayDecide(
    hash: number,
    client: number,
    vip: number,
    ports: number,
    nowMs: number,
    waitsIndefinitely: boolean,
  ): boolean {
    const at = this.#find(hash, client, vip, ports)
    const isKnown = at >= 0
    if (isKnown && this.#isDueAgain(at, nowMs)) return true
    return (this.foresee(hash, client, vip, ports, nowMs, waitsIndefinitely) === LOOKUP_PENDING) !== isKnown
  }

  /** Dequeues the flows to look up. Returns undefined if there are none. */
  drain(): FlowTuples | undefined {
    if (this.#queued === 0) return undefined
    const flows = new Uint32Array(this.#queued * TUPLE_WORDS)
    let count = 0
    for (let i = 0; i < this.#queued; i++) {
      const at = this.#queue[i]!
      // Skip a lookup that has been resolved since it was queued, or whose slot was reused and appears twice in the
      // queue.
      if (this.#state[at] !== WANTED) continue
      this.#state[at] = ASKED
      flows[count * TUPLE_WORDS] = this.#client[at]!
      flows[count * TUPLE_WORDS + 1] = this.#vip[at]!
      flows[count * TUPLE_WORDS + 2] = this.#ports[at]!
      count++
    }
    this.#queued = 0
    return count === 0 ? undefined : flows.slice(0, count * TUPLE_WORDS)
  }

  /** Caches a negative lookup result for these flows. */
  deny(flows: FlowTuples, hashOf: (client: number, vip: number, ports: number) => number, nowMs: number): void {
    for (let i = 0; i < tupleCount(flows); i++) {
      const [client, vip, ports] = [clientOf(flows, i), vipOf(flows, i), portsOf(flows, i)]
      this.notFound(hashOf(client, vip, ports), client, vip, ports, nowMs)
    }
  }

  notFound(hash: number, client: number, vip: number, ports: number, nowMs: number): void {
    const at = this.#find(hash, client, vip, ports)
    if (at < 0) return
    this.#state[at] = ABSENT
    this.#sinceMs[at] = nowMs
  }

  /** Returns the sequence number of the packet that triggered a flow's lookup, or 0 if unknown. */
  sequenceOf(hash: number, client: number, vip: number, ports: number): number {
    const at = this.#find(hash, client, vip, ports)
    return at < 0 ? 0 : this.#sequence[at]!
  }

  /** Ends the lookup for a flow that now has an entry. */
  answered(hash: number, client: number, vip: number, ports: number): void {
    const at = this.#find(hash, client, vip, ports)
    if (at >= 0) this.#state[at] = FREE
  }

  #find(hash: number, client: number, vip: number, ports: number): number {
    const from = (hash & (SETS - 1)) * WAYS
    for (let at = from; at < from + WAYS; at++) {
      if (this.#state[at] === FREE) continue
      if (this.#client[at] === client && this.#vip[at] === vip && this.#ports[at] === ports) return at
    }
    return -1
  }

  /** Returns a free slot in the set, or else the oldest one. */
  #slotToReuse(hash: number): number {
    const from = (hash & (SETS - 1)) * WAYS
    let oldest = from
    for (let at = from; at < from + WAYS; at++) {
      if (this.#state[at] === FREE) return at
      if (this.#sinceMs[at]! < this.#sinceMs[oldest]!) oldest = at
    }
    return oldest
  }

  /** True if a pending lookup is due for a retry. A peer may have the flow by now. */
  #isDueAgain(at: number, nowMs: number): boolean {
    const isOld = this.#state[at] === ASKED && nowMs - this.#sinceMs[at]! >= LOOKUP_TIMEOUT_MS
    return isOld && this.#queued < QUEUE_MAX && this.#limit.has(nowMs)
  }
}

/** Predicate for a flow with buffered packets. Takes the flow table hash and the flow key. */
export type HeldFlow = (hash: number, client: number, vip: number, ports: number) => boolean

/**
 * Buffers the latest packets of each flow during a flow lookup or flow sync, and replays them afterward. The client
 * then does not have to wait for its next retransmission, which may be seconds away.
 *
 *   flows    [ … | flow | flow | flow | … ]      ring in arrival order; the oldest flow is evicted
 *                     │
 *   packets    [ older | newer ]                 two fixed buffers per flow; a third packet replaces the older one
 *
 * A buffer fits one standard Ethernet frame. GRO packets are dropped instead of buffered, and the client retransmits a
 * single segment. Data is copied, and nothing is allocated per packet.
 */
export class HeldPackets {
  /** Number of buffered packets. */
  waiting = 0
  /** Number of packets evicted or expired. The caller resets this counter. */
  forgotten = 0
  /** Total number of flows that `release` has examined. */
  scanned = 0

  readonly #flowsMax: number
  readonly #packetBytes: number
  /** Packet buffers. Allocated on first use, because most daemons never need them. */
  #memory = new Uint8Array(0)
  readonly #hash: Int32Array
  readonly #client: Uint32Array
  readonly #vip: Uint32Array
  readonly #ports: Uint32Array
  readonly #sinceMs: Float64Array
  /** Length of the packet in each buffer, or 0 if it is empty. */
  readonly #bytes: Uint16Array
  /** Per flow: which of its two buffers holds the newer packet. */
  readonly #newer: Uint8Array
  readonly #inUse: Uint8Array
  readonly #nextInChain: Int32Array
  readonly #chains = new Int32Array(BUCKETS).fill(NONE)
  /** Index of the oldest ring slot, and the number of slots in the ring, including released ones. */
  #oldest = 0
  #count = 0
  /** Scan position of `release`, relative to the oldest slot. Wraps around at the end. */
  #scanPosition = 0

  constructor(flowsMax = HELD_FLOWS_MAX, packetBytes = HELD_PACKET_BYTES) {
    this.#flowsMax = flowsMax
    this.#packetBytes = packetBytes
    this.#hash = new Int32Array(flowsMax)
    this.#client = new Uint32Array(flowsMax)
    this.#vip = new Uint32Array(flowsMax)
    this.#ports = new Uint32Array(flowsMax)
    this.#sinceMs = new Float64Array(flowsMax)
    this.#bytes = new Uint16Array(flowsMax * PER_FLOW)
    this.#newer = new Uint8Array(flowsMax)
    this.#inUse = new Uint8Array(flowsMax)
    this.#nextInChain = new Int32Array(flowsMax)
  }

  get packetsMax(): number {
    return this.#flowsMax * PER_FLOW
  }

  /**
   * Buffers a copy of `length` bytes of `frame`, starting at `from`.
   * @returns false if the frame is too long
   */
  keep(
    hash: number,
    client: number,
    vip: number,
    ports: number,
    frame: Uint8Array,
    from: number,
    length: number,
    nowMs: number,
  ): boolean {
    if (length > this.#packetBytes) return false
    if (this.#memory.length === 0) this.#memory = new Uint8Array(this.packetsMax * this.#packetBytes)
    let flow = this.#find(hash, client, vip, ports)
    if (flow === NONE) flow = this.#add(hash, client, vip, ports, nowMs)
    const buffer = flow * PER_FLOW + (1 - this.#newer[flow]!)
    this.#newer[flow] = 1 - this.#newer[flow]!
    if (this.#bytes[buffer] === 0) this.waiting++
    else this.forgotten++
    this.#memory.set(frame.subarray(from, from + length), buffer * this.#packetBytes)
    this.#bytes[buffer] = length
    return true
  }

  /**
   * Finds the next flow that is ready and dequeues its packets, oldest first. Reprocess the packets only after this
   * call returns, because reprocessing may add a packet to this buffer again.
   * @param mayReplay returns true if a flow is ready
   * @param copy called with each packet; the bytes are valid only during the call
   * @param scansMax maximum number of flows to examine
   * @returns the number of packets dequeued, or 0 if no flow was ready
   */
  release(mayReplay: HeldFlow, copy: (bytes: Uint8Array, index: number) => void, scansMax: number): number {
    const last = this.scanned + scansMax
    while (this.scanned < last && this.#scanPosition < this.#count) {
      this.scanned++
      const flow = (this.#oldest + this.#scanPosition++) % this.#flowsMax
      if (this.#inUse[flow] === 0) continue
      if (!mayReplay(this.#hash[flow]!, this.#client[flow]!, this.#vip[flow]!, this.#ports[flow]!)) continue
      let packets = 0
      for (const buffer of this.#buffersOf(flow)) {
        const bytes = this.#bytes[buffer]!
        if (bytes === 0) continue
        copy(this.#memory.subarray(buffer * this.#packetBytes, buffer * this.#packetBytes + bytes), packets++)
      }
      this.#remove(flow)
      return packets
    }
    if (this.#scanPosition >= this.#count) this.#scanPosition = 0
    return 0
  }

  /** Discards flows that were buffered before `beforeMs`. */
  expire(beforeMs: number): void {
    while (this.#count > 0) {
      const flow = this.#oldest
      if (this.#inUse[flow] === 1) {
        if (this.#sinceMs[flow]! >= beforeMs) return
        this.#giveUp(flow)
      }
      this.#oldest = (this.#oldest + 1) % this.#flowsMax
      this.#count--
      if (this.#scanPosition > 0) this.#scanPosition--
    }
  }

  #buffersOf(flow: number): [older: number, newer: number] {
    const newer = this.#newer[flow]!
    return [flow * PER_FLOW + 1 - newer, flow * PER_FLOW + newer]
  }

  #find(hash: number, client: number, vip: number, ports: number): number {
    let flow = this.#chains[hash & (BUCKETS - 1)]!
    for (; flow !== NONE; flow = this.#nextInChain[flow]!) {
      if (this.#client[flow] === client && this.#vip[flow] === vip && this.#ports[flow] === ports) break
    }
    return flow
  }

  #add(hash: number, client: number, vip: number, ports: number, nowMs: number): number {
    if (this.#count === this.#flowsMax) {
      if (this.#inUse[this.#oldest] === 1) this.#giveUp(this.#oldest)
      this.#oldest = (this.#oldest + 1) % this.#flowsMax
      this.#count--
      if (this.#scanPosition > 0) this.#scanPosition--
    }
    // Restart an empty ring at slot 0. Usually few flows are buffered at a time, so this keeps most of the buffer
    // memory from being paged in.
    if (this.#count === 0) this.#oldest = 0
    const flow = (this.#oldest + this.#count) % this.#flowsMax
    this.#count++
    this.#hash[flow] = hash
    this.#client[flow] = client
    this.#vip[flow] = vip
    this.#ports[flow] = ports
    this.#sinceMs[flow] = nowMs
    this.#inUse[flow] = 1
    this.#newer[flow] = 0
    this.#nextInChain[flow] = this.#chains[hash & (BUCKETS - 1)]!
    this.#chains[hash & (BUCKETS - 1)] = flow
    return flow
  }

  #giveUp(flow: number): void {
    for (const buffer of this.#buffersOf(flow)) if (this.#bytes[buffer]! > 0) this.forgotten++
    this.#remove(flow)
  }

  #remove(flow: number): void {
    for (const buffer of this.#buffersOf(flow)) {
      if (this.#bytes[buffer]! > 0) this.waiting--
      this.#bytes[buffer] = 0
    }
    this.#inUse[flow] = 0
    const chain = this.#hash[flow]! & (BUCKETS - 1)
    if (this.#chains[chain] === flow) {
      this.#chains[chain] = this.#nextInChain[flow]!
      return
    }
    let before = this.#chains[chain]!
    while (this.#nextInChain[before] !== flow) before = this.#nextInChain[before]!
    this.#nextInChain[before] = this.#nextInChain[flow]!
  }
}
