/**
 * Access lists and bans. Each is compiled to a filter: per address family, the sorted addresses at which the result
 * changes between "allowed" and "blocked". A client is blocked if an odd number of these boundaries is less than or
 * equal to its address. The eBPF programs search the same lists (../kernel/programs/include/services.h).
 */
import { ipv6Groups, isIpv6Text, parseIpv4 } from '../../system/ip/ip-text.ts'
import type { Snapshot, SnapshotAccess } from '../snapshot.ts'

/** An address is four 32-bit words, the most significant first. An IPv4 address is followed by three zero words. */
export const ADDRESS_WORDS = 4
const GROUPS = 8
/** While a filter is compiled, an address is a string of eight 16-bit code units, which compares like the number. */
const FIRST_ADDRESS = '\0'.repeat(GROUPS)
const ADDRESSES_END = '\uffff'.repeat(GROUPS + 1)

export class ClientFilter {
  readonly ipv4: Uint32Array
  readonly ipv6: Uint32Array

  /** @param parse returns the addresses of a block */
  constructor({ allow, deny = [] }: SnapshotAccess, parse = spanOf) {
    const isIpv4Text = (block: string): boolean => !isIpv6Text(block)
    this.ipv4 = boundariesOf(allow?.filter(isIpv4Text).map(parse), deny.filter(isIpv4Text).map(parse))
    this.ipv6 = boundariesOf(allow?.filter(isIpv6Text).map(parse), deny.filter(isIpv6Text).map(parse))
  }

  blocks(address: Uint32Array, isIpv6: boolean): boolean {
    const boundaries = isIpv6 ? this.ipv6 : this.ipv4
    let low = 0
    for (let high = boundaries.length / ADDRESS_WORDS; low < high;) {
      const middle = (low + high) >>> 1
      const at = middle * ADDRESS_WORDS
      let word = 0
      while (word < ADDRESS_WORDS - 1 && boundaries[at + word] === address[word]) word++
      if (boundaries[at + word]! <= address[word]!) low = middle + 1
      else high = middle
    }
    return low % 2 === 1
  }
}

/** The first address of a block, and the first address after it. */
interface Span {
  start: string
  end: string
}

function boundariesOf(allow: Span[] | undefined, deny: Span[]): Uint32Array {
  const boundaries = merged(allow === undefined ? deny : deny.concat(gapsOf(merged(allow))))
  if (boundaries.at(-1) === ADDRESSES_END) boundaries.pop()
  const words = new Uint32Array(boundaries.length * ADDRESS_WORDS)
  for (let i = 0; i < words.length; i++) {
    const address = boundaries[Math.floor(i / ADDRESS_WORDS)]!
    const group = 2 * (i % ADDRESS_WORDS)
    words[i] = (address.charCodeAt(group) << 16) | address.charCodeAt(group + 1)
  }
  return words
}

function spanOf(block: string): Span {
  const [text, length] = block.split('/') as [string, string?]
  const ipv4 = isIpv6Text(text) ? undefined : parseIpv4(text)
  const groups = ipv4 === undefined ? ipv6Groups(text) : [ipv4 >>> 16, ipv4 & 0xffff, 0, 0, 0, 0, 0, 0]
  const bits = Number(length ?? (ipv4 === undefined ? 128 : 32))
  if (bits === 0) return { start: FIRST_ADDRESS, end: ADDRESSES_END }
  // The group that has the last bit of the prefix, and the value of that bit.
  let last = (bits - 1) >>> 4
  const step = 1 << (-bits & 15)
  groups.fill(0, last + 1)[last]! &= -step
  const start = String.fromCharCode(...groups)
  for (groups[last]! += step; groups[last]! > 0xffff; groups[last]!++) {
    groups[last] = 0
    if (last-- === 0) return { start, end: ADDRESSES_END }
  }
  return { start, end: String.fromCharCode(...groups) }
}

/** Joins spans that overlap or touch, and returns their starts and ends in ascending order. */
function merged(spans: readonly Span[]): string[] {
  const boundaries: string[] = []
  for (const { start, end } of spans.toSorted((a, b) => (a.start < b.start ? -1 : 1))) {
    const last = boundaries.length - 1
    if (last < 0 || start > boundaries[last]!) boundaries.push(start, end)
    else if (end > boundaries[last]!) boundaries[last] = end
  }
  return boundaries
}

/** Returns the addresses outside of merged spans. */
function gapsOf(boundaries: readonly string[]): Span[] {
  const all = [FIRST_ADDRESS, ...boundaries, ADDRESSES_END]
  return all.flatMap((start, i) => (i % 2 === 0 && start < all[i + 1]! ? { start, end: all[i + 1]! } : []))
}

/** The filters of the current snapshot. A list is compiled again only if the snapshot has another object for it. */
export class ClientFilters {
  /** A filter that admits `Snapshot.nodeSources`, then one for each of `Snapshot.access`. Empty without access lists. */
  access: readonly ClientFilter[] = []
  /** One filter, or none without bans. */
  bans: readonly ClientFilter[] = []
  #access: readonly SnapshotAccess[] | undefined
  #nodeSources: readonly string[] | undefined
  #bans: readonly string[] | undefined
  /** Bans change often and one at a time, and packets wait while they are compiled. Each is thus parsed only once. */
  #banSpans = new Map<string, Span>()

  load({ access, nodeSources, bans }: Snapshot): void {
    if (access !== this.#access || nodeSources !== this.#nodeSources) {
      const lists = access === this.#access ? this.access.slice(1) : (access ?? []).map((one) => new ClientFilter(one))
      this.access = lists.length === 0 ? [] : [new ClientFilter({ allow: nodeSources ?? [] }), ...lists]
    }
    if (bans !== this.#bans) this.#loadBans(bans ?? [])
    this.#access = access
    this.#nodeSources = nodeSources
    this.#bans = bans
  }

  #loadBans(deny: readonly string[]): void {
    if (this.#banSpans.size > 2 * deny.length) this.#banSpans.clear()
    const parse = (block: string): Span => this.#banSpans.getOrInsertComputed(block, spanOf)
    this.bans = deny.length === 0 ? [] : [new ClientFilter({ deny }, parse)]
  }

  get isEmpty(): boolean {
    return this.access.length === 0 && this.bans.length === 0
  }
}
