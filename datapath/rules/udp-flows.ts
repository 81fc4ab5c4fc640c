/**
 * UDP flow tracking (RFC 768): one flow per 5-tuple, with an idle timeout. Any packet can open a flow, so there are no
 * flow misses. Flows are never reset. If a backend node fails, they move to another node.
 *
 *   any packet of a denied client ────▶ drop
 *   known flow, backend node up ──────▶ same backend node, unless its server is down and another node has one
 *   session, node unresponsive ───────▶ hold, like a TCP connection, until the host responds or is confirmed down
 *   from a peer ──────────────────────▶ local
 *   known QUIC connection ID ─────────▶ that connection's backend node: the client's port has changed (quic-ids.ts)
 *   flow table full, VIP failover
 *   or anycast VIP ───────────────────▶ Maglev table, so that all entry nodes choose the same backend node
 *   flow tracking has just begun ─────▶ local, because the host has served all flows until then
 *   other new flow ───────────────────▶ local if below the local limit, otherwise the next ring slot
 */
import { PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { ID_WORDS } from '../flows/transfer.ts'
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import { isDenied } from './client-access.ts'
import type { DestinationChoice } from './destination-choice.ts'
import * as flow from './flow-table.ts'
import type { Handshakes } from './handshakes.ts'
import type { KernelFlowTable, KernelFlowEvent } from './kernel-flow-table.ts'
import { type Packet, REASON, VERDICT_DROP, VERDICT_LOCAL } from './packet.ts'
import { transportValid } from '../packet/checksum.ts'
import { EXISTING_FORWARD, EXISTING_RESET, FLOW_MISSES_HOLD, type Routing } from './routing.ts'
import { tableIndexOf } from './service-index.ts'
import type { Shedding } from './shedding.ts'
import type { SnapshotTable } from '../snapshot.ts'
import type { TcpParts } from './tcp-flows.ts'

/** After the flow table was full, flows without an entry are routed by Maglev hash for this long. */
const PRESSURE_MS = flow.FLOW_TIMEOUT_MS[flow.UDP_IDLE]!
const UDP_HEADER_BYTES = 8
const NO_ENTRY = -1

type UdpParts = Pick<
  TcpParts,
  'active' | 'routing' | 'choice' | 'shedding' | 'values' | 'packet' | 'kernel' | 'handshakes'
>

export class UdpFlows {
  readonly #active: ActiveFlows
  readonly #flows: flow.FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #shedding: Shedding
  readonly #values: Float64Array
  readonly #packet: Packet
  readonly #kernel: KernelFlowTable | undefined
  readonly #handshakes: Handshakes
  /** Scratch buffer that preserves a QUIC connection ID while its flow entry is replaced. */
  readonly #id = new Uint32Array(ID_WORDS)
  #pressureUntilMs = -Infinity

  constructor({ active, routing, choice, shedding, values, packet, kernel, handshakes }: UdpParts) {
    this.#handshakes = handshakes
    this.#active = active
    this.#flows = active.flows
    this.#routing = routing
    this.#choice = choice
    this.#shedding = shedding
    this.#values = values
    this.#packet = packet
    this.#kernel = kernel
  }

  /** Until this time, flows without an entry are routed by Maglev hash. −Infinity if the flow table was never full. */
  get pressureUntilMs(): number {
    return this.#pressureUntilMs
  }

  /**
   * Returns the verdict for a UDP packet addressed to a VIP, and updates the flow table.
   * @param missPolicy the VIP's flow miss policy, which shows whether a failover is in progress
   */
  decide(bytes: Uint8Array, isFromPeer: boolean, checksumKnown: boolean, missPolicy: number, nowMs: number): number {
    const packet = this.#packet
    const flows = this.#flows
    const service = this.#routing.services.find(PROTOCOL_UDP, packet.destinationPort, packet.destination)
    if (service === undefined) return packet.local(REASON['no-service'])
    const isToNodeIp = packet.own !== undefined
    if (isDenied(this.#routing, packet, service, packet.isAuthenticated, nowMs)) return VERDICT_DROP
    const tableIndex = tableIndexOf(service, packet.destination)
    const { source, destination, ports } = packet
    const hash = flows.hashOf(source, destination, ports, PROTOCOL_UDP)
    const entry = this.#active.find(hash, source, destination, ports, PROTOCOL_UDP, nowMs)
    const table = this.#routing.tables[tableIndex]!
    // A peer that sends to the node IP is a client like any other if its flow must be redirected.
    const sentByMember = isFromPeer ? !(isToNodeIp && table.isRemote) : this.#choice.keepsClient(table, entry, true)
    if (entry >= 0 && this.#stays(tableIndex, entry, sentByMember, nowMs)) {
      const right = sentByMember ? NO_ENTRY : flows.ids.findBetter(entry, bytes, this.#payloadAt, this.#payloadEnd)
      if (right >= 0 && this.#stays(tableIndex, right, false, nowMs)) {
        flows.remove(entry)
        return this.#follow(hash, right, bytes, nowMs)
      }
      this.#seen(entry, nowMs)
      this.#read(entry, bytes)
      return this.#verdictFor(flows.destination[entry]!, REASON.entry)
    }
    // Verify the checksum only if the packet changes flow state. The backend node's kernel verifies every packet.
    if (!checksumKnown && !this.#checksumRight(bytes)) return packet.drop(DROP['udp-checksum'])
    const isUnknownClient = entry < 0 && !this.#routing.tables[tableIndex]!.stateless
    if (isUnknownClient && !sentByMember) {
      const moved = flows.ids.find(bytes, this.#payloadAt, this.#payloadEnd, destination, ports)
      if (moved >= 0 && this.#stays(tableIndex, moved, false, nowMs)) return this.#follow(hash, moved, bytes, nowMs)
    }
    if (isUnknownClient && !this.#shedding.admits(hash, hash)) return packet.drop(DROP.overload)
    const verdict = this.#place(tableIndex, entry, sentByMember, missPolicy, nowMs)
    if (packet.why === REASON['no-backend'] || packet.why === REASON['not-backend']) return verdict
    const made = this.#learn(verdict, tableIndex, hash, entry, sentByMember, nowMs)
    if (made >= 0) this.#read(made, bytes)
    return verdict
  }

  /** Predicts the verdict of `decide` without side effects or load shedding. `entry` is the flow's entry, or −1. */
  foresee(tableIndex: number, entry: number, sentByMember: boolean, missPolicy: number, nowMs: number): number {
    return entry >= 0 && this.#stays(tableIndex, entry, sentByMember, nowMs)
      ? this.#verdictFor(this.#flows.destination[entry]!, REASON.entry)
      : this.#place(tableIndex, entry, sentByMember, missPolicy, nowMs)
  }

  /** True if the flow keeps its current backend node. */
  #stays(tableIndex: number, entry: number, sentByMember: boolean, nowMs: number): boolean {
    const table = this.#routing.tables[tableIndex]!
    const { ring } = table
    const stateless = this.#routing.isStateless(table, this.#packet.destination)
    const destination = this.#flows.destination[entry]!
    const { self } = this.#routing
    // The ring may be empty although this node can serve, because some policies list only peers.
    const hasServer = ring.length > 0 || !(table.isRemote || this.#choice.isRefusing(table, flow.LOCAL))
    const isRefused = hasServer && this.#choice.isRefusing(table, destination)
    if (destination === flow.LOCAL) {
      const { source, sourcePort } = this.#packet
      if (sentByMember || ring.length === 0) return true
      if (!stateless) return !isRefused
      return this.#choice.bySlot(ring, source, sourcePort) === self
    }
    // Packets from peers are never forwarded again, and stateless services do not use entries.
    if (sentByMember || stateless || isRefused || !this.#choice.holdsGeneration(entry)) return false
    const existing = this.#routing.existing[destination]
    // A one-off request can be retried on another node, but a confirmed session or QUIC connection cannot move.
    if (this.#isSession(entry, nowMs)) return existing !== EXISTING_RESET
    const usesIneligible = table.affinity === true || table.isRemote === true || table.hasLastResort === true
    return existing === EXISTING_FORWARD && (this.#routing.eligible[destination] === 1 || usesIneligible)
  }

  #isSession(entry: number, nowMs: number): boolean {
    const flows = this.#flows
    if (!flow.isUnproven(flows.state[entry]!) || flows.ids.isOpen(entry)) return true
    // The eBPF programs confirm no flow while the control plane is stalled. A retry after a timeout is no session.
    const seenMs = this.#kernel?.seenAtMs(flows, entry) ?? flows.seenAtMs(entry)
    return this.#confirms(entry, nowMs) && nowMs - seenMs < flow.UDP_CONFIRMED_AFTER_MS / 2
  }

  /** Returns the verdict for a flow that keeps its backend node: `hold` while that node is unresponsive. */
  #verdictFor(destination: number, why: number): number {
    if (destination === flow.LOCAL || this.#routing.existing[destination] === EXISTING_FORWARD) {
      return this.#choice.verdictFor(destination, why)
    }
    this.#packet.member = destination
    return this.#packet.hold(REASON['entry-held'])
  }

  /**
   * Forwards a packet to the backend node of a known QUIC connection whose client port or address has changed. The old
   * flow entry remains until it times out.
   */
  #follow(hash: number, known: number, bytes: Uint8Array, nowMs: number): number {
    const destination = this.#flows.destination[known]!
    const verdict = this.#verdictFor(destination, REASON['connection-id'])
    this.#choice.count()
    const entry = this.#insert(hash, destination, nowMs)
    if (entry >= 0) this.#read(entry, bytes)
    return verdict
  }

  /** Learns the flow's QUIC connection ID from the packet. */
  #read(entry: number, bytes: Uint8Array): void {
    this.#flows.read(entry, bytes, this.#payloadAt, this.#payloadEnd)
  }

  get #payloadAt(): number {
    return this.#packet.offset + this.#packet.headerBytes + UDP_HEADER_BYTES
  }

  /** End of the payload in this packet. A first fragment contains only part of the datagram. */
  get #payloadEnd(): number {
    const { offset, headerBytes, totalBytes, udpBytes } = this.#packet
    return offset + Math.min(totalBytes, headerBytes + udpBytes)
  }

  /** Selects a backend node for a new or moved flow. `entry` is the entry to be replaced, or −1. */
  #place(tableIndex: number, entry: number, sentByMember: boolean, missPolicy: number, nowMs: number): number {
    const choice = this.#choice
    const table: SnapshotTable = this.#routing.tables[tableIndex]!
    if (sentByMember) return choice.accept(table)
    if (this.#routing.isStateless(table, this.#packet.destination)) {
      if (table.isRemote && choice.indexOf(choice.maglevSlot(table)) === this.#routing.self) {
        return choice.assign(table, flow.LOCAL, REASON['slot-refusing'])
      }
      return table.ring.length === 0 ? this.#packet.local(REASON['ring-empty']) : choice.verdictByHash(table.ring)
    }
    if (entry < 0 && this.#flows.isFull(nowMs)) return choice.byMaglev(table, REASON['table-full'])
    if (entry < 0 && this.#mayBeUntracked(table)) return this.#packet.local(REASON.untracked)
    // Policy `hash` always selects by ring slot.
    if (table.stateless && (choice.leaseFresh || table.isRemote)) return choice.choose(table, tableIndex, entry, nowMs)
    if (nowMs < this.#pressureUntilMs) return choice.byMaglev(table, REASON['after-table-full'])
    // ECMP may send the next packet to another entry node, which must select the same backend node without a lookup.
    if (this.#routing.isAnycast(this.#packet.destination))
      return choice.byMaglev(table, table.affinity ? REASON.affinity : REASON.slot)
    if (missPolicy === FLOW_MISSES_HOLD && !table.stateless) return choice.byMaglev(table, REASON.takeover)
    return choice.choose(table, tableIndex, entry, nowMs)
  }

  /** True if an unknown flow may be a session that this host already serves, and may go on serving. */
  #mayBeUntracked(table: SnapshotTable): boolean {
    const ports = this.#routing.untrackedUdp
    const { destination, destinationPort: port } = this.#packet
    if (ports === undefined || port < ports.first || port > ports.last) return false
    if (table.isRemote || table.sendsLocalClients || table.affinity) return false
    return !this.#routing.isAnycast(destination) && !this.#choice.isRefusing(table, flow.LOCAL)
  }

  /** Updates the flow table after `#place`. Returns the new entry, or −1. */
  #learn(
    verdict: number,
    tableIndex: number,
    hash: number,
    entry: number,
    sentByMember: boolean,
    nowMs: number,
  ): number {
    const { why, member, source, destination, ports } = this.#packet
    const isLocal = verdict === VERDICT_LOCAL
    // The policy may select an ineligible node again. The flow then keeps its age, as it does on that node.
    const isUnmoved =
      entry >= 0 && !isLocal && this.#flows.destination[entry] === member && this.#choice.holdsGeneration(entry)
    const firstMs = isUnmoved && !this.#confirms(entry, nowMs) ? this.#flows.initialSequence[entry]! : nowMs
    if (entry >= 0) this.#flows.remove(entry)
    this.#choice.count()
    if (!sentByMember && this.#routing.isStateless(this.#routing.tables[tableIndex]!, destination)) {
      // For stateless services, only local flows get entries, so that they can be counted.
      this.#choice.countOnce(hash, hash, isLocal)
      return isLocal ? this.#insert(hash, flow.LOCAL, nowMs) : NO_ENTRY
    }
    if (why === REASON['table-full']) this.#pressureUntilMs = nowMs + PRESSURE_MS
    if (why === REASON['table-full'] || why === REASON['after-table-full']) {
      this.#choice.countOnce(hash, hash, isLocal)
      return NO_ENTRY
    }
    this.#choice.commitRingSlot(tableIndex)
    if (entry < 0) {
      this.#values[sentByMember ? COUNTER.flowsReceived : isLocal ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
    }
    // Track the outcome of a UDP flow only if its replies are relayed through this node. Otherwise this node cannot see
    // whether the backend node answers.
    if (!isLocal && this.#routing.isRelayed(destination)) {
      this.#handshakes
        .select(source, destination, ports, PROTOCOL_UDP, 0, nowMs)
        .start(member, this.#choice.isCrowded(nowMs))
    }
    return this.#insert(hash, isLocal ? flow.LOCAL : member, nowMs, firstMs)
  }

  /** Updates the flow table for a UDP packet that the eBPF datapath has handled. */
  follow(event: KernelFlowEvent, nowMs: number): void {
    const { kind, ageMs, delayMs, client, vip, ports, destination, generation } = event
    const flows = this.#flows
    const hash = flows.hashOf(client, vip, ports, PROTOCOL_UDP)
    const entry = flows.find(hash, client, vip, ports, PROTOCOL_UDP)
    if (kind === 'packet' && entry >= 0 && flows.destination[entry] === destination) {
      this.#seen(entry, nowMs)
      return
    }
    // The eBPF datapath may report a flow as new although user space handled its QUIC handshake. Keep the ID.
    const hasId = entry >= 0 && flows.destination[entry] === destination && flows.ids.write(entry, this.#id, 0)
    if (entry >= 0) flows.remove(entry)
    const made = flows.insert(
      hash,
      client,
      vip,
      ports,
      PROTOCOL_UDP,
      ageMs >= flow.UDP_CONFIRMED_AFTER_MS ? flow.UDP_CONFIRMED : flow.UDP_YOUNG,
      destination,
      generation,
      nowMs,
    )
    if (made >= 0) {
      flows.initialSequence[made] = nowMs - delayMs - ageMs
      flows.setSeen(made, nowMs - delayMs)
      if (hasId) flows.ids.take(made, this.#id, 0)
    } else this.#kernel?.forget(client, vip, ports, PROTOCOL_UDP)
  }

  #seen(entry: number, nowMs: number): void {
    const flows = this.#flows
    const state = flows.state[entry]!
    // A short flow from before a failover may have become a session on another node since, and must not look older.
    if (state === flow.UDP_UNCONFIRMED) {
      const pauseBeganMs = Math.min(nowMs - flow.UDP_CONFIRMED_AFTER_MS, this.#routing.oursSince(flows.vip[entry]!))
      if (flows.seenAtMs(entry) < pauseBeganMs) flows.initialSequence[entry] = nowMs - flow.UDP_CONFIRMED_AFTER_MS
    }
    if (state === flow.UDP_CONFIRMED) flows.touch(entry, nowMs)
    else if (state === flow.UDP_IDLE || this.#confirms(entry, nowMs)) flows.setState(entry, flow.UDP_CONFIRMED, nowMs)
    else flows.touch(entry, nowMs)
  }

  #confirms(entry: number, nowMs: number): boolean {
    return (nowMs - this.#flows.initialSequence[entry]!) >>> 0 >= flow.UDP_CONFIRMED_AFTER_MS
  }

  /**
   * True if the UDP checksum is valid. Fragments always pass, because the backend node verifies them after reassembly.
   */
  #checksumRight(bytes: Uint8Array): boolean {
    const { offset, headerBytes, moreFragments, udpBytes } = this.#packet
    return moreFragments || transportValid(bytes, offset, headerBytes, PROTOCOL_UDP, udpBytes)
  }

  /** Creates an entry for the packet's flow. Returns the entry, or −1 if the table is full. */
  #insert(hash: number, destination: number, nowMs: number, firstMs = nowMs): number {
    const { source, destination: vip, ports } = this.#packet
    const flows = this.#flows
    const generation = destination === flow.LOCAL ? 0 : this.#routing.generation[destination]!
    const entry = flows.insert(hash, source, vip, ports, PROTOCOL_UDP, flow.UDP_YOUNG, destination, generation, nowMs)
    if (entry >= 0) flows.initialSequence[entry] = firstMs
    return entry
  }
}
