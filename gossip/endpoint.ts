/**
 * Gossip endpoints in text form: `a.b.c.d:port` or `[2001:db8::1]:port`. Also selects the address at which a member is
 * dialed: IPv4 if both ends have it, otherwise IPv6.
 */
import { isCanonicalIpv6 } from '../system/ip/ip-text.ts'
import { isInteger, isIpv4 } from './checks.ts'
import type { MemberRecord } from './types.ts'

export interface Endpoint {
  address: string
  port: number
}

export function endpointText({ address, port }: Endpoint): string {
  return `${address.includes(':') ? `[${address}]` : address}:${port}`
}

export function multiaddrOf({ address, port }: Endpoint): string {
  return `/${address.includes(':') ? 'ip6' : 'ip4'}/${address}/tcp/${port}`
}

/** Parses the format of `endpointText`. Returns undefined for invalid input. */
export function readEndpoint(text: string): Endpoint | undefined {
  const [, ipv6, ipv4, digits] = /^(?:\[([\da-f:]+)\]|([\d.]+)):([1-9]\d{0,4})$/u.exec(text) ?? []
  const port = Number(digits)
  if (!isInteger(port, 1, 65_535)) return undefined
  if (isIpv4(ipv4)) return { address: ipv4, port }
  return isCanonicalIpv6(ipv6) ? { address: ipv6, port } : undefined
}

/** Returns the address part of an `endpointText` string. */
export function hostOf(text: string): string {
  return text.slice(0, text.lastIndexOf(':')).replace(/^\[(.*)\]$/u, '$1')
}

export type AdvertisedAddresses = Pick<MemberRecord, 'gossipAddress' | 'gossipIpv6' | 'gossipPort'>

/**
 * Returns the endpoint at which to dial a member, or undefined if its record has no address that is usable from this
 * host.
 * @param own this node's advertised addresses
 */
export function endpointOf(
  { gossipAddress, gossipIpv6, gossipPort: port }: AdvertisedAddresses,
  own: AdvertisedAddresses,
): Endpoint | undefined {
  const address = [gossipAddress, gossipIpv6].find((host) => host !== undefined && isDialableHost(host, own))
  return address === undefined ? undefined : { address, port }
}

/** Whether this node has the address family of a peer's address, and the address is safe to dial. */
export function isDialableHost(address: string, own: AdvertisedAddresses): boolean {
  if (!address.includes(':')) return isDialable(address, own.gossipAddress)
  return own.gossipIpv6 !== undefined && isGlobal(address)
}

/**
 * Whether a peer's advertised IPv4 address is safe to dial. Loopback and link-local addresses (RFC 1122, 3927) may
 * point to a service on this host or at its cloud provider, so they are accepted only if this node's address is in the
 * same range.
 */
export function isDialable(address: string, own: string): boolean {
  const [first, second] = address.split('.').map(Number) as [number, number]
  // IPv6-only hosts use a placeholder address from 0.0.0.0/8.
  if (own.startsWith('0.')) return false
  if (first === 127) return own.startsWith('127.')
  if (first === 169 && second === 254) return own.startsWith('169.254.')
  // Excludes 0.0.0.0/8 (this host), 224.0.0.0/4 (multicast) and 255.255.255.255 (broadcast).
  return first !== 0 && (first < 224 || first >= 240) && address !== '255.255.255.255'
}

/** Whether an IPv6 address is in 2000::/3 or fc00::/7. */
function isGlobal(ipv6: string): boolean {
  return /^(?:[23][\da-f]{3}|f[cd][\da-f]{2}):/u.test(ipv6)
}
