/**
 * IPIP encapsulation of IPv4 (RFC 2003) and IPv6 (RFC 4213) in IPv4, with ECN handling per RFC 6040.
 *
 *   before            [ inner IP header | payload ]
 *   after  [ outer IP | inner IP header | payload ]   outer: this node's IP → peer's node IP, protocol 4 or 41
 */
import { PROTOCOL_IPIP, PROTOCOL_IPV6 } from '../../system/ip/protocols.ts'
import { OUTER_HEADER_BYTES } from '../snapshot.ts'
import { put16, put32, u16 } from '../../system/ip/bytes.ts'
import { adjustChecksum, isIpv6Packet, setIpv4Checksum } from './checksum.ts'

/** TTL of the outer header. It is fixed, not copied from the inner header (RFC 2003, 3.1). */
const OUTER_TTL = 64
const ECN_MASK = 3
const ECN_ECT1 = 1
const ECN_CE = 3
const ECN_NOT_ECT = 0

/**
 * Writes an outer header in front of the inner packet. It copies TOS (DSCP: uniform model; ECN: RFC 6040 normal mode)
 * and DF (RFC 2003, 3.1).
 * @param at offset of the outer header; the inner packet starts 20 bytes later
 * @param innerBytes total length of the inner packet, at most 65,515
 */
export function writeOuterHeader(
  bytes: Uint8Array,
  at: number,
  innerBytes: number,
  tos: number,
  dontFragment: boolean,
  id: number,
  source: number,
  destination: number,
  isIpv6Inside = false,
): void {
  bytes[at] = 0x45
  bytes[at + 1] = tos
  put16(bytes, at + 2, innerBytes + OUTER_HEADER_BYTES)
  put16(bytes, at + 4, id)
  put16(bytes, at + 6, dontFragment ? 0x4000 : 0)
  bytes[at + 8] = OUTER_TTL
  bytes[at + 9] = isIpv6Inside ? PROTOCOL_IPV6 : PROTOCOL_IPIP
  put32(bytes, at + 12, source)
  put32(bytes, at + 16, destination)
  setIpv4Checksum(bytes, at, OUTER_HEADER_BYTES)
}

/**
 * Propagates ECN marks from the outer to the inner header (RFC 6040, figure 4). If the inner packet is ECN-capable, an
 * outer CE is copied to it, and an outer ECT(1) overrides an inner ECT(0).
 * @returns false if the packet must be dropped (outer CE, but the inner packet is not ECN-capable)
 */
export function propagateEcn(bytes: Uint8Array, outerTos: number, innerOffset: number): boolean {
  const outer = outerTos & ECN_MASK
  // The IPv6 traffic class spans two bytes.
  const shift = isIpv6Packet(bytes, innerOffset) ? 4 : 0
  const inner = (bytes[innerOffset + 1]! >> shift) & ECN_MASK
  if (inner === ECN_NOT_ECT) return outer !== ECN_CE
  if (outer === inner || inner === ECN_CE || (outer !== ECN_CE && outer !== ECN_ECT1)) return true
  const before = u16(bytes, innerOffset)
  bytes[innerOffset + 1] = (bytes[innerOffset + 1]! & ~(ECN_MASK << shift)) | (outer << shift)
  if (shift > 0) return true
  put16(bytes, innerOffset + 10, adjustChecksum(u16(bytes, innerOffset + 10), before, u16(bytes, innerOffset)))
  return true
}
