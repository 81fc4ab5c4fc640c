/**
 * Builds QUIC client datagrams (RFC 9000, section 17) as the datapath sees them: cleartext headers and an opaque
 * payload.
 */
import { pattern } from './packets.ts'

export const QUIC_VERSION_1 = 1
export const QUIC_VERSION_2 = 0x6b33_43cf
/** Types of long headers, as version 1 numbers them; version 2 begins with 1. */
const LONG_TYPES = ['initial', '0-rtt', 'handshake'] as const
type LongType = (typeof LONG_TYPES)[number]

/** Connection id of that length; different seeds differ in the last byte only. */
export function idOf(seed: number, bytes = 20): Uint8Array {
  return Uint8Array.from({ length: bytes }, (_, i) => (i === bytes - 1 ? seed : 0xa0 + i))
}

/** A packet with a long header. @param bytes behind the header */
export function longPacket(type: LongType, id: Uint8Array, version = QUIC_VERSION_1, bytes = 100): Uint8Array {
  const number = LONG_TYPES.indexOf(type) + (version === QUIC_VERSION_2 ? 1 : 0)
  const own = pattern(8)
  const header = [0xc0 | (number << 4) | 3, ...u32Bytes(version), id.length, ...id, own.length, ...own]
  if (type === 'initial') header.push(0)
  return Uint8Array.from([...header, 0x40 | (bytes >> 8), bytes & 0xff, ...pattern(bytes)])
}

/** A packet with a short header. */
export function shortPacket(id: Uint8Array, bytes = 40): Uint8Array {
  return Uint8Array.from([0x43, ...id, ...pattern(bytes)])
}

/** Datagram that holds these packets. */
export function together(...packets: readonly Uint8Array[]): Uint8Array {
  return Uint8Array.from(packets.flatMap((packet) => [...packet]))
}

function u32Bytes(value: number): number[] {
  return [24, 16, 8, 0].map((shift) => (value >>> shift) & 0xff)
}
