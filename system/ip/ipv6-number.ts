/**
 * Maps IPv6 addresses to 32-bit numbers, so that tables and messages can use the same fields for both address families.
 * An IPv4 address is its own number. An IPv6 address is hashed into 224.0.0.0/4 (multicast), which no IPv4 client or
 * VIP can use. The hash is unkeyed, so all nodes and the eBPF programs compute the same number.
 *
 * Collisions are possible: on average one pair among 23,000 addresses. The TUN worker compares VIPs in full, while the
 * eBPF programs compare only the number. Clients are identified by number alone. If two colliding clients use the same
 * source port and service, they share a flow entry and go to the same backend node. This is harmless, because that
 * node's network stack sees the full addresses.
 */
import { u32 } from './bytes.ts'

/** First ten bits of link-local addresses, fe80::/10. */
const LINK_PREFIX = 0x3fa
const PREFIX = 0xe000_0000

/**
 * Hashes an IPv6 address to its number. Fast enough to run twice per packet, since the CPU mixes both halves in
 * parallel.
 */
export function ipv6Number(bytes: Uint8Array, at: number): number {
  const sum = Math.imul(mixedHalf(bytes, at), 0x85eb_ca6b) + mixedHalf(bytes, at + 8)
  return (PREFIX | ((sum >>> 0) >>> 4)) >>> 0
}

/** Hashes eight bytes using the MurmurHash3 constants (Appleby, 2011). */
function mixedHalf(bytes: Uint8Array, at: number): number {
  const first = Math.imul(u32(bytes, at), 0xcc9e_2d51)
  const both = Math.imul((first ^ (first >>> 15)) + u32(bytes, at + 4), 0x1b87_3593)
  return both ^ (both >>> 13)
}

/** Whether a number represents an IPv6 address. */
export function isIpv6Number(address: number): boolean {
  return address >>> 28 === 14
}

/**
 * Whether an IPv6 address is invalid as a client address (RFC 4291, 2.5): unspecified, loopback, IPv4-mapped, multicast
 * or link-local.
 */
export function isInvalidIpv6Client(bytes: Uint8Array, at: number): boolean {
  const first = u32(bytes, at)
  return first === 0 || first >>> 24 === 0xff || first >>> 22 === LINK_PREFIX
}
