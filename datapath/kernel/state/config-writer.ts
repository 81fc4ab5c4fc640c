/**
 * Serializes snapshots for the eBPF programs. There are two buffers (`struct config`): the inactive buffer is written,
 * and a single store then activates it. If an eBPF program is still processing one packet two snapshots later,
 * it could read a mix of two snapshots. The programs mask every array index, so the worst result is a wrong
 * backend node.
 *
 * Nodes and addresses that exceed the limits in layout.h are omitted, and their packets are punted to user space.
 * service-writer.ts writes the services.
 */
import {
  MODE_IPIP as BY_IPIP,
  MODE_MAC as BY_MAC,
  EXISTING_FORWARD,
  EXISTING_RESET,
  FLOW_MISSES_HOLD,
  type Routing,
} from '../../rules/routing.ts'
import { swap32, u32 } from '../../../system/ip/bytes.ts'
import type { DatapathLink } from '../../datapath.ts'
import type { ServiceIndex } from '../../rules/service-index.ts'
import { type Snapshot, type SnapshotAddress, OUTER_HEADER_BYTES } from '../../snapshot.ts'
import type { MapMemory } from '../loader/bpf-maps.ts'
import type { InheritedConfig } from './predecessor.ts'
import { ticksOf } from './layout.ts'
import { defaultInterface, type NextHop } from '../../../system/linux/routes.ts'
import { CellStore } from './cell-store.ts'
import { listsOffsetOf, ServiceWriter } from './service-writer.ts'
import * as at from './layout.ts'

/**
 * Maximum number of additional source addresses of nodes, such as secondary addresses. More would fill the address hash
 * table and slow down the lookup for every packet.
 */
const SOURCE_ADDRESSES_MAX = at.ADDRESSES / 8
const HASH = 0x9e37_79b1
const MAC_BYTES = 6
/** Size of a `senders` entry: a MAC and a flag that marks this node's own MACs. */
const SENDER_BYTES = 8
/** Maximum lag of the eBPF programs' coarse clock, which advances 100 to 1,000 times per second. */
const CLOCK_LAG_MS = 20

export interface ConfigSource {
  snapshot: Snapshot
  /** Routing state with this snapshot loaded. */
  routing: Routing
  ownAddresses: Iterable<number>
  macOfInterface: ReadonlyMap<number, Uint8Array>
  links: readonly DatapathLink[]
  /** Discovered path MTU of each tunnel, by node index. */
  tunnelMtu: Int32Array
  nextHop(address: number): NextHop | undefined
  /** True if the interface from `uplinkOf` has IP-in-IP segmentation offload. */
  offloadsTunnels: boolean
}

export class ConfigWriter {
  readonly #shared: MapMemory
  readonly #cells: CellStore
  readonly #services: ServiceWriter
  /** How the nodes and addresses in the inactive buffer compare with those in the active one. */
  #inactiveCluster: 'older' | 'same' | 'newer' = 'same'
  #written: ServiceIndex | undefined
  /** The service addresses that did not fit. */
  #omitted: readonly number[] = []

  /** @param cellCount the size of the `cells` map */
  constructor(shared: MapMemory, cells: MapMemory, cellCount: number) {
    const { view } = shared
    const active = at.SHARED.images + (view.getUint32(at.SHARED.current, true) & 1) * at.CONFIG.bytes
    this.#shared = shared
    this.#cells = new CellStore(cells.bytes, cellCount, view.getUint32(active + at.CONFIG.cellsEnd, true))
    this.#services = new ServiceWriter(shared, this.#cells)
  }

  /**
   * Writes a snapshot to the inactive buffer and activates it.
   * @param kept the previous daemon's peers and addresses, which keep flows working until gossip rediscovers them
   * @returns the number of services whose new flows are punted because they did not fit
   */
  publish(source: ConfigSource, nowMs: number, kept?: InheritedConfig): number {
    this.#writeCluster(this.#base(1), source, nowMs, kept)
    this.#inactiveCluster = 'newer'
    return this.publishServices(source.routing)
  }

  /** Whether the loaded snapshot needs `publish`. The entry of an address holds the position of its services. */
  needsCluster({ hasClusterChanged, services }: Routing): boolean {
    return hasClusterChanged || !services.hasAddressesOf(this.#written)
  }

  /** Like `publish`, but keeps the nodes and addresses, and writes only the services and tables that have changed. */
  publishServices(routing: Routing): number {
    for (let attempt = 1; ; attempt++) {
      const punted = this.#activate(routing)
      // The parts that did not fit beside those of the previous snapshot may fit now.
      if (!this.#cells.commit() || punted === 0 || attempt === 2) return punted
    }
  }

  /** Returns the offset of the active buffer (0) or the inactive one (1). */
  #base(which: 0 | 1): number {
    return at.SHARED.images + ((this.#shared.view.getUint32(at.SHARED.current, true) & 1) ^ which) * at.CONFIG.bytes
  }

  #activate(routing: Routing): number {
    const { view, words, bytes } = this.#shared
    const [active, base] = [this.#base(0), this.#base(1)]
    const { services } = routing
    this.#written = services
    if (this.#inactiveCluster === 'older') bytes.copyWithin(base, active, active + at.CONFIG.tables)
    this.#inactiveCluster = this.#inactiveCluster === 'newer' ? 'older' : 'same'
    view.setUint32(base + at.CONFIG.version, routing.version, true)
    const punted = this.#services.write(base, active, routing)
    view.setUint32(base + at.CONFIG.cellsEnd, this.#cells.end, true)
    Atomics.store(words, at.SHARED.current / 4, base === at.SHARED.images ? 0 : 1)
    const atOmitted = this.#omitted.reduce((sum, address) => sum + (services.rangeOf(address)?.count ?? 1), 0)
    return Math.min(services.sorted.length, punted + atOmitted)
  }

  #writeCluster(base: number, source: ConfigSource, nowMs: number, kept: InheritedConfig | undefined): void {
    const { view, bytes } = this.#shared
    bytes.fill(0, base, base + at.CONFIG.tables)
    view.setUint32(base + at.CONFIG.self, source.snapshot.self, true)
    view.setUint32(base + at.CONFIG.wgIngress, source.snapshot.wireguard?.wgIngress.ifindex ?? 0, true)
    view.setUint32(base + at.CONFIG.offloadsTunnels, source.offloadsTunnels ? 1 : 0, true)
    this.#members(base + at.CONFIG.members, source)
    this.#omitted = this.#addresses(base + at.CONFIG.addresses, source, nowMs)
    for (const mac of source.routing.memberMacs(nowMs)) this.#sender(base + at.CONFIG.senders, mac, 0)
    for (const mac of source.macOfInterface.values()) this.#sender(base + at.CONFIG.senders, mac, 1)
    if (kept !== undefined) {
      this.#keepMembers(base + at.CONFIG.members, kept, source.snapshot)
      this.#keepAddresses(base + at.CONFIG.addresses, kept, source)
      for (const mac of kept.senders) this.#sender(base + at.CONFIG.senders, mac, 0)
    }
    this.#sourceAddresses(base + at.CONFIG.addresses, source.routing)
  }

  #members(base: number, source: ConfigSource): void {
    const { snapshot, routing, macOfInterface, tunnelMtu } = source
    const { view, bytes } = this.#shared
    for (const [index, member] of snapshot.members.entries()) {
      if (member === undefined || index >= at.MEMBERS) continue
      const slot = base + index * at.MEMBER.bytes
      const isSelf = index === snapshot.self
      // While this node closes its node IP, all redirected flows are punted, and the worker selects those to reset.
      const isPunted = !isSelf && routing.closing.size > 0
      const forward = routing.existing[index] === EXISTING_FORWARD && !isPunted ? at.MEMBER_FORWARD : 0
      view.setUint32(slot + at.MEMBER.generation, member.generation, true)
      view.setUint32(slot + at.MEMBER.address, member.address)
      const down = routing.existing[index] === EXISTING_RESET ? at.MEMBER_DOWN : 0
      const hook = member.hasLoopbackHook ? at.MEMBER_LOCAL_CLIENTS : 0
      const learning = isSelf && routing.isLearning ? at.MEMBER_LEARNING : 0
      const placesAll = isSelf && routing.placesAllLocalClients ? at.MEMBER_PLACES_ALL : 0
      const eligible = member.eligible ? at.MEMBER_ELIGIBLE : 0
      view.setUint8(slot + at.MEMBER.flags, forward | down | hook | learning | placesAll | eligible)
      if (isSelf) {
        if (snapshot.isStarting) bytes[slot + at.MEMBER.flags]! |= at.MEMBER_STARTING
        const { first = 0, last = 0 } = routing.untrackedUdp ?? {}
        view.setUint32(slot + at.MEMBER.size, (first << 16) | last, true)
        view.setUint32(slot + at.MEMBER.ifindex, uplinkOf(snapshot, source.links)?.ifindex ?? 0, true)
        continue
      }
      if (routing.isAuthenticated(index)) bytes[slot + at.MEMBER.flags]! |= at.MEMBER_AUTHENTICATED
      // Do not forward to a dead node. Its packets are punted, and the worker answers them with a RST.
      const mode = routing.existing[index] === EXISTING_RESET ? undefined : routing.mode[index]
      const ownMac = macOfInterface.get(member.ifindex)
      if (mode === BY_MAC && ownMac !== undefined) {
        view.setUint8(slot + at.MEMBER.mode, at.MODE_MAC)
        view.setUint32(slot + at.MEMBER.ifindex, member.ifindex, true)
        bytes.set(member.mac, slot + at.MEMBER.mac)
        bytes.set(ownMac, slot + at.MEMBER.ownMac)
      } else if (mode === BY_IPIP) {
        const hop = member.encrypted === true ? wireguardHop(snapshot) : source.nextHop(member.address)
        if (hop === undefined) continue
        const size = Math.min(routing.tunnelMtu[index]!, tunnelMtu[index]!) - OUTER_HEADER_BYTES
        view.setUint8(slot + at.MEMBER.mode, at.MODE_IPIP)
        view.setUint32(slot + at.MEMBER.ifindex, hop.ifindex, true)
        view.setUint32(slot + at.MEMBER.size, size, true)
        view.setUint16(slot + at.MEMBER.port, member.tunnelPort ?? 0)
        if (hop.mac !== undefined) bytes.set(hop.mac, slot + at.MEMBER.mac)
        bytes.set(hop.ownMac, slot + at.MEMBER.ownMac)
      }
    }
  }

  #keepMembers(base: number, { members: before }: InheritedConfig, { members }: Snapshot): void {
    const { view, bytes } = this.#shared
    for (const [index, member] of before) {
      if (members[index] !== undefined || index >= at.MEMBERS) continue
      const slot = base + index * at.MEMBER.bytes
      view.setUint32(slot + at.MEMBER.generation, member.generation, true)
      view.setUint32(slot + at.MEMBER.address, member.address)
      view.setUint32(slot + at.MEMBER.ifindex, member.ifindex, true)
      view.setUint32(slot + at.MEMBER.size, member.size, true)
      bytes.set(member.mac, slot + at.MEMBER.mac)
      bytes.set(member.ownMac, slot + at.MEMBER.ownMac)
      view.setUint8(slot + at.MEMBER.mode, member.mode)
      view.setUint16(slot + at.MEMBER.port, member.port)
      view.setUint8(slot + at.MEMBER.flags, member.flags & at.MEMBER_FORWARD)
    }
  }

  #keepAddresses(base: number, { addresses, members: before }: InheritedConfig, source: ConfigSource): void {
    const { view } = this.#shared
    const { members } = source.snapshot
    /**
     * True if the node index has been reassigned. The new node must not receive replies that are sent from the previous
     * node's alias address.
     */
    const isOther = (index: number): boolean =>
      members[index] !== undefined && members[index].generation !== before.get(index)?.generation
    for (const { address, flags: all, successor: last, oursSince } of addresses) {
      // This node's own addresses and the floating IPs always come from the current configuration.
      const flags = all & at.ADDRESS_FLOATING_IP ? 0 : all & ~(at.ADDRESS_OWN | at.ADDRESS_HAS_ALIAS)
      const successor = (all & at.ADDRESS_ALIAS) !== 0 && isOther(last) ? at.HERE : last
      const slot = flags === 0 ? -1 : this.#address(base, address, 0)
      if (slot < 0) continue
      const known = view.getUint16(slot + at.ADDRESS.flags, true)
      // For a known peer, the snapshot decides whether unencrypted tunnels are accepted.
      const added = (known & at.ADDRESS_MEMBER) === 0 ? flags : flags & at.ADDRESS_VIP
      view.setUint16(slot + at.ADDRESS.flags, known | added, true)
      if ((known & at.ADDRESS_VIP) !== 0 || (flags & at.ADDRESS_VIP) === 0) continue
      view.setUint32(slot + at.ADDRESS.services, listsOffsetOf(source.routing.services, address), true)
      view.setUint16(slot + at.ADDRESS.successor, successor, true)
      view.setUint32(slot + at.ADDRESS.oursSince, oursSince, true)
    }
  }

  /** Returns the service addresses that did not fit. */
  #addresses(base: number, { snapshot, routing, ownAddresses }: ConfigSource, nowMs: number): number[] {
    const { view } = this.#shared
    const omitted: number[] = []
    for (const vip of snapshot.addresses) {
      const { address, isAnycast, clientsMac } = vip
      const anycast = isAnycast ? at.ADDRESS_ANYCAST : 0
      const left = routing.sentHereUntilMs(address) === Infinity ? 0 : at.ADDRESS_LEFT
      const taken = routing.flowMissPolicyOf(address) === FLOW_MISSES_HOLD ? at.ADDRESS_TAKEN_OVER : 0
      const arrives = vip.role === 'announcer' || vip.isRouted ? at.ADDRESS_ARRIVES : 0
      const link = clientsMac === undefined ? 0 : clientsMac.length > 0 ? at.ADDRESS_ON_LINK : at.ADDRESS_OFF_LINK
      const slot = this.#address(base, address, at.ADDRESS_VIP | anycast | left | taken | arrives | link)
      if (slot < 0) {
        omitted.push(address)
        continue
      }
      view.setUint32(slot + at.ADDRESS.services, listsOffsetOf(routing.services, address), true)
      view.setUint16(slot + at.ADDRESS.successor, routing.successorOf(address) ?? at.HERE, true)
      view.setUint32(slot + at.ADDRESS.oursSince, ticksOf(routing.oursSince(address) - CLOCK_LAG_MS, nowMs), true)
      this.#alias(base, slot, vip)
    }
    for (const address of ownAddresses) this.#address(base, address, at.ADDRESS_OWN)
    for (const address of routing.memberAddresses(nowMs)) {
      const clear = routing.maySendClear(address, nowMs) ? at.ADDRESS_CLEAR : 0
      this.#address(base, address, at.ADDRESS_MEMBER | clear, routing.peerByAddress.get(address))
    }
    return omitted
  }

  /**
   * Adds the nodes' additional source addresses, without flags. Call this method last, so that these addresses take
   * only the slots that are left.
   */
  #sourceAddresses(base: number, { sourceAddresses, peerByAddress }: Routing): void {
    for (const address of [...sourceAddresses].slice(0, SOURCE_ADDRESSES_MAX)) {
      this.#address(base, address, 0, peerByAddress.get(address))
    }
  }

  /** Marks an alias address or a floating IP, and links this node's alias and node IP entries to each other. */
  #alias(base: number, slot: number, { address, own, entryNode, isFloatingIp }: SnapshotAddress): void {
    if (own === undefined && entryNode === undefined && isFloatingIp !== true) return
    const flag = isFloatingIp ? at.ADDRESS_FLOATING_IP : at.ADDRESS_ALIAS
    const { view } = this.#shared
    const ownSlot = own === undefined ? -1 : this.#address(base, own.address, at.ADDRESS_HAS_ALIAS)
    view.setUint16(slot + at.ADDRESS.flags, view.getUint16(slot + at.ADDRESS.flags, true) | flag, true)
    view.setUint16(slot + at.ADDRESS.successor, entryNode ?? at.HERE, true)
    if (own === undefined || ownSlot < 0) return
    view.setUint32(slot + at.ADDRESS.counterpart, own.ipv6 === undefined ? own.address : u32(own.ipv6, 0))
    view.setUint32(ownSlot + at.ADDRESS.counterpart, address)
    view.setUint32(ownSlot + at.ADDRESS.services, view.getUint32(slot + at.ADDRESS.services))
  }

  /** Inserts an address by linear probing. Returns the entry's byte offset, or −1 if all probed slots are taken. */
  #address(base: number, address: number, flag: number, owner: number = at.HERE): number {
    const { view } = this.#shared
    const first = Math.imul(swap32(address), HASH) >>> (32 - at.ADDRESS_BITS)
    for (let i = 0; i < at.PROBES; i++) {
      const slot = base + ((first + i) & (at.ADDRESSES - 1)) * at.ADDRESS.bytes
      const there = view.getUint32(slot + at.ADDRESS.address)
      if (there !== 0 && there !== address) continue
      if (there === 0) view.setUint16(slot + at.ADDRESS.successor, owner, true)
      view.setUint32(slot + at.ADDRESS.address, address)
      view.setUint16(slot + at.ADDRESS.flags, view.getUint16(slot + at.ADDRESS.flags, true) | flag, true)
      return slot
    }
    return -1
  }

  /** Inserts a MAC into the `senders` table. `own` is 1 for this node's MACs (`OWN_MAC`). */
  #sender(base: number, mac: Uint8Array, own: 0 | 1): void {
    const { view, bytes } = this.#shared
    const upper = (mac[2]! | (mac[3]! << 8) | (mac[4]! << 16) | (mac[5]! << 24)) >>> 0
    const first = Math.imul(upper, HASH) >>> 20
    for (let i = 0; i < at.PROBES; i++) {
      const slot = base + ((first + i) & (at.SENDERS - 1)) * SENDER_BYTES
      const isFree = view.getUint32(slot) === 0 && view.getUint32(slot + 4) === 0
      const isThere = mac.every((byte, place) => bytes[slot + place] === byte) && bytes[slot + MAC_BYTES] === own
      if (isThere) return
      if (!isFree) continue
      bytes.set(mac, slot)
      bytes[slot + MAC_BYTES] = own
      return
    }
  }
}

/** Returns the interface for relayed replies, which has the node IP or else the default route. */
export function uplinkOf(snapshot: Snapshot, links: readonly DatapathLink[]): DatapathLink | undefined {
  const owns = snapshot.addresses.flatMap(({ own }) => own?.address ?? [])
  const hasFloatingIp = snapshot.addresses.some(({ isFloatingIp }) => isFloatingIp)
  if (owns.length === 0 && !hasFloatingIp) return undefined
  const outside = links.filter(({ ifindex }) => ifindex !== snapshot.wireguard?.wgIngress.ifindex)
  const routed = hasFloatingIp && outside.length > 1 ? defaultInterface() : undefined
  return (
    outside.find(({ address }) => owns.includes(address)) ??
    outside.find(({ ifindex }) => ifindex === routed) ??
    outside[0]
  )
}

/** Placeholder MAC for the WireGuard device, which has no L2 header. A nonzero value skips the neighbor lookup. */
const NO_NEIGHBOUR = Uint8Array.of(2, 0, 0, 0, 0, 0)

function wireguardHop({ wireguard }: Snapshot): NextHop | undefined {
  if (wireguard === undefined || wireguard.ifindex === 0) return undefined
  return { ifindex: wireguard.ifindex, ownMac: NO_NEIGHBOUR, mac: NO_NEIGHBOUR }
}
