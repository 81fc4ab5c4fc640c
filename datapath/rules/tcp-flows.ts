/**
 * TCP connection tracking (RFC 9293), from the SYN to the FIN or RST. Only the client's packets are visible.
 *
 *   SYN of a denied client ─────────────────▶ drop
 *   address probe ──────────────────────────▶ local without an entry, or RST if the service does not run here
 *   known flow ─────────────────────────────▶ same backend node
 *   retransmitted SYN, backend node failed ─▶ another backend node (handshakes.ts), or RST if there is none
 *   SYN ────────────────────────────────────▶ local if below the local limit, otherwise the next ring slot
 *   known flow, backend node dead ──────────▶ RST (dead-flows.ts)
 *   flow miss ──────────────────────────────▶ flow-misses.ts
 *
 * `evaluate` holds the rules and does not modify the flow table. `decide` calls it and then updates the table.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { isFar } from '../flows/limits.ts'
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { DeadFlows } from './dead-flows.ts'
import { isDenied } from './client-access.ts'
import type { DestinationChoice } from './destination-choice.ts'
import * as flow from './flow-table.ts'
import type { NewFlowQueue } from './handoff-flows.ts'
import type { Handshakes } from './handshakes.ts'
import type { KernelFlowTable, KernelFlowEvent, LocalBypass } from './kernel-flow-table.ts'
import type { FlowMisses } from './flow-misses.ts'
import { type Packet, REASON, VERDICT_DROP, VERDICT_HOLD, VERDICT_LOCAL, VERDICT_RESET } from './packet.ts'
import { asRemote, PeerWebClients } from './peer-web-clients.ts'
import { isAddressProbe } from '../packet/address-probe.ts'
import { transportValid } from '../packet/checksum.ts'
import { answersBlindProbe } from '../packet/client-probe.ts'
import * as ip from '../packet/ip-view.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { EXISTING_FORWARD, FLOW_MISSES_HOLD, FLOW_MISSES_WAIT, type Routing } from './routing.ts'
import { tableIndexOf } from './service-index.ts'
import type { Shedding } from './shedding.ts'
import type { SnapshotTable } from '../snapshot.ts'

/**
 * A FIN or RST further than this many bytes from the expected sequence number is treated as a blind attack. The backend
 * node's kernel ignores it too (RFC 5961, 3). Lost client packets cause a gap of at most this size.
 */
const SEQUENCE_WINDOW = 65_536
/**
 * After the flow table was full, flow misses are routed by Maglev hash for this long. Flows that were placed without an
 * entry then last as long as the idle timeout of an established flow.
 */
const PRESSURE_MS = flow.FLOW_TIMEOUT_MS[flow.ESTABLISHED]!
/**
 * After half-open entries were evicted, flow misses are routed by Maglev hash and get entries for this long. This lets
 * an evicted handshake complete, because its final ACK arrives as a flow miss. The value equals the half-open timeout.
 */
const CROWDED_MS = flow.FLOW_TIMEOUT_MS[flow.HALF_OPEN]!
/** Minimum idle time of a connection before a new SYN on the same port is taken as port reuse. */
const PORT_REUSE_IDLE_MS = 5_000
const FLOW_MISSES: ReadonlySet<number> = new Set([
  REASON['orphan-held'],
  REASON['orphan-asked'],
  REASON['orphan-unasked'],
  REASON['orphan-absent'],
  REASON['orphan-unanswered'],
])
const NO_ENTRY = -1

export interface TcpParts {
  active: ActiveFlows
  routing: Routing
  choice: DestinationChoice
  shedding: Shedding
  values: Float64Array
  packet: Packet
  bypass: LocalBypass | undefined
  dead: DeadFlows
  flowMisses: FlowMisses
  newFlows: NewFlowQueue
  kernel: KernelFlowTable | undefined
  handshakes: Handshakes
}

export class TcpFlows {
  readonly #active: ActiveFlows
  readonly #flows: flow.FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #shedding: Shedding
  readonly #values: Float64Array
  readonly #packet: Packet
  readonly #bypass: LocalBypass | undefined
  readonly #dead: DeadFlows
  readonly #flowMisses: FlowMisses
  readonly #newFlows: NewFlowQueue
  readonly #kernel: KernelFlowTable | undefined
  readonly #handshakes: Handshakes
  readonly #peerWebClients: PeerWebClients
  #pressureUntilMs = -Infinity
  /** The node that was given the SYN, if the current packet completes a recorded handshake. Otherwise −1. */
  #synMember = -1

  constructor(parts: TcpParts) {
    this.#active = parts.active
    this.#flows = parts.active.flows
    this.#routing = parts.routing
    this.#choice = parts.choice
    this.#shedding = parts.shedding
    this.#values = parts.values
    this.#packet = parts.packet
    this.#bypass = parts.bypass
    this.#dead = parts.dead
    this.#flowMisses = parts.flowMisses
    this.#newFlows = parts.newFlows
    this.#kernel = parts.kernel
    this.#handshakes = parts.handshakes
    this.#peerWebClients = new PeerWebClients(this.#flows, parts.routing, parts.choice, parts.packet)
  }

  /** Until this time, flows without an entry are routed by Maglev hash. −Infinity if the flow table was never full. */
  get pressureUntilMs(): number {
    return this.#pressureUntilMs
  }

  /** Records that the flow table is full and new flows are placed without entries. */
  noteFull(nowMs: number): void {
    this.#pressureUntilMs = nowMs + PRESSURE_MS
  }

  /**
   * Returns the verdict for a TCP packet addressed to a VIP, and updates the flow table.
   * @param missPolicy the VIP's flow miss policy from the snapshot
   */
  decide(bytes: Uint8Array, isFromPeer: boolean, checksumKnown: boolean, missPolicy: number, nowMs: number): number {
    const packet = this.#packet
    const service = this.#routing.services.find(PROTOCOL_TCP, packet.destinationPort, packet.destination)
    if (service === undefined) return packet.local(REASON['no-service'])
    packet.isAddressProbe = isAddressProbe(packet)
    const isToNodeIp = packet.own !== undefined
    if (packet.isSyn && isDenied(this.#routing, packet, service, packet.isAuthenticated, nowMs)) return VERDICT_DROP
    const tableIndex = tableIndexOf(service, packet.destination)
    // Verify the checksum only if the packet changes flow state. The backend node's kernel verifies every packet.
    const changesState = (packet.flags & (ip.TCP_SYN | ip.TCP_FIN | ip.TCP_RST)) !== 0
    if (changesState && !checksumKnown && !packet.moreFragments) {
      const segmentBytes = packet.totalBytes - packet.headerBytes
      if (!transportValid(bytes, packet.offset, packet.headerBytes, PROTOCOL_TCP, segmentBytes)) {
        return packet.drop(DROP['tcp-checksum'])
      }
    }
    const { source, destination, ports } = packet
    const hash = this.#flows.hashOf(source, destination, ports, PROTOCOL_TCP)
    if (packet.isAddressProbe) return this.#answerProbe(this.#routing.tables[tableIndex]!, hash)
    const known = this.#active.find(hash, source, destination, ports, PROTOCOL_TCP, nowMs)
    if (this.#isSuperseded(known)) return packet.hold(REASON['orphan-held'])
    if (packet.isSyn && packet.clientMember >= 0 && service.isWeb)
      packet.mustLeave = this.#peerWebClients.redirects(this.#table(tableIndex), known, nowMs)
    // A peer that connects to the node IP is a client like any other if its flow must be redirected, or has an entry.
    const table = this.#table(tableIndex)
    const isClient = isToNodeIp && (table.isRemote || (known >= 0 && !packet.isSyn))
    const sentByMember = (isFromPeer || this.#choice.keepsClient(table, known, packet.isSyn)) && !isClient
    this.#synMember = -1
    const entry = !packet.isSyn && this.#isStray(known, sentByMember) ? NO_ENTRY : known
    if (entry !== known) this.#flows.remove(known)
    if (!sentByMember && !packet.isSyn) this.#acknowledged(entry, nowMs)
    else if (!sentByMember && this.#handshake(packet.sequence, nowMs).repeat()) {
      if (this.#move(tableIndex, entry)) return this.#moved(hash, entry, nowMs)
      if (this.#hasLostLastBackend(tableIndex, entry)) return this.#choice.refuse()
    }
    const verdict = this.evaluate(tableIndex, hash, entry, sentByMember, missPolicy, false, nowMs)
    if (packet.why === REASON.entry) {
      // Forget a verification that has timed out, so that it runs again if this entry turns out to be wrong.
      if (!sentByMember && this.#flows.state[entry]! <= flow.HALF_OPEN) this.#flowMisses.begun(hash)
      if (packet.isSyn) this.#repeated(entry, nowMs)
      else this.#followed(entry, nowMs)
      return verdict
    }
    if (verdict === VERDICT_RESET) return packet.isRefused ? verdict : this.#dead.decide(entry, nowMs)
    return this.#learn(verdict, tableIndex, hash, entry, sentByMember, missPolicy, nowMs)
  }

  /** Returns the table that places the current packet's flow. */
  #table(index: number): SnapshotTable {
    const table = this.#routing.tables[index]!
    return this.#packet.mustLeave ? asRemote(table) : table
  }

  /**
   * True if the client has reused its port while the packet was buffered. The packet is then not buffered again, and
   * must not touch the entry: an old ACK and RST would close the new flow.
   */
  #isSuperseded(entry: number): boolean {
    if (!this.#packet.isReplayed || entry < 0 || this.#flows.initialSequence[entry] === 0) return false
    return !this.#flowMisses.isStale(entry) && this.#hasFarSequence(entry)
  }

  /** Returns the verdict for an address probe, which tests this node and leaves no state. */
  #answerProbe(table: SnapshotTable, hash: number): number {
    const packet = this.#packet
    if (packet.isSyn) {
      if (!this.#shedding.admits(hash, hash ^ packet.sequence)) return packet.drop(DROP.overload)
      if (table.isRemote) return packet.stripped > 0 ? this.#choice.accept(table) : this.#choice.refuse()
    }
    return packet.local(REASON['no-flow'])
  }

  /** Selects the handshake record of the packet's flow. `initial` is the sequence number of the SYN. */
  #handshake(initial: number, nowMs: number): Handshakes {
    const { source, destination, ports } = this.#packet
    return this.#handshakes.select(source, destination, ports, PROTOCOL_TCP, initial, nowMs)
  }

  /**
   * Counts the packet if it completes a handshake. Without a flow entry, the handshake is matched by sequence number.
   */
  #acknowledged(entry: number, nowMs: number): void {
    const { state, initialSequence } = this.#flows
    if (entry >= 0 && (state[entry]! > flow.HALF_OPEN || this.#isBlind(entry))) return
    if ((this.#packet.flags & (ip.TCP_SYN | ip.TCP_RST)) !== 0) return
    this.#synMember = this.#handshake(entry < 0 ? this.#packet.sequence - 1 : initialSequence[entry]!, nowMs).complete()
  }

  /**
   * Moves the selected handshake to another backend node if the client has retransmitted its SYN and no reply was
   * relayed. With DSR and for local flows, the datapath does not see replies, so the backend node may have answered.
   * Such a flow is moved only if its backend node has been ejected or has no working server.
   * @returns true if the flow was moved; `packet.member` is then its new backend node
   */
  #move(tableIndex: number, entry: number): boolean {
    if (entry < 0 || !this.#isRetransmittedSyn(entry)) return false
    const choice = this.#choice
    const table = this.#table(tableIndex)
    const from = this.#flows.destination[entry]!
    // A lost SYN must not move a client that has affinity.
    const isRelayed = from !== flow.LOCAL && this.#routing.isRelayed(this.#packet.destination) && !table.affinity
    // The client's own node may be unable to deliver what this node's server would still answer.
    const takesBack =
      this.#packet.mustLeave && from === this.#packet.clientMember && !choice.isRefusing(table, flow.LOCAL)
    if (!isRelayed && !takesBack && !choice.isRefusing(table, from)) return false
    const to = takesBack ? flow.LOCAL : choice.alternativeTo(table, from)
    this.#packet.member = to
    return to !== from && this.#handshakes.move(choice.indexOf(to))
  }

  /**
   * True if the backend node of a half-open flow has left the service, and no node is left to take the flow. That node
   * drops the SYN unless it has received an earlier one, so the client could wait for its connect timeout.
   */
  #hasLostLastBackend(tableIndex: number, entry: number): boolean {
    if (entry < 0 || !this.#isRetransmittedSyn(entry)) return false
    const table = this.#table(tableIndex)
    return this.#choice.isRefusing(table, this.#flows.destination[entry]!) && this.#choice.hasNoBackend(table)
  }

  /** Replaces the entry of a flow that `#move` has moved, and returns the verdict for its SYN. */
  #moved(hash: number, entry: number, nowMs: number): number {
    const destination = this.#packet.member
    this.#flows.remove(entry)
    this.#insert(hash, flow.YOUNG, destination, nowMs)
    this.#sentTo(destination, nowMs)
    return this.#choice.verdictFor(destination, REASON.entry)
  }

  /**
   * Applies the TCP forwarding rules in order and returns the verdict. Modifies only the load shedding state.
   * @param entry the flow's entry, or −1
   * @param isForeseen true for a simulated packet (`dpr trace`)
   */
  evaluate(
    tableIndex: number,
    hash: number,
    entry: number,
    sentByMember: boolean,
    missPolicy: number,
    isForeseen: boolean,
    nowMs: number,
  ): number {
    const packet = this.#packet
    const flows = this.#flows
    const choice = this.#choice
    const table = this.#table(tableIndex)
    const opens = packet.isSyn
    if (!sentByMember && this.#routing.isStateless(table, packet.destination))
      return this.#bySlot(table, entry, opens, nowMs)
    const disagrees = this.#disagrees(entry, sentByMember)
    if (opens) {
      if (entry >= 0 && !disagrees && !this.#opensNewConnection(table, entry, nowMs)) {
        return choice.verdictFor(flows.destination[entry]!, REASON.entry)
      }
      if (!isForeseen && !this.#shedding.admits(hash, hash ^ packet.sequence)) return packet.drop(DROP.overload)
      if (sentByMember) return choice.accept(table)
      // Replacing an existing entry needs no free space.
      if (entry < 0 && flows.isFull(nowMs)) return choice.byMaglev(table, REASON['table-full'])
      return choice.choose(table, tableIndex, entry, nowMs)
    }
    if (disagrees) return packet.drop(DROP.loop, REASON.loop)
    if (entry >= 0 && !sentByMember && this.#flowMisses.isUnverified(entry, hash, nowMs)) {
      return packet.hold(REASON['orphan-asked'])
    }
    if (entry >= 0 && (sentByMember || !this.#flowMisses.isStale(entry))) {
      const isSuspect = !sentByMember && !isForeseen && this.#isBeyondClosed(entry)
      if (isSuspect && this.#flowMisses.awaitsLookup(hash, missPolicy, nowMs))
        return packet.hold(REASON['orphan-asked'])
      return this.#known(entry)
    }
    if (sentByMember) {
      // A peer may have forwarded this packet speculatively. The connection is not local, because all local connections
      // have entries, even those older than this daemon. Hold the packet, because the local kernel would reset a
      // connection that is open on another node.
      const mayWait = !flows.isFull(nowMs) && !this.#active.local.isHidden(packet.destinationPort)
      if (mayWait && this.#flowMisses.mayBeGuess(hash, missPolicy, nowMs)) return packet.hold(REASON['orphan-guessed'])
      // Anycast: treat the packet as a flow miss, because the forwarding peer's entry may be stale. It may belong to an
      // earlier connection on the same port, which closed through another entry node.
      if (mayWait && this.#routing.isAnycast(packet.destination))
        return this.#flowMisses.evaluate(hash, missPolicy, nowMs)
      // Either the local entry was lost, for example in a daemon restart, or the entry node has no entry either and
      // forwarded a spoofed packet. Deliver the packet, but do not treat the flow as established.
      return packet.local(REASON['from-member'])
    }
    // During a SYN flood, route flow misses by Maglev hash. Do not do so while an unresponsive peer may have the socket.
    const isCrowded =
      missPolicy !== FLOW_MISSES_HOLD && missPolicy < FLOW_MISSES_WAIT && nowMs - flows.crowdedMs < CROWDED_MS
    // The policy may have placed the flow just before the flood began. Its handshake record outlasts its entry.
    if (isCrowded && !isForeseen && this.#synMember >= 0) return choice.verdictFor(this.#synMember, REASON.crowded)
    if (!isForeseen && !this.#shedding.admits(hash, hash)) return packet.drop(DROP.overload)
    // During a VIP failover, most flow misses belong to the previous owner's flows and must wait for the flow sync.
    if (missPolicy !== FLOW_MISSES_HOLD) {
      if (entry < 0 && flows.isFull(nowMs)) return choice.byMaglev(table, REASON['table-full'])
      if (nowMs < this.#pressureUntilMs) return choice.byMaglev(table, REASON['after-table-full'])
      if (isCrowded) return choice.byMaglev(table, REASON.crowded)
    }
    return this.#flowMisses.evaluate(hash, missPolicy, nowMs)
  }

  /**
   * Anycast: true if the packet belongs to a newer connection that reuses the entry's client port. ECMP sent the
   * earlier packets of that connection to another entry node. Open local flows are not checked, because they are
   * compared with the kernel's sockets (local-flows.ts).
   */
  #isStray(entry: number, sentByMember: boolean): boolean {
    const packet = this.#packet
    const { source, destination, ports, flags, sequence, acknowledgement } = packet
    if (entry < 0 || !this.#routing.isAnycast(destination)) return false
    if (sentByMember) return !this.#disagrees(entry, sentByMember) && this.#isBeyondClosed(entry)
    const state = this.#flows.state[entry]!
    const isOpen = state >= flow.OPENED && state <= flow.STRAYED
    if (isOpen && this.#flows.destination[entry] === flow.LOCAL) return false
    // A RST during the handshake does not indicate another connection. If the backend node has an old socket, the
    // client resets that socket with the old sequence numbers and then resends its SYN.
    if (state <= flow.HALF_OPEN && (flags & (ip.TCP_RST | ip.TCP_ACK)) === ip.TCP_RST) return false
    if (packet.isSyn) return isOpen && sequence !== this.#flows.initialSequence[entry]
    if (this.#hasFarSequence(entry)) return true
    const kernel = this.#kernel?.has(entry) === true ? this.#kernel : undefined
    const last = kernel?.acknowledged(source, destination, ports) || this.#flows.lastAck[entry]!
    return last !== 0 && (flags & ip.TCP_ACK) !== 0 && isFar(acknowledgement, last)
  }

  /**
   * True if the flow is closed, or may have closed through the previous VIP owner, and the packet does not continue it.
   * The packet is then of a newer connection, or forged.
   */
  #isBeyondClosed(entry: number): boolean {
    const flows = this.#flows
    const mayBeClosed =
      flows.state[entry]! >= flow.FIN ||
      (flows.destination[entry] !== flow.LOCAL &&
        !isEnding(this.#packet) &&
        flows.seenAtMs(entry) < this.#routing.oursSince(this.#packet.destination))
    return mayBeClosed && (this.#packet.flags & ip.TCP_RST) === 0 && this.#hasFarSequence(entry)
  }

  #hasFarSequence(entry: number): boolean {
    const next = this.#nextSequence(entry)
    return next !== 0 && isFar(this.#packet.sequence, next)
  }

  /** Returns 0 if this node has seen no packet of the flow. */
  #nextSequence(entry: number): number {
    const { source, destination, ports } = this.#packet
    const kernel = this.#kernel?.has(entry) === true ? this.#kernel : undefined
    // The eBPF map returns 0 for an unknown value, for example if the handshake has only just completed.
    return kernel?.next(source, destination, ports) || this.#flows.nextSequence[entry]!
  }

  /**
   * True if a peer sent a packet that this node would forward again. In that case the two nodes' flow tables disagree,
   * and forwarding could cause a loop.
   */
  #disagrees(entry: number, sentByMember: boolean): boolean {
    return sentByMember && entry >= 0 && this.#flows.destination[entry] !== flow.LOCAL
  }

  /** Returns the verdict for a mid-stream packet of a known flow. */
  #known(entry: number): number {
    const packet = this.#packet
    const routing = this.#routing
    const destination = this.#flows.destination[entry]!
    if (destination === flow.LOCAL) return packet.local(REASON.entry)
    if (routing.isLost(destination, this.#flows.generation[entry]!, this.#flows.vip[entry]!)) {
      packet.member = destination
      if (!this.#choice.leaseFresh) return packet.hold(REASON['entry-unproven'])
      packet.why = REASON['entry-reset']
      return VERDICT_RESET
    }
    if (!this.#choice.holdsGeneration(entry)) return packet.drop(DROP['destination-gone'], REASON['entry-gone'])
    if (routing.existing[destination] === EXISTING_FORWARD) return this.#choice.verdictFor(destination, REASON.entry)
    packet.member = destination
    return packet.hold(REASON['entry-held'])
  }

  /**
   * Returns the verdict for a packet of a stateless service. Local flows get entries so that they can be counted, and
   * redirected flows normally get none. A local flow stays local when its ring slot is reassigned, because most of its
   * packets may bypass user space. If a new flow hashes to a node that refuses connections, the flow goes to another
   * node and does get an entry.
   */
  #bySlot(table: SnapshotTable, entry: number, opens: boolean, nowMs: number): number {
    const packet = this.#packet
    if (entry >= 0) {
      if (!opens) return this.#known(entry)
      if (!this.#opensNewConnection(table, entry, nowMs))
        return this.#choice.verdictFor(this.#flows.destination[entry]!, REASON.entry)
    }
    if (opens && table.isRemote) {
      const slot = this.#choice.maglevSlot(table)
      if (this.#choice.indexOf(slot) === this.#routing.self || this.#choice.isRefusing(table, slot)) {
        return this.#choice.assign(table, flow.LOCAL, REASON['slot-refusing'])
      }
    }
    // Route by hash even if the control plane is stalled. Stateless flows have no entries, so serving new flows locally
    // would also divert the packets of existing flows.
    if (table.ring.length === 0) return packet.local(REASON['ring-empty'])
    if (opens && table.refusing !== undefined) {
      const slot = this.#choice.maglevSlot(table)
      if (this.#choice.isRefusing(table, slot)) {
        return this.#choice.verdictFor(this.#choice.alternativeTo(table, slot), REASON['slot-refusing'])
      }
    }
    return this.#choice.verdictByHash(table.ring)
  }

  /** True if a SYN that matches an existing entry opens a new connection, false if it is a retransmission. */
  #opensNewConnection(table: SnapshotTable, entry: number, nowMs: number): boolean {
    const state = this.#flows.state[entry]!
    if (state === flow.FIN || state === flow.ENDED || state === flow.RST || this.#isStray(entry, false)) return true
    const destination = this.#flows.destination[entry]!
    const halfOpen = state === flow.YOUNG || state === flow.HALF_OPEN
    // Entries from a handoff or the socket list have no initial sequence number. A SYN that matches such an entry is
    // treated as a retransmission, unless the entry is unused and affinity knows the client's node.
    const isKnown = this.#flows.initialSequence[entry] !== 0
    if (halfOpen && isKnown && !this.#isRetransmittedSyn(entry)) return true
    if (destination === flow.LOCAL) return false
    if (table.affinity && !isKnown && this.#nextSequence(entry) === 0) return true
    // A retransmitted SYN keeps its backend node while that node accepts new flows. An established flow keeps its
    // backend node unless that node is gone or unresponsive.
    if (!this.#choice.holdsGeneration(entry)) return true
    const routing = this.#routing
    const mayServe = routing.eligible[destination] === 1
    const forwards = routing.existing[destination] === EXISTING_FORWARD
    // In node-IP mode, keep the flow on a reachable backend node, because that node may have replied already. Only
    // `#move` can move such a flow safely. A synced half-open flow may have ended long ago, so the idle rule applies.
    if (halfOpen && !(forwards && routing.isRelayed(this.#packet.destination))) return !mayServe
    if (!forwards) return true
    // Treat a new SYN on an idle flow as a new connection if the backend node accepts no new flows. The old connection
    // may have ended unnoticed, by a server RST or through another entry node, and the server may have failed since.
    if (mayServe || this.#flows.initialSequence[entry] === this.#packet.sequence) return false
    return nowMs - (this.#kernel?.seenAtMs(this.#flows, entry) ?? this.#flows.seenAtMs(entry)) >= PORT_REUSE_IDLE_MS
  }

  /** True if the SYN is a retransmission of the SYN that created this half-open entry. */
  #isRetransmittedSyn(entry: number): boolean {
    const { state, initialSequence } = this.#flows
    return state[entry]! <= flow.HALF_OPEN && initialSequence[entry] === this.#packet.sequence
  }

  /**
   * Updates the entry for a retransmitted SYN. SYNs without a following ACK suggest a broken path to the backend node.
   */
  #repeated(entry: number, nowMs: number): void {
    const flows = this.#flows
    if (flows.state[entry]! <= flow.HALF_OPEN) flows.initialSequence[entry] = this.#packet.sequence
    flows.touch(entry, nowMs)
    this.#sentTo(flows.destination[entry]!, nowMs)
  }

  #sentTo(destination: number, nowMs: number): void {
    if (destination !== flow.LOCAL) this.#active.unanswered.sent(destination, nowMs)
  }

  #followed(entry: number, nowMs: number): void {
    if (this.#isBlind(entry)) return
    const isElsewhere = this.#flows.destination[entry] !== flow.LOCAL
    if (isElsewhere || this.#routing.isAnycast(this.#packet.destination)) this.#noteAck(entry)
    this.#advance(entry, nowMs)
  }

  /** Updates the flow table for a packet that was not simply forwarded by an existing entry. Returns `verdict`. */
  #learn(
    verdict: number,
    tableIndex: number,
    hash: number,
    entry: number,
    sentByMember: boolean,
    missPolicy: number,
    nowMs: number,
  ): number {
    const packet = this.#packet
    switch (packet.why) {
      case REASON['entry-held']:
        // Save the ACK number, which a RST needs if the backend node is later declared dead.
        this.#noteAck(entry)
        return verdict
      case REASON.loop:
        // The lookup makes the sender remove its entry, which would otherwise misdirect the flow for good.
        if (this.#routing.isAnycast(packet.destination)) this.#flowMisses.verify(hash, false, nowMs)
        return verdict
      case REASON['orphan-guessed']:
        // The packet is not buffered, because a replay after the time for guesses would reset its connection.
        if (this.#flowMisses.verifiesGuesses(missPolicy)) this.#flowMisses.verify(hash, false, nowMs)
        break
      case REASON['orphan-asked']:
        if (entry < 0 || this.#flowMisses.isStale(entry)) break
        // The packet may be forged, so the entry stays until a peer claims the flow.
        this.#flowMisses.verify(hash, this.#flowMisses.isUnverified(entry, hash, nowMs), nowMs)
        return verdict
      case REASON['entry-gone']:
      case REASON['entry-unproven']:
      case REASON['no-backend']:
      case REASON['not-backend']:
      case REASON.refused:
        return verdict
    }
    const opens = packet.isSyn
    const destination = verdict === VERDICT_LOCAL ? flow.LOCAL : packet.member
    const isStateless = this.#routing.isStateless(this.#routing.tables[tableIndex]!, packet.destination)
    const isUntracked = isStateless && packet.why === REASON['ring-empty']
    if (opens && !sentByMember && !isUntracked && verdict !== VERDICT_DROP && verdict !== VERDICT_HOLD) {
      // `decide` has already selected the handshake record.
      this.#handshakes.start(this.#choice.indexOf(destination), this.#choice.isCrowded(nowMs))
    }
    if (!sentByMember && isStateless) {
      if (opens && entry >= 0) this.#flows.remove(entry)
      if (opens && !isUntracked) this.#openedBySlot(hash, destination, nowMs)
      return verdict
    }
    // A retransmitted SYN was already counted when it went to the previous backend node.
    const isCounted = opens && entry >= 0 && !this.#disagrees(entry, sentByMember) && this.#isRetransmittedSyn(entry)
    // The flow lookup compares the sequence number of a local handshake with those of the peers.
    const isEvidence = verdict === VERDICT_HOLD && !opens && entry >= 0 && isLocalHandshake(this.#flows, entry)
    if (entry >= 0 && !isEvidence) this.#flows.remove(entry)
    this.#choice.count()
    if (opens) this.#opened(tableIndex, hash, destination, sentByMember, isCounted, nowMs)
    else if (!sentByMember || isFlowMiss(packet.why)) this.#afterFlowMiss(verdict, hash, destination, missPolicy, nowMs)
    else if (verdict === VERDICT_LOCAL) {
      this.#insert(hash, (packet.flags & ip.TCP_RST) !== 0 ? flow.RST : flow.HALF_OPEN, flow.LOCAL, nowMs)
    }
    return verdict
  }

  #openedBySlot(hash: number, destination: number, nowMs: number): void {
    const isLocal = destination === flow.LOCAL
    this.#choice.countOnce(hash ^ this.#packet.sequence, hash, isLocal)
    if (isLocal || this.#packet.why === REASON['slot-refusing']) this.#insert(hash, flow.YOUNG, destination, nowMs)
  }

  /** Records a new flow. `isCounted` is true if the flow was already counted for another backend node. */
  #opened(
    tableIndex: number,
    hash: number,
    destination: number,
    sentByMember: boolean,
    isCounted: boolean,
    nowMs: number,
  ): void {
    const isLocal = destination === flow.LOCAL
    if (this.#packet.why === REASON['table-full']) {
      this.noteFull(nowMs)
      this.#choice.countOnce(hash ^ this.#packet.sequence, hash, isLocal)
      return
    }
    this.#choice.commitRingSlot(tableIndex)
    if (!isCounted) {
      this.#values[sentByMember ? COUNTER.flowsReceived : isLocal ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
    }
    this.#insert(hash, flow.YOUNG, destination, nowMs)
    this.#flowMisses.begun(hash)
    this.#sentTo(destination, nowMs)
  }

  /** Updates the flow table and the lookup state after the verdict for a flow miss. */
  #afterFlowMiss(verdict: number, hash: number, destination: number, missPolicy: number, nowMs: number): void {
    const { why, flags, destinationPort } = this.#packet
    if (why === REASON['table-full'] || why === REASON['after-table-full']) return
    if (why === REASON.crowded) {
      const state = this.#synMember < 0 ? flow.HALF_OPEN : flow.OPENED
      if ((flags & (ip.TCP_FIN | ip.TCP_RST)) === 0) this.#insert(hash, state, destination, nowMs)
      return
    }
    this.#flowMisses.learn(hash, missPolicy, nowMs)
    // The entry shows the main thread that a probed client has no connection any more.
    if (verdict === VERDICT_LOCAL && (flags & ip.TCP_RST) !== 0 && answersBlindProbe(this.#packet.sequence))
      this.#insert(hash, flow.RST, flow.LOCAL, nowMs)
    // The server's sockets are hidden behind NAT and cannot be listed. Create an entry to avoid repeating the flow
    // lookup.
    const isHere =
      verdict === VERDICT_LOCAL && missPolicy < FLOW_MISSES_WAIT && this.#active.local.isHidden(destinationPort)
    if (isHere && (flags & ip.TCP_RST) === 0) this.#insert(hash, flow.HALF_OPEN, flow.LOCAL, nowMs)
  }

  /** Advances the flow's TCP state and sequence number for the current packet. */
  #advance(entry: number, nowMs: number): void {
    const flows = this.#flows
    const packet = this.#packet
    const state = flows.state[entry]!
    const ends = isEnding(packet)
    const nextSequence = (packet.sequence + packet.tcpPayloadBytes) >>> 0
    // Data that is retransmitted or reordered after the FIN does not mean that the FIN was spoofed. Neither does
    // a delayed packet of an earlier connection. If a local flow is open after all, its socket corrects the entry.
    const isRepeated =
      (state === flow.FIN || state === flow.ENDED) &&
      flows.nextSequence[entry] !== 0 &&
      (((nextSequence - flows.nextSequence[entry]!) | 0) <= 0 ||
        (flows.destination[entry] === flow.LOCAL && isFar(packet.sequence, flows.nextSequence[entry]!)))
    // Take the sequence number from a RST only if no earlier packet has provided one.
    const hasUsableSequence = !ends || (packet.flags & ip.TCP_FIN) !== 0 || flows.nextSequence[entry] === 0
    if (!isRepeated && hasUsableSequence) flows.nextSequence[entry] = nextSequence
    const next = this.#nextState(entry, state, isRepeated ? 0 : packet.tcpPayloadBytes, nowMs)
    if (next === flow.RST) flows.lastAck[entry] = 0
    if (next === state) flows.touch(entry, nowMs)
    else flows.setState(entry, next, nowMs)
  }

  /** Updates the flow table for a TCP packet that the eBPF datapath has handled, and adds flows that it has opened. */
  follow(event: KernelFlowEvent, nowMs: number): void {
    const flows = this.#flows
    const packet = this.#packet
    const { client, vip, ports, destination } = event
    const hash = flows.hashOf(client, vip, ports, PROTOCOL_TCP)
    const entry = flows.find(hash, client, vip, ports, PROTOCOL_TCP)
    packet.assume(isIpv6Number(vip), PROTOCOL_TCP, event)
    if (event.kind === 'packet' && entry >= 0 && flows.destination[entry] === destination) {
      if (this.#isBlind(entry)) return
      if (destination !== flow.LOCAL) this.#noteAck(entry)
      this.#advance(entry, nowMs)
      return
    }
    if (entry >= 0) flows.remove(entry)
    if (event.kind !== 'packet') this.#flowMisses.begun(hash)
    if (destination === flow.LOCAL && event.kind === 'opened') this.#newFlows.add(client, vip, ports)
    const ends = (packet.flags & (ip.TCP_FIN | ip.TCP_RST)) !== 0
    const state = event.kind === 'syn' ? flow.YOUNG : ends ? flow.ENDED : flow.OPENED
    const made = this.#insert(hash, state, destination, nowMs, event.generation)
    if (made < 0) {
      this.#kernel?.forget(client, vip, ports, PROTOCOL_TCP)
      return
    }
    flows.initialSequence[made] = event.initialSequence
    if (event.kind !== 'syn') flows.nextSequence[made] = (event.sequence + event.payloadBytes) >>> 0
    flows.lastAck[made] = destination === flow.LOCAL ? 0 : event.acknowledgement
  }

  /**
   * Saves the client's highest ACK number, which a RST to the client must use as its sequence number. Ignores client
   * RSTs.
   */
  #noteAck(entry: number): void {
    const { lastAck } = this.#flows
    const { flags, acknowledgement } = this.#packet
    if ((flags & ip.TCP_RST) !== 0) return
    const last = lastAck[entry]!
    if (last === 0 || ((acknowledgement - last) | 0) > 0) lastAck[entry] = acknowledgement
  }

  /** Returns the flow's state after the packet. `newBytes` is the payload length, or 0 for a retransmission. */
  #nextState(entry: number, state: number, newBytes: number, nowMs: number): number {
    const { flags } = this.#packet
    if ((flags & ip.TCP_RST) !== 0) return flow.RST
    const lasted =
      (state === flow.OPENED || state === flow.ENDED) &&
      nowMs - this.#flows.queuedAtMs(entry) >= flow.ESTABLISHED_AFTER_MS
    if ((flags & ip.TCP_FIN) !== 0) {
      return lasted || (state >= flow.ESTABLISHED && state <= flow.FIN) ? flow.FIN : flow.ENDED
    }
    if (state === flow.ESTABLISHED || state === flow.STRAYED) return flow.ESTABLISHED
    if (state === flow.OPENED) return lasted ? flow.ESTABLISHED : state
    // The flow is half-closed: the client only acknowledges data from the server.
    if (newBytes === 0 && state === flow.FIN) return state
    if (newBytes === 0 && state === flow.ENDED) return lasted ? flow.FIN : state
    // The packet is the handshake's final ACK, or shows that the connection is still open after a FIN or RST. Mark the
    // flow as open, because otherwise a spoofed RST could evict it.
    return state === flow.FIN ? flow.ESTABLISHED : flow.OPENED
  }

  /** True if the packet is a FIN or RST with an out-of-window sequence number. A segment's payload precedes its FIN. */
  #isBlind(entry: number): boolean {
    if (!isEnding(this.#packet)) return false
    // Skip the check for an entry from a handoff, which has no sequence number yet. Also skip it for a bypassed flow,
    // because user space sees too few of its packets. The eBPF program checks those flows
    // (../kernel/programs/bypass.bpf.c).
    if (this.#flows.nextSequence[entry] === 0 || this.#bypass?.has(entry) === true) return false
    if (this.#kernel?.has(entry) === true) return false
    const ahead = (this.#packet.sequence - this.#flows.nextSequence[entry]! + SEQUENCE_WINDOW) >>> 0
    return ahead > 2 * SEQUENCE_WINDOW
  }

  /**
   * Creates an entry for the packet's flow.
   * @returns the entry, or −1 if the table is full
   */
  #insert(
    hash: number,
    state: number,
    destination: number,
    nowMs: number,
    generation = destination === flow.LOCAL ? 0 : this.#routing.generation[destination]!,
  ): number {
    const { source, destination: vip, sequence, ports } = this.#packet
    const flows = this.#flows
    if (destination === flow.LOCAL && state === flow.YOUNG) this.#newFlows.add(source, vip, ports)
    const entry = flows.insert(hash, source, vip, ports, PROTOCOL_TCP, state, destination, generation, nowMs)
    if (entry < 0) return entry
    flows.initialSequence[entry] = sequence
    flows.nextSequence[entry] = sequence + 1
    return entry
  }
}

/** True for verdict reasons that involve a past, current or upcoming flow lookup. */
function isFlowMiss(why: number): boolean {
  return FLOW_MISSES.has(why)
}

function isEnding({ flags }: Packet): boolean {
  return (flags & (ip.TCP_FIN | ip.TCP_RST)) !== 0
}

/** True if this node has seen the SYN of a local half-open flow. */
function isLocalHandshake({ state, destination, initialSequence }: flow.FlowTable, entry: number): boolean {
  return state[entry]! <= flow.HALF_OPEN && destination[entry] === flow.LOCAL && initialSequence[entry] !== 0
}
