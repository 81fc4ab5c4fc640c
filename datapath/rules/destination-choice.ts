/**
 * Backend selection: the next ring slot for a new flow, the Maglev table for flows without an entry, and the forwarding
 * mode for the chosen node. See Bestavros et al. 1998, section 3.
 *
 * The selection methods have no side effects, so `dpr trace` can call them. `count` and `commitRingSlot` commit a
 * choice.
 */
import { PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import { type FlowTable, LOCAL } from './flow-table.ts'
import {
  eventCounterOf,
  type Packet,
  REASON,
  VERDICT_DROP,
  VERDICT_IPIP,
  VERDICT_LOCAL,
  VERDICT_MAC,
  VERDICT_NAT,
  VERDICT_RESET,
} from './packet.ts'
import { EXISTING_FORWARD, MODE_IPIP, MODE_MAC, MODE_NAT, MODE_SELF, type Routing } from './routing.ts'
import { affinityHash, type AffinitySeeds, affinitySeeds } from '../packet/affinity-hash.ts'
import { sipHash4, type SipKey } from '../../system/siphash.ts'
import { type LiveChoice, REFUSED } from '../requests/live-choice.ts'
import type { LivePlacement } from '../requests/live-placement.ts'
import { NOT_FIXED, type SnapshotTable } from '../snapshot.ts'

/**
 * Size of the cache of recent flows that have no flow entry. With the cache, each such flow is counted once instead of
 * once per packet.
 */
const RECENT_FLOWS = 4_096
/** How long new flows are placed by Maglev hash after a half-open entry was evicted early. */
const CROWDED_MS = 1_000
/** Maximum ring slots searched for an alternative backend node. Limits the work per packet. */
const ALTERNATIVE_SLOTS_MAX = 64
/**
 * Some tables still apply for this long after the lease has expired, so that a stall or restart of the daemon moves no
 * sticky client, and sends no client to a drained or unhealthy server.
 */
const LEASE_GRACE_MS = 60_000
const BEST_RANK = 4
/** The client's own node comes after all other nodes with a working server. */
const CLIENT_RANK = 2
const NO_MEMBER = -1

export class DestinationChoice {
  /** True while the control plane renews its lease. */
  leaseFresh = true

  readonly #routing: Routing
  readonly #active: ActiveFlows
  readonly #flows: FlowTable
  readonly #values: Float64Array
  #key: SipKey
  #seeds: AffinitySeeds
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
    this.#seeds = affinitySeeds(key)
    this.#packet = packet
  }

  setKey(key: SipKey): void {
    this.#key = key
    this.#seeds = affinitySeeds(key)
  }

  /** Returns the verdict for a new flow that a peer has redirected to this node. */
  accept({ isRemote }: SnapshotTable): number {
    const packet = this.#packet
    return isRemote ? packet.drop(DROP['not-backend'], REASON['not-backend']) : packet.local(REASON['from-member'])
  }

  /**
   * True if the packet is served like a redirected one. For a client behind a peer, balancing could select the peer
   * itself, or an older node, which accepts no tunneled packet from a node IP. A client on another NIC than the VIP's
   * would bypass the firewall, because a backend node delivers it on the VIP's NIC.
   * @param entry the flow's entry, or −1
   */
  keepsClient(table: SnapshotTable, entry: number, mayOpenFlow: boolean): boolean {
    if (!this.#packet.isBehindPeer)
      return mayOpenFlow && this.#routing.clientsMacs.size > 0 && this.#isOnOtherNic(entry)
    if (entry >= 0 && this.#flows.destination[entry] !== LOCAL) return false
    if (!mayOpenFlow) return entry >= 0
    if (table.isRemote || this.isRefusing(table, LOCAL)) return false
    return !(table.sendsLocalClients && this.#routing.placesAllLocalClients)
  }

  #isOnOtherNic(entry: number): boolean {
    const { destination, destinationMac, protocol } = this.#packet
    if (protocol === PROTOCOL_UDP && entry >= 0 && this.#flows.destination[entry] !== LOCAL) return false
    return (this.#routing.clientsMacs.get(destination) ?? destinationMac) !== destinationMac
  }

  /** True while a flood evicts half-open entries. */
  isCrowded(nowMs: number): boolean {
    return nowMs - this.#flows.crowdedMs < CROWDED_MS
  }

  /**
   * Selects the backend node for a new flow and returns the verdict for its first packet. While a SYN flood evicts
   * half-open entries, the Maglev table is used instead of the ring, so handshakes complete without an entry.
   * @param entry the entry of an earlier flow that this one replaces, or −1
   */
  choose(table: SnapshotTable, tableIndex: number, entry: number, nowMs: number): number {
    const packet = this.#packet
    const { affinity, isRemote, stateless, fixed } = table
    if (!this.leaseFresh && !isRemote) {
      const hasGrace = affinity || table.sendsLocalClients
      const isInGrace = hasGrace && nowMs <= this.#values[COUNTER.leaseUntilMs]! + LEASE_GRACE_MS
      if (!isInGrace) return packet.local(REASON['lease-expired'])
    }
    // A stopping entry node resets the flows that it redirects from its node IP. The local server outlasts the stop.
    if (!isRemote && this.#routing.closing.has(packet.destination)) return packet.local(REASON.stopping)
    if (affinity) return this.byMaglev(table, REASON.affinity)
    const isCrowded = this.isCrowded(nowMs)
    if (isCrowded || stateless) {
      const slot = this.maglevSlot(table)
      const why = isCrowded ? REASON.crowded : REASON.slot
      if (this.isRefusing(table, slot))
        return this.assign(table, isRemote ? LOCAL : this.alternativeTo(table, slot), why)
      const isUnresponsive = stateless && slot !== LOCAL && this.#routing.existing[slot] !== EXISTING_FORWARD
      return this.assign(table, isUnresponsive ? LOCAL : slot, why)
    }
    if (fixed !== undefined && fixed.length > 0) {
      const member = this.#routing.fixedSlot(tableIndex, fixed)
      packet.hasFixedSlot = true
      const isUsable = member !== NOT_FIXED && this.#isReachable(table, member) && !this.isRefusing(table, member)
      if (isUsable) return this.verdictFor(member, REASON.fixed)
    }
    return this.#chooseByLoad(table, tableIndex, entry)
  }

  #chooseByLoad(table: SnapshotTable, tableIndex: number, entry: number): number {
    const packet = this.#packet
    const { ring, isRemote } = table
    const localLimit = isRemote ? 0 : table.localLimit
    if (ring.length === 0) return this.assign(table, LOCAL, REASON[isRemote ? 'other-backend' : 'ring-empty'])
    const live = this.liveFor(table)
    if (live === undefined) {
      const isBelowLimit = !isRemote && this.#active.countWithout(entry, localLimit) < localLimit
      if (isBelowLimit) return packet.local(REASON['below-limit'])
    } else if (localLimit > 0 && live.keeps(this.#routing.self, ring, table.ramp)) {
      return packet.local(REASON['at-average'])
    }
    // If the VIP has moved, redirect the flow to the new VIP owner, because that node receives the flow's packets once
    // the routers update. The new owner would not know a flow redirected to a third node. It learns of flows served on
    // this node through flow sync.
    const successor = this.#routing.successorOf(packet.destination)
    if (successor !== undefined && !this.isRefusing(table, successor))
      return this.assign(table, successor, REASON.former)
    if (live !== undefined) return this.#chooseLive(live, table, tableIndex)
    const next = this.#routing.slotAhead(tableIndex, ring, 0)
    if (isRemote) return this.assign(table, next, REASON.ring)
    if (next === this.#routing.self) return packet.local(REASON['ring-self'])
    return this.#routing.present[next] === 0 ? packet.local(REASON['ring-absent']) : this.verdictFor(next, REASON.ring)
  }

  /** Returns the score set of the current packet's service, if live request counts apply to its table. */
  liveFor({ localLimit, stateless, affinity, ignoresLoad }: SnapshotTable): LiveChoice | undefined {
    if (this.#live?.isPlacing !== true || localLimit === Infinity || stateless || affinity || ignoresLoad)
      return undefined
    // The scores need the control plane, and the best candidate could be the client.
    return this.leaseFresh && this.#packet.clientMember < 0 ? this.#live.choiceFor(this.#slot()) : undefined
  }

  #slot(): number {
    const { protocol, ports, destination } = this.#packet
    return this.#routing.services.find(protocol, ports & 0xffff, destination)?.slot ?? 0
  }

  #chooseLive(live: LiveChoice, table: SnapshotTable, tableIndex: number): number {
    const { localLimit, ring, isRemote } = table
    const packet = this.#packet
    const { self, present } = this.#routing
    const cursor = this.#routing.cursorOf(tableIndex, ring)
    const mayRefuse = packet.protocol !== PROTOCOL_UDP
    const member = live.choose(self, localLimit > 0 && !isRemote, ring, cursor, mayRefuse, table.ramp)
    if (member === REFUSED) {
      packet.drop(DROP.admission, REASON.admission)
      return VERDICT_RESET
    }
    packet.member = member
    if (present[member] === 0 && !isRemote) return packet.local(REASON['ring-absent'])
    return this.assign(table, member, REASON['lowest-score'])
  }

  /**
   * Returns the verdict that gives a new flow to `destination`. If this node does not run the service and the flow
   * cannot be redirected there, it goes to another backend node or is refused.
   */
  assign(table: SnapshotTable, destination: number, why: number): number {
    if (!table.isRemote || this.#isReachable(table, destination)) return this.verdictFor(destination, why)
    const other = this.#otherBackend(table)
    return other === NO_MEMBER ? this.refuse() : this.verdictFor(other, why)
  }

  /** True if this node does not run the service, and no other node can be given a new flow. */
  hasNoBackend(table: SnapshotTable): boolean {
    return table.isRemote === true && this.#otherBackend(table) === NO_MEMBER
  }

  /** Returns the verdict for a new flow that no node can serve. */
  refuse(): number {
    const packet = this.#packet
    packet.drop(DROP['no-backend'], REASON['no-backend'])
    const mayReset = this.leaseFresh && (!this.#routing.isLearning || packet.isAddressProbe)
    return packet.isSyn && mayReset ? VERDICT_RESET : VERDICT_DROP
  }

  /** Returns the verdict that gives the packet's flow to its node in the Maglev table. */
  byMaglev(table: SnapshotTable, why: number): number {
    return this.assign(table, this.maglevSlot(table), why)
  }

  /** True if a node can be given a new flow at all. */
  #isReachable({ isRemote }: SnapshotTable, destination: number): boolean {
    const { self, present, existing } = this.#routing
    if (destination === LOCAL || destination === self) return !isRemote
    const isUp = present[destination] === 1 && existing[destination] === EXISTING_FORWARD
    return isUp && destination !== this.#packet.clientMember
  }

  /** True if the node is the packet's client, and can serve its own connection. */
  #mayRedirectBack(table: SnapshotTable, member: number): boolean {
    const { hasLoopbackHook, existing } = this.#routing
    if (member !== this.#packet.clientMember || hasLoopbackHook[member] !== 1) return false
    if (this.#packet.protocol === PROTOCOL_UDP && !this.#routing.isAuthenticated(member)) return false
    return existing[member] === EXISTING_FORWARD && !this.isRefusing(table, member)
  }

  /**
   * Ranks a node as a backend: 0 if it is unusable, at most `BEST_RANK`. Affinity ignores eligibility, which may differ
   * between entry nodes.
   */
  #rank(table: SnapshotTable, member: number): number {
    if (!this.#isReachable(table, member)) return this.#mayRedirectBack(table, member) ? CLIENT_RANK : 0
    return 1 + (this.isRefusing(table, member) ? 0 : 2) + (table.affinity ? 1 : this.#routing.eligible[member]!)
  }

  /**
   * Returns the first node of the highest rank in the slots from `start` on, or `NO_MEMBER` if none is usable.
   * @param failed a node that comes after all others of its rank
   */
  #bestFrom(table: SnapshotTable, slots: Uint16Array, start: number, failed = NO_MEMBER): number {
    let best = NO_MEMBER
    let highest = 0
    for (let i = 0; i < Math.min(slots.length, ALTERNATIVE_SLOTS_MAX) && highest < BEST_RANK; i++) {
      const member = slots[(start + i) % slots.length]!
      const rank = this.#rank(table, member) - (member === failed ? 0.5 : 0)
      if (rank <= highest) continue
      best = member
      highest = rank
    }
    return best
  }

  #otherBackend(table: SnapshotTable, failed?: number): number {
    return this.#bestFrom(table, table.ring.length > 0 ? table.ring : table.hashTable, this.#packet.sourcePort, failed)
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
   * flow is served locally if this node runs the service. With affinity, the client's hash selects the replacement.
   */
  alternativeTo(table: SnapshotTable, failed: number): number {
    const { self, eligible, existing } = this.#routing
    if (table.affinity || table.isRemote) {
      const other = table.affinity ? this.maglevSlot(table) : this.#otherBackend(table, failed)
      if (other === NO_MEMBER || this.#rank(table, other) === 0) return failed
      return other === self ? LOCAL : other
    }
    if (!this.leaseFresh || (eligible[self] === 1 && !this.isRefusing(table, self))) return LOCAL
    const { ring } = table
    for (let i = 0; i < Math.min(ring.length, ALTERNATIVE_SLOTS_MAX); i++) {
      const member = ring[(this.#packet.sourcePort + i) % ring.length]!
      const isUsable = eligible[member] === 1 && existing[member] === EXISTING_FORWARD
      if (isUsable && member !== failed && !this.isRefusing(table, member)) return member
    }
    return this.isRefusing(table, failed) ? LOCAL : failed
  }

  /** Advances the cursors whose slots `choose` has used. */
  commitRingSlot(tableIndex: number): void {
    const { why, member, source, ports, protocol, hasFixedSlot } = this.#packet
    if (hasFixedSlot) this.#routing.moveFixedOn(tableIndex)
    const isLive = why === REASON['lowest-score']
    if (isLive || why === REASON.ring || why === REASON['ring-self'] || why === REASON['ring-absent']) {
      this.#routing.moveOn(tableIndex)
    }
    if (!isLive || member === this.#routing.self) return
    this.#live!.redirected(member, source, ports, this.#slot(), protocol === PROTOCOL_UDP)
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
   * With policy `hash`, the ring is used instead of the Maglev table. With affinity, only the client's address is
   * hashed, and the slots of nodes that cannot serve the flow are skipped.
   */
  maglevSlotOf(table: SnapshotTable, client: number, vip: number, ports: number, protocol: number): number {
    const { hashTable, settled, stateless, ring } = table
    if (stateless) return ring.length === 0 ? LOCAL : this.bySlot(ring, client, ports >>> 16)
    const isSpread = settled !== undefined && protocol === PROTOCOL_UDP && this.#routing.isAnycast(vip)
    const slots = isSpread ? settled : hashTable
    if (slots.length === 0) return LOCAL
    if (!table.affinity) return slots[(sipHash4(this.#key, client, vip, ports, protocol) >>> 0) % slots.length]!
    const address = this.#packet.addressOf(client)
    const hash = affinityHash(this.#seeds, address[0]!, address[1]!)
    const pinned = table.pinned === undefined ? NO_MEMBER : pinnedNode(table.pinned, hash)
    if (pinned !== NO_MEMBER && this.#rank(table, pinned) === BEST_RANK) return pinned
    const member = this.#bestFrom(table, slots, hash % slots.length)
    return member === NO_MEMBER ? LOCAL : member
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
      if (this.#routing.isTunnelledOnly(packet.destination)) return VERDICT_IPIP
      return mode === MODE_MAC ? VERDICT_MAC : mode === MODE_IPIP ? VERDICT_IPIP : VERDICT_NAT
    }
    return mode === MODE_SELF ? VERDICT_LOCAL : packet.drop(DROP['destination-gone'], why)
  }
}

/** Returns the node to which a client is pinned, or `NO_MEMBER`. See `SnapshotTable.pinned`. */
function pinnedNode(pinned: Uint32Array, hash: number): number {
  let low = 0
  for (let high = pinned.length / 2; low < high;) {
    const middle = (low + high) >>> 1
    if (pinned[2 * middle]! <= hash) low = middle + 1
    else high = middle
  }
  return low > 0 && pinned[2 * low - 2] === hash ? pinned[2 * low - 1]! : NO_MEMBER
}
