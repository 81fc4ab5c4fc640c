/**
 * Builds the TCP segments that close a client's connection when its backend is gone. There are four kinds:
 *
 *   `reset`      a RST without ACK, with exactly the sequence number that the client expects (RFC 9293, 3.5.2 and
 *                3.10.7.4). If the number is only within the window, the client sends a challenge ACK (RFC 5961, 3.2),
 *                which gives the exact number for the next RST.
 *   `question`   an ACK probe: an empty segment, used if the expected number is unknown or may be outdated. Its sequence
 *                number is almost always outside the window, so the client just replies with an ACK that reveals the
 *                expected number (RFC 9293, 3.10.7.4).
 *   `refusal`    a RST that acknowledges a SYN, as from a closed port (RFC 9293, 3.10.7.1).
 *   `challenge`  a SYN-ACK, which the client answers like a `question` (RFC 5961, 4.2).
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import { IPV6_HEADER_BYTES, TCP_ACK, TCP_RST, TCP_SYN } from './ip-view.ts'

const IP_BYTES = 20
const TCP_BYTES = 20
export const RESET_BYTES = IP_BYTES + TCP_BYTES
export const IPV6_RESET_BYTES = IPV6_HEADER_BYTES + TCP_BYTES
const TTL = 64
const FLAGS = { reset: TCP_RST, question: TCP_ACK, refusal: TCP_RST | TCP_ACK, challenge: TCP_SYN | TCP_ACK } as const
export type ResetKind = keyof typeof FLAGS

/**
 * Writes an IPv4 segment of the given kind.
 * @param ports client port in the upper 16 bits, service port in the lower 16 bits
 * @param sequence sequence number; for a `refusal`, the acknowledgment number
 * @param ack acknowledgment number of a `question`; for a `refusal`, the sequence number
 */
export function writeReset(
  bytes: Uint8Array,
  at: number,
  client: number,
  vip: number,
  ports: number,
  sequence: number,
  kind: ResetKind = 'reset',
  ack = 0,
  ttl = TTL,
): void {
  bytes.fill(0, at, at + RESET_BYTES)
  bytes[at] = 0x45
  put16(bytes, at + 2, RESET_BYTES)
  // DF is set, so the IP ID can stay 0 (RFC 6864, 4.1).
  bytes[at + 6] = 0x40
  bytes[at + 8] = ttl
  bytes[at + 9] = PROTOCOL_TCP
  put32(bytes, at + 12, vip)
  put32(bytes, at + 16, client)
  setIpv4Checksum(bytes, at, IP_BYTES)
  writeSegment(bytes, at, IP_BYTES, ports, sequence, kind, ack)
}

/** Writes an IPv6 segment of the given kind. The caller must already have written both addresses. */
export function writeIpv6Reset(
  bytes: Uint8Array,
  at: number,
  ports: number,
  sequence: number,
  kind: ResetKind,
  ack = 0,
  ttl = TTL,
): void {
  bytes.fill(0, at, at + 8)
  bytes[at] = 0x60
  put16(bytes, at + 4, TCP_BYTES)
  bytes[at + 6] = PROTOCOL_TCP
  bytes[at + 7] = ttl
  bytes.fill(0, at + IPV6_HEADER_BYTES, at + IPV6_RESET_BYTES)
  writeSegment(bytes, at, IPV6_HEADER_BYTES, ports, sequence, kind, ack)
}

function writeSegment(
  bytes: Uint8Array,
  at: number,
  ipBytes: number,
  ports: number,
  sequence: number,
  kind: ResetKind,
  ack: number,
): void {
  const tcpAt = at + ipBytes
  put16(bytes, tcpAt, ports & 0xffff)
  put16(bytes, tcpAt + 2, ports >>> 16)
  put32(bytes, tcpAt + (kind === 'refusal' ? 4 : 8), ack)
  put32(bytes, tcpAt + (kind === 'refusal' ? 8 : 4), sequence)
  bytes[tcpAt + 12] = (TCP_BYTES / 4) << 4
  // An ACK probe (`question`) needs the ACK flag, or the client would drop it silently.
  bytes[tcpAt + 13] = FLAGS[kind]
  const sum = addWords(pseudoHeaderSum(bytes, at, PROTOCOL_TCP, TCP_BYTES), bytes, tcpAt, TCP_BYTES)
  put16(bytes, tcpAt + 16, ~fold(sum) & 0xffff)
}
