/**
 * Maps the 32-bit numbers that represent IPv6 addresses (system/ip/ipv6-number.ts) back to full addresses, for sending
 * packets and listing flows. Covers the VIPs and the clients that this worker has seen.
 *
 * A client address is kept while a flow refers to it. Addresses without a flow are evicted in FIFO order. This table is
 * larger than the flow table, so it always has a slot that can be evicted.
 */
import { put32, u32 } from '../../system/ip/bytes.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import type { SnapshotAddress } from '../snapshot.ts'

/** Minimum number of cached client addresses that have no flow. */
const SPARE = 4_096
const NONE = -1
const WORDS = 4

export class Ipv6Addresses {
  readonly #size: number
  /** Maps numbers to IPv6 VIPs, alias addresses and the node IPs behind them. */
  #vips: ReadonlyMap<number, Uint8Array> = new Map()
  #aliases: ReadonlySet<number> = new Set()
  /** Client addresses. Allocated when the first IPv6 client appears. */
  #clients: ClientAddressCache | undefined

  /** @param flowsMax flow table capacity */
  constructor(flowsMax: number) {
    this.#size = flowsMax + SPARE
  }

  /** Replaces the set of service addresses. IPv4 addresses need no mapping and are skipped. */
  publish(
    addresses: readonly Pick<SnapshotAddress, 'address' | 'ipv6' | 'own' | 'entryNode' | 'isFloatingIp'>[],
  ): void {
    const all = [...addresses, ...addresses.flatMap(({ own }) => own ?? [])]
    this.#vips = new Map(all.flatMap(({ address, ipv6 }) => (ipv6 === undefined ? [] : [[address, ipv6]])))
    const aliases = addresses.filter(
      ({ ipv6, own, entryNode, isFloatingIp }) =>
        ipv6 !== undefined && (own ?? entryNode ?? isFloatingIp) !== undefined,
    )
    this.#aliases = new Set(aliases.map(({ address }) => address))
  }

  /** Returns the number of the address at offset `at` if it is an alias address or a floating IP, otherwise 0. */
  aliasAt(bytes: Uint8Array, at: number): number {
    if (this.#aliases.size === 0) return 0
    const number = this.vipAt(bytes, at)
    return this.#aliases.has(number) ? number : 0
  }

  /** Returns the number of the address at offset `at` if it is a service address, otherwise 0. */
  vipAt(bytes: Uint8Array, at: number): number {
    if (this.#vips.size === 0) return 0
    const number = ipv6Number(bytes, at)
    const address = this.#vips.get(number)
    if (address === undefined) return 0
    for (let i = 0; i < 16; i++) if (address[i] !== bytes[at + i]) return 0
    return number
  }

  /**
   * Caches a client's address. If two addresses hash to the same number, the first address is kept as long as it has
   * flows.
   */
  remember(client: number, bytes: Uint8Array, at: number): void {
    this.#clients ??= new ClientAddressCache(this.#size)
    this.#clients.remember(client, bytes, at)
  }

  /** Increments or decrements the client's reference count when a flow begins or ends. */
  use(client: number, isBeginning: boolean): void {
    this.#clients?.use(client, isBeginning)
  }

  /** Writes the IPv6 address for a number. Returns false if it is unknown, as it may be for a handed-off flow. */
  write(address: number, bytes: Uint8Array, at: number): boolean {
    const vip = this.#vips.get(address)
    if (vip === undefined) return this.#clients?.write(address, bytes, at) === true
    bytes.set(vip, at)
    return true
  }
}

/**
 * Client address cache: a chained hash table keyed by the number's low bits, plus a FIFO eviction queue of the slots
 * that no flow references.
 */
class ClientAddressCache {
  readonly #size: number
  readonly #words: Uint32Array
  readonly #number: Uint32Array
  readonly #uses: Uint32Array
  /** Chain heads, stored as slot + 1 so that zeroed memory means an empty chain. */
  readonly #heads: Int32Array
  readonly #nextInChain: Int32Array
  readonly #next: Int32Array
  readonly #previous: Int32Array
  #first = NONE
  #last = NONE
  /** First slot that has never been used. */
  #fresh = 0

  constructor(size: number) {
    this.#size = size
    this.#words = new Uint32Array(size * WORDS)
    this.#number = new Uint32Array(size)
    this.#uses = new Uint32Array(size)
    this.#heads = new Int32Array(2 ** Math.ceil(Math.log2(size)))
    this.#nextInChain = new Int32Array(size)
    this.#next = new Int32Array(size)
    this.#previous = new Int32Array(size)
  }

  remember(number: number, bytes: Uint8Array, at: number): void {
    const known = this.#find(number)
    const place = known === NONE ? this.#add(number) : known
    const words = this.#words
    const from = place * WORDS
    // Keep the stored address while flows use it. A zero first word means that no address is stored yet, as for a flow
    // from a handoff. No valid client address starts with a zero word.
    if (this.#uses[place]! > 0 && words[from] !== 0) return
    for (let i = 0; i < WORDS; i++) words[from + i] = u32(bytes, at + 4 * i)
  }

  use(number: number, isBeginning: boolean): void {
    const known = this.#find(number)
    if (known === NONE && !isBeginning) return
    const place = known === NONE ? this.#add(number) : known
    if (isBeginning) {
      if (this.#uses[place]!++ === 0) this.#leaveQueue(place)
    } else if (this.#uses[place]! > 0 && --this.#uses[place]! === 0) this.#append(place)
  }

  write(number: number, bytes: Uint8Array, at: number): boolean {
    const place = this.#find(number)
    if (place === NONE) return false
    const words = this.#words.subarray(place * WORDS, (place + 1) * WORDS)
    if (words[0] === 0) return false
    for (let i = 0; i < WORDS; i++) put32(bytes, at + 4 * i, words[i]!)
    return true
  }

  #find(number: number): number {
    let place = this.#heads[number & (this.#heads.length - 1)]! - 1
    while (place !== NONE && this.#number[place] !== number) place = this.#nextInChain[place]! - 1
    return place
  }

  /** Assigns an unreferenced slot to a number and returns the slot. */
  #add(number: number): number {
    let place = this.#first
    if (this.#fresh < this.#size) place = this.#fresh++
    else {
      this.#leaveQueue(place)
      this.#unchain(place)
    }
    this.#number[place] = number
    this.#words.fill(0, place * WORDS, (place + 1) * WORDS)
    const head = number & (this.#heads.length - 1)
    this.#nextInChain[place] = this.#heads[head]!
    this.#heads[head] = place + 1
    this.#append(place)
    return place
  }

  #unchain(place: number): void {
    const head = this.#number[place]! & (this.#heads.length - 1)
    if (this.#heads[head] === place + 1) {
      this.#heads[head] = this.#nextInChain[place]!
      return
    }
    let before = this.#heads[head]! - 1
    while (this.#nextInChain[before] !== place + 1) before = this.#nextInChain[before]! - 1
    this.#nextInChain[before] = this.#nextInChain[place]!
  }

  #append(place: number): void {
    this.#next[place] = NONE
    this.#previous[place] = this.#last
    if (this.#last === NONE) this.#first = place
    else this.#next[this.#last] = place
    this.#last = place
  }

  #leaveQueue(place: number): void {
    const [next, previous] = [this.#next[place]!, this.#previous[place]!]
    if (previous === NONE) this.#first = next
    else this.#next[previous] = next
    if (next === NONE) this.#last = previous
    else this.#previous[next] = previous
  }
}
