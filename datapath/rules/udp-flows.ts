/**
 * UDP (RFC 768): a flow per 5-tuple with an idle timeout. Nothing in a packet says whether it opens a flow, so there are
 * no orphans either; and since a client may say anything to any server, a destination that is lost is replaced, never
 * held or reset.
 *
 *   known flow, destination serves ──▶ where it went before; not if its server has ended, and another host has one
 *   sent by a member ────────────────▶ local
 *   names a known QUIC connection ───▶ where that one's flow goes: its client has got another port (quic-ids.ts)
 *   the table is full, a takeover, or
 *   an anycast address ──────────────▶ by the stable table, where another rewriter would have sent it too
 *   otherwise new ─▶ active < limit? ▶ local, else the next slot of the ring
 */
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { DestinationChoice } from './destination-choice.ts'
import * as flow from './flow-table.ts'
import type { Handshakes } from './handshakes.ts'
import type { KernelFlowTable, KernelNews } from './kernel-flow-table.ts'
import { type Packet, REASON, VERDICT_LOCAL } from './packet.ts'
import { transportValid } from '../packet/checksum.ts'
import { PROTOCOL_UDP } from '../packet/ip-view.ts'
import { ID_WORDS } from './quic-ids.ts'
import { EXISTING_FORWARD, NO_TABLE, ORPHANS_HOLD, type Routing } from './routing.ts'
import type { Shedding } from './shedding.ts'
import type { SnapshotTable } from '../snapshot.ts'
import type { TcpParts } from './tcp-flows.ts'

/** Time after the table was full in which flows that were placed without an entry are looked for by the stable table. */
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
  /** Id of a QUIC connection, while its flow gets another entry. */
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

  /** End of the time in which the stable table finds flows without an entry; −Infinity: the flow table was never full. */
  get pressureUntilMs(): number {
    return this.#pressureUntilMs
  }

  /**
   * The verdict on the UDP packet, whose destination is a published address.
   * @param treatment of orphans of that address: says whether it is being taken over
   */
  decide(bytes: Uint8Array, sentByMember: boolean, checksumKnown: boolean, treatment: number, nowMs: number): number {
    const packet = this.#packet
    const flows = this.#flows
    const tableIndex = this.#routing.tableOf(PROTOCOL_UDP, packet.destinationPort, packet.destination)
    if (tableIndex === NO_TABLE) return packet.local(REASON['no-service'])
    const { source, destination, ports } = packet
    const hash = flows.hashOf(source, destination, ports, PROTOCOL_UDP)
    const entry = this.#active.find(hash, source, destination, ports, PROTOCOL_UDP, nowMs)
    if (entry >= 0 && this.#stays(tableIndex, entry, sentByMember)) {
      const right = sentByMember ? NO_ENTRY : flows.ids.findBetter(entry, bytes, this.#payloadAt, this.#payloadEnd)
      if (right >= 0 && this.#stays(tableIndex, right, false)) {
        flows.remove(entry)
        return this.#follow(hash, right, bytes, nowMs)
      }
      this.#seen(entry, nowMs)
      this.#read(entry, bytes)
      return this.#choice.towards(flows.destination[entry]!, REASON.entry)
    }
    // Only packets that change state are verified here; the destination's kernel verifies all of them.
    if (!checksumKnown && !this.#checksumRight(bytes)) return packet.drop(DROP['udp-checksum'])
    const isStranger = entry < 0 && !this.#routing.tables[tableIndex]!.stateless
    if (isStranger && !sentByMember) {
      const moved = flows.ids.find(bytes, this.#payloadAt, this.#payloadEnd, destination, ports)
      if (moved >= 0 && this.#stays(tableIndex, moved, false)) return this.#follow(hash, moved, bytes, nowMs)
    }
    if (isStranger && !this.#shedding.admits(hash, hash)) return packet.drop(DROP.overload)
    const verdict = this.#place(tableIndex, entry, sentByMember, treatment, nowMs)
    const made = this.#learn(verdict, tableIndex, hash, entry, sentByMember, nowMs)
    if (made >= 0) this.#read(made, bytes)
    return verdict
  }

  /** The verdict of `decide` on the packet, if it is handled at all. Changes nothing. @param entry of its flow, or −1 */
  foresee(tableIndex: number, entry: number, sentByMember: boolean, treatment: number, nowMs: number): number {
    return entry >= 0 && this.#stays(tableIndex, entry, sentByMember)
      ? this.#choice.towards(this.#flows.destination[entry]!, REASON.entry)
      : this.#place(tableIndex, entry, sentByMember, treatment, nowMs)
  }

  /** Whether a flow goes on where it went before. */
  #stays(tableIndex: number, entry: number, sentByMember: boolean): boolean {
    const table = this.#routing.tables[tableIndex]!
    const { ring } = table
    const stateless = this.#routing.isStateless(table, this.#packet.destination)
    const destination = this.#flows.destination[entry]!
    const { self } = this.#routing
    const isRefused = ring.length > 0 && this.#choice.isRefusing(table, destination)
    if (destination === flow.LOCAL) {
      const { source, sourcePort } = this.#packet
      if (sentByMember || ring.length === 0) return true
      if (!stateless) return !isRefused
      return this.#choice.bySlot(ring, source, sourcePort) === self
    }
    // A packet that a member sent is never sent on, and stateless tables need no entries.
    if (sentByMember || stateless || isRefused || !this.#choice.holdsGeneration(entry)) return false
    if (this.#routing.existing[destination] !== EXISTING_FORWARD) return false
    // A question may be asked again elsewhere; a handshake that the client has answered goes on there, or nowhere.
    const isProven = !flow.isUnproven(this.#flows.state[entry]!) || this.#flows.ids.isOpen(entry)
    return isProven || this.#routing.eligible[destination] === 1
  }

  /**
   * Sends a packet after a known flow, whose client has got another port or address. That flow keeps its entry until it
   * times out.
   */
  #follow(hash: number, known: number, bytes: Uint8Array, nowMs: number): number {
    const destination = this.#flows.destination[known]!
    const verdict = this.#choice.towards(destination, REASON['connection-id'])
    this.#choice.count()
    const entry = this.#insert(hash, destination, nowMs)
    if (entry >= 0) this.#read(entry, bytes)
    return verdict
  }

  /** Learns from the packet, which belongs to the flow of this entry. */
  #read(entry: number, bytes: Uint8Array): void {
    this.#flows.read(entry, bytes, this.#payloadAt, this.#payloadEnd)
  }

  get #payloadAt(): number {
    return this.#packet.offset + this.#packet.headerBytes + UDP_HEADER_BYTES
  }

  /** End of the payload that is here: a first fragment has only a part of its datagram. */
  get #payloadEnd(): number {
    const { offset, headerBytes, totalBytes, udpBytes } = this.#packet
    return offset + Math.min(totalBytes, headerBytes + udpBytes)
  }

  /** The verdict on a packet that does not go where its flow went before. @param entry that the packet replaces, or −1 */
  #place(tableIndex: number, entry: number, sentByMember: boolean, treatment: number, nowMs: number): number {
    const choice = this.#choice
    const table: SnapshotTable = this.#routing.tables[tableIndex]!
    if (sentByMember) return this.#packet.local(REASON['from-member'])
    if (this.#routing.isStateless(table, this.#packet.destination)) {
      return table.ring.length === 0 ? this.#packet.local(REASON['ring-empty']) : choice.slotTowards(table.ring)
    }
    if (entry < 0 && this.#flows.isFull(nowMs)) return choice.towards(choice.stableSlot(table), REASON['table-full'])
    // Policy hash places by slot in any case.
    if (table.stateless && this.#choice.leaseFresh) return choice.choose(table, tableIndex, entry, nowMs)
    if (nowMs < this.#pressureUntilMs) return choice.towards(choice.stableSlot(table), REASON['after-table-full'])
    // Routers may send the next packet to another host, which finds the same place without asking.
    if (this.#routing.isAnycast(this.#packet.destination)) return choice.towards(choice.stableSlot(table), REASON.slot)
    if (treatment === ORPHANS_HOLD) return choice.towards(choice.stableSlot(table), REASON.takeover)
    return choice.choose(table, tableIndex, entry, nowMs)
  }

  /** Lets the flow table learn from a packet that `#place` has decided about. @returns its entry, or −1 */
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
    if (entry >= 0) this.#flows.remove(entry)
    this.#choice.count()
    if (!sentByMember && this.#routing.isStateless(this.#routing.tables[tableIndex]!, destination)) {
      // The flow table only follows flows that end here, to know how many they are.
      this.#choice.countOnce(hash, hash, isLocal)
      return isLocal ? this.#insert(hash, flow.LOCAL, nowMs) : NO_ENTRY
    }
    if (why === REASON['table-full']) this.#pressureUntilMs = nowMs + PRESSURE_MS
    if (why === REASON['table-full'] || why === REASON['after-table-full']) {
      this.#choice.countOnce(hash, hash, isLocal)
      return NO_ENTRY
    }
    this.#choice.took(tableIndex)
    if (entry < 0) {
      this.#values[sentByMember ? COUNTER.flowsReceived : isLocal ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
    }
    // Only relayed replies show what becomes of a UDP flow.
    if (!isLocal && this.#routing.isRelayed(destination)) {
      this.#handshakes.select(source, destination, ports, PROTOCOL_UDP, 0, nowMs).start(member)
    }
    return this.#insert(hash, isLocal ? flow.LOCAL : member, nowMs)
  }

  /** Follows a packet that the kernel has seen to. */
  follow({ kind, ageMs, client, published, ports, destination, generation }: KernelNews, nowMs: number): void {
    const flows = this.#flows
    const hash = flows.hashOf(client, published, ports, PROTOCOL_UDP)
    const entry = flows.find(hash, client, published, ports, PROTOCOL_UDP)
    if (kind === 'packet' && entry >= 0 && flows.destination[entry] === destination) {
      this.#seen(entry, nowMs)
      return
    }
    // The kernel may open a flow whose handshake came by here.
    const hasId = entry >= 0 && flows.destination[entry] === destination && flows.ids.write(entry, this.#id, 0)
    if (entry >= 0) flows.remove(entry)
    const made = flows.insert(
      hash,
      client,
      published,
      ports,
      PROTOCOL_UDP,
      ageMs >= flow.UDP_CONFIRMED_AFTER_MS ? flow.UDP_CONFIRMED : flow.UDP_YOUNG,
      destination,
      generation,
      nowMs,
    )
    if (made >= 0) {
      flows.initialSequence[made] = nowMs - ageMs
      if (hasId) flows.ids.take(made, this.#id, 0)
    } else this.#kernel?.forget(client, published, ports, PROTOCOL_UDP)
  }

  #seen(entry: number, nowMs: number): void {
    const flows = this.#flows
    const state = flows.state[entry]!
    if (state === flow.UDP_CONFIRMED) flows.touch(entry, nowMs)
    else if (state === flow.UDP_IDLE || this.#confirms(entry, nowMs)) flows.setState(entry, flow.UDP_CONFIRMED, nowMs)
    else flows.touch(entry, nowMs)
  }

  #confirms(entry: number, nowMs: number): boolean {
    return (nowMs - this.#flows.initialSequence[entry]!) >>> 0 >= flow.UDP_CONFIRMED_AFTER_MS
  }

  /** Whether the checksum is right. Fragments count as right: they are verified when they are whole, at the destination. */
  #checksumRight(bytes: Uint8Array): boolean {
    const { offset, headerBytes, moreFragments, udpBytes } = this.#packet
    return moreFragments || transportValid(bytes, offset, headerBytes, PROTOCOL_UDP, udpBytes)
  }

  /** Makes an entry for the packet's flow. @returns it, or −1 when the table is full */
  #insert(hash: number, destination: number, nowMs: number): number {
    const { source, destination: published, ports } = this.#packet
    const flows = this.#flows
    const generation = destination === flow.LOCAL ? 0 : this.#routing.generation[destination]!
    const entry = flows.insert(
      hash,
      source,
      published,
      ports,
      PROTOCOL_UDP,
      flow.UDP_YOUNG,
      destination,
      generation,
      nowMs,
    )
    if (entry >= 0) flows.initialSequence[entry] = nowMs
    return entry
  }
}
