/**
 * Access lists and bans. Each is compiled to a filter: per address family, the sorted addresses at which the result
 * changes between "allowed" and "blocked". A client is blocked if an odd number of these boundaries is less than or
 * equal to its address. The eBPF programs search the same lists (../kernel/programs/include/services.h).
 */
import { parseIpv4 } from '../packet/bytes.ts'
import { ipv6Groups, isIpv6Text } from '../packet/ip-text.ts'
import type { SnapshotAccess } from '../snapshot.ts'

/** An address is four 32-bit words, the most significant first. An IPv4 address is followed by three zero words. */
export const ADDRESS_WORDS = 4
const ADDRESS_BITS = 128n
const ADDRESSES_END = 1n << ADDRESS_BITS

export class ClientFilter {
  readonly ipv4: Uint32Array
  readonly ipv6: Uint32Array

  constructor({ allow, deny = [] }: SnapshotAccess) {
    const isIpv4Text = (block: string): boolean => !isIpv6Text(block)
    this.ipv4 = boundariesOf(allow?.filter(isIpv4Text), deny.filter(isIpv4Text))
    this.ipv6 = boundariesOf(allow?.filter(isIpv6Text), deny.filter(isIpv6Text))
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
type Span = [start: bigint, end: bigint]

function boundariesOf(allow: readonly string[] | undefined, deny: readonly string[]): Uint32Array {
  const blocked = merged([...deny.map(spanOf), ...(allow === undefined ? [] : gapsOf(merged(allow.map(spanOf))))])
  const boundaries = blocked.flat().filter((address) => address < ADDRESSES_END)
  const words = new Uint32Array(boundaries.length * ADDRESS_WORDS)
  for (const [i, address] of boundaries.entries()) {
    for (let word = 0; word < ADDRESS_WORDS; word++) {
      words[i * ADDRESS_WORDS + word] = Number(BigInt.asUintN(32, address >> BigInt(96 - 32 * word)))
    }
  }
  return words
}

function spanOf(block: string): Span {
  const [text, length] = block.split('/') as [string, string?]
  const isIpv6 = isIpv6Text(text)
  const address = isIpv6
    ? ipv6Groups(text).reduce((sum, group) => (sum << 16n) | BigInt(group), 0n)
    : BigInt(parseIpv4(text)) << 96n
  const hostBits = ADDRESS_BITS - BigInt(length ?? (isIpv6 ? 128 : 32))
  const start = (address >> hostBits) << hostBits
  return [start, start + (1n << hostBits)]
}

/** Sorts spans and joins those that overlap or touch. */
function merged(spans: Span[]): Span[] {
  const result: Span[] = []
  for (const [start, end] of spans.toSorted(([a], [b]) => (a < b ? -1 : 1))) {
    const last = result.at(-1)
    if (last === undefined || start > last[1]) result.push([start, end])
    else if (end > last[1]) last[1] = end
  }
  return result
}

/** Returns the addresses outside of merged spans. */
function gapsOf(spans: readonly Span[]): Span[] {
  const starts = [0n, ...spans.map(([, end]) => end)]
  return starts.map((start, i): Span => [start, spans[i]?.[0] ?? ADDRESSES_END]).filter(([start, end]) => start < end)
}

/** The filters of the current snapshot. A list is compiled again only if the snapshot has another object for it. */
export class ClientFilters {
  /** By index in `Snapshot.access`. */
  access: readonly ClientFilter[] = []
  /** One filter, or none without bans. */
  bans: readonly ClientFilter[] = []
  #access: readonly SnapshotAccess[] | undefined
  #bans: readonly string[] | undefined

  load(access: readonly SnapshotAccess[] | undefined, bans: readonly string[] | undefined): void {
    if (access !== this.#access) this.access = (access ?? []).map((list) => new ClientFilter(list))
    if (bans !== this.#bans) this.bans = bans?.length ? [new ClientFilter({ deny: bans })] : []
    this.#access = access
    this.#bans = bans
  }

  get isEmpty(): boolean {
    return this.access.length === 0 && this.bans.length === 0
  }
}
