/**
 * Placeholder IPv4 addresses for IPv6-only hosts. Gossip and tunnel headers identify nodes by IPv4 node IP, so an
 * IPv6-only host derives one from its IPv6 address, in the reserved range 0.0.0.0/8 (RFC 1122, 3.2.1.3): 2001:db8::7 →
 * 0.241.173.63. The placeholder appears only in IP headers inside WireGuard, never on the physical network.
 */
import { createHash } from 'node:crypto'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { MemberRecord } from '../../../gossip/types.ts'
import type { Config, ConfigFile } from './keys.ts'

/** @param ipv6 address in canonical form (RFC 5952) */
export function placeholderFor(ipv6: string): string {
  const [first, second, third] = createHash('sha256').update(ipv6).digest()
  // Keep the last byte nonzero, so that the result is never 0.0.0.0.
  return `0.${first}.${second}.${third! | 1}`
}

export function isPlaceholder(address: string): boolean {
  return address.startsWith('0.')
}

/** Converts a configuration to its internal form: an IPv6-only host gets a placeholder as `nodeAddress`. */
export function withPlaceholder(config: ConfigFile): ConfigFile {
  const { nodeAddress } = config
  return isIpv6Text(nodeAddress)
    ? { ...config, nodeAddress: placeholderFor(nodeAddress), nodeAddressIpv6: nodeAddress }
    : config
}

/** Converts a configuration back to the form that users write, without the placeholder address. */
export function withoutPlaceholder(config: ConfigFile): ConfigFile {
  const { nodeAddress, nodeAddressIpv6, ...others } = config
  return isPlaceholder(nodeAddress) ? { ...others, nodeAddress: nodeAddressIpv6! } : config
}

/** Returns this host's real node IP, never the placeholder. */
export function hostAddress({ nodeAddress, nodeAddressIpv6 }: Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>): string {
  return isPlaceholder(nodeAddress) ? nodeAddressIpv6! : nodeAddress
}

/** Returns a peer's real node IP instead of its placeholder, if known. */
export function memberAddress({
  gossipAddress,
  gossipIpv6,
}: Pick<MemberRecord, 'gossipAddress' | 'gossipIpv6'>): string {
  return isPlaceholder(gossipAddress) ? (gossipIpv6 ?? gossipAddress) : gossipAddress
}
