/**
 * Port probes that this host sends to itself, as if from outside, to check whether clients can reach a server. The
 * server application does not see them. A TCP probe is a SYN that the kernel answers, followed by a RST. A UDP probe is
 * an empty datagram with TTL 1, which causes an ICMP "time exceeded" if it would be forwarded to a container.
 *
 *     tcp  SYN ─▶  SYN-ACK: open          RST: closed
 *     udp      ─▶  time exceeded: open    port unreachable: closed    no reply: a local socket, or a firewall drop
 */
import { PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import { IPV6_DESTINATION, IPV6_HEADER_BYTES, IPV6_SOURCE, TCP_ACK, TCP_RST, TCP_SYN, type IpView } from './ip-view.ts'

const IP_BYTES = 20
const TCP_BYTES = 20
const UDP_BYTES = 8
const TTL = 64
const WINDOW = 1_024
const ICMP_BYTES = 8
export const PORT_PROBE_BYTES_MAX = IPV6_HEADER_BYTES + TCP_BYTES
const UNREACHABLE = 3
const PORT_UNREACHABLE = 3
const TIME_EXCEEDED = 11

export interface PortProbe {
  /** Protocol number: 6 or 17. */
  protocol: number
  source: number
  sourcePort: number
  destination: number
  port: number
}

/** Writes a port probe. @returns its length */
export function writePortProbe(bytes: Uint8Array, portProbe: PortProbe): number {
  return write(bytes, portProbe, TCP_SYN, 0)
}

/** Writes a TCP port probe over IPv6, with 16-byte addresses. @returns its length */
export function writeIpv6PortProbe(
  bytes: Uint8Array,
  portProbe: { source: Uint8Array; sourcePort: number; destination: Uint8Array; port: number },
): number {
  bytes.fill(0, 0, PORT_PROBE_BYTES_MAX)
  bytes[0] = 0x60
  put16(bytes, 4, TCP_BYTES)
  bytes[6] = PROTOCOL_TCP
  bytes[7] = TTL
  bytes.set(portProbe.source, IPV6_SOURCE)
  bytes.set(portProbe.destination, IPV6_DESTINATION)
  writeTcp(bytes, IPV6_HEADER_BYTES, portProbe, TCP_SYN, 0)
  const sum = addWords(pseudoHeaderSum(bytes, 0, PROTOCOL_TCP, TCP_BYTES), bytes, IPV6_HEADER_BYTES, TCP_BYTES)
  put16(bytes, IPV6_HEADER_BYTES + 16, ~fold(sum) & 0xffff)
  return PORT_PROBE_BYTES_MAX
}

/** Writes the RST that aborts the probe's handshake after a SYN-ACK. @returns its length */
export function writePortProbeReset(bytes: Uint8Array, portProbe: PortProbe, sequence: number): number {
  return write(bytes, portProbe, TCP_RST, sequence)
}

function write(bytes: Uint8Array, portProbe: PortProbe, flags: number, sequence: number): number {
  const { protocol, source, destination } = portProbe
  const isTcp = protocol === PROTOCOL_TCP
  const payload = isTcp ? TCP_BYTES : UDP_BYTES
  bytes.fill(0, 0, IP_BYTES + payload)
  bytes[0] = 0x45
  put16(bytes, 2, IP_BYTES + payload)
  bytes[6] = 0x40
  bytes[8] = isTcp ? TTL : 1
  bytes[9] = protocol
  put32(bytes, 12, source)
  put32(bytes, 16, destination)
  setIpv4Checksum(bytes, 0, IP_BYTES)
  if (isTcp) writeTcp(bytes, IP_BYTES, portProbe, flags, sequence)
  else {
    writePorts(bytes, IP_BYTES, portProbe)
    put16(bytes, IP_BYTES + 4, UDP_BYTES)
  }
  const sum = addWords(pseudoHeaderSum(bytes, 0, protocol, payload), bytes, IP_BYTES, payload)
  put16(bytes, IP_BYTES + (isTcp ? 16 : 6), ~fold(sum) & 0xffff || 0xffff)
  return IP_BYTES + payload
}

type Ports = Pick<PortProbe, 'sourcePort' | 'port'>

function writeTcp(bytes: Uint8Array, at: number, ports: Ports, flags: number, sequence: number): void {
  writePorts(bytes, at, ports)
  put32(bytes, at + 4, sequence)
  bytes[at + 12] = (TCP_BYTES / 4) << 4
  bytes[at + 13] = flags
  put16(bytes, at + 14, WINDOW)
}

function writePorts(bytes: Uint8Array, at: number, { sourcePort, port }: Ports): void {
  put16(bytes, at, sourcePort)
  put16(bytes, at + 2, port)
}

/**
 * Parses a packet received at the probe's source address.
 * @returns the probe's source port and the result; undefined if the packet is inconclusive
 */
export function readPortProbeReply(
  bytes: Uint8Array,
  view: IpView,
): { sourcePort: number; found: 'open' | 'closed' } | undefined {
  if (view.protocol === PROTOCOL_TCP) {
    if ((view.flags & TCP_RST) !== 0) return { sourcePort: view.destinationPort, found: 'closed' }
    const isSynAck = (view.flags & (TCP_SYN | TCP_ACK)) === (TCP_SYN | TCP_ACK)
    return isSynAck ? { sourcePort: view.destinationPort, found: 'open' } : undefined
  }
  if (view.protocol === PROTOCOL_UDP) return { sourcePort: view.destinationPort, found: 'open' }
  const icmp = view.offset + view.headerBytes
  const quote = icmp + ICMP_BYTES
  const end = view.offset + view.totalBytes
  if (view.protocol !== PROTOCOL_ICMP || quote + IP_BYTES > end) return undefined
  const transport = quote + (bytes[quote]! & 15) * 4
  // Ignore ICMP errors about TCP probes, because only a firewall sends them.
  if (bytes[quote + 9] !== PROTOCOL_UDP || u32(bytes, quote + 12) !== view.destination) return undefined
  if (transport + UDP_BYTES > end) return undefined
  const sourcePort = u16(bytes, transport)
  if (bytes[icmp] === TIME_EXCEEDED) return { sourcePort, found: 'open' }
  const isClosed = bytes[icmp] === UNREACHABLE && bytes[icmp + 1] === PORT_UNREACHABLE
  return isClosed ? { sourcePort, found: 'closed' } : undefined
}
