/**
 * Builds the IPv4 and IPv6 probe packets that test the host firewall (delivery/prober.ts) or an address: a SYN, the
 * RST that aborts its handshake, or an empty UDP datagram.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import { IPV6_DESTINATION, IPV6_HEADER_BYTES, IPV6_SOURCE, TCP_RST, TCP_SYN } from './ip-view.ts'

const IPV4_HEADER_BYTES = 20
/** TCP header size including the MSS option. The option is included because firewalls may drop SYNs that lack it. */
const TCP_BYTES = 24
const UDP_BYTES = 8
const SEQUENCE = 0x4450_5200
export const FIRST_PACKET_BYTES_MAX = IPV6_HEADER_BYTES + TCP_BYTES

export interface FirstPacket {
  protocol: 'tcp' | 'udp'
  /** Addresses of 4 or 16 bytes. */
  source: Uint8Array
  destination: Uint8Array
  sourcePort: number
  port: number
  /** TCP: the RST that aborts the handshake, instead of the SYN. */
  isReset: boolean
}

/**
 * Writes the probe packet. By default a UDP probe has TTL 1, so it never reaches a server in a container; an ICMP "time
 * exceeded" shows that it would have been forwarded.
 * @returns the packet's length
 */
export function writeFirstPacket(
  bytes: Uint8Array,
  packet: FirstPacket,
  { tcpTtl = 64, udpTtl = 1, sequence = SEQUENCE, acknowledgement = 0 } = {},
): number {
  const isTcp = packet.protocol === 'tcp'
  const protocol = isTcp ? PROTOCOL_TCP : PROTOCOL_UDP
  const length = isTcp ? TCP_BYTES : UDP_BYTES
  bytes.fill(0, 0, FIRST_PACKET_BYTES_MAX)
  const at = writeIpHeader(bytes, packet, protocol, length, isTcp ? tcpTtl : udpTtl)
  put16(bytes, at, packet.sourcePort)
  put16(bytes, at + 2, packet.port)
  if (isTcp) {
    put32(bytes, at + 4, sequence + Number(packet.isReset))
    put32(bytes, at + 8, acknowledgement)
    bytes[at + 12] = (TCP_BYTES / 4) << 4
    bytes[at + 13] = packet.isReset ? TCP_RST : TCP_SYN
    put16(bytes, at + 14, 64_240)
    put32(bytes, at + 20, 0x0204_0000 + 1_220)
  } else put16(bytes, at + 4, UDP_BYTES)
  const sum = addWords(pseudoHeaderSum(bytes, 0, protocol, length), bytes, at, length)
  put16(bytes, at + (isTcp ? 16 : 6), ~fold(sum) & 0xffff || 0xffff)
  return at + length
}

/** @returns the header's length */
function writeIpHeader(
  bytes: Uint8Array,
  { source, destination }: FirstPacket,
  protocol: number,
  payloadBytes: number,
  ttl: number,
): number {
  if (source.length > 4) {
    bytes[0] = 0x60
    put16(bytes, 4, payloadBytes)
    bytes[6] = protocol
    bytes[7] = ttl
    bytes.set(source, IPV6_SOURCE)
    bytes.set(destination, IPV6_DESTINATION)
    return IPV6_HEADER_BYTES
  }
  bytes[0] = 0x45
  put16(bytes, 2, IPV4_HEADER_BYTES + payloadBytes)
  bytes[6] = 0x40
  bytes[8] = ttl
  bytes[9] = protocol
  bytes.set(source, 12)
  bytes.set(destination, 16)
  setIpv4Checksum(bytes, 0, IPV4_HEADER_BYTES)
  return IPV4_HEADER_BYTES
}
