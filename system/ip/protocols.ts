/** IP protocol numbers, and other fixed numbers of the network stack. */

export const PROTOCOL_ICMP = 1
export const PROTOCOL_IPIP = 4
export const PROTOCOL_TCP = 6
export const PROTOCOL_UDP = 17
/** IPv6 in IPv4 (RFC 4213). */
export const PROTOCOL_IPV6 = 41
export const PROTOCOL_ICMPV6 = 58
/** Experimental IP protocol number (RFC 3692, 2.1), used for path probes; see datapath/packet/path-probe.ts. */
export const PROTOCOL_PROBE = 253

/** Minimum IPv6 link MTU (RFC 8200, 5), and the maximum size of an ICMPv6 error. */
export const IPV6_MTU_MIN = 1_280

/** The kernel gives `lo` this index in every network namespace. */
export const LOOPBACK_IFINDEX = 1
