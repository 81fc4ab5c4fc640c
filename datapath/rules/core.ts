/**
 * The rewriting core: (packet, whether a member sent it, now) → verdict. No I/O, no clock, no allocation per packet; the
 * same class runs in the engine's worker, in the tests and in the fuzzer. Bestavros et al. 1998, section 3, "Stateful
 * Approach".
 *
 *   malformed ───────────────▶ drop, counted by reason
 *   IPIP to us ──────────────▶ strip if a member sent it for a published address, then as sent by one (decapsulation.ts)
 *   own or inner address ────▶ own-addresses.ts
 *   nat, to our node address ▶ with the published address put back, then as sent by a member
 *   sent by a member ────────▶ local, never redirected again
 *   fragment but the first ──▶ where the first one went (fragments.ts)
 *   came back, forwarded ────▶ drop (loop-guard.ts)
 *   TCP, UDP, ICMP ──────────▶ tcp-flows.ts, udp-flows.ts, icmp-errors.ts
 *
 * What was decided, and why, lies in `packet`, valid until the next one.
 */
import { ActiveFlows, type HostCounts, HostLoad, UnansweredSyns } from './active-flows.ts'
import { COUNTER, DROP, type SharedCounters } from '../counters.ts'
import { DeadFlows } from './dead-flows.ts'
import { Decapsulation } from './decapsulation.ts'
import type { ToldFlowQueue } from './ended-flows.ts'
import { exportFlows, type FlowPage, type FlowQuery } from './flow-query.ts'
import type { FlowTable } from './flow-table.ts'
import { type FlowTrace, type FlowTuple, FlowTracer, FlowWatch } from './flow-trace.ts'
import { Fragments } from './fragments.ts'
import { type HandshakeMemory, Handshakes, HANDSHAKES_BYTES } from './handshakes.ts'
import { IcmpErrors } from './icmp-errors.ts'
import { Ipv6Addresses } from './ipv6-addresses.ts'
import type { LocalSockets } from './local-sockets.ts'
import { asksPerSecond, Orphans } from './orphans.ts'
import {
  PROTOCOL_ICMP,
  PROTOCOL_ICMPV6,
  PROTOCOL_PROBE,
  PROTOCOL_TCP,
  PROTOCOL_UDP,
  TCP_ACK,
  TCP_SYN,
} from '../packet/ip-view.ts'
import { ORPHANS_LOCAL, Routing } from './routing.ts'
import { Shedding } from './shedding.ts'
import type { SipKey } from '../packet/siphash.ts'
import type { Snapshot } from '../snapshot.ts'
import { TcpFlows } from './tcp-flows.ts'
import { UdpFlows } from './udp-flows.ts'
import {
  VERDICT_DROP,
  VERDICT_HOLD,
  VERDICT_IPIP,
  VERDICT_LOCAL,
  VERDICT_MAC,
  VERDICT_NAT,
  VERDICT_PROBE,
  VERDICT_REPLY,
  VERDICT_RESET,
  Packet,
  VERDICT_WAIT,
  REASON,
} from './packet.ts'
import type { LocalBypass, KernelFlowTable, KernelNews } from './kernel-flow-table.ts'
import { LoopGuard } from './loop-guard.ts'
import { NewFlowQueue } from './handed-flows.ts'
import { DestinationChoice } from './destination-choice.ts'
import type { LivePlacement } from '../requests/live-placement.ts'
import { OwnAddresses, UNDECIDED } from './own-addresses.ts'
import { Whereabouts } from './whereabouts.ts'

export * from './packet.ts'

export interface CoreOptions {
  flowTableEntries: number
  key: SipKey
  /** Addresses of this host at which IPIP ends. */
  ownAddresses: readonly number[]
  shared: SharedCounters
  /** See `UNPROVEN_SHARE` in flow-table.ts. */
  unprovenShare?: number
  /** Bypass that is told of the TCP flows that end here, whose packets need not all come by. */
  bypass?: LocalBypass
  /** The kernel's flow table, if the kernel sees to most packets of TCP flows by itself; instead of a bypass. */
  kernel?: KernelFlowTable
  /** Memory for handshake tracking. Default: that of `kernel`, otherwise private memory. */
  handshakes?: HandshakeMemory
  /** Placement by live counts, for load source `requests`. */
  live?: LivePlacement
  /** Counts of all workers, if there are others besides this core's. */
  host?: HostCounts
  /** This worker's part of the flows about which the host may ask, 0 to 1. */
  asksShare?: number
  /** Where in each ring this worker begins, 0 to 1: workers in step would all send to the same member. */
  share?: number
  /** RSTs of this worker for flows whose destination is gone, a second. */
  resetsPerSecond?: number
}

export class RewritingCore {
  readonly packet: Packet
  readonly addresses: Ipv6Addresses
  readonly flows: FlowTable
  readonly routing: Routing
  readonly watch: FlowWatch
  /** Flows whose destination is gone. */
  readonly dead: DeadFlows
  readonly orphans: Orphans
  readonly handshakes: Handshakes
  readonly newFlows = new NewFlowQueue()
  /** Choice of the packets that are left out when the device's queue overflows. */
  readonly shedding = new Shedding()

  readonly #values: Float64Array
  readonly #active: ActiveFlows
  readonly #choice: DestinationChoice
  readonly #tcp: TcpFlows
  readonly #udp: UdpFlows
  readonly #icmp: IcmpErrors
  readonly #decapsulation: Decapsulation
  readonly #fragments: Fragments
  readonly #own: OwnAddresses
  readonly #loopGuard = new LoopGuard()
  readonly #tracer: FlowTracer
  readonly #asksShare: number
  readonly #kernel: KernelFlowTable | undefined
  readonly #bypass: LocalBypass | undefined

  constructor(options: CoreOptions) {
    const { flowTableEntries, key, ownAddresses, shared, bypass, kernel, unprovenShare } = options
    const { newFlows, shedding } = this
    const addresses = new Ipv6Addresses(flowTableEntries)
    const packet = new Packet(addresses)
    this.addresses = addresses
    this.packet = packet
    const { values } = shared
    const routing = new Routing(options.share)
    const host = options.host ?? { load: new HostLoad(), unanswered: new UnansweredSyns() }
    const active = new ActiveFlows(
      flowTableEntries,
      key,
      routing,
      shared,
      bypass,
      unprovenShare,
      host,
      addresses,
      kernel,
    )
    const { flows } = active
    const choice = new DestinationChoice(routing, active, values, key, packet, options.live)
    const dead = new DeadFlows(flows, routing, choice, values, packet, options.resetsPerSecond, kernel)
    const orphans = new Orphans(flows, routing, choice, values, packet)
    const handshakes = new Handshakes(
      options.handshakes ??
        kernel?.handshakes ?? { words: new Int32Array(HANDSHAKES_BYTES / 4), hashOf: flows.hashOf.bind(flows) },
    )
    const parts = {
      active,
      routing,
      choice,
      shedding,
      values,
      packet,
      bypass,
      dead,
      orphans,
      newFlows,
      kernel,
      handshakes,
    }
    this.handshakes = handshakes
    this.watch = new FlowWatch(kernel)
    this.routing = routing
    this.flows = flows
    this.dead = dead
    this.orphans = orphans
    this.#values = values
    this.#asksShare = options.asksShare ?? 1
    this.#kernel = kernel
    this.#bypass = bypass
    this.#active = active
    this.#choice = choice
    this.#tcp = new TcpFlows(parts)
    this.#udp = new UdpFlows(parts)
    const whereabouts = new Whereabouts(active, routing, choice, packet, (protocol) =>
      protocol === PROTOCOL_TCP ? this.#tcp.pressureUntilMs : this.#udp.pressureUntilMs,
    )
    this.#icmp = new IcmpErrors(flows, routing, choice, packet, orphans, addresses, whereabouts)
    this.#decapsulation = new Decapsulation(routing, this.#icmp, packet, ownAddresses)
    this.#fragments = new Fragments(key, routing, choice, values, packet)
    this.#own = new OwnAddresses(routing, choice, packet, this.#icmp, this.#fragments, whereabouts, flows, handshakes)
    this.#tracer = new FlowTracer({ ...parts, tcp: this.#tcp, udp: this.#udp, bypass: bypass ?? kernel })
  }

  /** Flows that have ended here, for the hosts that pass them on. */
  get ended(): ToldFlowQueue {
    return this.#active.ended
  }

  /** Flows of anycast addresses whose packets come by here again. */
  get back(): ToldFlowQueue {
    return this.#active.back
  }

  get unanswered(): UnansweredSyns {
    return this.#active.unanswered
  }

  /** Whether the control plane is alive; set by the engine before each batch. */
  set leaseFresh(fresh: boolean) {
    this.#choice.leaseFresh = fresh
  }

  get leaseFresh(): boolean {
    return this.#choice.leaseFresh
  }

  /** Switches to a newer snapshot; an older or equal one is ignored. */
  publish(snapshot: Snapshot, nowMs: number): void {
    if (snapshot.version <= this.routing.version) return
    this.#active.forgetReplaced(snapshot.members)
    this.addresses.publish(snapshot.addresses)
    this.routing.load(snapshot, nowMs)
    if (this.routing.haveClientsMoved) this.#active.clientsMoved(nowMs)
    this.orphans.asked.setRate(asksPerSecond(snapshot.members.filter(Boolean).length) * this.#asksShare)
    this.dead.update(nowMs)
    this.#values[COUNTER.snapshotVersion] = snapshot.version
  }

  /** Sets the node addresses of this host: IPIP ends there, and packets that `nat` redirects arrive there. */
  setOwnAddresses(addresses: readonly number[]): void {
    this.#decapsulation.setOwn(addresses)
  }

  /**
   * Corrects the TCP flows that end here by the kernel's sockets, which are the truth about them; the flow table bridges the
   * time between. Sets the count of established ones at once; entries follow by `reconcileStep`.
   */
  reconcileLocal(sockets: LocalSockets): void {
    this.#active.reconcile(sockets)
  }

  /** Whether `reconcileStep` has anything to do. */
  get reconciling(): boolean {
    return this.#active.local.pending
  }

  /** Does a slice of the work that a list of sockets makes. */
  reconcileStep(nowMs: number): void {
    this.#active.reconcileStep(nowMs)
  }

  /** The verdict of `decide` on a packet of this flow, and why. Call it between packets. */
  trace(flow: FlowTuple, nowMs: number): FlowTrace {
    return this.#tracer.trace(flow, nowMs)
  }

  /** A page of flow entries; see flow-query.ts. Call it between packets. */
  exportFlows(query: FlowQuery, nowMs: number): FlowPage {
    const { flows, addresses, routing } = this
    const isActive = (entry: number) => this.#active.isActive(entry, nowMs)
    return exportFlows({ table: flows, addresses, self: routing.self, isActive }, query)
  }

  /** Notes when the last packets of some flows came, of which only the kernel knows; see kernel-flow-table.ts. */
  noteSeen(isFirst: boolean, nowMs: number): boolean {
    return this.#kernel?.noteSeen(this.flows, isFirst, nowMs) ?? false
  }

  /** Makes a change by which hosts hand flows over to each other: in the table it neither begins a connection nor ends one. */
  handOver<Result>(change: () => Result): Result {
    this.#active.isHandingOver = true
    try {
      return change()
    } finally {
      this.#active.isHandingOver = false
    }
  }

  /** The entry of a TCP flow, or −1; see active-flows.ts. */
  find(client: number, published: number, ports: number, nowMs: number): number {
    const hash = this.flows.hashOf(client, published, ports, PROTOCOL_TCP)
    return this.#active.find(hash, client, published, ports, PROTOCOL_TCP, nowMs)
  }

  /** Sequence that the client of a TCP flow sends next, as far as anybody on this host has seen it; 0: not known. */
  nextSequenceOf(entry: number): number {
    const { flows } = this
    const kernel = this.#kernel
    if (kernel?.has(entry) === true) {
      return kernel.next(flows.client[entry]!, flows.published[entry]!, flows.ports[entry]!)
    }
    const passed = this.#bypass?.has(entry) === true ? this.#bypass.sequenceOf(flows, entry) : 0
    return passed === 0 ? flows.nextSequence[entry]! : passed
  }

  activeFlows(localLimit: number): number {
    return this.#active.count(localLimit)
  }

  /** Has the flow table follow a packet about which the kernel has decided by itself. */
  follow(news: KernelNews, nowMs: number): void {
    if (news.protocol === PROTOCOL_UDP) this.#udp.follow(news, nowMs)
    else this.#tcp.follow(news, nowMs)
  }

  /** Notes that the kernel places new flows by the stable tables, since the flow table is full. */
  noteFull(nowMs: number): void {
    this.#tcp.noteFull(nowMs)
  }

  /** Does the housekeeping between batches: expiry and the figures that are not counted packet by packet. */
  tick(nowMs: number): void {
    this.flows.expire(nowMs)
    this.#active.review(nowMs)
    this.watch.expire(nowMs)
    const limit = this.routing.tables[0]?.localLimit ?? Infinity
    this.#values[COUNTER.activeFlows] = this.#active.count(limit)
    this.#values[COUNTER.flowEntries] = this.flows.entries
    this.#values[COUNTER.flowCapacity] = this.flows.capacity
    this.#values[COUNTER.unprovenEntries] = this.flows.unproven
    this.#values[COUNTER.unprovenMax] = this.flows.unprovenMax
    this.#values[COUNTER.halfOpenEvicted] = this.flows.evicted
    this.#values[COUNTER.endedEvicted] = this.flows.endedEvicted
    this.#values[COUNTER.openedEvicted] = this.flows.openedEvicted
    this.#values[COUNTER.localRemoved] = this.#active.local.removed
    this.#values[COUNTER.localRestored] = this.#active.local.restored
    this.#values[COUNTER.localElsewhere] = this.#active.local.elsewhere
    this.#values[COUNTER.lateFlowsMissed] = this.newFlows.missed
  }

  /** Decides about one packet and counts it. See `verdictOn`. */
  decide(
    bytes: Uint8Array,
    offset: number,
    available: number,
    fromMember: boolean,
    checksumKnown: boolean,
    nowMs: number,
  ): number {
    const verdict = this.verdictOn(bytes, offset, available, fromMember, checksumKnown, nowMs)
    this.count(verdict)
    return verdict
  }

  /** Counts the packet by its verdict; one that waits is counted when it is decided again. */
  count(verdict: number): void {
    if (verdict === VERDICT_WAIT) return
    const isDropped = verdict === VERDICT_DROP || (verdict === VERDICT_RESET && this.packet.why === REASON.admission)
    this.#values[isDropped ? this.packet.dropReason : COUNTER_OF_VERDICT[verdict]!]!++
  }

  /**
   * Decides about one packet. The caller counts it: by the verdict if that came to pass, else by what stopped it.
   * @param offset where its IP header starts in `bytes`
   * @param available bytes from there on
   * @param fromMember whether the frame's source MAC is a member's
   * @param checksumKnown whether somebody has verified, or will complete, its transport checksum
   */
  verdictOn(
    bytes: Uint8Array,
    offset: number,
    available: number,
    fromMember: boolean,
    checksumKnown: boolean,
    nowMs: number,
  ): number {
    const packet = this.packet
    packet.begin()
    let verdict = this.#decide(bytes, offset, available, fromMember, checksumKnown, nowMs)
    if (verdict === VERDICT_MAC && this.#loopGuard.returned(bytes, packet, packet.sourceMac, nowMs)) {
      verdict = packet.drop(DROP.loop, REASON.loop)
    }
    if (packet.isRestored && verdict === VERDICT_LOCAL) this.#values[COUNTER.packetsRestored]!++
    if (this.watch.on) this.watch.see(packet, verdict, fromMember, nowMs)
    return verdict
  }

  #decide(
    bytes: Uint8Array,
    offset: number,
    available: number,
    fromMember: boolean,
    checksumKnown: boolean,
    nowMs: number,
  ): number {
    const packet = this.packet
    let reason = packet.parse(bytes, offset, available)
    if (reason !== 0) return packet.drop(reason)
    let sentByMember = fromMember
    if (this.#decapsulation.endsHere()) {
      reason = this.#decapsulation.strip(bytes, nowMs)
      if (reason !== 0) return packet.drop(reason)
      this.#values[COUNTER.packetsDecapsulated]!++
      sentByMember = true
    } else if (!packet.isOfClient) {
      // Neighbours answer questions that were asked in the name of a published address (RFC 4861).
      if (packet.protocol === PROTOCOL_ICMPV6) return packet.local(REASON['no-flow'])
      return packet.drop(DROP['ip-source'], REASON['no-client'])
    }
    if (this.routing.hasInner) {
      const verdict = this.#own.decide(bytes, fromMember, nowMs)
      if (verdict !== UNDECIDED) return verdict
      // A client that is a host of the cluster is served where it arrives: sent to itself, it would hear its own address.
      sentByMember ||=
        packet.own !== undefined &&
        (this.#decapsulation.isFromHost(nowMs) ||
          this.routing.isOwnOfOther(packet.source) ||
          this.routing.ownAt(packet.source) !== undefined ||
          (isPlaced(packet) && this.routing.isSourceOfNode(packet.source)))
    }
    if (packet.stripped === 0 && packet.own === undefined && this.#decapsulation.namesNode()) {
      return this.#atNodeAddress(bytes, fromMember, checksumKnown, nowMs)
    }
    const treatment = this.routing.orphansOf(packet.destination)
    if (packet.protocol === PROTOCOL_PROBE && (treatment !== undefined || packet.stripped > 0)) {
      return this.#probe(sentByMember)
    }
    if (treatment === undefined) return packet.local(REASON['not-published'])
    if (packet.fragmentOffset > 0) return this.#fragments.later(sentByMember, nowMs)
    const verdict = this.#transport(bytes, sentByMember, checksumKnown, treatment, nowMs)
    if (packet.moreFragments) {
      this.#fragments.first(verdict, nowMs)
      packet.isFirstFragment = true
    }
    return verdict
  }

  #transport(
    bytes: Uint8Array,
    sentByMember: boolean,
    checksumKnown: boolean,
    treatment: number,
    nowMs: number,
  ): number {
    const { protocol } = this.packet
    if (protocol === PROTOCOL_TCP) return this.#tcp.decide(bytes, sentByMember, checksumKnown, treatment, nowMs)
    if (protocol === PROTOCOL_UDP) return this.#udp.decide(bytes, sentByMember, checksumKnown, treatment, nowMs)
    if (protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6) return this.#icmp.decide(bytes, sentByMember, nowMs)
    return this.packet.local(REASON['no-flow'])
  }

  #probe(isOfMember: boolean): number {
    this.packet.why = REASON['no-flow']
    return isOfMember ? VERDICT_PROBE : this.packet.drop(DROP['probe-stranger'])
  }

  /**
   * The verdict on a packet to a node address of this host, by `nat`; one that was not redirected goes to the stack as it
   * came.
   */
  #atNodeAddress(bytes: Uint8Array, fromMember: boolean, checksumKnown: boolean, nowMs: number): number {
    const { packet, routing } = this
    if (packet.protocol === PROTOCOL_PROBE) {
      // As by `mac`: the way is no way if redirected packets from that MAC would not be taken for a member's.
      return this.#probe(routing.isMemberAddress(packet.source, nowMs) && (fromMember || routing.hasRoutedMember))
    }
    if (packet.fragmentOffset > 0) return this.#fragments.later(false, nowMs)
    const nodeAddress = packet.destination
    let verdict = packet.local(REASON['not-published'])
    if (this.#decapsulation.isRedirected(bytes, fromMember, nowMs)) {
      if (this.#decapsulation.isOwnSource()) verdict = packet.drop(DROP['nat-source'])
      else {
        packet.destination = routing.restores!
        verdict = this.#transport(bytes, true, checksumKnown, ORPHANS_LOCAL, nowMs)
        packet.isRestored = verdict === VERDICT_LOCAL
      }
    }
    if (packet.moreFragments) {
      // Fragments of one datagram share the address that is on the wire.
      packet.destination = nodeAddress
      this.#fragments.first(verdict, nowMs)
      packet.isFirstFragment = true
    }
    return verdict
  }
}

/** Whether the packet may open a flow. Other TCP packets follow their entry, even if their source has become a node's. */
function isPlaced({ protocol, flags }: Packet): boolean {
  return protocol === PROTOCOL_UDP || (protocol === PROTOCOL_TCP && (flags & (TCP_SYN | TCP_ACK)) === TCP_SYN)
}

/** Counter of each verdict's packets; a dropped one is counted under its reason. */
const COUNTER_OF_VERDICT = new Int32Array(VERDICT_REPLY + 1)
COUNTER_OF_VERDICT[VERDICT_LOCAL] = COUNTER.packetsLocal
COUNTER_OF_VERDICT[VERDICT_MAC] = COUNTER.packetsMac
COUNTER_OF_VERDICT[VERDICT_IPIP] = COUNTER.packetsIpip
COUNTER_OF_VERDICT[VERDICT_HOLD] = COUNTER.packetsHeld
COUNTER_OF_VERDICT[VERDICT_PROBE] = COUNTER.probesReceived
COUNTER_OF_VERDICT[VERDICT_NAT] = COUNTER.packetsNat
COUNTER_OF_VERDICT[VERDICT_RESET] = DROP['destination-dead']
COUNTER_OF_VERDICT[VERDICT_REPLY] = COUNTER.packetsNat
