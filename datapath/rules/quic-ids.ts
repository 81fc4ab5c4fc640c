/**
 * QUIC connection ID tracking (RFC 8999; RFC 9000, 5.1 and 17; RFC 9369). It keeps a session on its backend node when
 * the client's port or address changes, as in NAT rebinding. The entry node sees only client packets, which carry the
 * ID that the server chose:
 *
 *   long header    | 1 form, type | 4 version | 1 length | id | …      handshake packets; includes the ID length
 *   short header   | 1 form | id | …                                   all later packets; no ID length
 *
 * Short headers carry no ID length, so the lengths are learned from handshakes, per VIP and port. Each flow stores only
 * its latest ID, which is removed with the flow. Spoofed packets can therefore evict an ID only by evicting its flow.
 * If several flows use the same ID, the ID maps to the first flow until that flow becomes idle. IDs are stored as keyed
 * 64-bit hashes, so an attacker cannot craft collisions.
 */
import { PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { isUnproven, UDP_IDLE } from './flow-states.ts'
import { halfSipHash4, halfSipKey, type HalfSipKey, type SipKey } from '../../system/siphash.ts'
import { u32 } from '../../system/ip/bytes.ts'

const LONG = 0x80
const VERSION_1 = 1
const VERSION_2 = 0x6b33_43cf
/** Maximum ID length in QUIC v1 and v2 (RFC 9000, 17.2). Longer IDs belong to other versions and are ignored. */
const ID_BYTES_MAX = 20
/** Offset of the connection ID in long and short headers. */
const LONG_ID_AT = 6
const SHORT_ID_AT = 1
/** Long header packet types, as numbered in QUIC v1. */
const INITIAL = 0
const HANDSHAKE = 2
const RETRY = 3
/** Maximum coalesced packets parsed per datagram. Initial, 0-RTT and Handshake make three. */
const COALESCED_MAX = 4

/** Number of ID lengths tried for a short header. Servers with the same implementation all use one length. */
export const LENGTHS_TRIED = 3
/** Number of hash buckets for ID length statistics per VIP and port. A collision only costs an extra lookup. */
const SERVICES = 256
const LENGTHS = ID_BYTES_MAX + 1
/**
 * Weight of a confirmed flow in the ID length statistics. Unconfirmed flows have weight 1, so that spoofed flows cannot
 * outweigh a confirmed flow.
 */
const PROVEN_WEIGHT = 2 ** 24

/** Labels for deriving the two hash keys from the shared secret (ASCII "quic" and "QUIC"). */
const KEY_PURPOSES = [0x6369_7571, 0x4349_5551] as const
const NONE = -1

/** ID state: the flow has no known connection ID. */
const NO_ID = 0
/** ID state: chosen by the client and used until the server responds. */
const CLIENT_CHOSEN = 1
/** ID state: read from a short header, assuming the most common length. */
const GUESSED = 2
/** ID state: chosen by the server. */
const SERVER_CHOSEN = 3

/** The flow table columns that ID tracking needs. */
interface Flows {
  readonly capacity: number
  readonly vip: Uint32Array
  readonly ports: Uint32Array
  readonly state: Uint8Array
  readonly destination: Uint16Array
  readonly generation: Uint32Array
}

export class QuicIds {
  readonly #flows: Flows
  readonly #keys: readonly [HalfSipKey, HalfSipKey]
  /** Per entry: 1 if the flow's packets no longer need inspection. See `isSettled`. */
  readonly #settled: Uint8Array
  // Per entry: the ID's hash, state and length. Allocated on the first ID, because many nodes never see QUIC.
  #low = new Int32Array(0)
  #high = new Int32Array(0)
  #known = new Uint8Array(0)
  #bytes = new Uint8Array(0)
  /** Per entry: 1 if the ID index points to this entry, and the next entry in the hash chain. */
  #isHolder = new Uint8Array(0)
  #next = new Int32Array(0)
  /** Hash chain heads, stored as entry + 1. 0 means an empty chain. */
  #chains = new Int32Array(0)
  /** ID length statistics: one weight per service and length. */
  #weights = new Float64Array(0)
  readonly #weightByPort = new Map<number, number>()
  /** Hash of the most recently parsed ID. */
  #readLow = 0
  #readHigh = 0

  constructor(flows: Flows, key: SipKey) {
    this.#flows = flows
    this.#keys = [halfSipKey(key, KEY_PURPOSES[0]), halfSipKey(key, KEY_PURPOSES[1])]
    this.#settled = new Uint8Array(flows.capacity)
  }

  /**
   * True if the flow's packets no longer need inspection, so the eBPF datapath can take over the flow. A non-QUIC flow
   * is settled immediately, and a QUIC flow once its connection ID is indexed.
   */
  isSettled(entry: number): boolean {
    return this.#settled[entry] === 1
  }

  /** True if the client uses a server-chosen ID, so that no other server could continue the connection. */
  isOpen(entry: number): boolean {
    return this.#known.length > 0 && this.#known[entry] === SERVER_CHOSEN
  }

  /** Initializes a new flow entry, which has no ID yet. */
  begin(entry: number, protocol: number): void {
    this.#settled[entry] = protocol === PROTOCOL_UDP ? 0 : 1
  }

  /** Increases the weight of a flow's ID length when the flow is confirmed. */
  prove(entry: number): void {
    if (this.#known.length > 0 && this.#known[entry] === SERVER_CHOSEN) this.#weigh(entry, PROVEN_WEIGHT - 1)
  }

  /** Removes the ID of an entry that is being deleted. Call before the entry's state changes. */
  forget(entry: number): void {
    if (this.#known.length === 0 || this.#known[entry] === NO_ID) return
    this.#release(entry)
    this.#known[entry] = NO_ID
  }

  /**
   * Learns the flow's connection ID from the UDP payload between `at` and `end`.
   * @returns true if this packet settled the flow
   */
  learn(entry: number, bytes: Uint8Array, at: number, end: number): boolean {
    if (isLong(bytes, at, end)) {
      const known = isOfHandshake(bytes, at, end) ? SERVER_CHOSEN : CLIENT_CHOSEN
      this.#name(entry, bytes, at + LONG_ID_AT, bytes[at + LONG_ID_AT - 1]!, known)
    } else if (this.#known.length > 0 && at < end && bytes[at]! < LONG) {
      const known = this.#known[entry]!
      // A short header has arrived, but no server-chosen ID was seen. In a new flow, the packet has overtaken the
      // handshake, so ignore it. In an older flow, the handshake took another path.
      if (known === CLIENT_CHOSEN && isUnproven(this.#flows.state[entry]!)) return false
      const isShown = known === SERVER_CHOSEN || this.#inherits(entry, bytes, at, end)
      const length = isShown ? this.#bytes[entry]! : this.#likeliest(entry)
      if (length > 0 && at + SHORT_ID_AT + length <= end) {
        this.#name(entry, bytes, at + SHORT_ID_AT, length, isShown ? SERVER_CHOSEN : GUESSED)
      }
    }
    if (this.#settled[entry] === 1 || !this.#isSettling(entry)) return false
    this.#settled[entry] = 1
    return true
  }

  /** Finds a flow by the connection ID in a packet, or returns −1. `ports` is packed as in the flow table. */
  find(bytes: Uint8Array, at: number, end: number, vip: number, ports: number): number {
    if (this.#known.length === 0 || at >= end) return NONE
    if (isLong(bytes, at, end)) {
      return this.#lookUp(bytes, at + LONG_ID_AT, bytes[at + LONG_ID_AT - 1]!, vip, ports)
    }
    if (bytes[at]! >= LONG) return NONE
    const service = serviceOf(vip, ports)
    let found = NONE
    let foundBytes = 0
    let weight = Infinity
    let length = 0
    for (let i = 0; i < LENGTHS_TRIED; i++) {
      length = this.#nextLength(service, weight, length)
      if (length === 0) break
      weight = this.#weights[service + length]!
      // Prefer the longest match, because a short ID may be a prefix of a longer one.
      if (length < foundBytes || at + SHORT_ID_AT + length > end) continue
      const entry = this.#lookUp(bytes, at + SHORT_ID_AT, length, vip, ports)
      if (entry === NONE) continue
      found = entry
      foundBytes = length
    }
    return found
  }

  /**
   * Detects a flow that was assigned to the wrong backend node because its QUIC connection was not known yet. Looks up
   * the flow that completed the handshake for the packet's connection ID. Returns that flow if its backend node differs
   * from that of `entry`, otherwise −1.
   */
  findBetter(entry: number, bytes: Uint8Array, at: number, end: number): number {
    if (this.#known.length === 0 || this.#known[entry] === SERVER_CHOSEN) return NONE
    const { vip, ports } = this.#flows
    const holder = this.find(bytes, at, end, vip[entry]!, ports[entry]!)
    return holder === NONE || this.#known[holder] !== SERVER_CHOSEN || this.#haveSameBackend(holder, entry)
      ? NONE
      : holder
  }

  /** Returns the service ports that have known QUIC connections. */
  servicePorts(): Iterable<number> {
    return this.#weightByPort.keys()
  }

  /** Serializes a flow's ID for handoff as `ID_WORDS` words at offset `at`. Returns false if the flow has no ID. */
  write(entry: number, words: Uint32Array, at: number): boolean {
    if (this.#known.length === 0 || this.#known[entry] !== SERVER_CHOSEN || this.#bytes[entry] === 0) return false
    words[at] = this.#low[entry]!
    words[at + 1] = this.#high[entry]!
    words[at + 2] = this.#bytes[entry]!
    return true
  }

  /** Imports the ID of a handed-off flow. */
  take(entry: number, words: Uint32Array, at: number): void {
    const bytes = words[at + 2]!
    if (bytes === 0 || bytes > ID_BYTES_MAX) return
    this.#readLow = words[at]! | 0
    this.#readHigh = words[at + 1]! | 0
    this.#keep(entry, bytes, SERVER_CHOSEN)
  }

  /** If the connection has migrated from another flow, copies that flow's ID and ID length and returns true. */
  #inherits(entry: number, bytes: Uint8Array, at: number, end: number): boolean {
    const { vip, ports } = this.#flows
    const holder = this.find(bytes, at, end, vip[entry]!, ports[entry]!)
    if (holder === NONE || holder === entry || this.#known[holder] !== SERVER_CHOSEN) return false
    if (!this.#haveSameBackend(holder, entry)) return false
    this.#readLow = this.#low[holder]!
    this.#readHigh = this.#high[holder]!
    this.#keep(entry, this.#bytes[holder]!, SERVER_CHOSEN)
    return true
  }

  #isSettling(entry: number): boolean {
    if (this.#known.length === 0 || this.#known[entry] === NO_ID) return true
    if (this.#known[entry] === CLIENT_CHOSEN) return false
    if (this.#isHolder[entry] === 1 || this.#bytes[entry] === 0) return true
    // Keep inspecting this flow while its ID still maps to an older flow of the same connection. Otherwise the ID would
    // never move to this flow, and would expire with the older one.
    const holder = this.#holderOf(this.#low[entry]!, this.#high[entry]!)
    return holder !== NONE && !this.#haveSameBackend(holder, entry)
  }

  #name(entry: number, bytes: Uint8Array, at: number, length: number, known: number): void {
    const { vip, ports } = this.#flows
    this.#hash(bytes, at, length, vip[entry]!, ports[entry]!)
    this.#keep(entry, length, known)
  }

  /** Assigns the most recently parsed ID to a flow. */
  #keep(entry: number, length: number, known: number): void {
    if (this.#known.length === 0) this.#allocate()
    const before = this.#known[entry]!
    const isSame = before !== NO_ID && this.#low[entry] === this.#readLow && this.#high[entry] === this.#readHigh
    if (!isSame || before !== known) {
      // Ignore a delayed packet from the start of the handshake.
      if (known === CLIENT_CHOSEN && before > CLIENT_CHOSEN) return
      if (before !== NO_ID) this.#release(entry)
      this.#low[entry] = this.#readLow
      this.#high[entry] = this.#readHigh
      this.#bytes[entry] = length
      this.#known[entry] = known
      if (known === SERVER_CHOSEN) this.#weigh(entry, this.#weightOf(entry))
    }
    if (this.#isHolder[entry] === 0 && length > 0) this.#hold(entry)
  }

  /**
   * Adds an entry to the connection ID index. If the ID already maps to another flow, it is reassigned in only two
   * cases: the other flow is idle and has the same backend node, or a server-chosen ID replaces a guessed one.
   */
  #hold(entry: number): void {
    const holder = this.#holderOf(this.#low[entry]!, this.#high[entry]!)
    if (holder !== NONE) {
      const isGuess = this.#known[holder]! < SERVER_CHOSEN && this.#known[entry] === SERVER_CHOSEN
      const isOver = this.#flows.state[holder] === UDP_IDLE && this.#haveSameBackend(holder, entry)
      if (!isGuess && !isOver) return
      this.#unchain(holder)
    }
    const chain = this.#low[entry]! & (this.#chains.length - 1)
    this.#next[entry] = this.#chains[chain]!
    this.#chains[chain] = entry + 1
    this.#isHolder[entry] = 1
  }

  #release(entry: number): void {
    if (this.#known[entry] === SERVER_CHOSEN) this.#weigh(entry, -this.#weightOf(entry))
    if (this.#isHolder[entry] === 1) this.#unchain(entry)
  }

  #unchain(entry: number): void {
    const chain = this.#low[entry]! & (this.#chains.length - 1)
    this.#isHolder[entry] = 0
    let before = this.#chains[chain]! - 1
    if (before === entry) {
      this.#chains[chain] = this.#next[entry]!
      return
    }
    while (this.#next[before] !== entry + 1) before = this.#next[before]! - 1
    this.#next[before] = this.#next[entry]!
  }

  #haveSameBackend(a: number, b: number): boolean {
    const { destination, generation } = this.#flows
    return destination[a] === destination[b] && generation[a] === generation[b]
  }

  #lookUp(bytes: Uint8Array, at: number, length: number, vip: number, ports: number): number {
    this.#hash(bytes, at, length, vip, ports)
    return length === 0 ? NONE : this.#holderOf(this.#readLow, this.#readHigh)
  }

  #holderOf(low: number, high: number): number {
    let entry = this.#chains[low & (this.#chains.length - 1)]! - 1
    while (entry !== NONE && (this.#low[entry] !== low || this.#high[entry] !== high)) entry = this.#next[entry]! - 1
    return entry
  }

  /** Hashes the whole ID, because IDs from one server may share a prefix. */
  #hash(bytes: Uint8Array, at: number, length: number, vip: number, ports: number): void {
    const end = at + length
    const [first, second] = this.#keys
    const low = halfSipHash4(
      first,
      wordAt(bytes, at, end),
      wordAt(bytes, at + 4, end),
      wordAt(bytes, at + 8, end),
      wordAt(bytes, at + 12, end),
    )
    this.#readLow = low
    this.#readHigh = halfSipHash4(second, wordAt(bytes, at + 16, end), low, vip, (length << 16) | (ports & 0xffff))
  }

  // -- ID length statistics -------------------------------------------------------------------------------------------

  #weightOf(entry: number): number {
    return isUnproven(this.#flows.state[entry]!) ? 1 : PROVEN_WEIGHT
  }

  #weigh(entry: number, change: number): void {
    const { vip, ports } = this.#flows
    this.#weights[serviceOf(vip[entry]!, ports[entry]!) + this.#bytes[entry]!]! += change
    if (this.#bytes[entry] === 0) return
    const port = ports[entry]! & 0xffff
    const weight = (this.#weightByPort.get(port) ?? 0) + change
    if (weight > 0) this.#weightByPort.set(port, weight)
    else this.#weightByPort.delete(port)
  }

  #likeliest(entry: number): number {
    const { vip, ports } = this.#flows
    return this.#nextLength(serviceOf(vip[entry]!, ports[entry]!), Infinity, 0)
  }

  /**
   * Iterates over ID lengths by descending weight, then by ascending length. Returns the next length, or 0 at the end.
   */
  #nextLength(service: number, weight: number, length: number): number {
    let next = 0
    let best = 0
    for (let i = 1; i < LENGTHS; i++) {
      const found = this.#weights[service + i]!
      if (found > best && (found < weight || (found === weight && i > length))) {
        next = i
        best = found
      }
    }
    return next
  }

  #allocate(): void {
    const { capacity } = this.#flows
    this.#low = new Int32Array(capacity)
    this.#high = new Int32Array(capacity)
    this.#known = new Uint8Array(capacity)
    this.#bytes = new Uint8Array(capacity)
    this.#isHolder = new Uint8Array(capacity)
    this.#next = new Int32Array(capacity)
    this.#chains = new Int32Array(2 ** Math.ceil(Math.log2(capacity)))
    this.#weights = new Float64Array(SERVICES * LENGTHS)
  }
}

/** Returns the offset of a service's length weights. */
function serviceOf(vip: number, ports: number): number {
  return (Math.imul(vip ^ Math.imul(ports & 0xffff, 0x85eb_ca6b), 0x9e37_79b1) >>> 24) * LENGTHS
}

/** Reads up to four bytes of an ID, padded with zeros. */
function wordAt(bytes: Uint8Array, at: number, end: number): number {
  if (at + 4 <= end) return u32(bytes, at)
  let word = 0
  for (let i = at; i < end; i++) word = (word << 8) | bytes[i]!
  return word
}

/** True if the payload starts with a QUIC v1 or v2 long header that contains a complete ID. */
function isLong(bytes: Uint8Array, at: number, end: number): boolean {
  if (at + LONG_ID_AT > end || bytes[at]! < LONG) return false
  const version = u32(bytes, at + 1)
  if (version !== VERSION_1 && version !== VERSION_2) return false
  const length = bytes[at + LONG_ID_AT - 1]!
  return length <= ID_BYTES_MAX && at + LONG_ID_AT + length <= end
}

/** True if the datagram contains a Handshake packet. All packets in a datagram have the same ID (RFC 9000, 12.2). */
function isOfHandshake(bytes: Uint8Array, from: number, end: number): boolean {
  let at = from
  for (let i = 0; i < COALESCED_MAX && isLong(bytes, at, end); i++) {
    const number = (bytes[at]! >>> 4) & 3
    const type = u32(bytes, at + 1) === VERSION_2 ? (number + 3) & 3 : number
    if (type === HANDSHAKE) return true
    if (type === RETRY) return false
    // Skip the destination ID, the source ID, the token and the length-prefixed payload.
    at += LONG_ID_AT + bytes[at + LONG_ID_AT - 1]!
    at += 1 + (bytes[at] ?? 0)
    if (type === INITIAL) at = afterNumber(bytes, at) + numberAt(bytes, at)
    at = afterNumber(bytes, at) + numberAt(bytes, at)
  }
  return false
}

/** Returns the offset after a variable-length integer, whose first two bits encode its size (RFC 9000, 16). */
function afterNumber(bytes: Uint8Array, at: number): number {
  return at + (1 << ((bytes[at] ?? 0) >>> 6))
}

function numberAt(bytes: Uint8Array, at: number): number {
  const end = afterNumber(bytes, at)
  let value = (bytes[at] ?? 0) & 0x3f
  for (let i = at + 1; i < end; i++) value = value * 256 + (bytes[i] ?? 0)
  return value
}
