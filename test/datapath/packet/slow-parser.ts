/**
 * A simple, slow reference parser written directly from RFC 791, 768 and 9293, using their field names. The fast parser
 * (datapath/packet/ip-view.ts) must agree with it on every packet.
 */
import { DROP, type DropReason } from '../../../datapath/counters.ts'

export interface SlowPacket {
  headerBytes: number
  totalBytes: number
  tos: number
  id: number
  dontFragment: boolean
  moreFragments: boolean
  fragmentOffset: number
  ttl: number
  protocol: number
  source: number
  destination: number
  sourcePort: number
  destinationPort: number
  sequence: number
  acknowledgement: number
  flags: number
  tcpHeaderBytes: number
  udpBytes: number
}

/** Sum of all 16-bit words in one's complement, the last byte padded (RFC 1071). */
export function slowSum(bytes: Uint8Array): number {
  let sum = 0
  for (let i = 0; i < bytes.length; i += 2) {
    sum += bytes[i]! * 256 + (bytes[i + 1] ?? 0)
    if (sum > 0xffff) sum -= 0xffff
  }
  return sum
}

/** Whether a TCP, UDP or ICMP checksum is right. */
export function slowTransportValid(packet: Uint8Array): boolean {
  if (packet[0]! >= 0x60) return slowIpv6TransportValid(packet)
  const headerBytes = (packet[0]! & 15) * 4
  const protocol = packet[9]!
  let segment = packet.subarray(headerBytes, packet[2]! * 256 + packet[3]!)
  if (protocol === 1) return slowSum(segment) === 0xffff
  if (protocol === 17) {
    if (segment[6] === 0 && segment[7] === 0) return true
    segment = segment.subarray(0, segment[4]! * 256 + segment[5]!)
  }
  const pseudo = [...packet.subarray(12, 20), 0, protocol, segment.length >> 8, segment.length & 255]
  return slowSum(Uint8Array.from([...pseudo, ...segment])) === 0xffff
}

function slowIpv6TransportValid(packet: Uint8Array): boolean {
  const { headerBytes, protocol, totalBytes } = slowParse(packet) as SlowPacket
  let segment = packet.subarray(headerBytes, totalBytes)
  if (protocol === 17) {
    if (segment[6] === 0 && segment[7] === 0) return false
    segment = segment.subarray(0, segment[4]! * 256 + segment[5]!)
  }
  const pseudo = [...packet.subarray(8, 40), 0, 0, segment.length >> 8, segment.length & 255, 0, 0, 0, protocol]
  return slowSum(Uint8Array.from([...pseudo, ...segment])) === 0xffff
}

/** Parses an IPv6 packet, in words as in RFC 8200 and 4302. @returns the packet, without addresses, or why it is dropped */
function slowIpv6(bytes: Uint8Array): SlowPacket | number {
  if (bytes.length < 40) return DROP['ip-truncated']
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  const totalBytes = 40 + view.getUint16(4)
  if (bytes.length < totalBytes) return DROP['ip-total-length']
  let next = view.getUint8(6)
  let at = 40
  let fragment: { offset: number; more: boolean; id: number } | undefined
  for (let headers = 0; headers < 8 && (fragment?.offset ?? 0) === 0; headers++) {
    if (![0, 43, 44, 51, 60].includes(next)) break
    const length = at + 1 < bytes.length ? view.getUint8(at + 1) : 0
    const size = next === 44 ? 8 : next === 51 ? (length + 2) * 4 : (length + 1) * 8
    if (at + size > totalBytes) return DROP['ip-header-length']
    if (next === 44) {
      const word = view.getUint16(at + 2)
      fragment = { offset: Math.floor(word / 8) * 8, more: word % 2 === 1, id: view.getUint32(at + 4) }
    }
    next = view.getUint8(at)
    at += size
  }
  return slowTransport(bytes, {
    headerBytes: at,
    totalBytes,
    tos: Math.floor(view.getUint16(0) / 16) % 256,
    id: fragment?.id ?? 0,
    dontFragment: true,
    moreFragments: fragment?.more ?? false,
    fragmentOffset: fragment?.offset ?? 0,
    ttl: view.getUint8(7),
    protocol: next,
    source: 0,
    destination: 0,
    ...NO_TRANSPORT,
  })
}

const NO_TRANSPORT = {
  sourcePort: 0,
  destinationPort: 0,
  sequence: 0,
  acknowledgement: 0,
  flags: 0,
  tcpHeaderBytes: 0,
  udpBytes: 0,
}

/** Parses any IP packet. @returns the packet, or why it is dropped */
export function slowParse(bytes: Uint8Array): SlowPacket | number {
  const no = (reason: DropReason): number => DROP[reason]
  if (bytes.length < 20) return no('ip-truncated')
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  if (Math.floor(view.getUint8(0) / 16) === 6) return slowIpv6(bytes)
  if (Math.floor(view.getUint8(0) / 16) !== 4) return no('not-ipv4')
  const headerBytes = (view.getUint8(0) % 16) * 4
  if (headerBytes < 20 || bytes.length < headerBytes) return no('ip-header-length')
  const totalBytes = view.getUint16(2)
  if (totalBytes < headerBytes || bytes.length < totalBytes) return no('ip-total-length')
  if (slowSum(bytes.subarray(0, headerBytes)) !== 0xffff) return no('ip-checksum')
  const word = view.getUint16(6)
  const packet: SlowPacket = {
    headerBytes,
    totalBytes,
    tos: view.getUint8(1),
    id: view.getUint16(4),
    dontFragment: Math.floor(word / 0x4000) % 2 === 1,
    moreFragments: Math.floor(word / 0x2000) % 2 === 1,
    fragmentOffset: (word % 0x2000) * 8,
    ttl: view.getUint8(8),
    protocol: view.getUint8(9),
    source: view.getUint32(12),
    destination: view.getUint32(16),
    ...NO_TRANSPORT,
  }
  return slowTransport(bytes, packet)
}

function slowTransport(bytes: Uint8Array, packet: SlowPacket): SlowPacket | number {
  const { headerBytes, totalBytes } = packet
  const payload = new DataView(bytes.buffer, bytes.byteOffset + headerBytes, totalBytes - headerBytes)
  if (packet.fragmentOffset > 0) {
    if (packet.fragmentOffset + payload.byteLength > 65_535) return DROP['fragment-length']
    return packet.protocol === 6 && packet.fragmentOffset < 20 ? DROP['fragment-overlap'] : packet
  }
  if (packet.protocol === 6) return slowTcp(packet, payload)
  return packet.protocol === 17 ? slowUdp(packet, payload) : packet
}

function slowUdp(packet: SlowPacket, payload: DataView): SlowPacket | number {
  if (payload.byteLength < 8) return DROP['udp-truncated']
  const udpBytes = payload.getUint16(4)
  if (udpBytes < 8) return DROP['udp-length']
  if (!packet.moreFragments && udpBytes > payload.byteLength) return DROP['udp-length']
  return { ...packet, sourcePort: payload.getUint16(0), destinationPort: payload.getUint16(2), udpBytes }
}

function slowTcp(packet: SlowPacket, payload: DataView): SlowPacket | number {
  if (payload.byteLength < 20) return DROP[packet.moreFragments ? 'fragment-tiny' : 'tcp-truncated']
  const tcpHeaderBytes = Math.floor(payload.getUint8(12) / 16) * 4
  if (tcpHeaderBytes < 20 || tcpHeaderBytes > payload.byteLength) {
    return DROP[packet.moreFragments ? 'fragment-tiny' : 'tcp-header-length']
  }
  const flags = payload.getUint8(13)
  const [fin, syn, rst, ack] = [0, 1, 2, 4].map((bit) => Math.floor(flags / 2 ** bit) % 2 === 1)
  if ([fin, syn, rst].filter(Boolean).length > 1 || (!syn && !rst && !ack)) return DROP['tcp-flags']
  if (packet.moreFragments && (syn || rst)) return DROP['fragment-flags']
  return {
    ...packet,
    sourcePort: payload.getUint16(0),
    destinationPort: payload.getUint16(2),
    sequence: payload.getUint32(4),
    acknowledgement: payload.getUint32(8),
    flags,
    tcpHeaderBytes,
  }
}
