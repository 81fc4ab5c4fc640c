/**
 * Parser for an IPv4 (RFC 791) or IPv6 (RFC 8200) packet and its TCP (RFC 9293) or UDP header. One object is reused for
 * every packet to avoid allocations. IPv4 addresses are stored as numbers; rules/packet.ts handles IPv6 addresses.
 *
 * The input is untrusted: every length is checked before use, and a malformed packet yields a drop reason.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { DROP } from '../counters.ts'
import { u16, u32 } from '../../system/ip/bytes.ts'
import { ipv4HeaderValid } from './checksum.ts'

export const TCP_FIN = 0x01
export const TCP_SYN = 0x02
export const TCP_RST = 0x04
export const TCP_ACK = 0x10

const IPV4_HEADER_BYTES_MIN = 20
const IPV4_BYTES_MAX = 65_535
export const IPV6_HEADER_BYTES = 40
/** Offsets of the addresses in an IPv6 header. */
export const IPV6_SOURCE = 8
export const IPV6_DESTINATION = 24
const TCP_HEADER_BYTES_MIN = 20
const UDP_HEADER_BYTES = 8

/** IPv6 extension headers (RFC 8200, 4; RFC 4302) that the parser skips, and their maximum number. */
const HOP_BY_HOP = 0
const ROUTING = 43
export const FRAGMENT_HEADER_BYTES = 8
export const FRAGMENT = 44
const AUTHENTICATION = 51
const DESTINATION_OPTIONS = 60
export const EXTENSIONS_MAX = 8

/**
 * Length of an extension header, given its protocol number and length byte; 0 if the protocol is not an extension
 * header.
 */
export function extensionBytes(protocol: number, length: number): number {
  if (protocol === HOP_BY_HOP || protocol === ROUTING || protocol === DESTINATION_OPTIONS) return (length + 1) * 8
  if (protocol === FRAGMENT) return 8
  return protocol === AUTHENTICATION ? (length + 2) * 4 : 0
}

export class IpView {
  isIpv6 = false
  /** Where the IP header starts in the buffer. */
  offset = 0
  /** Length of the IP header, with options or extension headers. */
  headerBytes = 0
  /** IP total length: header and payload. Excludes trailing bytes such as Ethernet padding. */
  totalBytes = 0
  /** IPv4 type of service, or IPv6 traffic class. */
  tos = 0
  id = 0
  /** Whether the packet must not be fragmented. For IPv6, true unless it is already a fragment. */
  dontFragment = false
  moreFragments = false
  /** Offset of this fragment, bytes. */
  fragmentOffset = 0
  /** IPv4 TTL, or IPv6 hop limit. */
  ttl = 0
  /** Upper-layer protocol, after any extension headers. */
  protocol = 0
  /** IPv4 addresses as numbers; 0 for IPv6. */
  source = 0
  destination = 0
  /** TCP or UDP ports; 0 for other protocols and non-first fragments. */
  sourcePort = 0
  destinationPort = 0
  /** This field and the next three are set only for TCP, and are 0 otherwise. */
  sequence = 0
  acknowledgement = 0
  flags = 0
  tcpHeaderBytes = 0
  /** Length of a UDP datagram, header and payload; 0 otherwise. */
  udpBytes = 0

  /**
   * Parses the packet at `offset`. `available` is the number of bytes received.
   * @returns 0 on success, or the counter index of the drop reason
   */
  parse(bytes: Uint8Array, offset: number, available: number): number {
    if (available < IPV4_HEADER_BYTES_MIN) return DROP['ip-truncated']
    const first = bytes[offset]!
    if (first >> 4 !== 4) return first >> 4 === 6 ? this.#parseIpv6(bytes, offset, available) : DROP['not-ipv4']
    const headerBytes = (first & 15) * 4
    if (headerBytes < IPV4_HEADER_BYTES_MIN || headerBytes > available) return DROP['ip-header-length']
    const totalBytes = u16(bytes, offset + 2)
    if (totalBytes < headerBytes || totalBytes > available) return DROP['ip-total-length']
    if (!ipv4HeaderValid(bytes, offset, headerBytes)) return DROP['ip-checksum']
    const fragment = u16(bytes, offset + 6)
    this.isIpv6 = false
    this.offset = offset
    this.headerBytes = headerBytes
    this.totalBytes = totalBytes
    this.tos = bytes[offset + 1]!
    this.id = u16(bytes, offset + 4)
    this.dontFragment = (fragment & 0x4000) !== 0
    this.moreFragments = (fragment & 0x2000) !== 0
    this.fragmentOffset = (fragment & 0x1fff) * 8
    this.ttl = bytes[offset + 8]!
    this.protocol = bytes[offset + 9]!
    this.source = u32(bytes, offset + 12)
    this.destination = u32(bytes, offset + 16)
    return this.#parseTransport(bytes)
  }

  #parseIpv6(bytes: Uint8Array, offset: number, available: number): number {
    if (available < IPV6_HEADER_BYTES) return DROP['ip-truncated']
    // Jumbograms (RFC 2675), whose payload length field is 0, need no handling because they exceed the MTU of every
    // supported link.
    const totalBytes = IPV6_HEADER_BYTES + u16(bytes, offset + 4)
    if (totalBytes > available) return DROP['ip-total-length']
    this.isIpv6 = true
    this.offset = offset
    this.totalBytes = totalBytes
    this.tos = (u16(bytes, offset) >>> 4) & 0xff
    this.id = 0
    this.moreFragments = false
    this.fragmentOffset = 0
    this.ttl = bytes[offset + 7]!
    this.source = 0
    this.destination = 0
    let protocol = bytes[offset + 6]!
    let headerBytes = IPV6_HEADER_BYTES
    for (let i = 0; i < EXTENSIONS_MAX && this.fragmentOffset === 0; i++) {
      const at = offset + headerBytes
      const bytesHere = extensionBytes(protocol, bytes[at + 1] ?? 0)
      if (bytesHere === 0) break
      if (headerBytes + bytesHere > totalBytes) return DROP['ip-header-length']
      if (protocol === FRAGMENT) {
        const fragment = u16(bytes, at + 2)
        this.moreFragments = (fragment & 1) !== 0
        this.fragmentOffset = fragment & 0xfff8
        this.id = u32(bytes, at + 4)
      }
      protocol = bytes[at]!
      headerBytes += bytesHere
    }
    // Allow an IPv6 packet that is already a fragment to be split further. Routers never do this, but the sender does
    // not notice it. Otherwise the tunnel would drop fragments that fit the direct path, and the datagram would be
    // lost.
    const isFragment = this.moreFragments || this.fragmentOffset > 0
    this.dontFragment = !isFragment || headerBytes !== IPV6_HEADER_BYTES + FRAGMENT_HEADER_BYTES
    this.protocol = protocol
    this.headerBytes = headerBytes
    return this.#parseTransport(bytes)
  }

  #parseTransport(bytes: Uint8Array): number {
    const { offset, headerBytes, totalBytes } = this
    this.sourcePort = 0
    this.destinationPort = 0
    this.sequence = 0
    this.acknowledgement = 0
    this.flags = 0
    this.tcpHeaderBytes = 0
    this.udpBytes = 0
    if (this.fragmentOffset > 0) {
      if (this.fragmentOffset + totalBytes - headerBytes > IPV4_BYTES_MAX) return DROP['fragment-length']
      // A fragment that would overlay the TCP flags is an attack on filters (RFC 1858, section 4).
      return this.protocol === PROTOCOL_TCP && this.fragmentOffset < TCP_HEADER_BYTES_MIN ? DROP['fragment-overlap'] : 0
    }
    if (this.protocol === PROTOCOL_TCP) return this.#parseTcp(bytes, offset + headerBytes, totalBytes - headerBytes)
    if (this.protocol === PROTOCOL_UDP) return this.#parseUdp(bytes, offset + headerBytes, totalBytes - headerBytes)
    return 0
  }

  /** Parses a UDP header. Source port 0 and trailing padding are valid (RFC 768). */
  #parseUdp(bytes: Uint8Array, at: number, available: number): number {
    if (available < UDP_HEADER_BYTES) return DROP['udp-truncated']
    const udpBytes = u16(bytes, at + 4)
    // The length field covers the whole datagram, so it may exceed the size of a first fragment.
    if (udpBytes < UDP_HEADER_BYTES || (udpBytes > available && !this.moreFragments)) return DROP['udp-length']
    this.sourcePort = u16(bytes, at)
    this.destinationPort = u16(bytes, at + 2)
    this.udpBytes = udpBytes
    return 0
  }

  #parseTcp(bytes: Uint8Array, at: number, available: number): number {
    // The first fragment must contain the whole TCP header (RFC 3128).
    if (available < TCP_HEADER_BYTES_MIN) return this.moreFragments ? DROP['fragment-tiny'] : DROP['tcp-truncated']
    const tcpHeaderBytes = (bytes[at + 12]! >> 4) * 4
    if (tcpHeaderBytes < TCP_HEADER_BYTES_MIN || tcpHeaderBytes > available) {
      return this.moreFragments ? DROP['fragment-tiny'] : DROP['tcp-header-length']
    }
    const flags = bytes[at + 13]!
    const kind = flags & (TCP_SYN | TCP_FIN | TCP_RST)
    // Allow at most one of SYN, FIN and RST, and require ACK unless SYN or RST is set. Only port scanners send other
    // combinations.
    if ((kind & (kind - 1)) !== 0 || (flags & (TCP_SYN | TCP_RST | TCP_ACK)) === 0) return DROP['tcp-flags']
    // Drop fragmented SYNs and RSTs. Legitimate ones are never fragmented, and their checksum cannot be verified before
    // they open or close a flow.
    if (this.moreFragments && (flags & (TCP_SYN | TCP_RST)) !== 0) return DROP['fragment-flags']
    this.sourcePort = u16(bytes, at)
    this.destinationPort = u16(bytes, at + 2)
    this.sequence = u32(bytes, at + 4)
    this.acknowledgement = u32(bytes, at + 8)
    this.flags = flags
    this.tcpHeaderBytes = tcpHeaderBytes
    return 0
  }

  /**
   * Fills the view from packet metadata instead of bytes, as an unfragmented TCP or UDP packet. `ports` is in the flow
   * table's format.
   */
  assume(
    isIpv6: boolean,
    protocol: number,
    packet: {
      client: number
      vip: number
      ports: number
      flags: number
      sequence: number
      acknowledgement: number
      payloadBytes: number
    },
  ): void {
    this.isIpv6 = isIpv6
    this.headerBytes = isIpv6 ? IPV6_HEADER_BYTES : IPV4_HEADER_BYTES_MIN
    const isTcp = protocol === PROTOCOL_TCP
    this.tcpHeaderBytes = isTcp ? TCP_HEADER_BYTES_MIN : 0
    this.udpBytes = isTcp ? 0 : UDP_HEADER_BYTES + packet.payloadBytes
    this.totalBytes = this.headerBytes + (isTcp ? TCP_HEADER_BYTES_MIN : UDP_HEADER_BYTES) + packet.payloadBytes
    this.moreFragments = false
    this.fragmentOffset = 0
    this.protocol = protocol
    this.source = packet.client
    this.destination = packet.vip
    this.sourcePort = packet.ports >>> 16
    this.destinationPort = packet.ports & 0xffff
    this.flags = packet.flags
    this.sequence = packet.sequence
    this.acknowledgement = packet.acknowledgement
  }

  /** TCP payload length. */
  get tcpPayloadBytes(): number {
    return this.totalBytes - this.headerBytes - this.tcpHeaderBytes
  }
}
