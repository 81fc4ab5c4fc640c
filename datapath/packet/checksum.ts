/** The Internet checksum (RFC 1071) and the pseudo-header sums of TCP (RFC 9293, 3.1). */
import { put16, u16 } from '../../system/ip/bytes.ts'

/**
 * Adds `length` bytes to a running sum of 16-bit words. The sum cannot overflow: 64 KB of data adds less than 2^31.
 * @param sum initial sum, below 2^31
 */
export function addWords(sum: number, bytes: Uint8Array, offset: number, length: number): number {
  const even = offset + (length & ~1)
  let i = offset
  for (; i + 8 <= even; i += 8) {
    sum +=
      ((bytes[i]! << 8) | bytes[i + 1]!) +
      ((bytes[i + 2]! << 8) | bytes[i + 3]!) +
      ((bytes[i + 4]! << 8) | bytes[i + 5]!) +
      ((bytes[i + 6]! << 8) | bytes[i + 7]!)
  }
  for (; i < even; i += 2) sum += (bytes[i]! << 8) | bytes[i + 1]!
  if (length & 1) sum += bytes[even]! << 8
  return sum
}

/** Folds a sum to 16 bits; its complement is the checksum. */
export function fold(sum: number): number {
  let folded = sum
  while (folded > 0xffff) folded = (folded & 0xffff) + Math.floor(folded / 0x10000)
  return folded
}

/** Sum of the pseudo-header of a packet (RFC 9293, 3.1; RFC 8200, 8.1) whose payload has `length` bytes. */
export function pseudoHeaderSum(bytes: Uint8Array, ipOffset: number, protocol: number, length: number): number {
  if (isIpv6Packet(bytes, ipOffset)) return addWords(protocol + length, bytes, ipOffset + 8, 32)
  return (
    u16(bytes, ipOffset + 12) +
    u16(bytes, ipOffset + 14) +
    u16(bytes, ipOffset + 16) +
    u16(bytes, ipOffset + 18) +
    protocol +
    length
  )
}

/** Whether the header's version field is 6. */
export function isIpv6Packet(bytes: Uint8Array, ipOffset: number): boolean {
  return bytes[ipOffset]! >> 4 === 6
}

/** Whether an IPv4 header checksum is valid. */
export function ipv4HeaderValid(bytes: Uint8Array, ipOffset: number, headerBytes: number): boolean {
  return fold(addWords(0, bytes, ipOffset, headerBytes)) === 0xffff
}

/** Computes and stores an IPv4 header's checksum. */
export function setIpv4Checksum(bytes: Uint8Array, ipOffset: number, headerBytes: number): void {
  put16(bytes, ipOffset + 10, 0)
  put16(bytes, ipOffset + 10, ~fold(addWords(0, bytes, ipOffset, headerBytes)) & 0xffff)
}

/**
 * Whether the TCP or UDP checksum of an unfragmented packet is valid. In IPv4, a UDP checksum of 0 means no checksum.
 */
export function transportValid(
  bytes: Uint8Array,
  ipOffset: number,
  headerBytes: number,
  protocol: number,
  length: number,
): boolean {
  const start = ipOffset + headerBytes
  if (protocol === 17 && u16(bytes, start + 6) === 0) return !isIpv6Packet(bytes, ipOffset)
  return fold(addWords(pseudoHeaderSum(bytes, ipOffset, protocol, length), bytes, start, length)) === 0xffff
}

/**
 * Updates a checksum incrementally after one 16-bit word has changed (RFC 1624, equation 3).
 * @returns the new checksum
 */
export function adjustChecksum(checksum: number, oldWord: number, newWord: number): number {
  return ~fold((~checksum & 0xffff) + (~oldWord & 0xffff) + newWord) & 0xffff
}

/** Decrements the TTL, or hop limit, in place. It must be above 0. */
export function decrementTtl(bytes: Uint8Array, ipOffset: number): void {
  setTtl(bytes, ipOffset, bytes[ipOffset + (isIpv6Packet(bytes, ipOffset) ? 7 : 8)]! - 1)
}

/** Sets the IPv4 TTL and updates the header checksum, or sets the IPv6 hop limit. */
export function setTtl(bytes: Uint8Array, ipOffset: number, ttl: number): void {
  if (isIpv6Packet(bytes, ipOffset)) {
    bytes[ipOffset + 7] = ttl
    return
  }
  const before = u16(bytes, ipOffset + 8)
  const after = (ttl << 8) | (before & 0xff)
  put16(bytes, ipOffset + 8, after)
  put16(bytes, ipOffset + 10, adjustChecksum(u16(bytes, ipOffset + 10), before, after))
}
