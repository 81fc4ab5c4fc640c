/**
 * Matches for base chains, which every packet of the host passes. `nft_do_chain` (net/netfilter/nf_tables_core.c)
 * evaluates only three expressions inline: an aligned header load of up to 4 bytes, a 4-byte mask and a comparison.
 * Everything else is a function call, including `meta`, set lookups, verdicts and the protocol test that `tcp flags`
 * implies. An ordinary packet therefore costs least if it fails a few inline matches and gets the chain's policy.
 *
 * These matches select a superset. The chain to which they lead must repeat the exact test.
 */
import { ALIAS_RANGE, isAliasAddress } from '../../system/ip/alias-address.ts'

type FamilyName = 'ip' | 'ip6'

/** Above this number of values, one set lookup replaces the rule for each value. */
const INLINE_RULES_MAX = 4

/** The TCP flags are in the fourth word of the transport header. */
export const MAY_BE_SYN = '@th,96,32 & 0x20000 != 0'
const MAY_BE_RST = '@th,96,32 & 0x40000 != 0'

/** Returns alternatives that match all RSTs and ICMP errors. */
export function mayBeRejection(family: FamilyName): string[] {
  return [MAY_BE_RST, family === 'ip' ? 'ip protocol icmp' : 'ip6 nexthdr != tcp ip6 nexthdr != udp']
}

/** Returns alternatives that match all packets to the addresses, which are the elements of `set`. */
export function mayBeToAddress(family: FamilyName, addresses: readonly string[], set: string): string[] {
  if (family === 'ip6') return [`ip6 daddr ${set}`]
  return anyOf('ip daddr', [...new Set(addresses.map((one) => (isAliasAddress(one) ? ALIAS_RANGE : one)))], set)
}

/** Returns alternatives that match all packets to the ports or port ranges, which are the elements of `set`. */
export function mayBeToPort(ports: readonly string[], set: string, field = 'dport'): string[] {
  return anyOf(`th ${field}`, ports, set)
}

function anyOf(field: string, values: readonly string[], set: string): string[] {
  return (values.length > INLINE_RULES_MAX ? [set] : values).map((value) => `${field} ${value}`)
}

/** Name patterns of the TUN devices through which the daemon probes its own servers. */
export const PROBE_INTERFACES = ['dprcheck*', 'probe-dpr*']
