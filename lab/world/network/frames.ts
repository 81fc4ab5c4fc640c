/** Builds and reads the world's Ethernet frames: IPv4 without options or fragments, with TCP, UDP or ICMP. */
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { put16, put32, u16, u32 } from '../../../system/ip/bytes.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'

/** Offsets in a frame. */
export const IP_AT = 14
export const TTL_AT = 22
export const PROTOCOL_AT = 23
export const SOURCE_AT = 26
export const DESTINATION_AT = 30
export const L4_AT = 34

const ETHERTYPE_IPV4 = 0x0800
const IP_BYTES = 20
const TCP_BYTES = 20
export const UDP_BYTES = 8
export const NO_DATA = new Uint8Array(0)
const CHECKSUM_AT: Readonly<Record<number, number>> = { [PROTOCOL_ICMP]: 2, [PROTOCOL_TCP]: 16, [PROTOCOL_UDP]: 6 }

/** The two ends of a flow, as one of them sees it. */
export interface Tuple {
  local: number
  localPort: number
  remote: number
  remotePort: number
}

export interface Segment {
  flags: number
  sequence: number
  ack: number
  data: Uint8Array
}

export function isIpv4(frame: Uint8Array): boolean {
  return u16(frame, 12) === ETHERTYPE_IPV4
}

/** Returns a zeroed frame. It shares a buffer with others, because allocating one per frame is slow. */
function emptyFrame(packetBytes: number): Uint8Array {
  const { buffer, byteOffset, length } = Buffer.allocUnsafe(IP_AT + packetBytes)
  const frame = new Uint8Array(buffer, byteOffset, length).fill(0)
  put16(frame, 12, ETHERTYPE_IPV4)
  return frame
}

/** Copies an IP packet into a frame without MAC addresses. */
export function framed(packet: Uint8Array): Uint8Array {
  const frame = emptyFrame(packet.length)
  frame.set(packet, IP_AT)
  return frame
}

function ipFrame(protocol: number, source: number, destination: number, payloadBytes: number): Uint8Array {
  const frame = emptyFrame(IP_BYTES + payloadBytes)
  frame[IP_AT] = 0x45
  put16(frame, IP_AT + 2, IP_BYTES + payloadBytes)
  frame[IP_AT + 6] = 0x40
  frame[TTL_AT] = 64
  frame[PROTOCOL_AT] = protocol
  put32(frame, SOURCE_AT, source)
  put32(frame, DESTINATION_AT, destination)
  return frame
}

function portsFrame(protocol: number, tuple: Tuple, headerBytes: number, data: Uint8Array): Uint8Array {
  const frame = ipFrame(protocol, tuple.local, tuple.remote, headerBytes + data.length)
  put16(frame, L4_AT, tuple.localPort)
  put16(frame, L4_AT + 2, tuple.remotePort)
  frame.set(data, L4_AT + headerBytes)
  return frame
}

export function withChecksums(frame: Uint8Array): Uint8Array {
  setIpv4Checksum(frame, IP_AT, IP_BYTES)
  const protocol = frame[PROTOCOL_AT]!
  const at = CHECKSUM_AT[protocol]
  if (at === undefined) return frame
  const bytes = frame.length - L4_AT
  const pseudo = protocol === PROTOCOL_ICMP ? 0 : pseudoHeaderSum(frame, IP_AT, protocol, bytes)
  put16(frame, L4_AT + at, 0)
  put16(frame, L4_AT + at, ~fold(addWords(pseudo, frame, L4_AT, bytes)) & 0xffff)
  return frame
}

export function tcpFrame(tuple: Tuple, { flags, sequence, ack, data }: Segment): Uint8Array {
  const frame = portsFrame(PROTOCOL_TCP, tuple, TCP_BYTES, data)
  put32(frame, L4_AT + 4, sequence)
  put32(frame, L4_AT + 8, ack)
  frame[L4_AT + 12] = (TCP_BYTES / 4) << 4
  frame[L4_AT + 13] = flags
  put16(frame, L4_AT + 14, 0xffff)
  return withChecksums(frame)
}

export function udpFrame(tuple: Tuple, data: Uint8Array): Uint8Array {
  const frame = portsFrame(PROTOCOL_UDP, tuple, UDP_BYTES, data)
  put16(frame, L4_AT + 4, UDP_BYTES + data.length)
  return withChecksums(frame)
}

export function icmpFrame(source: number, destination: number, type: number): Uint8Array {
  const frame = ipFrame(PROTOCOL_ICMP, source, destination, 8)
  frame[L4_AT] = type
  return withChecksums(frame)
}

/** Returns the ends of a TCP or UDP frame, as its receiver sees them. */
export function tupleOf(frame: Uint8Array): Tuple {
  return {
    local: u32(frame, DESTINATION_AT),
    localPort: u16(frame, L4_AT + 2),
    remote: u32(frame, SOURCE_AT),
    remotePort: u16(frame, L4_AT),
  }
}

export function segmentOf(frame: Uint8Array): Segment {
  const [dataAt, end] = [L4_AT + (frame[L4_AT + 12]! >> 4) * 4, IP_AT + u16(frame, IP_AT + 2)]
  const data = dataAt < end ? frame.subarray(dataAt, end) : NO_DATA
  return { flags: frame[L4_AT + 13]!, sequence: u32(frame, L4_AT + 4), ack: u32(frame, L4_AT + 8), data }
}

/** Whether a frame is a TCP or UDP packet from or to a port. */
export function hasPort(frame: Uint8Array, port: number): boolean {
  const hasPorts = isIpv4(frame) && (frame[PROTOCOL_AT] === PROTOCOL_TCP || frame[PROTOCOL_AT] === PROTOCOL_UDP)
  return hasPorts && (u16(frame, L4_AT) === port || u16(frame, L4_AT + 2) === port)
}

/** Describes a frame in one line, like tcpdump. */
export function describeFrame(frame: Uint8Array): string {
  if (!isIpv4(frame)) {
    const [sender, target] = [formatIpv4(u32(frame, 28)), formatIpv4(u32(frame, 38))]
    return frame[21] === 1 ? `ARP who has ${target}, tell ${sender}` : `ARP reply from ${sender}`
  }
  const protocol = frame[PROTOCOL_AT]
  if (protocol === 4) return `IPIP ${describeFrame(framed(frame.subarray(L4_AT)))}`
  const { local, localPort, remote, remotePort } = tupleOf(frame)
  const ends = `${formatIpv4(remote)}:${remotePort} > ${formatIpv4(local)}:${localPort}`
  if (protocol === PROTOCOL_UDP) return `UDP ${ends}`
  if (protocol !== PROTOCOL_TCP) return `protocol ${protocol} ${formatIpv4(remote)} > ${formatIpv4(local)}`
  const { flags, sequence, ack, data } = segmentOf(frame)
  const letters = ['F', 'S', 'R', 'P', '.'].filter((_, bit) => flags & (1 << bit)).join('')
  return `TCP ${ends} [${letters}] seq ${sequence} ack ${ack} length ${data.length}`
}
