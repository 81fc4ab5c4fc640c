/**
 * Handles packets that exceed the tunnel MTU. A GSO packet is split into TCP segments in software. A packet without DF
 * is fragmented (RFC 791, 3.2). For a packet with DF, or an IPv6 packet, the sender gets an ICMP error with the MTU
 * (RFC 1191, section 4; RFC 4443, 3.2).
 */
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6, PROTOCOL_TCP, IPV6_MTU_MIN } from '../../system/ip/protocols.ts'
import { put16, put32, u32 } from '../../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import {
  FRAGMENT,
  FRAGMENT_HEADER_BYTES,
  IPV6_DESTINATION,
  IPV6_HEADER_BYTES,
  IPV6_SOURCE,
  type IpView,
  TCP_FIN,
} from './ip-view.ts'

const TCP_PSH = 0x08
const TCP_CWR = 0x80
const ICMP_HEADER_BYTES = 8
const IPV4_HEADER_BYTES = 20
/** Maximum size of an ICMP error, including the quoted packet (RFC 1812, 4.3.2.3). */
const ICMP_BYTES_MAX = 576
const ICMP_TTL = 64
const PACKET_TOO_BIG = 2
export const TOO_BIG_HEADER_BYTES = IPV6_HEADER_BYTES + ICMP_HEADER_BYTES

/** Number of TCP segments in a GSO packet. */
export function segmentCount(view: IpView, gsoBytes: number): number {
  return Math.max(1, Math.ceil(view.tcpPayloadBytes / gsoBytes))
}

/**
 * Writes the IP and TCP headers of one segment. The payload is not copied; it stays at `view.offset` + headers + index
 * × gsoBytes. The sequence number and IP ID advance with each segment. FIN and PSH are kept only on the last segment,
 * and CWR only on the first.
 * @returns number of header bytes written
 */
export function writeSegmentHeader(
  bytes: Uint8Array,
  view: IpView,
  gsoBytes: number,
  index: number,
  out: Uint8Array,
  at: number,
): number {
  const headerBytes = view.headerBytes + view.tcpHeaderBytes
  const payloadStart = index * gsoBytes
  const payloadBytes = Math.min(gsoBytes, view.tcpPayloadBytes - payloadStart)
  const last = payloadStart + payloadBytes >= view.tcpPayloadBytes
  out.set(bytes.subarray(view.offset, view.offset + headerBytes), at)
  if (view.isIpv6) put16(out, at + 4, headerBytes + payloadBytes - IPV6_HEADER_BYTES)
  else {
    put16(out, at + 2, headerBytes + payloadBytes)
    put16(out, at + 4, (view.id + index) & 0xffff)
    setIpv4Checksum(out, at, view.headerBytes)
  }
  const tcp = at + view.headerBytes
  put32(out, tcp + 4, (u32(bytes, view.offset + view.headerBytes + 4) + payloadStart) >>> 0)
  let flags = out[tcp + 13]!
  if (!last) flags &= ~(TCP_FIN | TCP_PSH)
  if (index > 0) flags &= ~TCP_CWR
  out[tcp + 13] = flags
  put16(out, tcp + 16, 0)
  const tcpBytes = view.tcpHeaderBytes + payloadBytes
  let sum = pseudoHeaderSum(out, at, PROTOCOL_TCP, tcpBytes)
  sum = addWords(sum, out, tcp, view.tcpHeaderBytes)
  sum = addWords(sum, bytes, view.offset + headerBytes + payloadStart, payloadBytes)
  put16(out, tcp + 16, ~fold(sum) & 0xffff)
  return headerBytes
}

/**
 * Completes a partial checksum in place. The checksum field must already hold the pseudo-header sum.
 * @param start offset in `bytes` at which summing starts
 * @param field offset of the checksum field
 * @param end offset after the packet's last byte
 */
export function completeChecksum(bytes: Uint8Array, start: number, field: number, end: number): void {
  const checksum = ~fold(addWords(0, bytes, start, end - start)) & 0xffff
  put16(bytes, field, checksum === 0 ? 0xffff : checksum)
}

/** Maximum payload per fragment, rounded down to a multiple of 8 bytes (RFC 791). */
export function fragmentPayloadBytes(view: IpView, mtu: number): number {
  return (mtu - view.headerBytes - (needsFragmentHeader(view) ? FRAGMENT_HEADER_BYTES : 0)) & ~7
}

function needsFragmentHeader({ isIpv6, headerBytes }: IpView): boolean {
  return isIpv6 && headerBytes === IPV6_HEADER_BYTES
}

/** quic-go, and thus Caddy and Traefik, never lowers its datagrams below this size, which includes the UDP header. */
export const QUIC_DATAGRAM_BYTES = 1_288

/**
 * Whether a tunnel splits a packet although its sender forbids that, because an ICMP error would not help. No IPv6 sender
 * goes below 1,280 bytes (RFC 8200, 5), and QUIC has a minimum in both families (RFC 9000, 14).
 * @param bytes size of the packet, or of its largest segment
 */
export function cannotShrink(view: IpView, bytes: number): boolean {
  if (bytes > (view.udpBytes > 0 ? view.headerBytes + QUIC_DATAGRAM_BYTES : IPV6_MTU_MIN)) return false
  return view.isIpv6 ? needsFragmentHeader(view) : view.udpBytes > 0 && !view.moreFragments
}

/**
 * Writes the IP header of one fragment. The payload is not copied. All options are repeated in every fragment: RFC 791
 * requires this for options with the copied bit, and receivers may ignore the others. An IPv6 packet must have no
 * extension header other than a fragment header.
 * @returns number of header bytes written
 */
export function writeFragmentHeader(
  bytes: Uint8Array,
  view: IpView,
  payloadBytesMax: number,
  index: number,
  out: Uint8Array,
  at: number,
): number {
  const whole = view.totalBytes - view.headerBytes
  const start = index * payloadBytesMax
  const payloadBytes = Math.min(payloadBytesMax, whole - start)
  const more = start + payloadBytes < whole || view.moreFragments
  out.set(bytes.subarray(view.offset, view.offset + view.headerBytes), at)
  if (view.isIpv6) {
    put16(out, at + 4, FRAGMENT_HEADER_BYTES + payloadBytes)
    if (needsFragmentHeader(view)) {
      out[at + 6] = FRAGMENT
      put16(out, at + IPV6_HEADER_BYTES, view.protocol << 8)
      put32(out, at + IPV6_HEADER_BYTES + 4, view.id)
    }
    put16(out, at + IPV6_HEADER_BYTES + 2, (view.fragmentOffset + start) | Number(more))
    return IPV6_HEADER_BYTES + FRAGMENT_HEADER_BYTES
  }
  if (view.dontFragment) put16(out, at + 4, view.id & 0xffff)
  put16(out, at + 2, view.headerBytes + payloadBytes)
  put16(out, at + 6, ((view.fragmentOffset + start) >>> 3) | (more ? 0x2000 : 0))
  setIpv4Checksum(out, at, view.headerBytes)
  return view.headerBytes
}

/**
 * Writes an ICMP "fragmentation needed and DF set" error (type 3, code 4) to the packet's source, quoting the packet.
 * @param mtu MTU to report, in bytes
 * @param from source address of the error
 * @returns length of the ICMP packet, including the IP header
 */
export function writeFragmentationNeeded(
  bytes: Uint8Array,
  view: IpView,
  mtu: number,
  from: number,
  out: Uint8Array,
  at: number,
): number {
  const quoted = Math.min(view.totalBytes, ICMP_BYTES_MAX - IPV4_HEADER_BYTES - ICMP_HEADER_BYTES)
  const total = IPV4_HEADER_BYTES + ICMP_HEADER_BYTES + quoted
  out.fill(0, at, at + IPV4_HEADER_BYTES + ICMP_HEADER_BYTES)
  out[at] = 0x45
  out[at + 1] = 0xc0 // precedence "internetwork control", RFC 1812, 4.3.2.5
  put16(out, at + 2, total)
  out[at + 8] = ICMP_TTL
  out[at + 9] = PROTOCOL_ICMP
  put32(out, at + 12, from)
  put32(out, at + 16, view.source)
  setIpv4Checksum(out, at, IPV4_HEADER_BYTES)
  const icmp = at + IPV4_HEADER_BYTES
  out[icmp] = 3
  out[icmp + 1] = 4
  put16(out, icmp + 6, mtu)
  out.set(bytes.subarray(view.offset, view.offset + quoted), icmp + ICMP_HEADER_BYTES)
  put16(out, icmp + 2, ~fold(addWords(0, out, icmp, ICMP_HEADER_BYTES + quoted)) & 0xffff)
  return total
}

/**
 * Writes the headers of an ICMPv6 "packet too big" error to the packet's source. The error is sent from the packet's
 * destination address, because this host may have no other IPv6 address. The caller appends the quoted packet.
 * @param mtu MTU to report, in bytes
 * @returns number of bytes to quote
 */
export function writePacketTooBig(bytes: Uint8Array, view: IpView, mtu: number, out: Uint8Array, at: number): number {
  const quoted = Math.min(view.totalBytes, IPV6_MTU_MIN - TOO_BIG_HEADER_BYTES)
  out.fill(0, at, at + TOO_BIG_HEADER_BYTES)
  out[at] = 0x60
  put16(out, at + 4, ICMP_HEADER_BYTES + quoted)
  out[at + 6] = PROTOCOL_ICMPV6
  out[at + 7] = ICMP_TTL
  const { offset } = view
  out.set(bytes.subarray(offset + IPV6_DESTINATION, offset + IPV6_DESTINATION + 16), at + IPV6_SOURCE)
  out.set(bytes.subarray(offset + IPV6_SOURCE, offset + IPV6_SOURCE + 16), at + IPV6_DESTINATION)
  const icmp = at + IPV6_HEADER_BYTES
  out[icmp] = PACKET_TOO_BIG
  put32(out, icmp + 4, mtu)
  const sum = addWords(
    pseudoHeaderSum(out, at, PROTOCOL_ICMPV6, ICMP_HEADER_BYTES + quoted),
    out,
    icmp,
    ICMP_HEADER_BYTES,
  )
  put16(out, icmp + 2, ~fold(addWords(sum, bytes, offset, quoted)) & 0xffff)
  return quoted
}
