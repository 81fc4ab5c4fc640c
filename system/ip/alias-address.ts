/**
 * Alias addresses (docs/design/node-ip.md). In node-IP mode, clients connect to a node's own IP, which the other nodes
 * cannot configure. Redirected packets therefore use an alias address in its place. The alias is derived from the node
 * IP, so no allocation or coordination is needed. Both alias ranges are reserved and appear only inside tunnels:
 *
 *   IPv4   first four bits 1111    203.0.113.7 → 251.0.113.7        240.0.0.0/4 (RFC 1112, 4)
 *   IPv6   first three bits 101    2001:db8::7 → a001:db8::7        a000::/3 (RFC 4291, 2.4); unicast to Linux
 *
 * IPv4 addresses that differ only in the first four bits, such as 10.0.0.7 and 26.0.0.7, have the same alias and cannot
 * be used in one cluster. Currently assigned IPv6 addresses do not collide: global addresses start with 001, and unique
 * local addresses with 1111110.
 */
import { formatIpv4, formatIpv6, isIpv6Text, parseIpv4, parseIpv6 } from './ip-text.ts'
import { ipv6Number, isIpv6Number } from './ipv6-number.ts'

const IPV4_BITS = 0xf000_0000
/** Possible first three bits of an IPv6 node IP: global unicast and unique local. */
const IPV6_BEGINNINGS = [0x20, 0xe0] as const

/** Range of IPv4 alias addresses. */
export const ALIAS_RANGE = '240.0.0.0/4'
export const ALIAS_RANGE_IPV6 = 'a000::/3'

/**
 * Returns the alias address of a node IP, in canonical form.
 * @throws RangeError if the address is invalid
 */
export function aliasAddressOf(own: string): string {
  if (!isIpv6Text(own)) return formatIpv4(aliasIpv4Of(parseIpv4(own)))
  const bytes = parseIpv6(own)
  if (bytes === undefined) throw new RangeError(`"${own}" is not an IPv6 address`)
  bytes[0] = (bytes[0]! & 0x1f) | 0xa0
  return formatIpv6(bytes)
}

/** Whether an address is an alias address. @throws RangeError if the address is invalid */
export function isAliasAddress(text: string): boolean {
  return aliasAddressOf(text) === (isIpv6Text(text) ? formatIpv6(parseIpv6(text)!) : text)
}

/** Returns the alias address of an IPv4 node IP. Both are unsigned numbers. */
function aliasIpv4Of(own: number): number {
  return (own | IPV4_BITS) >>> 0
}

/** The set of node IPs that map to the given alias addresses. False positives are possible but rare. */
export class NodeIpSet {
  /** Maps IPv4 alias addresses and IPv6 node IPs to the alias address. */
  readonly #aliases = new Map<number, number>()

  /** @param aliases alias addresses as unsigned numbers, with the bytes for IPv6 */
  constructor(aliases: readonly { address: number; ipv6?: Uint8Array }[]) {
    for (const { address, ipv6 } of aliases) {
      const keys = ipv6 && IPV6_BEGINNINGS.map((bits) => ipv6Number(ipv6.with(0, (ipv6[0]! & 0x1f) | bits), 0))
      for (const key of keys ?? [address]) this.#aliases.set(key, address)
    }
  }

  /** @param address an unsigned number for IPv4, or the `ipv6Number` for IPv6 */
  has(address: number): boolean {
    return this.aliasOf(address) !== undefined
  }

  aliasOf(address: number): number | undefined {
    return this.#aliases.get(isIpv6Number(address) ? address : aliasIpv4Of(address))
  }
}
