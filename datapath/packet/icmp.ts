/**
 * ICMP (RFC 792) and ICMPv6 (RFC 4443) handling: errors about client flows (`IcmpQuote`), errors about this host's
 * tunnel packets (`readTooBig`), and host liveness checks (`writeEcho`, `readIcmpLiveness`). "Fragmentation needed"
 * errors for clients are built in segment.ts.
 */
import {
  PROTOCOL_ICMP,
  PROTOCOL_IPIP,
  PROTOCOL_IPV6,
  PROTOCOL_PROBE,
  PROTOCOL_TCP,
  PROTOCOL_UDP,
} from '../../system/ip/protocols.ts'
import { u16, u32, put16 } from '../../system/ip/bytes.ts'
import { EXTENSIONS_MAX, extensionBytes, FRAGMENT, IPV6_HEADER_BYTES, type IpView } from './ip-view.ts'
import { fold, addWords } from './checksum.ts'
import { TEST_PROBE_ID } from './path-probe.ts'

/** Message types, and codes of "destination unreachable". */
const ECHO_REPLY = 0
const UNREACHABLE = 3
const ECHO_REQUEST = 8
const PROTOCOL_UNREACHABLE = 2
const PORT_UNREACHABLE = 3
const FRAGMENTATION_NEEDED = 4
/** ICMP error types: destination unreachable, source quench, time exceeded, parameter problem. */
const QUOTING_TYPES: ReadonlySet<number> = new Set([UNREACHABLE, 4, 11, 12])
const ICMP_HEADER_BYTES = 8
const IPV4_HEADER_BYTES_MIN = 20
const UDP_HEADER_BYTES = 8
/** Length of an echo request without payload. */
export const ECHO_BYTES = ICMP_HEADER_BYTES

/** Whether an ICMPv6 type is an error: unreachable, packet too big, time exceeded or parameter problem. */
function isIpv6Error(type: number): boolean {
  return type >= 1 && type <= 4
}

/**
 * Extracts the flow from the packet quoted in an ICMP error. Normally the quoted packet is a server's reply, from the
 * VIP to the client. If the ICMP error is itself a backend node's reply (`isReply`), it quotes the client's packet
 * instead. The quote may include only 8 bytes of TCP or UDP, which is enough for the ports. The object is reused for
 * every packet to avoid allocations.
 */
export class IcmpQuote {
  protocol = 0
  /** Client address. For IPv6, the caller sets it from the header at `at`. */
  client = 0
  clientPort = 0
  servicePort = 0

  /** Offset of the quoted IPv6 header. */
  at = 0

  /** Parses an ICMPv6 packet without checking its addresses. @returns whether it is an error that quotes TCP or UDP */
  readIpv6(bytes: Uint8Array, view: IpView, isReply = false): boolean {
    const icmp = view.offset + view.headerBytes
    const end = view.offset + view.totalBytes
    this.at = icmp + ICMP_HEADER_BYTES
    if (this.at + IPV6_HEADER_BYTES > end || !isIpv6Error(bytes[icmp]!)) return false
    if (bytes[this.at]! >> 4 !== 6) return false
    let protocol = bytes[this.at + 6]!
    let transport = this.at + IPV6_HEADER_BYTES
    for (let i = 0; i < EXTENSIONS_MAX && transport + 8 <= end; i++) {
      const bytesHere = extensionBytes(protocol, bytes[transport + 1]!)
      if (bytesHere === 0) break
      // A non-first fragment has no ports, so its flow is unknown.
      if (protocol === FRAGMENT && (u16(bytes, transport + 2) & 0xfff8) !== 0) return false
      protocol = bytes[transport]!
      transport += bytesHere
    }
    if (transport + 8 > end || (protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP)) return false
    this.#take(bytes, protocol, transport, isReply)
    return true
  }

  /**
   * Parses an ICMP packet (IPv4).
   * @returns whether it is an error that quotes a TCP or UDP packet from the service address `vip`, or to that
   * address if `isReply` is set
   */
  read(bytes: Uint8Array, view: IpView, vip: number, isReply = false): boolean {
    const icmp = view.offset + view.headerBytes
    const quote = icmp + ICMP_HEADER_BYTES
    const end = view.offset + view.totalBytes
    if (quote + IPV4_HEADER_BYTES_MIN > end || !QUOTING_TYPES.has(bytes[icmp]!)) return false
    const headerBytes = (bytes[quote]! & 15) * 4
    const transport = quote + headerBytes
    if (bytes[quote]! >> 4 !== 4 || headerBytes < IPV4_HEADER_BYTES_MIN || transport + 8 > end) return false
    const protocol = bytes[quote + 9]!
    if (protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP) return false
    if ((u16(bytes, quote + 6) & 0x1fff) !== 0) return false
    if (u32(bytes, quote + (isReply ? 16 : 12)) !== vip) return false
    this.client = u32(bytes, quote + (isReply ? 12 : 16))
    this.#take(bytes, protocol, transport, isReply)
    return true
  }

  /** Both ports in the flow table's format. */
  get ports(): number {
    return ((this.clientPort << 16) | this.servicePort) >>> 0
  }

  #take(bytes: Uint8Array, protocol: number, transport: number, isReply: boolean): void {
    this.protocol = protocol
    this.servicePort = u16(bytes, transport + (isReply ? 2 : 0))
    this.clientPort = u16(bytes, transport + (isReply ? 0 : 2))
  }
}

export interface TooBig {
  /** Destination of the dropped packet: a peer's node IP. */
  destination: number
  /** Next-hop MTU in bytes, minus the UDP header for a UDP tunnel. It is 0 if the router predates RFC 1191. */
  mtu: number
  /**
   * Destination port if the dropped packet was UDP. The packet belongs to a tunnel only if this is the peer's tunnel
   * port.
   */
  port?: number
}

/**
 * Parses an ICMP "fragmentation needed" error (RFC 1191) about one of this host's tunnel packets (IPIP or UDP) or NAT
 * mode path probes. The error quotes the outer IP header and eight more bytes.
 *
 *   IPv4 | type 3 | code 4 | checksum | 0 | MTU | quote: header, protocol 4, 41, 17 or 253, source = this node's IP | …
 *
 * @param bytes a complete IPv4 packet
 * @returns undefined for any other packet
 */
export function readTooBig(bytes: Uint8Array, nodeAddress: number): TooBig | undefined {
  if (bytes.length < IPV4_HEADER_BYTES_MIN || bytes[0]! >> 4 !== 4 || bytes[9] !== PROTOCOL_ICMP) return undefined
  const icmp = (bytes[0]! & 15) * 4
  const quote = icmp + ICMP_HEADER_BYTES
  // RFC 792 requires eight quoted bytes after the header, which are the start of the inner header.
  if (icmp < IPV4_HEADER_BYTES_MIN || bytes.length < quote + IPV4_HEADER_BYTES_MIN + 8) return undefined
  if (bytes[icmp] !== UNREACHABLE || bytes[icmp + 1] !== FRAGMENTATION_NEEDED) return undefined
  if (fold(addWords(0, bytes, icmp, bytes.length - icmp)) !== 0xffff) return undefined
  // Our packets have no IP options and are not fragments. Tunnel packets must contain an IP packet.
  if (bytes[quote] !== 0x45 || (u16(bytes, quote + 6) & 0x3fff) !== 0) return undefined
  const protocol = bytes[quote + 9]!
  const inner = bytes[quote + IPV4_HEADER_BYTES_MIN]! >> 4
  const isTunnel = (protocol === PROTOCOL_IPIP && inner === 4) || (protocol === PROTOCOL_IPV6 && inner === 6)
  const isUdp = protocol === PROTOCOL_UDP
  if (!isTunnel && !isUdp && protocol !== PROTOCOL_PROBE) return undefined
  if (u32(bytes, quote + 12) !== nodeAddress) return undefined
  // A test must not change the tunnel MTU. If another packet has this ID by chance, the next one causes an error too.
  if (u16(bytes, quote + 4) === TEST_PROBE_ID) return undefined
  const mtu = u16(bytes, icmp + 6)
  // If the packet would have fit the reported MTU, the error is forged.
  if (mtu >= u16(bytes, quote + 2)) return undefined
  const destination = u32(bytes, quote + 16)
  if (!isUdp) return { destination, mtu }
  return { destination, mtu: Math.max(0, mtu - UDP_HEADER_BYTES), port: u16(bytes, quote + IPV4_HEADER_BYTES_MIN + 2) }
}

/** Writes an echo request without payload. */
export function writeEcho(bytes: Uint8Array, at: number, id: number, sequence: number): void {
  bytes.fill(0, at, at + ECHO_BYTES)
  bytes[at] = ECHO_REQUEST
  put16(bytes, at + 4, id)
  put16(bytes, at + 6, sequence)
  put16(bytes, at + 2, ~fold(addWords(0, bytes, at, ECHO_BYTES)) & 0xffff)
}

export interface IcmpLiveness {
  /** IPv4 address of the responding host, as an unsigned number. */
  address: number
  sign: 'answers' | 'refuses'
}

/**
 * Checks whether a packet from a raw ICMP socket proves that a host is up.
 *
 *   echo reply with our ID            `answers`
 *   protocol or port unreachable      `refuses`: the host is up but rejects tunnel packets, so its daemon is down
 *   other errors                      no evidence, because routers send them
 *
 * @param id identifier of our echo requests
 */
export function readIcmpLiveness(packet: Uint8Array, id: number): IcmpLiveness | undefined {
  const headerBytes = ((packet[0] ?? 0) & 15) * 4
  if (headerBytes < IPV4_HEADER_BYTES_MIN || packet.length < headerBytes + ICMP_HEADER_BYTES) return undefined
  if (packet[0]! >> 4 !== 4 || packet[9] !== PROTOCOL_ICMP) return undefined
  const address = u32(packet, 12)
  const [type, code] = [packet[headerBytes]!, packet[headerBytes + 1]!]
  if (type === ECHO_REPLY && u16(packet, headerBytes + 4) === id) return { address, sign: 'answers' }
  const isHosts = code === PROTOCOL_UNREACHABLE || code === PORT_UNREACHABLE
  return type === UNREACHABLE && isHosts ? { address, sign: 'refuses' } : undefined
}
