/**
 * Resets flows whose backend node has rebooted, has stopped or is confirmed down. The control plane signals this in the
 * snapshot with `reset`, `stopped` or a new generation. The entry node sends the client a TCP RST, because the backend
 * node cannot. In node-IP mode, an entry node that stops resets its redirected flows in the same way (`isClosing`).
 *
 *   proactive   An incremental table scan sends a RST with the client's last ACK number as its sequence number. The
 *               scan is repeated twice, because a receive-only client has no other way to detect the failure. If the
 *               ACK number is unknown (a flow idle since a handoff), a probe segment elicits an ACK from the client.
 *               Anycast clients are only probed, unless the backend node has rebooted or stopped.
 *               The second scan also probes clients whose number is known, because a later ACK may have been lost.
 *   reactive    A packet of such a flow is answered with a RST that carries its ACK number (RFC 9293, 3.10.7.4).
 *   silent      Half-open and UDP entries are removed, so their next packet is balanced as a new flow.
 *
 * A node that stops cleanly resets its own connections if its kernel supports that, and most of them have already
 * closed. The entry node therefore sends no proactive RST for a flow of a stopped node if the client has sent a FIN.
 *
 * This is the first step, which needs every packet's ACK number. The main thread continues until the clients confirm
 * the reset (node/features/flows/resets/end-connections.ts).
 *
 * A RST is never answered, and a SYN opens a new flow (tcp-flows.ts). No RSTs are sent while the control plane's lease
 * is expired.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import { COUNTER, DROP } from '../counters.ts'
import { MEMBERS_MAX } from '../snapshot.ts'
import { RESETS_PER_SECOND } from '../flows/limits.ts'
import { ENDED, FIN, FREE, type FlowTable, HALF_OPEN, LOCAL, RST } from './flow-table.ts'
import { TCP_RST } from '../packet/ip-view.ts'
import { EXISTING_RESET, type Routing } from './routing.ts'
import { type Packet, VERDICT_RESET } from './packet.ts'
import type { KernelFlowTable } from './kernel-flow-table.ts'
import type { DestinationChoice } from './destination-choice.ts'

/** RST burst size, as a fraction of the per-second rate. */
const BURST_SHARE = 0.05
/** Entries scanned per step. One step blocks packet processing for about 20 µs. */
const SLICE_ENTRIES = 4_096
/** Interval between scan steps. */
const SLICE_EVERY_MS = 1
/**
 * Start times of the table scans, relative to the backend node's failure. An entry is kept for ten seconds after its
 * flow was reset, so the later scans can repeat the RST.
 */
const PASSES_AT_MS = [0, 1_000, 3_000] as const

/**
 * Sequence numbers of a flow's probe segments. They are more than a maximum TCP window apart (1 GiB, RFC 7323, 2.3), so
 * at most one is in the client's window.
 */
const PROBE_SEQUENCES = [0, 0x5555_5555, 0xaaaa_aaaa] as const

/** Sends the client a RST, or a probe segment that elicits an ACK. `ports` is packed as in the flow table. */
export type SendReset = (
  client: number,
  vip: number,
  ports: number,
  sequence: number,
  isProbe: boolean,
  acknowledgement?: number,
) => void

export class DeadFlows {
  readonly #flows: FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #values: Float64Array
  readonly #packet: Packet
  readonly #kernel: KernelFlowTable | undefined
  readonly #resetLimit: TokenBucket
  /**
   * Per node, the flows that are being reset: those of generation `#present`, and those of generations below `#former`.
   * 0 means none.
   */
  readonly #present = new Uint32Array(MEMBERS_MAX)
  readonly #former = new Uint32Array(MEMBERS_MAX)
  #isClosing = false
  #sinceMs = 0
  /** Index in `PASSES_AT_MS` of the current or next scan. */
  #pass: number = PASSES_AT_MS.length
  #cursor = 0
  #slicedMs = -Infinity

  constructor(
    flows: FlowTable,
    routing: Routing,
    choice: DestinationChoice,
    values: Float64Array,
    packet: Packet,
    perSecond = RESETS_PER_SECOND,
    kernel?: KernelFlowTable,
  ) {
    this.#kernel = kernel
    this.#flows = flows
    this.#routing = routing
    this.#choice = choice
    this.#values = values
    this.#packet = packet
    this.#resetLimit = new TokenBucket(perSecond, Math.max(1, perSecond * BURST_SHARE))
  }

  /** Starts a table scan if the new snapshot declares another backend node dead, or closes the node IP. */
  update(nowMs: number): void {
    const { present, stopped, existing, generation, firstGeneration, closing } = this.#routing
    if (closing.size > 0 && !this.#isClosing) this.#beginScans(nowMs)
    this.#isClosing = closing.size > 0
    for (let member = 0; member < MEMBERS_MAX; member++) {
      const now = generation[member]!
      const isStopped = stopped[member] === 1
      const isKnown = isStopped || present[member] === 1
      const gone = isStopped || (isKnown && existing[member] === EXISTING_RESET) ? now : 0
      const former = isKnown && firstGeneration[member]! < now ? now : 0
      const isNew = (gone !== 0 && gone !== this.#present[member]) || (former !== 0 && former !== this.#former[member])
      this.#present[member] = gone
      this.#former[member] = former
      if (isNew) this.#beginScans(nowMs)
    }
  }

  #beginScans(nowMs: number): void {
    this.#sinceMs = nowMs
    this.#pass = 0
    this.#cursor = 0
  }

  /** Milliseconds until `step` has work, or Infinity if no scan is pending. */
  waitMs(nowMs: number): number {
    const dueMs = PASSES_AT_MS[this.#pass]
    if (dueMs === undefined || !this.#choice.leaseFresh) return Infinity
    return Math.max(0, this.#sinceMs + dueMs - nowMs, this.#slicedMs + SLICE_EVERY_MS - nowMs)
  }

  /** Scans one batch of flow entries. */
  step(nowMs: number, send: SendReset): void {
    if (this.waitMs(nowMs) > 0) return
    this.#slicedMs = nowMs
    const flows = this.#flows
    const { capacity } = flows
    const end = flows.entries === 0 ? capacity : Math.min(capacity, this.#cursor + SLICE_ENTRIES)
    for (let entry = flows.entries === 0 ? end : this.#cursor; entry < end; entry++) {
      if (flows.state[entry] === FREE || !this.#isGone(entry)) continue
      if (!this.#abort(entry, nowMs, send)) {
        this.#cursor = entry
        return
      }
    }
    this.#cursor = end
    if (end < capacity) return
    this.#cursor = 0
    this.#pass++
  }

  /** Handles a non-SYN packet whose backend node is dead. Returns `reset`, or `drop` if no RST may be sent. */
  decide(entry: number, nowMs: number): number {
    const flows = this.#flows
    const packet = this.#packet
    const { flags, acknowledgement } = packet
    const dropped = packet.drop(DROP['destination-dead'], packet.why)
    if ((flags & TCP_RST) !== 0) {
      this.#values[COUNTER.flowsGivenUp]! += flows.state[entry] === RST ? 0 : 1
      flows.remove(entry)
      return dropped
    }
    // If the rate limit is reached, a later scan uses this number.
    flows.lastAck[entry] = acknowledgement
    if (!this.#take(nowMs)) return dropped
    this.#values[COUNTER.resetsAnswered]!++
    this.#ended(entry, nowMs)
    packet.resetSequence = acknowledgement
    return VERDICT_RESET
  }

  #isGone(entry: number): boolean {
    const { destination, generation, vip } = this.#flows
    const member = destination[entry]!
    return member !== LOCAL && this.#routing.isLost(member, generation[entry]!, vip[entry]!)
  }

  /**
   * Aborts a flow and notifies its client.
   * @returns false if the RST rate limit is reached, in which case the entry is unchanged
   */
  #abort(entry: number, nowMs: number, send: SendReset): boolean {
    const flows = this.#flows
    const isTcp = flows.protocol[entry] === PROTOCOL_TCP
    const sequence = this.#lastAck(entry)
    if (this.#kernel?.isReplaced(flows, entry) === true) return true
    // A known ACK number proves that the handshake completed, even if the entry is still half-open.
    if (!isTcp || (sequence === 0 && flows.state[entry]! <= HALF_OPEN)) {
      flows.remove(entry)
      this.#values[COUNTER.flowsGivenUp]!++
      return true
    }
    // The client has already sent a RST.
    if (sequence === 0 && flows.state[entry] === RST) return true
    if (this.#isOver(entry)) {
      flows.lastAck[entry] = 0
      flows.setState(entry, RST, nowMs)
      return true
    }
    if (!this.#take(nowMs)) return false
    const isProbe = sequence === 0 || this.#mayBeServed(entry)
    if (!isProbe && this.#pass === 1) this.#verify(entry, sequence, send)
    const first = isProbe ? PROBE_SEQUENCES[this.#pass]! : sequence
    send(flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!, first, isProbe)
    if (isProbe) {
      this.#probed(entry, nowMs)
      return true
    }
    // Store the ACK number first. It may come from the eBPF map entry, which the following state change overwrites.
    flows.lastAck[entry] = sequence
    this.#ended(entry, nowMs)
    return true
  }

  /**
   * Whether routers may have moved an anycast client to its backend node, which may only be partitioned from this node.
   * The answer to a probe then arrives there, and otherwise it gets a RST.
   */
  #mayBeServed(entry: number): boolean {
    const { destination, generation, vip } = this.#flows
    const member = destination[entry]!
    const isSameBoot = generation[entry] === this.#routing.generation[member] && this.#routing.stopped[member] !== 1
    return isSameBoot && this.#routing.isAnycast(vip[entry]!)
  }

  /**
   * Probes a client that may have ignored the first RST because its sequence number was outdated. A RST must follow,
   * which removes the conntrack entry that the probe creates on this host. Anycast clients are not probed, because their
   * responses may reach other nodes and start flow lookups there.
   */
  #verify(entry: number, lastAck: number, send: SendReset): void {
    const { client, vip, ports, nextSequence } = this.#flows
    if (this.#routing.isAnycast(vip[entry]!)) return
    // A stateful firewall in front of the client passes the probe only with a plausible ACK number.
    send(client[entry]!, vip[entry]!, ports[entry]!, (lastAck - 1) >>> 0, true, nextSequence[entry])
  }

  /**
   * True if the client had sent a FIN before the backend node or this node stopped. Always false after the first scan, because that
   * scan also puts probed flows into the FIN state.
   */
  #isOver(entry: number): boolean {
    const { state, destination } = this.#flows
    const isEnding = state[entry] === FIN || state[entry] === ENDED
    return isEnding && this.#pass === 0 && (this.#isClosing || this.#routing.stopped[destination[entry]!] === 1)
  }

  /** Returns the client's last ACK number and next sequence number; 0 if unknown. */
  sequencesOf(entry: number): [lastAck: number, next: number] {
    const flows = this.#flows
    const [lastAck, next] = [this.#lastAck(entry), this.#nextSequence(entry)]
    if (this.#kernel?.isReplaced(flows, entry) === true) return [flows.lastAck[entry]!, flows.nextSequence[entry]!]
    return [lastAck, next]
  }

  #nextSequence(entry: number): number {
    const { client, vip, ports, nextSequence } = this.#flows
    const there = this.#kernel?.has(entry) === true ? this.#kernel.next(client[entry]!, vip[entry]!, ports[entry]!) : 0
    return there || nextSequence[entry]!
  }

  /** Returns the client's last ACK number. The eBPF map has the newer value for flows forwarded in the kernel. */
  #lastAck(entry: number): number {
    const { client, vip, ports, lastAck, protocol } = this.#flows
    if (this.#kernel?.has(entry) !== true || protocol[entry] !== PROTOCOL_TCP) return lastAck[entry]!
    const there = this.#kernel.acknowledged(client[entry]!, vip[entry]!, ports[entry]!)
    const here = lastAck[entry]!
    if (there === 0 || here === 0) return there || here
    return ((there - here) | 0) > 0 ? there : here
  }

  /**
   * Records that a probe segment was sent, and lets the entry expire in two minutes unless more packets arrive. This
   * node may never see an answer, because the client may be gone or its ACK may reach another VIP owner. The entry must
   * not stay longer, because the client may soon reuse its port.
   */
  #probed(entry: number, nowMs: number): void {
    this.#values[COUNTER.clientsAsked]!++
    if (this.#flows.state[entry]! < FIN) this.#flows.setState(entry, FIN, nowMs)
  }

  #ended(entry: number, nowMs: number): void {
    this.#values[COUNTER.resetsSent]!++
    if (this.#flows.state[entry] === RST) return
    this.#values[COUNTER.flowsGivenUp]!++
    // `#verify` needs the number in the eBPF map entry, which the state change overwrites.
    this.#flows.nextSequence[entry] = this.#nextSequence(entry)
    this.#flows.setState(entry, RST, nowMs)
  }

  /** Takes a token from the RST rate limiter. Returns false if none is left. */
  #take(nowMs: number): boolean {
    if (this.#resetLimit.take(nowMs)) return true
    this.#values[COUNTER.resetsLimited]!++
    return false
  }
}
