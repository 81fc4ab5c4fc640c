/**
 * Backend selection: the next ring slot for a new flow, the Maglev table for flows without an entry, and the forwarding
 * mode for the chosen node. See Bestavros et al. 1998, section 3.
 *
 * The selection methods have no side effects, so `dpr trace` can call them. `count` and `commitRingSlot` commit a
 * choice.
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

/**
 * Size of the cache of recent flows that have no flow entry. With the cache, each such flow is counted once instead of
 * once per packet.
 */
const RECENT_FLOWS = 4_096
/** How long new flows are placed by Maglev hash after a half-open entry was evicted early. */
const CROWDED_MS = 1_000
/** Maximum ring slots searched for an alternative backend node. Limits the work per packet. */
const ALTERNATIVE_SLOTS_MAX = 64

export class DestinationChoice {
  /** True while the control plane renews its lease. */
  leaseFresh = true

  readonly #routing: Routing
  readonly #active: ActiveFlows
  readonly #flows: FlowTable
  readonly #values: Float64Array
  readonly #key: SipKey
  readonly #packet: Packet
  readonly #live: LivePlacement | undefined
  readonly #recent = new Int32Array(RECENT_FLOWS)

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
   * Selects the backend node for a new flow and returns the verdict for its first packet. While a SYN flood evicts
   * half-open entries, the Maglev table is used instead of the ring, so handshakes complete without an entry.
   * @param entry the entry of an earlier flow that this one replaces, or −1
   */
  choose(table: SnapshotTable, tableIndex: number, entry: number, nowMs: number): number {
    const packet = this.#packet
    if (!this.leaseFresh) return packet.local(REASON['lease-expired'])
    const isCrowded = nowMs - this.#flows.crowdedMs < CROWDED_MS
    if (isCrowded || table.stateless) {
      const slot = this.maglevSlot(table)
      const isUnresponsive = table.stateless && slot !== LOCAL && this.#routing.existing[slot] !== EXISTING_FORWARD
      const destination = this.isRefusing(table, slot) ? this.alternativeTo(table, slot) : isUnresponsive ? LOCAL : slot
      return this.verdictFor(destination, isCrowded ? REASON.crowded : REASON.slot)
    }
    const { localLimit, ring } = table
    if (ring.length === 0) return packet.local(REASON['ring-empty'])
    const live = this.liveFor(table)
    if (live === undefined) {
      if (this.#active.countWithout(entry, localLimit) < localLimit) return packet.local(REASON['below-limit'])
    } else if (localLimit > 0 && live.keeps(this.#routing.self)) {
      return packet.local(REASON['at-average'])
    }
    // If the VIP has moved, redirect the flow to the new VIP owner, because that node receives the flow's packets once
    // the routers update. The new owner would not know a flow redirected to a third node. It learns of flows served on
    // this node through flow sync.
    const successor = this.#routing.successorOf(packet.destination)
    if (successor !== undefined) return this.verdictFor(successor, REASON.former)
    if (live !== undefined) return this.#chooseLive(live, table, tableIndex)
    const next = this.#routing.slotAhead(tableIndex, ring, 0)
    if (next === this.#routing.self) return packet.local(REASON['ring-self'])
    return this.#routing.present[next] === 0 ? packet.local(REASON['ring-absent']) : this.verdictFor(next, REASON.ring)
  }

  /** Returns the selector that uses live request counts, if it applies to this service table. */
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
    return present[member] === 0 ? packet.local(REASON['ring-absent']) : this.verdictFor(member, REASON['lowest-score'])
  }

  /** Converts a destination (`LOCAL` or a node index) to a node index. */
  indexOf(destination: number): number {
    return destination === LOCAL ? this.#routing.self : destination
  }

  /** True if a node is up but is ejected or has no working server for the table's services. */
  isRefusing({ refusing }: SnapshotTable, destination: number): boolean {
    return refusing !== undefined && refusing.includes(this.indexOf(destination))
  }

  /**
   * Selects a replacement for a failed backend node: this node if it can serve, otherwise another node in the ring. If
   * there is no replacement, the flow keeps its backend node, unless that node refuses connections. In that case the
   * flow is served locally.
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

  /** Advances the ring cursor if `choose` placed the flow by the ring. */
  commitRingSlot(tableIndex: number): void {
    const { why, member, source, ports, protocol } = this.#packet
    const isLive = why === REASON['lowest-score']
    if (isLive || why === REASON.ring || why === REASON['ring-self'] || why === REASON['ring-absent']) {
      this.#routing.moveOn(tableIndex)
    }
    if (isLive && member !== this.#routing.self)
      this.#live!.redirected(member, source, ports, protocol === PROTOCOL_UDP)
  }

  /** Increments the event counter that belongs to the current verdict's reason. */
  count(): void {
    const event = eventCounterOf(this.#packet.why)
    if (event >= 0) this.#values[event]!++
  }

  /**
   * Stateless selection: returns the node in ring slot hash(client address, client port). The ring must not be empty.
   */
  bySlot(ring: Uint16Array, client: number, clientPort: number): number {
    return ring[(sipHash4(this.#key, client, clientPort, 0, 0) >>> 0) % ring.length]!
  }

  /** Returns the verdict for the ring slot that the client's address and port hash to. */
  verdictByHash(ring: Uint16Array): number {
    const packet = this.#packet
    const destination = this.bySlot(ring, packet.source, packet.sourcePort)
    if (destination === this.#routing.self || this.#routing.existing[destination] === EXISTING_FORWARD) {
      return this.verdictFor(destination, REASON.slot)
    }
    packet.member = destination
    return packet.hold(REASON['slot-held'])
  }

  /** Returns the Maglev table's backend node for the current packet's flow. */
  maglevSlot(table: SnapshotTable): number {
    const { source, destination, ports, protocol } = this.#packet
    return this.maglevSlotOf(table, source, destination, ports, protocol)
  }

  /**
   * Looks up a flow in the Maglev table. All nodes have the same table, so any node can find the backend node of a flow
   * that has no entry. When a node joins or leaves, routers rehash ECMP and flows change their entry node. UDP flows to
   * an anycast VIP therefore use the table from before the change (`settled`), which keeps them on their backend node.
   * With policy `hash`, the ring is used instead of the Maglev table.
   */
  maglevSlotOf(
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
   * Counts a flow that gets no entry. The flow is counted again only if it has dropped out of the recent-flow cache.
   * @param hash the flow table hash
   */
  countOnce(mark: number, hash: number, local: boolean): void {
    const slot = (hash >>> 0) % RECENT_FLOWS
    if (this.#recent[slot] === mark) return
    this.#recent[slot] = mark
    this.#values[local ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
  }

  /** True if the entry's node index still refers to the same node generation as when the entry was created. */
  holdsGeneration(entry: number): boolean {
    const destination = this.#flows.destination[entry]!
    return (
      this.#routing.present[destination] === 1 &&
      this.#routing.generation[destination] === this.#flows.generation[entry]
    )
  }

  /**
   * Forwards the packet by MAC rewriting to a node on the same L2 segment, regardless of the node's forwarding mode.
   * This is needed for a host whose daemon is dead, because path probes cannot determine a forwarding mode for it.
   */
  byLink(member: number, why: number): number {
    const packet = this.#packet
    if (this.#routing.isAlias(packet.destination)) return this.byTunnel(member, why)
    packet.why = why
    packet.member = member
    return packet.ttl > 1 ? VERDICT_MAC : packet.drop(DROP['ip-ttl'], why)
  }

  /** Forwards the packet to a node through a tunnel, regardless of the node's forwarding mode. */
  byTunnel(member: number, why: number): number {
    const packet = this.#packet
    packet.why = why
    packet.member = member
    return packet.ttl > 1 ? VERDICT_IPIP : packet.drop(DROP['ip-ttl'], why)
  }

  /** Returns the verdict that delivers the packet locally or forwards it to the given node. */
  verdictFor(destination: number, why: number): number {
    const packet = this.#packet
    packet.why = why
    if (destination === LOCAL || destination === this.#routing.self) return VERDICT_LOCAL
    const mode = this.#routing.mode[destination]
    packet.member = destination
    if (mode === MODE_MAC || mode === MODE_IPIP || mode === MODE_NAT) {
      // Forwarding decrements the TTL (RFC 2003, 3.1), so that packets cannot loop forever.
      if (packet.ttl <= 1) return packet.drop(DROP['ip-ttl'], why)
      // Alias addresses may appear only inside tunnels.
      if (this.#routing.hasAliases && this.#routing.isAlias(packet.destination)) return VERDICT_IPIP
      return mode === MODE_MAC ? VERDICT_MAC : mode === MODE_IPIP ? VERDICT_IPIP : VERDICT_NAT
    }
    return mode === MODE_SELF ? VERDICT_LOCAL : packet.drop(DROP['destination-gone'], why)
  }
}
