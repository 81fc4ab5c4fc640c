/** The addresses, prefixes and ranges of a firewall rule as sorted intervals, so that large sets are fast. Pure. */
import { formatIp, parseIp, parseIpPrefix } from '../../base/config/ip.ts'

/** From `first` up to, but excluding, `end`. */
export interface AddressRange {
  first: bigint
  end: bigint
}

interface Parsed {
  ipv4: AddressRange[]
  ipv6: AddressRange[]
  /** Whether a value is unknown, such as an address with a netmask that is not a prefix. */
  isPartial: boolean
}

const parsed = new WeakMap<readonly string[], Parsed>()
/** A packet's few addresses are compared with many rules. */
const recent = new Map<string, ReturnType<typeof parseIp>>()
const RECENT_MAX = 16

/** Returns the known addresses of one family, sorted and without overlaps. */
export function rangesOf(values: readonly string[], isIpv6: boolean): readonly AddressRange[] {
  return parsed.getOrInsertComputed(values, parse)[isIpv6 ? 'ipv6' : 'ipv4']
}

/** @returns undefined if the address may be among the unknown values */
export function containsAddress(values: readonly string[], address: string): boolean | undefined {
  if (recent.size > RECENT_MAX) recent.clear()
  const ip = recent.getOrInsertComputed(address, parseIp)
  if (ip === undefined) return false
  const ranges = rangesOf(values, typeof ip === 'bigint')
  let [low, high] = [0, ranges.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (ranges[middle]!.end <= ip) low = middle + 1
    else high = middle
  }
  if (low < ranges.length && ranges[low]!.first <= ip) return true
  return parsed.get(values)!.isPartial ? undefined : false
}

export function addressOf(number: bigint, isIpv6: boolean): string {
  return formatIp(isIpv6 ? number : Number(number))
}

/** Returns the fewest prefixes that cover exactly this range, each as ADDRESS/LENGTH. */
export function prefixesOf({ first, end }: AddressRange, isIpv6: boolean): string[] {
  const prefixes: string[] = []
  for (let at = first; at < end;) {
    const aligned = at === 0n ? end : at & -at
    const hostBits = (aligned < end - at ? aligned : end - at).toString(2).length - 1
    prefixes.push(`${addressOf(at, isIpv6)}/${(isIpv6 ? 128 : 32) - hostBits}`)
    at += 1n << BigInt(hostBits)
  }
  return prefixes
}

function parse(values: readonly string[]): Parsed {
  const found: Parsed = { ipv4: [], ipv6: [], isPartial: false }
  for (const value of values) {
    const range = rangeOf(value)
    if (range === undefined) found.isPartial = true
    else found[value.includes(':') ? 'ipv6' : 'ipv4'].push(range)
  }
  return { ...found, ipv4: merged(found.ipv4), ipv6: merged(found.ipv6) }
}

function rangeOf(value: string): AddressRange | undefined {
  const prefix = parseIpPrefix(value)
  if (prefix === undefined) {
    const ends = value.split('-').map(parseIp)
    const [first, last] = [ends[0], ends.at(-1)]
    return first === undefined || last === undefined ? undefined : { first: BigInt(first), end: BigInt(last) + 1n }
  }
  const size = 1n << BigInt((value.includes(':') ? 128 : 32) - prefix.prefixLength)
  const first = BigInt(prefix.address) & -size
  return { first, end: first + size }
}

function merged(ranges: readonly AddressRange[]): AddressRange[] {
  const result: AddressRange[] = []
  for (const range of ranges.toSorted((a, b) => (a.first < b.first ? -1 : 1))) {
    const last = result.at(-1)
    if (last === undefined || last.end < range.first) result.push(range)
    else if (last.end < range.end) last.end = range.end
  }
  return result
}
