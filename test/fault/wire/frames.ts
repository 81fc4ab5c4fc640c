/**
 * Parses the observer's capture: a libpcap stream with Linux cooked v2 headers (SLL2,
 * https://www.tcpdump.org/linktypes/LINKTYPE_LINUX_SLL2.html), which identify the interface, containing ARP (RFC 826)
 * and bare TCP RST packets. The parser is deliberately separate from those of the system under test.
 */
import { SocketAddress } from 'node:net'

/** An ARP frame that says where an address is: an answer, or unasked. */
export interface ArpSeen {
  type: 'arp'
  atMs: number
  ifindex: number
  /** MAC of the frame's sender, as the link saw it. */
  frameMac: string
  isReply: boolean
  senderMac: string
  sender: string
  targetMac: string
  target: string
}

export interface ResetSeen {
  type: 'reset'
  atMs: number
  ifindex: number
  frameMac: string
  from: string
  fromPort: number
  to: string
  toPort: number
}

export type Seen = ArpSeen | ResetSeen

const FILE_HEADER_BYTES = 24
const RECORD_HEADER_BYTES = 16
/** Magic number of a file with microseconds, written by a little-endian machine. */
const MAGIC = 0xa1b2c3d4
const LINKTYPE_LINUX_SLL2 = 276
const SLL2_BYTES = 20
const ETHERTYPE_IPV4 = 0x0800
const ETHERTYPE_IPV6 = 0x86dd
const ETHERTYPE_ARP = 0x0806
const PROTOCOL_TCP = 6
const FLAG_RST = 4

/** Reads a capture file as it grows, and returns the frames that are whole. */
export class CaptureReader {
  #rest: Buffer = Buffer.alloc(0)
  #started = false

  /** Takes the next bytes of the file. @throws Error if this is no such file */
  take(chunk: Buffer): Seen[] {
    let bytes = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk])
    if (!this.#started) {
      if (bytes.length < FILE_HEADER_BYTES) {
        this.#rest = bytes
        return []
      }
      const link = bytes.readUInt32LE(20) & 0xffff
      if (bytes.readUInt32LE(0) !== MAGIC || link !== LINKTYPE_LINUX_SLL2) throw new Error(`a capture of type ${link}`)
      this.#started = true
      bytes = bytes.subarray(FILE_HEADER_BYTES)
    }
    const seen: Seen[] = []
    while (bytes.length >= RECORD_HEADER_BYTES) {
      const length = bytes.readUInt32LE(8)
      if (bytes.length < RECORD_HEADER_BYTES + length) break
      const atMs = bytes.readUInt32LE(0) * 1_000 + bytes.readUInt32LE(4) / 1_000
      const one = readRecord(atMs, bytes.subarray(RECORD_HEADER_BYTES, RECORD_HEADER_BYTES + length))
      if (one !== undefined) seen.push(one)
      bytes = bytes.subarray(RECORD_HEADER_BYTES + length)
    }
    this.#rest = Buffer.from(bytes)
    return seen
  }
}

function readRecord(atMs: number, record: Buffer): Seen | undefined {
  if (record.length < SLL2_BYTES) return undefined
  const head = { atMs, ifindex: record.readUInt32BE(4), frameMac: mac(record, 12) }
  const body = record.subarray(SLL2_BYTES)
  const etherType = record.readUInt16BE(0)
  if (etherType === ETHERTYPE_ARP && body.length >= 28) {
    return {
      type: 'arp',
      ...head,
      isReply: body.readUInt16BE(6) === 2,
      senderMac: mac(body, 8),
      sender: ip(body, 14),
      targetMac: mac(body, 18),
      target: ip(body, 24),
    }
  }
  const isIpv6 = etherType === ETHERTYPE_IPV6
  if ((etherType !== ETHERTYPE_IPV4 && !isIpv6) || body[isIpv6 ? 6 : 9] !== PROTOCOL_TCP) return undefined
  const tcp = isIpv6 ? 40 : (body[0]! & 15) * 4
  if (body.length < tcp + 14 || (body[tcp + 13]! & FLAG_RST) === 0) return undefined
  return {
    type: 'reset',
    ...head,
    from: isIpv6 ? ipv6(body, 8) : ip(body, 12),
    fromPort: body.readUInt16BE(tcp),
    to: isIpv6 ? ipv6(body, 24) : ip(body, 16),
    toPort: body.readUInt16BE(tcp + 2),
  }
}

function mac(bytes: Buffer, at: number): string {
  return Array.from(bytes.subarray(at, at + 6), (byte) => byte.toString(16).padStart(2, '0')).join(':')
}

function ip(bytes: Buffer, at: number): string {
  return bytes.subarray(at, at + 4).join('.')
}

function ipv6(bytes: Buffer, at: number): string {
  const address = bytes.toString('hex', at, at + 16).replaceAll(/.{4}(?!$)/gu, '$&:')
  return new SocketAddress({ address, family: 'ipv6' }).address
}

/**
 * Frame of a question of the observer's own: "who has TARGET, tell 169.254.x.y", broadcast. The number of the round is the
 * sender's address, so that an answer says which question it answers, however late it is.
 */
export function question(askerMac: string, round: number, target: string): Buffer {
  const frame = Buffer.alloc(42)
  const from = Buffer.from(askerMac.replaceAll(':', ''), 'hex')
  frame.fill(0xff, 0, 6)
  from.copy(frame, 6)
  frame.writeUInt16BE(ETHERTYPE_ARP, 12)
  frame.writeUInt16BE(1, 14)
  frame.writeUInt16BE(ETHERTYPE_IPV4, 16)
  frame.writeUInt8(6, 18)
  frame.writeUInt8(4, 19)
  frame.writeUInt16BE(1, 20)
  from.copy(frame, 22)
  Buffer.from(roundAddress(round).split('.').map(Number)).copy(frame, 28)
  Buffer.from(target.split('.').map(Number)).copy(frame, 38)
  return frame
}

const ROUNDS = 65_000

export function roundAddress(round: number): string {
  const n = (round % ROUNDS) + 1
  return `169.254.${n >> 8}.${n & 255}`
}
