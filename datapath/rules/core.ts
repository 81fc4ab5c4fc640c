/**
 * The forwarding core: maps (packet, whether a peer sent it, time) to a verdict. It does no I/O, reads no clock and
 * allocates nothing per packet, so the same class runs in the TUN worker, the tests and the fuzzer. See Bestavros et
 * al. 1998, section 3, "Stateful Approach".
 *
 *   malformed ─────────────────▶ drop, counted by reason
 *   IPIP to this node ─────────▶ decapsulate if from a peer and for a VIP, then as from a peer (decapsulation.ts)
 *   node IP, alias, floating IP ▶ node-ip-mode.ts
 *   NAT mode, to the node IP ──▶ restore the VIP, then as from a peer
 *   from a peer ───────────────▶ deliver locally, never redirect again
 *   a client behind a peer ────▶ like any client, but a new flow stays here if this node is eligible
 *   non-first fragment ────────▶ follow the first fragment (fragments.ts)
 *   owner probe ───────────────▶ answer if this node owns the VIP (owner-answer.ts)
 *   forwarding loop ───────────▶ drop (loop-guard.ts)
 *   TCP, UDP, ICMP ────────────▶ tcp-flows.ts, udp-flows.ts, icmp-errors.ts
 *
 * The details of a verdict and its reason are stored in `packet` and stay valid until the next packet.
 */
import {
  PROTOCOL_ICMP,
  PROTOCOL_ICMPV6,
  PROTOCOL_PROBE,
  PROTOCOL_TCP,
  PROTOCOL_UDP,
} from '../../system/ip/protocols.ts'
import type { FlowTuple } from '../flows/flow.ts'
import { lookupsPerSecond } from '../flows/limits.ts'
import type { FlowPage, FlowQuery } from '../flows/pages.ts'
import type { FlowTrace } from '../flows/trace.ts'
import { ActiveFlows, type HostCounts, HostLoad, UnansweredSyns } from './active-flows.ts'
import { COUNTER, DROP, type SharedCounters } from '../counters.ts'
import { isDenied } from './client-access.ts'
import { DeadFlows } from './dead-flows.ts'
import { Decapsulation } from './decapsulation.ts'
import type { FlowNotificationQueue } from './ended-flows.ts'
import { exportFlows, mayMatchShortFlows } from './flow-query.ts'
import { ENDED, FIN, type FlowTable } from './flow-table.ts'
import { FlowTracer, FlowWatch } from './flow-trace.ts'
import { Fragments } from './fragments.ts'
import { type HandshakeMemory, Handshakes, privateHandshakeMemory } from './handshakes.ts'
import { IcmpErrors } from './icmp-errors.ts'
import { Ipv6Addresses } from './ipv6-addresses.ts'
import type { LocalSockets } from '../../system/sockets/local-sockets.ts'
import { FlowMisses } from './flow-misses.ts'
import { isOwnerProbe } from '../packet/address-probe.ts'
import { extensionBytes } from '../packet/ip-view.ts'
import { probeSender } from '../packet/path-probe.ts'
import { FLOW_MISSES_LOCAL, Routing } from './routing.ts'
import { Shedding } from './shedding.ts'
import type { SipKey } from '../../system/siphash.ts'
import type { Snapshot } from '../snapshot.ts'
import { TcpFlows } from './tcp-flows.ts'
import { UdpFlows } from './udp-flows.ts'
import { firstPacketMs } from './udp-session-times.ts'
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
import type { LocalBypass, KernelFlowTable, KernelFlowEvent } from './kernel-flow-table.ts'
import { isBehindPeer, LoopGuard } from './loop-guard.ts'
import { NewFlowQueue } from './handoff-flows.ts'
import { DestinationChoice } from './destination-choice.ts'
import type { LivePlacement } from '../requests/live-placement.ts'
import { NodeIpRules, UNDECIDED } from './node-ip-mode.ts'
import { BackendLookup } from './backend-lookup.ts'

export * from './packet.ts'

export interface CoreOptions {
  flowTableEntries: number
  key: SipKey
  /** This node's IPIP tunnel endpoint addresses. */
  ownAddresses: readonly number[]
  shared: SharedCounters
  /** Fast path for local TCP flows: their packets can skip user space. */
  bypass?: LocalBypass
  /** The eBPF datapath's flow table, which handles most TCP packets in the kernel. Mutually exclusive with `bypass`. */
  kernel?: KernelFlowTable
  /** Memory for handshake tracking. Default: that of `kernel`, otherwise private memory. */
  handshakes?: HandshakeMemory
  /** Backend selection by live request counts, for load source `requests`. */
  live?: LivePlacement
  /** Counters shared between workers. Omit if there is only one worker. */
  host?: HostCounts
  /** This worker's share of the node's flow lookup rate, 0 to 1. */
  asksShare?: number
  /**
   * This worker's starting offset in each ring, as a fraction from 0 to 1. Without offsets, all workers would pick the
   * same backend node.
   */
  share?: number
  /** This worker's rate limit for TCP RSTs sent on behalf of dead backend nodes. */
  resetsPerSecond?: number
}

export class ForwardingCore {
  readonly packet: Packet
  readonly addresses: Ipv6Addresses
  readonly flows: FlowTable
  readonly routing: Routing
  readonly watch: FlowWatch
  /** Resets flows whose backend node is dead. */
  readonly dead: DeadFlows
  readonly flowMisses: FlowMisses
  readonly handshakes: Handshakes
  readonly newFlows = new NewFlowQueue()
  /** Chooses which packets to drop when the TUN device queue overflows. */
  readonly shedding = new Shedding()

  readonly #values: Float64Array
  readonly #active: ActiveFlows
  readonly #choice: DestinationChoice
  readonly #tcp: TcpFlows
  readonly #udp: UdpFlows
  readonly #icmp: IcmpErrors
  readonly #decapsulation: Decapsulation
  readonly #fragments: Fragments
  readonly #own: NodeIpRules
  readonly #loopGuard = new LoopGuard()
  readonly #tracer: FlowTracer
  readonly #asksShare: number
  readonly #live: LivePlacement | undefined
  readonly #kernel: KernelFlowTable | undefined
  readonly #bypass: LocalBypass | undefined

  constructor(options: CoreOptions) {
    const { flowTableEntries, key, ownAddresses, shared, bypass, kernel } = options
    const { newFlows, shedding } = this
    const addresses = new Ipv6Addresses(flowTableEntries)
    const packet = new Packet(addresses)
    this.#live = options.live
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
      { ...host, connections: options.live?.connections },
      addresses,
      kernel,
    )
    const { flows } = active
    const choice = new DestinationChoice(routing, active, values, key, packet, options.live)
    const dead = new DeadFlows(flows, routing, choice, values, packet, options.resetsPerSecond, kernel)
    const flowMisses = new FlowMisses(flows, routing, choice, values, packet)
    const handshakes = new Handshakes(
      options.handshakes ?? kernel?.handshakes ?? privateHandshakeMemory(flows.hashOf.bind(flows)),
      routing,
      packet,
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
      flowMisses,
      newFlows,
      kernel,
      handshakes,
    }
    this.handshakes = handshakes
    this.watch = new FlowWatch(kernel)
    this.routing = routing
    this.flows = flows
    this.dead = dead
    this.flowMisses = flowMisses
    this.#values = values
    this.#asksShare = options.asksShare ?? 1
    this.#kernel = kernel
    this.#bypass = bypass
    this.#active = active
    this.#choice = choice
    this.#tcp = new TcpFlows(parts)
    this.#udp = new UdpFlows(parts)
    const whereabouts = new BackendLookup(active, routing, choice, packet, (protocol) =>
      protocol === PROTOCOL_TCP ? this.#tcp.pressureUntilMs : this.#udp.pressureUntilMs,
    )
    this.#icmp = new IcmpErrors(flows, routing, choice, packet, flowMisses, addresses, whereabouts)
    this.#decapsulation = new Decapsulation(routing, this.#icmp, packet, ownAddresses)
    this.#fragments = new Fragments(key, routing, choice, values, packet)
    this.#own = new NodeIpRules(routing, choice, packet, this.#icmp, this.#fragments, whereabouts, flows, handshakes)
    this.#tracer = new FlowTracer({ ...parts, tcp: this.#tcp, udp: this.#udp, bypass: bypass ?? kernel })
  }

  /** Local flows that have closed, to be reported to their entry nodes. */
  get ended(): FlowNotificationQueue {
    return this.#active.ended
  }

  /** Local UDP flows that have become sessions. */
  get sessions(): FlowNotificationQueue {
    return this.#active.sessions
  }

  /** Anycast flows whose packets arrive at this node again. */
  get back(): FlowNotificationQueue {
    return this.#active.back
  }

  get unanswered(): UnansweredSyns {
    return this.#active.unanswered
  }

  /** True while the control plane renews its lease. Set by the datapath before each batch. */
  set leaseFresh(fresh: boolean) {
    this.#choice.leaseFresh = fresh
  }

  get leaseFresh(): boolean {
    return this.#choice.leaseFresh
  }

  setPlacementKey(key: SipKey): void {
    this.#choice.setKey(key)
  }

  /** Switches to a newer snapshot; an older or equal one is ignored. */
  publish(snapshot: Snapshot, nowMs: number): void {
    if (snapshot.version <= this.routing.version) return
    if (this.routing.hasCluster(snapshot)) this.routing.load(snapshot, nowMs)
    else this.#switchCluster(snapshot, nowMs)
    this.#live?.connections.setServices(this.routing.services)
    this.#values[COUNTER.snapshotVersion] = snapshot.version
  }

  #switchCluster(snapshot: Snapshot, nowMs: number): void {
    this.#active.forgetReplaced(snapshot.members)
    this.addresses.publish(snapshot.addresses)
    this.routing.load(snapshot, nowMs)
    if (this.routing.haveClientsMoved) this.#active.clientsMoved(nowMs)
    this.flowMisses.asked.setRate(lookupsPerSecond(snapshot.members.filter(Boolean).length) * this.#asksShare)
    this.dead.update(nowMs)
  }

  /** Sets the node IPs, which receive IPIP packets and packets redirected in NAT mode. */
  setNodeIps(addresses: readonly number[]): void {
    this.#decapsulation.setOwn(addresses)
  }

  /**
   * Reconciles local TCP flows with the kernel's socket list, which is authoritative. Updates the established count
   * immediately. `reconcileStep` then corrects the entries.
   */
  reconcileLocal(sockets: LocalSockets): void {
    this.#active.reconcile(sockets)
  }

  /** True if `reconcileStep` has work left. */
  get reconciling(): boolean {
    return this.#active.local.pending
  }

  /** Runs one bounded step of socket reconciliation. */
  reconcileStep(nowMs: number): void {
    this.#active.reconcileStep(nowMs)
  }

  /** Predicts the verdict and reason that `decide` would give a packet of this flow. Call between packets. */
  trace(flow: FlowTuple, nowMs: number): FlowTrace {
    return this.#tracer.trace(flow, nowMs)
  }

  /** Returns one page of flow entries (see flow-query.ts). Call between packets. */
  exportFlows(query: FlowQuery, nowMs: number): FlowPage {
    const { flows, addresses, routing } = this
    const isActive = (entry: number) => this.#active.isActive(entry, nowMs)
    const udpTimesOf = (entry: number) => ({
      firstMs: firstPacketMs(flows, entry, nowMs),
      lastMs: this.seenAtMs(entry),
    })
    const sequencesOf = (entry: number) => this.dead.sequencesOf(entry)
    const isHalfClosed = (entry: number) => this.#active.local.isHalfClosed(entry)
    const queried = { table: flows, addresses, self: routing.self, isActive, isHalfClosed, udpTimesOf, sequencesOf }
    // The pages are empty until all short flows are in the table.
    if (query.from === 0 && mayMatchShortFlows(query.filter, routing.self) && this.#kernel?.restoreSomeShort() === true)
      return { ...exportFlows(queried, { ...query, from: flows.highWater }), next: 0 }
    return exportFlows(queried, query)
  }

  /** Returns the time of a flow's last packet, including packets that the eBPF datapath handled. */
  readonly seenAtMs = (entry: number): number => this.#kernel?.seenAtMs(this.flows, entry) ?? this.flows.seenAtMs(entry)

  /** Copies a batch of last-seen times from the eBPF flow map into the flow table. See kernel-flow-table.ts. */
  noteSeen(isFirst: boolean, nowMs: number): boolean {
    return this.#kernel?.noteSeen(this.flows, isFirst, nowMs) ?? false
  }

  /**
   * Runs a flow table change that belongs to a flow handoff. The flows that it adds or removes are not counted as
   * opened or closed connections.
   */
  duringHandoff<Result>(change: () => Result): Result {
    this.#active.isHandingOver = true
    try {
      return change()
    } finally {
      this.#active.isHandingOver = false
    }
  }

  /** Returns the entry of a TCP flow, or −1. See active-flows.ts. */
  find(client: number, vip: number, ports: number, nowMs: number): number {
    const hash = this.flows.hashOf(client, vip, ports, PROTOCOL_TCP)
    return this.#active.find(hash, client, vip, ports, PROTOCOL_TCP, nowMs)
  }

  /** The client's next TCP sequence number, as seen by user space or the eBPF programs. 0 if unknown. */
  nextSequenceOf(entry: number): number {
    const { flows } = this
    const kernel = this.#kernel
    if (kernel?.has(entry) === true) {
      return kernel.next(flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!)
    }
    // The bypass stops recording at the FIN, and user space sees that packet and all later ones.
    if (flows.state[entry] === FIN || flows.state[entry] === ENDED) return flows.nextSequence[entry]!
    const passed = this.#bypass?.has(entry) === true ? this.#bypass.sequenceOf(flows, entry) : 0
    return passed === 0 ? flows.nextSequence[entry]! : passed
  }

  activeFlows(localLimit: number): number {
    return this.#active.count(localLimit)
  }

  /** Updates the flow table for a packet that the eBPF datapath has already handled. */
  follow(event: KernelFlowEvent, nowMs: number): void {
    if (event.protocol === PROTOCOL_UDP) this.#udp.follow(event, nowMs)
    else this.#tcp.follow(event, nowMs)
  }

  /** Records that the flow table is full and the eBPF datapath is placing new flows by Maglev hash. */
  noteFull(nowMs: number): void {
    this.#tcp.noteFull(nowMs)
  }

  /** Housekeeping between batches: expires entries and updates the gauges. */
  tick(nowMs: number): void {
    this.flows.expire(nowMs)
    this.#active.review(nowMs)
    this.watch.expire(nowMs)
    const limit = this.routing.tables[0]?.localLimit ?? Infinity
    this.#values[COUNTER.activeFlows] = this.#active.count(limit)
    this.#values[COUNTER.flowEntries] = Math.min(
      this.flows.capacity,
      this.flows.entries + (this.#kernel?.shortFlows ?? 0),
    )
    this.#values[COUNTER.flowCapacity] = this.flows.capacity
    this.#values[COUNTER.protectedEntries] = this.flows.protected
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

  /** Returns the verdict for one packet and counts it. See `verdictOn`. */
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

  /** Counts the packet under its verdict. A queued fragment is counted later, when it gets its final verdict. */
  count(verdict: number): void {
    if (verdict === VERDICT_WAIT) return
    const isDropped = verdict === VERDICT_DROP || (verdict === VERDICT_RESET && this.packet.isRefused)
    if (this.packet.isAddressProbe) this.#values[COUNTER.probesReceived]!++
    else this.#values[isDropped ? this.packet.dropReason : COUNTER_OF_VERDICT[verdict]!]!++
  }

  /**
   * Returns the verdict for one packet without counting the packet. The caller counts it under the verdict, or under a
   * drop reason if the verdict cannot be carried out.
   * @param offset offset of the IP header in `bytes`
   * @param available number of bytes from `offset` on
   * @param fromMember true if the frame's source MAC belongs to a peer
   * @param checksumKnown true if the L4 checksum is already verified or is offloaded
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
    if (this.#decapsulation.isTunnelToThisNode()) {
      reason = this.#decapsulation.strip(bytes, nowMs)
      if (reason !== 0) return packet.drop(reason)
      this.#values[COUNTER.packetsDecapsulated]!++
      sentByMember = true
    } else if (!packet.isOfClient) {
      // Neighbor advertisements that answer solicitations sent from a VIP must reach the local stack (RFC 4861).
      if (packet.protocol === PROTOCOL_ICMPV6) return packet.local(REASON['no-flow'])
      // IPv6 path probes may come from a link-local address.
      if (packet.protocol === PROTOCOL_PROBE && packet.isIpv6) return this.#probe(fromMember)
      return packet.drop(DROP['ip-source'], REASON['no-client'])
    } else if (fromMember && isBehindPeer(packet)) {
      packet.isBehindPeer = true
      sentByMember = false
    }
    if (this.routing.hasRelays) {
      const verdict = this.#own.decide(bytes, fromMember, nowMs)
      if (verdict !== UNDECIDED) return verdict
      // If the client is itself a cluster node, serve it locally if this node runs the service. Replication and ACME
      // proxies must reach the node that they name. See peer-web-clients.ts for the exception.
      sentByMember ||=
        packet.own !== undefined &&
        (this.#decapsulation.isFromHost(nowMs) ||
          this.routing.isPeerNodeIp(packet.source) ||
          this.routing.localAliasByNodeIp(packet.source) !== undefined ||
          (needsBackendSelection(packet) && this.routing.isSourceOfNode(packet.source)))
      if (sentByMember && packet.own !== undefined) packet.clientMember = this.routing.peerAt(packet.source) ?? -1
    }
    if (packet.stripped === 0 && packet.own === undefined && this.#decapsulation.isToNodeIp()) {
      return this.#atNodeAddress(bytes, fromMember, checksumKnown, nowMs)
    }
    const missPolicy = this.routing.flowMissPolicyOf(packet.destination)
    if (packet.protocol === PROTOCOL_PROBE && (missPolicy !== undefined || packet.stripped > 0)) {
      return this.#probe(sentByMember)
    }
    if (missPolicy === undefined) return packet.local(REASON['not-published'])
    if (packet.fragmentOffset > 0) return this.#fragments.later(sentByMember, nowMs)
    if (isOwnerProbe(packet) && packet.stripped === 0) return this.#ownerProbe(nowMs)
    const verdict = this.#transport(bytes, sentByMember, checksumKnown, missPolicy, nowMs)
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
    missPolicy: number,
    nowMs: number,
  ): number {
    const { protocol } = this.packet
    if (protocol === PROTOCOL_TCP) return this.#tcp.decide(bytes, sentByMember, checksumKnown, missPolicy, nowMs)
    if (protocol === PROTOCOL_UDP) return this.#udp.decide(bytes, sentByMember, checksumKnown, missPolicy, nowMs)
    if (protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6) return this.#icmp.decide(bytes, sentByMember, nowMs)
    // Too many extension headers hide the port, so the client filters cannot be applied.
    const isHidden = this.packet.isIpv6 && extensionBytes(protocol, 0) > 0
    if (isHidden && !this.routing.filters.isEmpty) return this.packet.drop(DROP.denied, REASON.denied)
    return this.packet.local(REASON['no-flow'])
  }

  /** The client filters apply as to any SYN. An expired claim gets no answer, so that another node takes the VIP. */
  #ownerProbe(nowMs: number): number {
    const { packet, routing } = this
    packet.isAddressProbe = true
    const service = routing.services.find(PROTOCOL_TCP, packet.destinationPort, packet.destination)
    if (service !== undefined && isDenied(routing, packet, service, packet.isAuthenticated, nowMs)) return VERDICT_DROP
    const isOwner = this.leaseFresh && routing.announced.has(packet.destination)
    // If a firewall has cleared the token, this node would take its own answer for another owner's.
    return isOwner && packet.acknowledgement !== 0 ? this.#probe(true) : packet.drop(DROP['probe-stranger'])
  }

  #probe(isOfMember: boolean): number {
    this.packet.why = REASON['no-flow']
    return isOfMember ? VERDICT_PROBE : this.packet.drop(DROP['probe-stranger'])
  }

  /**
   * NAT mode: returns the verdict for a packet addressed to the node IP. A packet that was not redirected goes to the
   * local stack unchanged.
   */
  #atNodeAddress(bytes: Uint8Array, fromMember: boolean, checksumKnown: boolean, nowMs: number): number {
    const { packet, routing } = this
    if (packet.protocol === PROTOCOL_PROBE) {
      // Accept the probe only if a redirected packet with the same source MAC would be accepted as coming from a peer.
      // Probes for MAC forwarding follow the same rule.
      return this.#probe(
        routing.isMemberAddress(probeSender(bytes, packet), nowMs) && (fromMember || routing.hasRoutedMember),
      )
    }
    if (packet.fragmentOffset > 0) return this.#fragments.later(false, nowMs)
    const nodeAddress = packet.destination
    let verdict = packet.local(REASON['not-published'])
    if (this.#decapsulation.isRedirected(bytes, fromMember, nowMs)) {
      if (this.#decapsulation.isOwnSource()) verdict = packet.drop(DROP['nat-source'])
      else {
        packet.destination = routing.restores!
        verdict = this.#transport(bytes, true, checksumKnown, FLOW_MISSES_LOCAL, nowMs)
        packet.isRestored = verdict === VERDICT_LOCAL
      }
    }
    if (packet.moreFragments) {
      // Fragments are matched by their on-wire destination address.
      packet.destination = nodeAddress
      this.#fragments.first(verdict, nowMs)
      packet.isFirstFragment = true
    }
    return verdict
  }
}

/**
 * True if the packet can open a flow: a TCP SYN or any UDP packet. Other TCP packets follow their flow entry, even if
 * the client has since joined the cluster.
 */
function needsBackendSelection({ protocol, isSyn }: Packet): boolean {
  return protocol === PROTOCOL_UDP || isSyn
}

/** Maps each verdict to its packet counter. Dropped packets are counted under their drop reason instead. */
const COUNTER_OF_VERDICT = new Int32Array(VERDICT_REPLY + 1)
COUNTER_OF_VERDICT[VERDICT_LOCAL] = COUNTER.packetsLocal
COUNTER_OF_VERDICT[VERDICT_MAC] = COUNTER.packetsMac
COUNTER_OF_VERDICT[VERDICT_IPIP] = COUNTER.packetsIpip
COUNTER_OF_VERDICT[VERDICT_HOLD] = COUNTER.packetsHeld
COUNTER_OF_VERDICT[VERDICT_PROBE] = COUNTER.probesReceived
COUNTER_OF_VERDICT[VERDICT_NAT] = COUNTER.packetsNat
COUNTER_OF_VERDICT[VERDICT_RESET] = DROP['destination-dead']
COUNTER_OF_VERDICT[VERDICT_REPLY] = COUNTER.packetsNat
