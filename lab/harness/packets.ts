/**
 * Builds packets from readable fields for tests and benchmarks. Checksums are valid unless the caller corrupts them.
 *
 * After `useFamily(6)`, the same fields produce IPv6 packets, so one set of tests covers both families. Addresses are
 * still written in IPv4 notation and are mapped into 2001:db8::/96. 250.x.y.z, the alias address of 10.x.y.z, is mapped
 * into a001:db8::/96. IPv4 fields that the IPv6 header lacks become extension headers.
 */
import { put16, put32 } from '../../system/ip/bytes.ts'
import { fold, addWords, pseudoHeaderSum, setIpv4Checksum } from '../../datapath/packet/checksum.ts'
import { IpView } from '../../datapath/packet/ip-view.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6 } from '../../system/ip/protocols.ts'

let family: 4 | 6 = 4

export function useFamily(other: 4 | 6): void {
  family = other
}

export function familyInUse(): 4 | 6 {
  return family
}

/** Bytes of the IPv6 address that an IPv4 address stands for. */
export function ipv6Of(address: string): Uint8Array {
  const bytes = new Uint8Array(16)
  const value = parseIpv4(address)
  const isInner = value >>> 24 === 250
  put32(bytes, 0, isInner ? 0xa001_0db8 : 0x2001_0db8)
  put32(bytes, 12, isInner ? value & 0x0fff_ffff : value)
  return bytes
}

export interface IpFields {
  source?: string
  destination?: string
  protocol?: number
  ttl?: number
  tos?: number
  id?: number
  dontFragment?: boolean
  moreFragments?: boolean
  /** Offset in bytes. */
  fragmentOffset?: number
  /** Options, padded to a multiple of 4 by the caller. */
  options?: Uint8Array
}

export interface TcpFields extends IpFields {
  sourcePort?: number
  destinationPort?: number
  sequence?: number
  acknowledgement?: number
  /** Flags as letters of S, A, F, R, P, U, E, C. */
  flags?: string
  payload?: Uint8Array
  tcpOptions?: Uint8Array
}

const FLAGS: Record<string, number> = { F: 1, S: 2, R: 4, P: 8, A: 16, U: 32, E: 64, C: 128 }

export function ipPacket(fields: IpFields, payload: Uint8Array): Uint8Array {
  return family === 6 ? ipv6Packet(fields, payload) : ipv4Packet(fields, payload)
}

function ipv6Packet(fields: IpFields, payload: Uint8Array): Uint8Array {
  const { id, moreFragments = false, fragmentOffset = 0, options = new Uint8Array(0) } = fields
  const isFragment = moreFragments || fragmentOffset > 0
  const optionsBytes = options.length === 0 ? 0 : Math.ceil((options.length + 2) / 8) * 8
  const headerBytes = 40 + optionsBytes + (isFragment ? 8 : 0)
  const out = new Uint8Array(headerBytes + payload.length)
  const protocol = fields.protocol === PROTOCOL_ICMP ? PROTOCOL_ICMPV6 : (fields.protocol ?? 6)
  out[0] = 0x60 | ((fields.tos ?? 0) >> 4)
  out[1] = (fields.tos ?? 0) << 4
  put16(out, 4, out.length - 40)
  out[6] = optionsBytes > 0 ? 60 : isFragment ? 44 : protocol
  out[7] = fields.ttl ?? 64
  out.set(ipv6Of(fields.source ?? '10.9.0.9'), 8)
  out.set(ipv6Of(fields.destination ?? '10.1.0.101'), 24)
  if (optionsBytes > 0) {
    out[40] = isFragment ? 44 : protocol
    out[41] = optionsBytes / 8 - 1
    out.set(options, 42)
  }
  if (isFragment) {
    const at = 40 + optionsBytes
    out[at] = protocol
    put16(out, at + 2, fragmentOffset | (moreFragments ? 1 : 0))
    put32(out, at + 4, id ?? 0x1234)
  }
  out.set(payload, headerBytes)
  return out
}

/** Length of the headers in front of what IP carries. */
function headerBytesOf(packet: Uint8Array): number {
  const view = new IpView()
  view.parse(packet, 0, packet.length)
  return packet[0]! >> 4 === 6 ? view.headerBytes : (packet[0]! & 15) * 4
}

function ipv4Packet(fields: IpFields, payload: Uint8Array): Uint8Array {
  const options = fields.options ?? new Uint8Array(0)
  const headerBytes = 20 + options.length
  const out = new Uint8Array(headerBytes + payload.length)
  out[0] = 0x40 | (headerBytes / 4)
  out[1] = fields.tos ?? 0
  put16(out, 2, out.length)
  put16(out, 4, fields.id ?? 0x1234)
  const fragment = ((fields.dontFragment ?? true) ? 0x4000 : 0) | (fields.moreFragments === true ? 0x2000 : 0)
  put16(out, 6, fragment | ((fields.fragmentOffset ?? 0) >> 3))
  out[8] = fields.ttl ?? 64
  out[9] = fields.protocol ?? 6
  put32(out, 12, parseIpv4(fields.source ?? '10.9.0.9'))
  put32(out, 16, parseIpv4(fields.destination ?? '10.1.0.101'))
  out.set(options, 20)
  setIpv4Checksum(out, 0, headerBytes)
  out.set(payload, headerBytes)
  return out
}

export function tcpPacket(fields: TcpFields = {}): Uint8Array {
  const payload = fields.payload ?? new Uint8Array(0)
  const options = fields.tcpOptions ?? new Uint8Array(0)
  const segment = new Uint8Array(20 + options.length + payload.length)
  put16(segment, 0, fields.sourcePort ?? 40_000)
  put16(segment, 2, fields.destinationPort ?? 80)
  put32(segment, 4, fields.sequence ?? 1_000)
  put32(segment, 8, fields.acknowledgement ?? 0)
  segment[12] = (5 + options.length / 4) << 4
  segment[13] = (fields.flags ?? 'S').split('').reduce((bits, letter) => bits | FLAGS[letter]!, 0)
  put16(segment, 14, 64_240)
  segment.set(options, 20)
  segment.set(payload, 20 + options.length)
  const packet = ipPacket({ ...fields, protocol: 6 }, segment)
  fixTcpChecksum(packet)
  return packet
}

export interface UdpFields extends IpFields {
  sourcePort?: number
  destinationPort?: number
  payload?: Uint8Array
  /** Length to write instead of the real one. */
  length?: number
  /** Checksum to write instead of the right one; 0 means none. */
  checksum?: number
}

export function udpPacket(fields: UdpFields = {}): Uint8Array {
  const payload = fields.payload ?? new Uint8Array(0)
  const datagram = new Uint8Array(8 + payload.length)
  put16(datagram, 0, fields.sourcePort ?? 40_000)
  put16(datagram, 2, fields.destinationPort ?? 53)
  put16(datagram, 4, fields.length ?? datagram.length)
  datagram.set(payload, 8)
  const packet = ipPacket({ ...fields, protocol: 17 }, datagram)
  const headerBytes = headerBytesOf(packet)
  const length = Math.min(fields.length ?? datagram.length, datagram.length)
  const sum = ~fold(addWords(pseudoHeaderSum(packet, 0, 17, length), packet, headerBytes, length)) & 0xffff
  put16(packet, headerBytes + 6, fields.checksum ?? (sum === 0 ? 0xffff : sum))
  return packet
}

/** Recomputes the TCP checksum after a change. */
export function fixTcpChecksum(packet: Uint8Array): void {
  const headerBytes = headerBytesOf(packet)
  const bytes = packet.length - headerBytes
  put16(packet, headerBytes + 16, 0)
  const sum = addWords(pseudoHeaderSum(packet, 0, 6, bytes), packet, headerBytes, bytes)
  put16(packet, headerBytes + 16, ~fold(sum) & 0xffff)
}

/** IPIP packet: the inner packet behind a valid outer header, which is IPv4 in any case. */
export function ipipPacket(fields: IpFields, inner: Uint8Array): Uint8Array {
  const protocol = inner[0]! >> 4 === 6 ? 41 : 4
  return ipv4Packet({ source: '10.1.0.2', destination: '10.1.0.1', ...fields, protocol }, inner)
}

/** Types of ICMPv6 errors by those of ICMP; "too big" has a type of its own. */
const ICMPV6_TYPES: Readonly<Record<number, number>> = { 3: 1, 11: 3, 12: 4 }

/** ICMP error that quotes a packet; its type and code are given as those of IPv4. */
export function icmpError(fields: IpFields, type: number, code: number, quoted: Uint8Array): Uint8Array {
  const message = new Uint8Array(8 + quoted.length)
  const isTooBig = type === 3 && code === 4
  message[0] = family === 4 ? type : isTooBig ? 2 : (ICMPV6_TYPES[type] ?? 128)
  message[1] = family === 6 && isTooBig ? 0 : code
  message.set(quoted, 8)
  if (family === 4) put16(message, 2, ~fold(addWords(0, message, 0, message.length)) & 0xffff)
  const packet = ipPacket({ ...fields, protocol: 1 }, message)
  if (family === 6) {
    const sum = addWords(pseudoHeaderSum(packet, 0, PROTOCOL_ICMPV6, message.length), message, 0, message.length)
    put16(packet, packet.length - message.length + 2, ~fold(sum) & 0xffff)
  }
  return packet
}

/** Bytes with a recognisable pattern. */
export function pattern(length: number): Uint8Array {
  return Uint8Array.from({ length }, (_, i) => (i * 7 + (i >> 8)) & 255)
}

/** A copy with one byte changed. */
export function withByte(packet: Uint8Array, offset: number, value: number): Uint8Array {
  const copy = packet.slice()
  copy[offset] = value
  return copy
}
