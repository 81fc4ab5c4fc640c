/**
 * The current snapshot, unpacked into flat arrays for fast lookups in the packet loop. `load` replaces everything
 * except the ring cursors, which a datapath must preserve across snapshots.
 */
import { put16, put32 } from '../../system/ip/bytes.ts'
import { NodeIpSet } from '../../system/ip/alias-address.ts'
import {
  MEMBERS_MAX,
  tunnelMtuTo,
  type Snapshot,
  type SnapshotAddress,
  type SnapshotTable,
  isSameCluster,
} from '../snapshot.ts'
import { ClientFilters } from './client-filters.ts'
import { ANSWER_HERE, ANSWER_UNKNOWN, ownerAnswer, probeToken } from './owner-answer.ts'
import { ServiceIndex, tableIndexOf } from './service-index.ts'

export const MODE_SELF = 0
export const MODE_MAC = 1
export const MODE_IPIP = 2
/** Forwarding mode of an unused node index. */
export const MODE_NONE = 3
export const MODE_NAT = 4
export const EXISTING_FORWARD = 0
export const EXISTING_HOLD = 1
export const EXISTING_RESET = 2
export const FLOW_MISSES_LOCAL = 0
export const FLOW_MISSES_HOLD = 1
export const FLOW_MISSES_ASK = 2
export const FLOW_MISSES_WAIT = 3
/** Flow miss policy: forward to the previous VIP owner. That node's index is added to this value. */
export const FLOW_MISSES_PREVIOUS = 4
export const NO_TABLE = -1

/**
 * Grace period after a peer leaves. During this period, its IPIP packets are still accepted, and frames from its MAC
 * are still delivered locally instead of being redirected. A network partition therefore does not break flows that are
 * already being forwarded.
 */
const FORMER_MEMBER_MS = 60_000

/**
 * A node suspends its VIP announcements when its cluster state may be stale. The VIP's traffic is assumed to keep
 * arriving for this long afterward.
 */
const STALE_STATE_GRACE_MS = 3_000

/** Minimum MTU (RFC 791: every host accepts 576 bytes). Smaller values are invalid and would break segmentation. */
const MTU_MIN = 576

const MODES = { self: MODE_SELF, mac: MODE_MAC, ipip: MODE_IPIP, nat: MODE_NAT } as const
const FLOW_MISSES = {
  local: FLOW_MISSES_LOCAL,
  hold: FLOW_MISSES_HOLD,
  ask: FLOW_MISSES_ASK,
  wait: FLOW_MISSES_WAIT,
} as const
const EXISTING = { forward: EXISTING_FORWARD, hold: EXISTING_HOLD, reset: EXISTING_RESET } as const

/** Packs a 6-byte MAC into a number, for use as a Map key without allocating a string. */
export function macKey(bytes: Uint8Array, at: number): number {
  return (
    ((bytes[at]! << 8) | bytes[at + 1]!) * 0x1_0000_0000 +
    (((bytes[at + 2]! << 24) | (bytes[at + 3]! << 16) | (bytes[at + 4]! << 8) | bytes[at + 5]!) >>> 0)
  )
}

/** An alias address of this node, with the node IP that it represents. */
export type LocalAliasAddress = SnapshotAddress & Required<Pick<SnapshotAddress, 'own'>>

function isOwnAddress(address: SnapshotAddress): address is LocalAliasAddress {
  return address.own !== undefined
}

export class Routing {
  version = 0
  self = 0
  /** 1 if the node index is in use. All arrays from here to `mac` are indexed by node index. */
  readonly present = new Uint8Array(MEMBERS_MAX)
  /** 1 if the node has stopped. Only its generation fields are valid. */
  readonly stopped = new Uint8Array(MEMBERS_MAX)
  readonly eligible = new Uint8Array(MEMBERS_MAX)
  readonly existing = new Uint8Array(MEMBERS_MAX)
  readonly mode = new Uint8Array(MEMBERS_MAX)
  readonly generation = new Uint32Array(MEMBERS_MAX)
  readonly firstGeneration = new Uint32Array(MEMBERS_MAX)
  readonly address = new Uint32Array(MEMBERS_MAX)
  readonly ifindex = new Int32Array(MEMBERS_MAX)
  readonly mtu = new Int32Array(MEMBERS_MAX)
  /** Maximum size of a tunneled packet to the node, in bytes. The discovered path MTU may be lower. */
  readonly tunnelMtu = new Int32Array(MEMBERS_MAX)
  /** 1 if tunnels to the node use WireGuard. */
  readonly encrypted = new Uint8Array(MEMBERS_MAX)
  /** See `SnapshotMember.hasLoopbackHook`. */
  readonly hasLoopbackHook = new Uint8Array(MEMBERS_MAX)
  /** MAC addresses, 6 bytes per node. */
  readonly mac = new Uint8Array(MEMBERS_MAX * 6)
  tables: readonly SnapshotTable[] = []
  services = new ServiceIndex([])
  readonly filters = new ClientFilters()
  /**
   * NAT mode: the VIP to restore in packets addressed to the node IP. Undefined if the snapshot names no such address,
   * or if the address is not among its VIPs.
   */
  restores: number | undefined
  /**
   * Until this time, peers may forward flow misses to this node speculatively, in case this node has the socket.
   * −Infinity if no peer does.
   */
  guessesUntilMs = -Infinity
  /** See `Snapshot.untrackedUdp`. */
  untrackedUdp: Snapshot['untrackedUdp']
  /** True if a peer shares no L2 segment with this node, so that its packets arrive with a router's MAC. */
  hasRoutedMember = false
  /** Two cursors per service table: the next ring slot, and the next slot of the fixed shares. */
  cursors: Uint32Array = new Uint32Array(0)

  /** False if the latest snapshot changed only services and tables. */
  hasClusterChanged = true

  readonly #share: number
  #snapshot: Snapshot | undefined
  #vips = new Map<number, number>()
  /** Per VIP: the time at which this node became the owner or started taking it over, or a later `elsewhereMs`. */
  #oursSince: ReadonlyMap<number, number> = new Map()
  /** Per VIP: the time until which its traffic arrives at this node. See `sentHereUntilMs`. */
  #sentHereUntilMs: ReadonlyMap<number, number> = new Map()
  /** True if the latest snapshot moved a VIP's traffic to or from this node. */
  haveClientsMoved = false
  /** See `Snapshot.isPassive`. */
  isPassive = false
  /** See `Snapshot.isLearning`. */
  isLearning = false
  /** See `Snapshot.isDeploying`. */
  isDeploying = false
  placesAllLocalClients = false
  /** `SnapshotAddress.announcedOn` by address. */
  announcedOn: ReadonlyMap<number, number | undefined> = new Map()
  /** The `macKey` of `SnapshotAddress.clientsMac` by address; −1 if this node lacks the interface. */
  clientsMacs: ReadonlyMap<number, number> = new Map()
  #announced = new Set<number>()
  /** Member indices by `probeToken`. */
  readonly #tokens = new Map<number, number>()
  /** This node's IPs, keyed by alias address and by node IP. */
  #ownByAlias: ReadonlyMap<number, LocalAliasAddress> = new Map()
  #ownByOwn: ReadonlyMap<number, LocalAliasAddress> = new Map()
  /** Maps each peer's alias address to the peer's index. */
  #aliasOwners: ReadonlyMap<number, number> = new Map()
  /** The floating IPs. Each is its own "node IP", so that relaying a reply leaves the source as it is. */
  #floatingIps: ReadonlyMap<number, LocalAliasAddress> = new Map()
  /** Node IPs of peers that have an alias address. */
  #ownOfOthers = new NodeIpSet([])
  /** `SnapshotMember.sourceAddresses` of all nodes. */
  sourceAddresses: ReadonlySet<number> = new Set()
  /** With relayed replies: maps the node IPs and source addresses of peers to their indices. */
  peerByAddress: ReadonlyMap<number, number> = new Map()
  /** True if any alias address or floating IP exists. Otherwise their methods can be skipped. */
  hasRelays = false
  /** This node's alias addresses while the node stops. See `SnapshotAddress.isClosing`. */
  closing: ReadonlySet<number> = new Set()
  #anycast: ReadonlySet<number> = new Set()
  /** Maps each VIP that this node no longer owns to its new owner. */
  #successors = new Map<number, number>()
  /** Per MAC: the time until which frames from that MAC are treated as coming from a peer. */
  #macs = new Map<number, number>()
  #memberAddresses = new Map<number, number>()
  /**
   * Like `#memberAddresses`, but without unverified addresses. An address is unverified if the peer connected from a
   * different one.
   */
  #provenAddresses = new Map<number, number>()
  /** Per address: the time until which its unencrypted tunnel packets are accepted. */
  #clearAddresses = new Map<number, number>()
  /** MAC of the WireGuard ingress device in `macKey` format, or −1 if there is no such device. */
  #wgIngress = -1

  /** @param share the cursor's starting offset in each ring, 0 to 1 */
  constructor(share = 0) {
    this.#share = share
  }

  /** This node's IP, used as the tunnel source address. 0 before the first snapshot, when nothing is sent yet. */
  get ownAddress(): number {
    return this.address[this.self]!
  }

  /** Moves the ring cursors into shared memory, so that the eBPF datapath advances the same cursors. */
  shareCursors(cursors: Uint32Array): void {
    cursors.set(this.cursors.subarray(0, cursors.length))
    this.cursors = cursors
  }

  /** Advances a table's ring cursor by one slot. */
  moveOn(tableIndex: number): void {
    this.cursors[2 * tableIndex]!++
  }

  /** Returns the next slot of a table's fixed shares, which must not be empty. */
  fixedSlot(tableIndex: number, fixed: Uint16Array): number {
    return fixed[(this.cursors[2 * tableIndex + 1]! + Math.floor(this.#share * fixed.length)) % fixed.length]!
  }

  moveFixedOn(tableIndex: number): void {
    this.cursors[2 * tableIndex + 1]!++
  }

  /** Returns the node `ahead` slots after the ring cursor (0 is the next slot). The ring must not be empty. */
  slotAhead(tableIndex: number, ring: Uint16Array, ahead: number): number {
    return ring[(this.cursorOf(tableIndex, ring) + ahead) % ring.length]!
  }

  /** Returns this worker's ring cursor, not yet reduced modulo the ring length. */
  cursorOf(tableIndex: number, ring: Uint16Array): number {
    return this.cursors[2 * tableIndex]! + Math.floor(this.#share * ring.length)
  }

  /** Whether a snapshot differs from the loaded one only in its services and tables. */
  hasCluster(snapshot: Snapshot): boolean {
    return isSameCluster(this.#snapshot, snapshot)
  }

  /** Loads a snapshot. The caller must check that its version is newer. */
  load(snapshot: Snapshot, nowMs: number): void {
    this.version = snapshot.version
    this.hasClusterChanged = !this.hasCluster(snapshot)
    this.#snapshot = snapshot
    this.haveClientsMoved = false
    if (this.hasClusterChanged) this.#loadCluster(snapshot, nowMs)
    if (snapshot.services !== this.services.source) this.services = new ServiceIndex(snapshot.services)
    this.filters.load(snapshot)
    if (this.cursors.length < 2 * snapshot.tables.length) {
      const cursors = new Uint32Array(2 * snapshot.tables.length)
      cursors.set(this.cursors)
      this.cursors = cursors
    }
    this.tables = snapshot.tables
  }

  #loadCluster(snapshot: Snapshot, nowMs: number): void {
    this.self = snapshot.self
    this.present.fill(0)
    this.stopped.fill(0)
    this.eligible.fill(0)
    this.hasLoopbackHook.fill(0)
    this.mode.fill(MODE_NONE)
    this.hasRoutedMember = false
    this.#tokens.clear()
    const addresses = former(this.#memberAddresses, nowMs)
    const proven = former(this.#provenAddresses, nowMs)
    const macs = former(this.#macs, nowMs)
    const clear = former(this.#clearAddresses, nowMs)
    for (const [index, member] of snapshot.members.entries()) {
      if (member === undefined || index >= MEMBERS_MAX) continue
      this.present[index] = 1
      this.#tokens.set(probeToken(member.id), index)
      this.eligible[index] = member.eligible ? 1 : 0
      this.existing[index] = EXISTING[member.existing]
      this.mode[index] = MODES[member.mode]
      this.generation[index] = member.generation
      this.firstGeneration[index] = member.firstGeneration ?? member.generation
      this.address[index] = member.address
      this.ifindex[index] = member.ifindex
      this.mtu[index] = Math.max(MTU_MIN, member.mtu)
      this.tunnelMtu[index] = Math.max(MTU_MIN, tunnelMtuTo(member, snapshot))
      this.mac.set(member.mac, index * 6)
      this.encrypted[index] = member.encrypted === true ? 1 : 0
      this.hasLoopbackHook[index] = member.hasLoopbackHook === true ? 1 : 0
      if (index === snapshot.self) continue
      if (member.ifindex === 0) this.hasRoutedMember = true
      addresses.set(member.address, Infinity)
      if (member.isElsewhere !== true) proven.set(member.address, Infinity)
      if (member.encrypted !== true) clear.set(member.address, Infinity)
      for (const mac of member.macs) macs.set(macKey(mac, 0), Infinity)
    }
    for (const { index, generation, firstGeneration } of snapshot.stopped ?? []) {
      if (index >= MEMBERS_MAX || this.present[index] === 1) continue
      this.stopped[index] = 1
      this.generation[index] = generation
      this.firstGeneration[index] = firstGeneration
    }
    this.#memberAddresses = addresses
    this.#provenAddresses = proven
    this.#macs = macs
    this.#clearAddresses = clear
    this.#wgIngress = snapshot.wireguard === undefined ? -1 : macKey(snapshot.wireguard.wgIngress.mac, 0)
    this.#vips = new Map(
      snapshot.addresses.map(({ address, flowMisses }) => [
        address,
        flowMisses.do === 'previous' ? FLOW_MISSES_PREVIOUS + flowMisses.member : FLOW_MISSES[flowMisses.do],
      ]),
    )
    const oursSince = new Map<number, number>()
    for (const { address, role, flowMisses, elsewhereMs = -Infinity } of snapshot.addresses) {
      const isOurs = role === 'announcer' || (flowMisses.do === 'hold' && flowMisses.elsewhere !== true)
      if (isOurs) oursSince.set(address, Math.max(this.#oursSince.get(address) ?? nowMs, elsewhereMs))
    }
    this.#oursSince = oursSince
    const sentBefore = this.#sentHereUntilMs
    this.#sentHereUntilMs = this.#sentHere(snapshot, nowMs)
    this.haveClientsMoved = snapshot.addresses.some(
      ({ address }) => (sentBefore.get(address) === Infinity) !== (this.#sentHereUntilMs.get(address) === Infinity),
    )
    this.#anycast = new Set(snapshot.addresses.flatMap(({ address, isAnycast }) => (isAnycast ? [address] : [])))
    this.isPassive = snapshot.isPassive === true
    this.isLearning = snapshot.isLearning === true
    this.isDeploying = snapshot.isDeploying === true
    this.placesAllLocalClients = snapshot.placesAllLocalClients === true
    this.announcedOn = new Map(snapshot.addresses.map(({ address, announcedOn }) => [address, announcedOn]))
    this.clientsMacs = new Map(
      snapshot.addresses.flatMap(({ address, clientsMac: mac }) =>
        mac ? [[address, mac.length > 0 ? macKey(mac, 0) : -1]] : [],
      ),
    )
    this.guessesUntilMs = snapshot.guessesUntilMs ?? -Infinity
    this.untrackedUdp = snapshot.untrackedUdp
    const { restores } = snapshot
    this.restores = restores !== undefined && this.#vips.has(restores) ? restores : undefined
    this.#announced = new Set(
      snapshot.addresses.filter(({ role }) => role === 'announcer').map(({ address }) => address),
    )
    const own = snapshot.addresses.filter(isOwnAddress)
    this.closing = new Set(own.flatMap(({ address, isClosing }) => (isClosing ? [address] : [])))
    this.#ownByAlias = new Map(own.map((one) => [one.address, one]))
    this.#ownByOwn = new Map(own.map((one) => [one.own.address, one]))
    const aliases = snapshot.addresses.filter(
      ({ entryNode, isFloatingIp }) => entryNode !== undefined && isFloatingIp !== true,
    )
    this.#aliasOwners = new Map(aliases.map(({ address, entryNode }) => [address, entryNode!]))
    this.#ownOfOthers = new NodeIpSet(aliases)
    this.#floatingIps = new Map(
      snapshot.addresses.flatMap((one) => (one.isFloatingIp ? [[one.address, { ...one, own: one }]] : [])),
    )
    const hasClientNodes = own.length + this.#floatingIps.size > 0
    this.sourceAddresses = new Set(hasClientNodes ? snapshot.members.flatMap((one) => one?.sourceAddresses ?? []) : [])
    this.peerByAddress = new Map(
      (hasClientNodes ? snapshot.members : []).flatMap((one, index) =>
        one === undefined || index === snapshot.self
          ? []
          : [one.address, ...(one.sourceAddresses ?? [])].map((address) => [address, index] as const),
      ),
    )
    this.hasRelays = own.length + aliases.length + this.#floatingIps.size > 0
    this.#successors = new Map(
      snapshot.addresses.flatMap(({ address, role, newVipOwner }) =>
        role === 'former' && newVipOwner !== undefined && newVipOwner < MEMBERS_MAX
          ? [[address, newVipOwner] as const]
          : [],
      ),
    )
  }

  #sentHere({ addresses }: Snapshot, nowMs: number): ReadonlyMap<number, number> {
    const until = new Map<number, number>()
    for (const { address, role, isAnycast, isRouted } of addresses) {
      const before = this.#sentHereUntilMs.get(address) ?? -Infinity
      if (this.#oursSince.has(address) || isRouted === true) until.set(address, Infinity)
      // Anycast routes are not withdrawn when the cluster state is stale, so they need no grace period.
      else if (role !== 'former' && isAnycast !== true && before > nowMs)
        until.set(address, Math.min(before, nowMs + STALE_STATE_GRACE_MS))
    }
    return until
  }

  /** True if flows redirected to this generation of the node must be reset because their sockets no longer exist. */
  isGone(member: number, generation: number): boolean {
    if (this.present[member] === 0 && this.stopped[member] === 0) return false
    const now = this.generation[member]!
    if (generation === now) return this.stopped[member] === 1 || this.existing[member] === EXISTING_RESET
    return generation < now && generation >= this.firstGeneration[member]!
  }

  /** True if a redirected flow must be reset: its socket no longer exists, or its entry node is about to stop. */
  isLost(member: number, generation: number, vip: number): boolean {
    return this.isGone(member, generation) || (this.closing.size > 0 && this.closing.has(vip))
  }

  /** Returns the service table for a protocol, port and VIP, or `NO_TABLE`. */
  tableOf(protocol: number, port: number, vip: number): number {
    const service = this.services.find(protocol, port, vip)
    return service === undefined ? NO_TABLE : tableIndexOf(service, vip)
  }

  /** Returns a VIP's flow miss policy, or undefined if the address is not a VIP. */
  flowMissPolicyOf(address: number): number | undefined {
    return this.#vips.get(address)
  }

  /** Returns the time at which this node became the VIP's owner or started taking it over, or −Infinity. */
  oursSince(address: number): number {
    return this.#oursSince.get(address) ?? -Infinity
  }

  /**
   * Returns the time until which a VIP's traffic is directed to this node. Infinity if this node owns the VIP, is
   * taking it over or advertises its route. −Infinity if traffic arrives here only because of stale ARP caches.
   */
  sentHereUntilMs(address: number): number {
    return this.#sentHereUntilMs.get(address) ?? -Infinity
  }

  /** True if routers spread the VIP over several nodes (ECMP). */
  isAnycast(address: number): boolean {
    return this.#anycast.has(address)
  }

  get hasAnycast(): boolean {
    return this.#anycast.size > 0
  }

  announces(address: number): boolean {
    return this.#announced.has(address)
  }

  /**
   * Returns the node that took over a VIP from this node, if it may serve new flows. Needed while a router with a stale
   * ARP cache still sends the VIP's traffic here.
   */
  successorOf(address: number): number | undefined {
    const successor = this.#successors.get(address)
    if (successor === undefined || successor === this.self) return undefined
    return this.present[successor] === 1 && this.eligible[successor] === 1 ? successor : undefined
  }

  get announced(): ReadonlySet<number> {
    return this.#announced
  }

  /** Looks up one of this node's address pairs by node IP. */
  localAliasByNodeIp(address: number): LocalAliasAddress | undefined {
    return this.#ownByOwn.get(address)
  }

  /** Looks up one of this node's address pairs by alias address. */
  localAliasByAlias(alias: number): LocalAliasAddress | undefined {
    return this.#ownByAlias.get(alias)
  }

  floatingIp(address: number): LocalAliasAddress | undefined {
    return this.#floatingIps.get(address)
  }

  /** Returns this node's alias address or the floating IP, if this node relays replies from the address. */
  relayOf(address: number): LocalAliasAddress | undefined {
    return this.#ownByAlias.get(address) ?? this.#floatingIps.get(address)
  }

  isRelayed(vip: number): boolean {
    return this.hasRelays && this.relayOf(vip) !== undefined
  }

  /** True for an alias address or a floating IP. Between nodes, their packets travel only in tunnels. */
  isTunnelledOnly(address: number): boolean {
    return this.hasRelays && (this.isAlias(address) || this.#floatingIps.has(address))
  }

  /**
   * True if redirected flows get no flow entries. Relayed flows always get entries, because the entry node
   * relays a reply only if it matches a flow entry.
   */
  isStateless(table: SnapshotTable, vip: number): boolean {
    return table.stateless && !this.isRelayed(vip)
  }

  /** True if the address is an additional source address of a node, such as a secondary or temporary address. */
  isSourceOfNode(address: number): boolean {
    return this.sourceAddresses.has(address)
  }

  /** Returns this node's answer to an owner probe with this token. */
  answerTo(token: number, vip: number): number {
    const sender = this.#tokens.get(token)
    if (sender === undefined) return ANSWER_UNKNOWN
    return sender === this.self ? ANSWER_HERE : ownerAnswer(this.services.source, this.tables, vip)
  }

  /** Returns the index of the peer that owns an alias address. Undefined for this node's own aliases. */
  aliasOwnerOf(alias: number): number | undefined {
    return this.#aliasOwners.get(alias)
  }

  /** True if the address is a peer's alias address, and that peer may redirect this host's own connections back. */
  takesBackFrom(alias: number): boolean {
    return this.hasLoopbackHook[this.self] === 1 && this.#aliasOwners.has(alias)
  }

  /** Returns the peer that has this address, if it gets the replies from floating IPs through a tunnel. */
  tunnelledClientAt(address: number): number | undefined {
    const peer = this.peerByAddress.get(address)
    return peer !== undefined && this.hasLoopbackHook[peer] === 1 && this.existing[peer] !== EXISTING_RESET
      ? peer
      : undefined
  }

  /** True if the address is a peer's client-facing node IP. */
  isPeerNodeIp(address: number): boolean {
    return this.#ownOfOthers.has(address)
  }

  /** Node-IP mode: returns the index of the peer that has this address. */
  peerAt(address: number): number | undefined {
    const alias = this.#ownOfOthers.aliasOf(address)
    return alias === undefined ? this.peerByAddress.get(address) : this.#aliasOwners.get(alias)
  }

  /** True if the packets between this node and a peer take WireGuard. */
  isAuthenticated(member: number): boolean {
    return this.encrypted[member] === 1 && this.mode[member] === MODE_IPIP
  }

  isAlias(address: number): boolean {
    return this.#ownByAlias.has(address) || this.#aliasOwners.has(address)
  }

  /** True if the MAC belongs to a peer, or to a peer that left less than a minute ago and may still be forwarding. */
  isMemberMac(bytes: Uint8Array, at: number, nowMs: number): boolean {
    const until = this.#macs.get(macKey(bytes, at))
    return until !== undefined && until > nowMs
  }

  /** Yields the 6-byte MACs for which `isMemberMac` is true. */
  *memberMacs(nowMs: number): Generator<Uint8Array> {
    for (const [key, untilMs] of this.#macs) {
      if (untilMs <= nowMs) continue
      const mac = new Uint8Array(6)
      put16(mac, 0, Math.floor(key / 0x1_0000_0000))
      put32(mac, 2, key % 0x1_0000_0000)
      yield mac
    }
  }

  /** Yields the addresses for which `isMemberAddress` is true. */
  *memberAddresses(nowMs: number): Generator<number> {
    for (const [address, untilMs] of this.#memberAddresses) if (untilMs > nowMs) yield address
  }

  /** True if the address, such as an IPIP source, belongs to a peer or to a peer that left less than a minute ago. */
  isMemberAddress(address: number, nowMs: number): boolean {
    const until = this.#memberAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /**
   * True if the address is a verified peer address and therefore cannot belong to a client. False for an address that a
   * peer has only claimed.
   */
  isNoClient(address: number, nowMs: number): boolean {
    const until = this.#provenAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /**
   * True if unencrypted tunnel packets are accepted from this address. They are accepted if the peer does not encrypt,
   * or if it enabled encryption less than a minute ago. The grace period is needed because the peer's eBPF programs may
   * keep sending cleartext until its daemon has restarted.
   */
  maySendClear(address: number, nowMs: number): boolean {
    const until = this.#clearAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /**
   * True if the frame is addressed to the WireGuard ingress device. This cannot be spoofed, because the steering
   * filters accept frames from an interface only if they are addressed to that interface's MAC.
   */
  isForWgIngress(bytes: Uint8Array, at: number): boolean {
    return this.#wgIngress !== -1 && macKey(bytes, at) === this.#wgIngress
  }
}

/**
 * Copies a map of expiry times before a new snapshot is loaded. Entries of current peers are set to expire after the
 * grace period, and `load` renews those that are still in the snapshot. Expired entries are dropped.
 */
function former(until: ReadonlyMap<number, number>, nowMs: number): Map<number, number> {
  const left = new Map<number, number>()
  for (const [key, untilMs] of until) {
    const last = untilMs === Infinity ? nowMs + FORMER_MEMBER_MS : untilMs
    if (last > nowMs) left.set(key, last)
  }
  return left
}
