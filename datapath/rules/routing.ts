/**
 * The snapshot in force, unpacked into flat arrays so that the packet loop looks things up without touching objects.
 * Replaced as a whole by `load`; ring cursors survive, as the design asks of an engine.
 */
import { MEMBERS_MAX } from '../counters.ts'
import { put16, put32 } from '../packet/bytes.ts'
import { OwnAddressesOf } from '../packet/inner-address.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../packet/ip-view.ts'
import { isIpv6Number } from '../packet/ipv6-number.ts'
import { tunnelMtuTo, type Snapshot, type SnapshotAddress, type SnapshotTable } from '../snapshot.ts'

export const MODE_SELF = 0
export const MODE_MAC = 1
export const MODE_IPIP = 2
/** Mode of an index that nobody holds. */
export const MODE_NONE = 3
export const MODE_NAT = 4
export const EXISTING_FORWARD = 0
export const EXISTING_HOLD = 1
export const EXISTING_RESET = 2
export const ORPHANS_LOCAL = 0
export const ORPHANS_HOLD = 1
export const ORPHANS_ASK = 2
export const ORPHANS_WAIT = 3
/** Treatment by which orphans go to the host of the previous announcer: this plus that member's index. */
export const ORPHANS_PREVIOUS = 4
export const NO_TABLE = -1
const PORTS = 65_536

/**
 * Time after a member went for which its IPIP is accepted, and its frames are not redirected: a partition must not cut flows
 * that are already forwarded.
 */
const FORMER_MEMBER_MS = 60_000

/** Time for which clients are still sent to a node that doubts itself, and announces nothing for a moment, ms. */
const DOUBT_MS = 3_000

/** Smallest MTU (RFC 791: every host accepts 576 bytes); less is a mistake and must not reach the arithmetic of cutting. */
const MTU_MIN = 576

const MODES = { self: MODE_SELF, mac: MODE_MAC, ipip: MODE_IPIP, nat: MODE_NAT } as const
const ORPHANS = { local: ORPHANS_LOCAL, hold: ORPHANS_HOLD, ask: ORPHANS_ASK, wait: ORPHANS_WAIT } as const
const EXISTING = { forward: EXISTING_FORWARD, hold: EXISTING_HOLD, reset: EXISTING_RESET } as const

/** A MAC of 6 bytes as one exact number: a Map key without a string. */
export function macKey(bytes: Uint8Array, at: number): number {
  return (
    ((bytes[at]! << 8) | bytes[at + 1]!) * 0x1_0000_0000 +
    (((bytes[at + 2]! << 24) | (bytes[at + 3]! << 16) | (bytes[at + 4]! << 8) | bytes[at + 5]!) >>> 0)
  )
}

/** An inner address, and the own one of this host for which it stands. */
export type OwnInnerAddress = SnapshotAddress & Required<Pick<SnapshotAddress, 'own'>>

function isOwnAddress(address: SnapshotAddress): address is OwnInnerAddress {
  return address.own !== undefined
}

export class Routing {
  version = 0
  self = 0
  /** 1 for each index that a member holds. All arrays up to `mac` are by member index. */
  readonly present = new Uint8Array(MEMBERS_MAX)
  /** 1 for a member that has stopped, of which only the generations count. */
  readonly stopped = new Uint8Array(MEMBERS_MAX)
  readonly eligible = new Uint8Array(MEMBERS_MAX)
  readonly existing = new Uint8Array(MEMBERS_MAX)
  readonly mode = new Uint8Array(MEMBERS_MAX)
  readonly generation = new Uint32Array(MEMBERS_MAX)
  readonly firstGeneration = new Uint32Array(MEMBERS_MAX)
  readonly address = new Uint32Array(MEMBERS_MAX)
  readonly ifindex = new Int32Array(MEMBERS_MAX)
  readonly mtu = new Int32Array(MEMBERS_MAX)
  /** Largest packet of a tunnel to the member, bytes; the way may be known to carry less. */
  readonly tunnelMtu = new Int32Array(MEMBERS_MAX)
  /** 1 if tunnels to the member pass through WireGuard. */
  readonly encrypted = new Uint8Array(MEMBERS_MAX)
  /** MACs, 6 bytes per member. */
  readonly mac = new Uint8Array(MEMBERS_MAX * 6)
  tables: readonly SnapshotTable[] = []
  /** Published address that is put back where packets name a node address; undefined: none is, or it is not accepted. */
  restores: number | undefined
  /** End of the time in which members may send here what they only guess to be here, ms; −Infinity: nobody guesses. */
  guessesUntilMs = -Infinity
  /** Whether some member is on no segment with us, so that its packets come with a router's MAC. */
  hasRoutedMember = false
  /** Next slot of each table's ring. */
  cursors: Uint32Array = new Uint32Array(0)

  /** Table of each port, or NO_TABLE. */
  readonly #tableOfTcp = new Int16Array(PORTS).fill(NO_TABLE)
  readonly #tableOfUdp = new Int16Array(PORTS).fill(NO_TABLE)
  /** Tables of services whose flows of IPv6 have another one, by port, and protocol above it. */
  #ipv6Tables: ReadonlyMap<number, number> = new Map()
  readonly #share: number
  #published = new Map<number, number>()
  /** Times since which published addresses are announced here, or about to be, ms. */
  #oursSince: ReadonlyMap<number, number> = new Map()
  /** End of the time in which clients of a published address are sent to this host, ms; see `sentHereUntilMs`. */
  #sentHereUntilMs: ReadonlyMap<number, number> = new Map()
  /**
   * Whether the latest snapshot sends clients of some published address here that were sent elsewhere, or the other way
   * round.
   */
  haveClientsMoved = false
  #announced = new Set<number>()
  /** Own addresses of this host, by inner address, and by own one. */
  #ownByInner: ReadonlyMap<number, OwnInnerAddress> = new Map()
  #ownByOwn: ReadonlyMap<number, OwnInnerAddress> = new Map()
  /** Inner address of another host → its member. */
  #homes: ReadonlyMap<number, number> = new Map()
  /** Own addresses of other hosts that have inner ones. */
  #ownOfOthers = new OwnAddressesOf([])
  /** `SnapshotMember.sourceAddresses` of all members. */
  sourceAddresses: ReadonlySet<number> = new Set()
  /** Whether an inner address is published: only then the methods about such addresses have anything to say. */
  hasInner = false
  #anycast: ReadonlySet<number> = new Set()
  /** Published address that this host does not announce any more → member that does. */
  #successors = new Map<number, number>()
  /** End of the time in which frames from a MAC count as a member's. */
  #macs = new Map<number, number>()
  #memberAddresses = new Map<number, number>()
  /** Like `#memberAddresses`, without those whose members were met elsewhere. */
  #provenAddresses = new Map<number, number>()
  /** End of the time in which an address may send tunnels in clear. */
  #clearAddresses = new Map<number, number>()
  /** MAC of the inlet, as `macKey` gives it; −1: there is none. */
  #inlet = -1

  /** @param share where in each ring the cursor begins, 0 to 1 */
  constructor(share = 0) {
    this.#share = share
  }

  /** Address by which members know this host: tunnels bear it. 0 until a snapshot is in force, and until then nothing is sent. */
  get ownAddress(): number {
    return this.address[this.self]!
  }

  /** Shares the cursors with somebody else who places flows as well. */
  shareCursors(cursors: Uint32Array): void {
    cursors.set(this.cursors.subarray(0, cursors.length))
    this.cursors = cursors
  }

  /** Moves a table's ring on, whose next slot is taken. */
  moveOn(tableIndex: number): void {
    this.cursors[tableIndex]!++
  }

  /** The member in the slot of a ring, which must not be empty, that will be next after so many others; 0: in the next one. */
  slotAhead(tableIndex: number, ring: Uint16Array, ahead: number): number {
    return ring[(this.cursorOf(tableIndex, ring) + ahead) % ring.length]!
  }

  /** This worker's next slot of a ring, before it is reduced to the ring's length. */
  cursorOf(tableIndex: number, ring: Uint16Array): number {
    return this.cursors[tableIndex]! + Math.floor(this.#share * ring.length)
  }

  /** Switches to a snapshot. The caller has checked that its version is newer. */
  load(snapshot: Snapshot, nowMs: number): void {
    this.version = snapshot.version
    this.self = snapshot.self
    this.present.fill(0)
    this.stopped.fill(0)
    this.eligible.fill(0)
    this.mode.fill(MODE_NONE)
    this.hasRoutedMember = false
    const addresses = former(this.#memberAddresses, nowMs)
    const proven = former(this.#provenAddresses, nowMs)
    const macs = former(this.#macs, nowMs)
    const clear = former(this.#clearAddresses, nowMs)
    for (const [index, member] of snapshot.members.entries()) {
      if (member === undefined || index >= MEMBERS_MAX) continue
      this.present[index] = 1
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
    this.#inlet = snapshot.wireguard === undefined ? -1 : macKey(snapshot.wireguard.inlet.mac, 0)
    this.#published = new Map(
      snapshot.addresses.map(({ address, orphans }) => [
        address,
        orphans.do === 'previous' ? ORPHANS_PREVIOUS + orphans.member : ORPHANS[orphans.do],
      ]),
    )
    const oursSince = new Map<number, number>()
    for (const { address, role, orphans } of snapshot.addresses) {
      const isOurs = role === 'announcer' || (orphans.do === 'hold' && orphans.elsewhere !== true)
      if (isOurs) oursSince.set(address, this.#oursSince.get(address) ?? nowMs)
    }
    this.#oursSince = oursSince
    const sentBefore = this.#sentHereUntilMs
    this.#sentHereUntilMs = this.#sentHere(snapshot, nowMs)
    this.haveClientsMoved = snapshot.addresses.some(
      ({ address }) => (sentBefore.get(address) === Infinity) !== (this.#sentHereUntilMs.get(address) === Infinity),
    )
    this.#anycast = new Set(snapshot.addresses.flatMap(({ address, isAnycast }) => (isAnycast ? [address] : [])))
    this.guessesUntilMs = snapshot.guessesUntilMs ?? -Infinity
    const { restores } = snapshot
    this.restores = restores !== undefined && this.#published.has(restores) ? restores : undefined
    this.#announced = new Set(
      snapshot.addresses.filter(({ role }) => role === 'announcer').map(({ address }) => address),
    )
    const own = snapshot.addresses.filter(isOwnAddress)
    this.#ownByInner = new Map(own.map((one) => [one.address, one]))
    this.#ownByOwn = new Map(own.map((one) => [one.own.address, one]))
    this.#homes = new Map(
      snapshot.addresses.flatMap(({ address, home }) => (home === undefined ? [] : [[address, home]])),
    )
    this.#ownOfOthers = new OwnAddressesOf(snapshot.addresses.filter(({ home }) => home !== undefined))
    this.sourceAddresses = new Set(
      own.length === 0 ? [] : snapshot.members.flatMap((one) => one?.sourceAddresses ?? []),
    )
    this.hasInner = own.length > 0 || this.#homes.size > 0
    this.#successors = new Map(
      snapshot.addresses.flatMap(({ address, role, newAnnouncer }) =>
        role === 'former' && newAnnouncer !== undefined && newAnnouncer < MEMBERS_MAX
          ? [[address, newAnnouncer] as const]
          : [],
      ),
    )
    this.#tableOfTcp.fill(NO_TABLE)
    this.#tableOfUdp.fill(NO_TABLE)
    for (const { protocol, port, table } of snapshot.services) {
      if (protocol === PROTOCOL_TCP) this.#tableOfTcp[port] = table
      else this.#tableOfUdp[port] = table
    }
    this.#ipv6Tables = new Map(
      snapshot.services.flatMap(({ protocol, port, ipv6Table }) =>
        ipv6Table === undefined ? [] : [[protocol * PORTS + port, ipv6Table]],
      ),
    )
    if (this.cursors.length < snapshot.tables.length) {
      const cursors = new Uint32Array(snapshot.tables.length)
      cursors.set(this.cursors)
      this.cursors = cursors
    }
    this.tables = snapshot.tables
  }

  #sentHere({ addresses }: Snapshot, nowMs: number): ReadonlyMap<number, number> {
    const until = new Map<number, number>()
    for (const { address, role, isAnycast, isRouted } of addresses) {
      const before = this.#sentHereUntilMs.get(address) ?? -Infinity
      if (this.#oursSince.has(address) || isRouted === true) until.set(address, Infinity)
      // A route is not withdrawn out of doubt.
      else if (role !== 'former' && isAnycast !== true && before > nowMs)
        until.set(address, Math.min(before, nowMs + DOUBT_MS))
    }
    return until
  }

  /** Whether flows that a member got under this generation are to be reset: nothing is left of them there. */
  isGone(member: number, generation: number): boolean {
    if (this.present[member] === 0 && this.stopped[member] === 0) return false
    const now = this.generation[member]!
    if (generation === now) return this.stopped[member] === 1 || this.existing[member] === EXISTING_RESET
    return generation < now && generation >= this.firstGeneration[member]!
  }

  /** The table of a service at a published address, or NO_TABLE. */
  tableOf(protocol: number, port: number, published: number): number {
    if (this.#ipv6Tables.size > 0 && isIpv6Number(published)) {
      const table = this.#ipv6Tables.get(protocol * PORTS + port)
      if (table !== undefined) return table
    }
    if (protocol === PROTOCOL_TCP) return this.#tableOfTcp[port]!
    return protocol === PROTOCOL_UDP ? this.#tableOfUdp[port]! : NO_TABLE
  }

  /** How orphans of a published address are treated; undefined for an address that is none. */
  orphansOf(address: number): number | undefined {
    return this.#published.get(address)
  }

  /** Time since which a published address is announced here, or its orphans are held to that end, ms; −Infinity: it is not. */
  oursSince(address: number): number {
    return this.#oursSince.get(address) ?? -Infinity
  }

  /**
   * End of the time in which clients of a published address are sent to this host, ms. Infinity: the host announces the
   * address, is about to, or has its route out; −Infinity: clients are sent elsewhere, and those that come here have been
   * led by old ARP tables.
   */
  sentHereUntilMs(address: number): number {
    return this.#sentHereUntilMs.get(address) ?? -Infinity
  }

  /** Whether routers spread a published address over several hosts. */
  isAnycast(address: number): boolean {
    return this.#anycast.has(address)
  }

  announces(address: number): boolean {
    return this.#announced.has(address)
  }

  /**
   * The member that took over an address that this host announced before, if it may serve new flows; else undefined. Some
   * router has not heard of it yet, and its packets still arrive here.
   */
  successorOf(address: number): number | undefined {
    const successor = this.#successors.get(address)
    if (successor === undefined || successor === this.self) return undefined
    return this.present[successor] === 1 && this.eligible[successor] === 1 ? successor : undefined
  }

  get announced(): ReadonlySet<number> {
    return this.#announced
  }

  /** The inner address that stands for this own one of the host. */
  ownAt(address: number): OwnInnerAddress | undefined {
    return this.#ownByOwn.get(address)
  }

  /** The own address of this host for which this inner one stands. */
  ownOf(inner: number): OwnInnerAddress | undefined {
    return this.#ownByInner.get(inner)
  }

  /** Node-IP mode: whether replies from this published address pass through this node. */
  isRelayed(published: number): boolean {
    return this.hasInner && this.#ownByInner.has(published)
  }

  /** Whether redirected flows get no entries. In node-IP mode they always do: only an entry authorizes a reply. */
  isStateless(table: SnapshotTable, published: number): boolean {
    return table.stateless && !this.isRelayed(published)
  }

  /** Whether an address is a further source address of a node, such as a secondary or temporary one. */
  isSourceOfNode(address: number): boolean {
    return this.sourceAddresses.has(address)
  }

  /** The member at whose host an inner address is at home, if that is another one. */
  homeOf(inner: number): number | undefined {
    return this.#homes.get(inner)
  }

  /** Whether another host of the cluster is known by this address to its clients. */
  isOwnOfOther(address: number): boolean {
    return this.#ownOfOthers.has(address)
  }

  isInner(address: number): boolean {
    return this.#ownByInner.has(address) || this.#homes.has(address)
  }

  /** Whether frames from this MAC are a member's, or one's that left less than a minute ago and may not know it. */
  isMemberMac(bytes: Uint8Array, at: number, nowMs: number): boolean {
    const until = this.#macs.get(macKey(bytes, at))
    return until !== undefined && until > nowMs
  }

  /** The MACs of which `isMemberMac` is true now, 6 bytes each. */
  *memberMacs(nowMs: number): Generator<Uint8Array> {
    for (const [key, untilMs] of this.#macs) {
      if (untilMs <= nowMs) continue
      const mac = new Uint8Array(6)
      put16(mac, 0, Math.floor(key / 0x1_0000_0000))
      put32(mac, 2, key % 0x1_0000_0000)
      yield mac
    }
  }

  /** The addresses of which `isMemberAddress` is true now. */
  *memberAddresses(nowMs: number): Generator<number> {
    for (const [address, untilMs] of this.#memberAddresses) if (untilMs > nowMs) yield address
  }

  /** Whether an address, of IPIP say, is a member's, or one's that left less than a minute ago. */
  isMemberAddress(address: number, nowMs: number): boolean {
    const until = this.#memberAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /** Whether no client has this address, since it is a member's. One that a member only says to have may be a client's. */
  isNoClient(address: number, nowMs: number): boolean {
    const until = this.#provenAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /**
   * Whether an address may send tunnels in clear: a member's that does not encrypt, or did not until a minute ago. Its
   * kernel may go on as before until its daemon has started anew.
   */
  maySendClear(address: number, nowMs: number): boolean {
    const until = this.#clearAddresses.get(address)
    return until !== undefined && until > nowMs
  }

  /**
   * Whether a frame is for the inlet, where only WireGuard delivers. Steering takes frames from an interface only if they
   * bear its own MAC, so nobody else can send one.
   */
  isForInlet(bytes: Uint8Array, at: number): boolean {
    return this.#inlet !== -1 && macKey(bytes, at) === this.#inlet
  }
}

/** Returns the entries that were a member's until now, or are in their last minute. */
function former(until: ReadonlyMap<number, number>, nowMs: number): Map<number, number> {
  const left = new Map<number, number>()
  for (const [key, untilMs] of until) {
    const last = untilMs === Infinity ? nowMs + FORMER_MEMBER_MS : untilMs
    if (last > nowMs) left.set(key, last)
  }
  return left
}
