/**
 * Choice of the destinations of flows: the paper's decision for a new one ("the next entry of a ring"), the stable tables
 * that need no entry, and the way to a destination once it is chosen. Bestavros et al. 1998, section 3.
 *
 * Methods that choose change nothing, so that `dpr trace` can ask them; `count` and `took` follow when the choice came to pass.
 */
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import { type FlowTable, LOCAL } from './flow-table.ts'
import {
  eventCounterOf,
  type Packet,
  REASON,
  VERDICT_IPIP,
  VERDICT_LOCAL,
  VERDICT_MAC,
  VERDICT_NAT,
  VERDICT_RESET,
} from './packet.ts'
import { EXISTING_FORWARD, MODE_IPIP, MODE_MAC, MODE_NAT, MODE_SELF, type Routing } from './routing.ts'
import { PROTOCOL_UDP } from '../packet/ip-view.ts'
import { sipHash4, type SipKey } from '../packet/siphash.ts'
import { REFUSED } from '../requests/live-choice.ts'
import type { LivePlacement } from '../requests/live-placement.ts'
import type { SnapshotTable } from '../snapshot.ts'

/** Number of recent openings that are remembered of flows without an entry, to count a flow once and not per packet. */
const RECENT_OPENINGS = 4_096
/** Time after a handshake was displaced in which new flows are placed by the stable table, ms. */
const CROWDED_MS = 1_000
/** Number of ring slots that are searched for an alternative backend node: bounds the work per packet. */
const ALTERNATIVE_SLOTS_MAX = 64

export class DestinationChoice {
  /** Whether the control plane is alive. */
  leaseFresh = true

  readonly #routing: Routing
  readonly #active: ActiveFlows
  readonly #flows: FlowTable
  readonly #values: Float64Array
  readonly #key: SipKey
  readonly #packet: Packet
  readonly #live: LivePlacement | undefined
  readonly #recent = new Int32Array(RECENT_OPENINGS)

  constructor(
    routing: Routing,
    active: ActiveFlows,
    values: Float64Array,
    key: SipKey,
    packet: Packet,
    live?: LivePlacement,
  ) {
    this.#live = live
    this.#routing = routing
    this.#active = active
    this.#flows = active.flows
    this.#values = values
    this.#key = key
    this.#packet = packet
  }

  /**
   * The verdict on the first packet of a new flow: the paper's decision, at the moment the request arrives. While a flood
   * displaces handshakes the stable table decides instead, which finds them again.
   * @param entry of an earlier flow, which this one replaces; −1: none
   */
  choose(table: SnapshotTable, tableIndex: number, entry: number, nowMs: number): number {
    const packet = this.#packet
    if (!this.leaseFresh) return packet.local(REASON['lease-expired'])
    const isCrowded = nowMs - this.#flows.crowdedMs < CROWDED_MS
    if (isCrowded || table.stateless) {
      const slot = this.stableSlot(table)
      const isSilent = table.stateless && slot !== LOCAL && this.#routing.existing[slot] !== EXISTING_FORWARD
      const destination = this.isRefusing(table, slot) ? this.alternativeTo(table, slot) : isSilent ? LOCAL : slot
      return this.towards(destination, isCrowded ? REASON.crowded : REASON.slot)
    }
    const { localLimit, ring } = table
    if (ring.length === 0) return packet.local(REASON['ring-empty'])
    const live = this.liveFor(table)
    if (live === undefined) {
      if (this.#active.countWithout(entry, localLimit) < localLimit) return packet.local(REASON['below-limit'])
    } else if (localLimit > 0 && live.keeps(this.#routing.self)) {
      return packet.local(REASON['at-average'])
    }
    // The new announcer gets the packets of this flow once the routers have heard of it, and must know the flow then: it
    // does as the flow's destination, and would not if that were a third host. Flows that stay here it learns by the pull.
    const successor = this.#routing.successorOf(packet.destination)
    if (successor !== undefined) return this.towards(successor, REASON.former)
    if (live !== undefined) return this.#chooseLive(live, table, tableIndex)
    const next = this.#routing.slotAhead(tableIndex, ring, 0)
    if (next === this.#routing.self) return packet.local(REASON['ring-self'])
    return this.#routing.present[next] === 0 ? packet.local(REASON['ring-absent']) : this.towards(next, REASON.ring)
  }

  /** Placement by live counts, if it applies to a table. */
  liveFor({ localLimit, stateless }: SnapshotTable): LivePlacement | undefined {
    return this.#live?.isPlacing === true && localLimit !== Infinity && !stateless ? this.#live : undefined
  }

  #chooseLive(live: LivePlacement, { localLimit, ring }: SnapshotTable, tableIndex: number): number {
    const packet = this.#packet
    const { self, present } = this.#routing
    const cursor = this.#routing.cursorOf(tableIndex, ring)
    const member = live.choose(self, localLimit > 0, ring, cursor, packet.protocol !== PROTOCOL_UDP)
    if (member === REFUSED) {
      packet.drop(DROP.admission, REASON.admission)
      return VERDICT_RESET
    }
    packet.member = member
    return present[member] === 0 ? packet.local(REASON['ring-absent']) : this.towards(member, REASON['lowest-score'])
  }

  /** Member index of a destination. */
  indexOf(destination: number): number {
    return destination === LOCAL ? this.#routing.self : destination
  }

  /** Whether a destination is alive but has no working server for the table's services, or is ejected. */
  isRefusing({ refusing }: SnapshotTable, destination: number): boolean {
    return refusing !== undefined && refusing.includes(this.indexOf(destination))
  }

  /**
   * The destination for the packet's flow instead of one that has failed: this node if it can serve, otherwise another member
   * of the ring. If there is none, the flow stays where it is, or is served locally if that destination is refusing.
   */
  alternativeTo(table: SnapshotTable, failed: number): number {
    const { self, eligible, existing } = this.#routing
    if (!this.leaseFresh || (eligible[self] === 1 && !this.isRefusing(table, self))) return LOCAL
    const { ring } = table
    for (let i = 0; i < Math.min(ring.length, ALTERNATIVE_SLOTS_MAX); i++) {
      const member = ring[(this.#packet.sourcePort + i) % ring.length]!
      const isUsable = eligible[member] === 1 && existing[member] === EXISTING_FORWARD
      if (isUsable && member !== failed && !this.isRefusing(table, member)) return member
    }
    return this.isRefusing(table, failed) ? LOCAL : failed
  }

  /** Takes the slot of the ring by which `choose` has placed a flow, if it was by the ring. */
  took(tableIndex: number): void {
    const { why, member, source, ports, protocol } = this.#packet
    const isLive = why === REASON['lowest-score']
    if (isLive || why === REASON.ring || why === REASON['ring-self'] || why === REASON['ring-absent']) {
      this.#routing.moveOn(tableIndex)
    }
    if (isLive && member !== this.#routing.self)
      this.#live!.redirected(member, source, ports, protocol === PROTOCOL_UDP)
  }

  /** Counts the event for which the verdict on the packet stands. */
  count(): void {
    const event = eventCounterOf(this.#packet.why)
    if (event >= 0) this.#values[event]!++
  }

  /** The member at slot hash(client address, port) of the ring, which must not be empty: the paper's stateless variant. */
  bySlot(ring: Uint16Array, client: number, clientPort: number): number {
    return ring[(sipHash4(this.#key, client, clientPort, 0, 0) >>> 0) % ring.length]!
  }

  /** The verdict on the packet by its client's slot. */
  slotTowards(ring: Uint16Array): number {
    const packet = this.#packet
    const destination = this.bySlot(ring, packet.source, packet.sourcePort)
    if (destination === this.#routing.self || this.#routing.existing[destination] === EXISTING_FORWARD) {
      return this.towards(destination, REASON.slot)
    }
    packet.member = destination
    return packet.hold(REASON['slot-held'])
  }

  /** The destination that the stable Maglev table gives the packet's flow. */
  stableSlot(table: SnapshotTable): number {
    const { source, destination, ports, protocol } = this.#packet
    return this.stableSlotOf(table, source, destination, ports, protocol)
  }

  /**
   * The destination that the stable Maglev table, the same on all hosts, gives a flow, which is so found again without an
   * entry. Routers hash anew when a host comes or goes: if they spread an address, its flows of UDP are looked for where
   * they were until then. With policy hash, the ring is the stable table.
   */
  stableSlotOf(
    { fallback, settled, stateless, ring }: SnapshotTable,
    client: number,
    published: number,
    ports: number,
    protocol: number,
  ): number {
    if (stateless) return ring.length === 0 ? LOCAL : this.bySlot(ring, client, ports >>> 16)
    const isSpread = settled !== undefined && protocol === PROTOCOL_UDP && this.#routing.isAnycast(published)
    const slots = isSpread ? settled : fallback
    if (slots.length === 0) return LOCAL
    return slots[(sipHash4(this.#key, client, published, ports, protocol) >>> 0) % slots.length]!
  }

  /**
   * Counts a flow that gets no entry; again only if its opening was forgotten.
   * @param hash of the flow table
   */
  countOnce(mark: number, hash: number, local: boolean): void {
    const slot = (hash >>> 0) % RECENT_OPENINGS
    if (this.#recent[slot] === mark) return
    this.#recent[slot] = mark
    this.#values[local ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
  }

  /** Whether the member that an entry names is still the one for which it was made. */
  holdsGeneration(entry: number): boolean {
    const destination = this.#flows.destination[entry]!
    return (
      this.#routing.present[destination] === 1 &&
      this.#routing.generation[destination] === this.#flows.generation[entry]
    )
  }

  /**
   * The verdict that takes the packet to a member's host on a common segment by `mac`, whichever way its daemon is
   * reached: no probe finds a way to a dead one.
   */
  byLink(member: number, why: number): number {
    const packet = this.#packet
    if (this.#routing.isInner(packet.destination)) return this.byTunnel(member, why)
    packet.why = why
    packet.member = member
    return packet.ttl > 1 ? VERDICT_MAC : packet.drop(DROP['ip-ttl'], why)
  }

  /** The verdict that takes the packet to a member's host in a tunnel, whatever else leads there. */
  byTunnel(member: number, why: number): number {
    const packet = this.#packet
    packet.why = why
    packet.member = member
    return packet.ttl > 1 ? VERDICT_IPIP : packet.drop(DROP['ip-ttl'], why)
  }

  /** The verdict that takes the packet to a destination. */
  towards(destination: number, why: number): number {
    const packet = this.#packet
    packet.why = why
    if (destination === LOCAL || destination === this.#routing.self) return VERDICT_LOCAL
    const mode = this.#routing.mode[destination]
    packet.member = destination
    if (mode === MODE_MAC || mode === MODE_IPIP || mode === MODE_NAT) {
      // Forwarding needs a hop (RFC 2003, 3.1): without hops a packet could circle for ever.
      if (packet.ttl <= 1) return packet.drop(DROP['ip-ttl'], why)
      // An inner address is on no wire.
      if (this.#routing.hasInner && this.#routing.isInner(packet.destination)) return VERDICT_IPIP
      return mode === MODE_MAC ? VERDICT_MAC : mode === MODE_IPIP ? VERDICT_IPIP : VERDICT_NAT
    }
    return mode === MODE_SELF ? VERDICT_LOCAL : packet.drop(DROP['destination-gone'], why)
  }
}
