/**
 * Packets to a client whose connection has nobody at its other end any more.
 *
 *   RST        no ACK, and as its sequence exactly what the client awaits next (RFC 9293, 3.5.2 and 3.10.7.4). Inside the
 *              window but not exact, the client asks back with an ACK (RFC 5961, 3.2), and the answer to that is exact
 *   question   where nobody knows what the client awaits: an empty segment with any sequence. Outside the window, as
 *              nearly every sequence is, it changes nothing, and the client's answer says what it awaits (RFC 9293,
 *              3.10.7.4: "an acknowledgment should be sent in reply")
 *   refusal    a RST that acknowledges a SYN, as from a closed port (RFC 9293, 3.10.7.1)
 */
import { put16, put32 } from './bytes.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import { IPV6_HEADER_BYTES, PROTOCOL_TCP, TCP_ACK, TCP_RST } from './ip-view.ts'

const IP_BYTES = 20
const TCP_BYTES = 20
export const RESET_BYTES = IP_BYTES + TCP_BYTES
export const IPV6_RESET_BYTES = IPV6_HEADER_BYTES + TCP_BYTES
const TTL = 64
const FLAGS = { reset: TCP_RST, question: TCP_ACK, refusal: TCP_RST | TCP_ACK } as const
export type ResetKind = keyof typeof FLAGS

/**
 * Writes a RST of IPv4, or a question.
 * @param ports of the flow: the client's in the upper half, the published one in the lower
 * @param sequence for a refusal, the acknowledgement number
 */
export function writeReset(
  bytes: Uint8Array,
  at: number,
  client: number,
  published: number,
  ports: number,
  sequence: number,
  kind: ResetKind = 'reset',
): void {
  bytes.fill(0, at, at + RESET_BYTES)
  bytes[at] = 0x45
  put16(bytes, at + 2, RESET_BYTES)
  // The packet is never fragmented, hence it has no id (RFC 6864, 4.1).
  bytes[at + 6] = 0x40
  bytes[at + 8] = TTL
  bytes[at + 9] = PROTOCOL_TCP
  put32(bytes, at + 12, published)
  put32(bytes, at + 16, client)
  setIpv4Checksum(bytes, at, IP_BYTES)
  writeSegment(bytes, at, IP_BYTES, ports, sequence, kind)
}

/** Writes a RST of IPv6, or a question, around the addresses, which are in their places. */
export function writeIpv6Reset(bytes: Uint8Array, at: number, ports: number, sequence: number, kind: ResetKind): void {
  bytes.fill(0, at, at + 8)
  bytes[at] = 0x60
  put16(bytes, at + 4, TCP_BYTES)
  bytes[at + 6] = PROTOCOL_TCP
  bytes[at + 7] = TTL
  bytes.fill(0, at + IPV6_HEADER_BYTES, at + IPV6_RESET_BYTES)
  writeSegment(bytes, at, IPV6_HEADER_BYTES, ports, sequence, kind)
}

function writeSegment(
  bytes: Uint8Array,
  at: number,
  ipBytes: number,
  ports: number,
  sequence: number,
  kind: ResetKind,
): void {
  const tcpAt = at + ipBytes
  put16(bytes, tcpAt, ports & 0xffff)
  put16(bytes, tcpAt + 2, ports >>> 16)
  put32(bytes, tcpAt + (kind === 'refusal' ? 8 : 4), sequence)
  bytes[tcpAt + 12] = (TCP_BYTES / 4) << 4
  // A segment without ACK would be dropped unseen.
  bytes[tcpAt + 13] = FLAGS[kind]
  const sum = addWords(pseudoHeaderSum(bytes, at, PROTOCOL_TCP, TCP_BYTES), bytes, tcpAt, TCP_BYTES)
  put16(bytes, tcpAt + 16, ~fold(sum) & 0xffff)
}
