/**
 * Rewrites a packet's addresses in place, with incremental checksum updates (RFC 1624, equation 3). In NAT mode, the
 * entry node replaces the VIP with the backend node's IP, and the backend node restores it (Bestavros et al. 1998,
 * section 3; this supports one VIP). In node-IP mode, the node IP is replaced with its alias address in tunnels, and
 * restored in replies.
 *
 *   IPv4 header checksum         covers the address: updated
 *   TCP, UDP, full checksum      the pseudo-header covers the address: updated; UDP 0 (no checksum) is kept (RFC 768)
 *   TCP, UDP, partial checksum   holds the uncomplemented pseudo-header sum: updated without complementing
 *   ICMPv6                       like TCP with a full checksum
 *   ICMP, non-first fragments    no checksum covers the address: unchanged
 */
import { PROTOCOL_ICMPV6, PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { put16, put32, u16 } from '../../system/ip/bytes.ts'
import { addWords, fold } from './checksum.ts'
import { IPV6_DESTINATION, IPV6_SOURCE, type IpView } from './ip-view.ts'

const IDENTIFICATION = 4
const INSTEAD_OF_NONE = 0xffff
const CHECKSUM = 10
const SOURCE = 12
const DESTINATION = 16
const TCP_CHECKSUM = 16
const UDP_CHECKSUM = 6
const ICMP_CHECKSUM = 2
const ICMP_HEADER_BYTES = 8
const IPV6_BYTES = 16

/** An IPv4 or IPv6 address in the snapshot's format. */
interface Address {
  /** IPv4 address as an unsigned number. */
  address: number
  ipv6?: Uint8Array
}

/**
 * Rewrites the packet's destination address. The view's fields are not updated.
 * @param address IPv4 address as an unsigned number
 * @param partial whether the L4 checksum is partial (NEEDS_CSUM)
 */
export function replaceDestination(bytes: Uint8Array, view: IpView, address: number, partial: boolean): void {
  adjustTransport(bytes, view, replaceInHeader(bytes, view.offset, DESTINATION, address), partial)
}

/** Rewrites the source or destination address of an IPv4 or IPv6 packet. */
export function replaceAddress(
  bytes: Uint8Array,
  view: IpView,
  end: 'source' | 'destination',
  address: Address,
  partial: boolean,
): void {
  adjustTransport(bytes, view, replaceEnd(bytes, view.offset, end, address), partial)
}

/**
 * Rewrites an address in the IP header quoted by an ICMP error. For IPv4, the ICMP checksum needs no update, because
 * the change to the quoted header's own checksum cancels out the address change. The quoted L4 checksum is left
 * unchanged, because a truncated packet cannot be verified anyway.
 */
export function replaceQuoted(bytes: Uint8Array, view: IpView, end: 'source' | 'destination', address: Address): void {
  if (view.fragmentOffset > 0) return
  const icmp = view.offset + view.headerBytes
  const change = replaceEnd(bytes, icmp + ICMP_HEADER_BYTES, end, address)
  if (!view.isIpv6) return
  put16(bytes, icmp + ICMP_CHECKSUM, adjusted(u16(bytes, icmp + ICMP_CHECKSUM), change))
}

/** Rewrites the source address of an ICMP packet. The ICMP checksum does not cover it. */
export function replaceIcmpSource(bytes: Uint8Array, view: IpView, address: number): void {
  replaceInHeader(bytes, view.offset, SOURCE, address)
}

/**
 * Sets a nonzero IP ID on a fragment or fragmentable packet whose ID is 0. A raw socket replaces ID 0 with a different
 * value in each packet (raw(7)), which would break reassembly.
 */
export function keepIdentification(bytes: Uint8Array, view: IpView): void {
  const isWhole = view.dontFragment && !view.moreFragments && view.fragmentOffset === 0
  if (isWhole || view.id !== 0) return
  const ip = view.offset
  put16(bytes, ip + IDENTIFICATION, INSTEAD_OF_NONE)
  put16(bytes, ip + CHECKSUM, adjusted(u16(bytes, ip + CHECKSUM), INSTEAD_OF_NONE))
}

function adjustTransport(bytes: Uint8Array, view: IpView, change: number, partial: boolean): void {
  if (view.fragmentOffset > 0) return
  const transport = view.offset + view.headerBytes
  if (view.protocol === PROTOCOL_TCP) {
    put16(bytes, transport + TCP_CHECKSUM, transportAdjusted(bytes, transport + TCP_CHECKSUM, change, partial))
  } else if (view.protocol === PROTOCOL_UDP) {
    const at = transport + UDP_CHECKSUM
    if (!partial && u16(bytes, at) === 0) return
    put16(bytes, at, transportAdjusted(bytes, at, change, partial) || 0xffff)
  } else if (view.protocol === PROTOCOL_ICMPV6) {
    put16(bytes, transport + ICMP_CHECKSUM, transportAdjusted(bytes, transport + ICMP_CHECKSUM, change, partial))
  }
}

/**
 * Rewrites an address in the IP header at offset `ip`.
 * @returns the checksum delta: the sum of the new 16-bit words and the complements of the old ones
 */
function replaceEnd(bytes: Uint8Array, ip: number, end: 'source' | 'destination', { address, ipv6 }: Address): number {
  const isSource = end === 'source'
  if (ipv6 === undefined) return replaceInHeader(bytes, ip, isSource ? SOURCE : DESTINATION, address)
  const at = ip + (isSource ? IPV6_SOURCE : IPV6_DESTINATION)
  const before = addWords(0, bytes, at, IPV6_BYTES)
  bytes.set(ipv6, at)
  return addWords((IPV6_BYTES / 2) * 0xffff - before, bytes, at, IPV6_BYTES)
}

/** Rewrites an IPv4 address in the header at offset `ip`. @returns the checksum delta, like `replaceEnd` */
function replaceInHeader(bytes: Uint8Array, ip: number, field: number, address: number): number {
  const before = u16(bytes, ip + field) + u16(bytes, ip + field + 2)
  const change = (address >>> 16) + (address & 0xffff) + 2 * 0xffff - before
  put32(bytes, ip + field, address)
  put16(bytes, ip + CHECKSUM, adjusted(u16(bytes, ip + CHECKSUM), change))
  return change
}

function transportAdjusted(bytes: Uint8Array, at: number, change: number, partial: boolean): number {
  const checksum = u16(bytes, at)
  return partial ? fold(checksum + change) : adjusted(checksum, change)
}

function adjusted(checksum: number, change: number): number {
  return ~fold((~checksum & 0xffff) + change) & 0xffff
}
