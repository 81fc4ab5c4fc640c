/**
 * Builds and parses the ARP frames (IPv4 over Ethernet, RFC 826) that are needed to announce a VIP.
 *
 *   0 dst MAC | 6 src MAC | 12 0x0806 | 14 htype 1 | 16 ptype 0x0800 | 18 hlen 6 | 19 plen 4 | 20 operation
 *   22 sender MAC | 28 sender IP | 32 target MAC | 38 target IP                                       (42 bytes)
 */
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'

export const ARP_FRAME_BYTES = 42
export const ARP_REQUEST = 1
export const ARP_REPLY = 2
const BROADCAST = Uint8Array.from([255, 255, 255, 255, 255, 255])
const ZEROS = new Uint8Array(6)

export interface ArpMessage {
  operation: number
  senderMac: Uint8Array
  sender: number
  target: number
  /** Destination MAC of the Ethernet frame. */
  frameDestination: Uint8Array
}

/** Parses an ARP frame. Returns undefined unless it is ARP for IPv4 over Ethernet. */
export function parseArp(frame: Uint8Array): ArpMessage | undefined {
  if (frame.length < ARP_FRAME_BYTES || u16(frame, 12) !== 0x0806) return undefined
  if (u16(frame, 14) !== 1 || u16(frame, 16) !== 0x0800 || frame[18] !== 6 || frame[19] !== 4) return undefined
  return {
    operation: u16(frame, 20),
    senderMac: frame.slice(22, 28),
    sender: u32(frame, 28),
    target: u32(frame, 38),
    frameDestination: frame.slice(0, 6),
  }
}

function frame(
  operation: number,
  senderMac: Uint8Array,
  sender: number,
  targetMac: Uint8Array,
  target: number,
  to: Uint8Array,
): Uint8Array {
  const out = new Uint8Array(ARP_FRAME_BYTES)
  out.set(to, 0)
  out.set(senderMac, 6)
  put16(out, 12, 0x0806)
  put16(out, 14, 1)
  put16(out, 16, 0x0800)
  out[18] = 6
  out[19] = 4
  put16(out, 20, operation)
  out.set(senderMac, 22)
  put32(out, 28, sender)
  out.set(targetMac, 32)
  put32(out, 38, target)
  return out
}

/** Builds a unicast ARP reply: "`address` is at `mac`". */
export function arpReply(mac: Uint8Array, address: number, asker: ArpMessage): Uint8Array {
  return frame(ARP_REPLY, mac, address, asker.senderMac, asker.sender, asker.senderMac)
}

/** Builds a gratuitous ARP request (RFC 5227, 3, "ARP Announcement"), with `address` as both sender and target. */
export function gratuitousRequest(mac: Uint8Array, address: number): Uint8Array {
  return frame(ARP_REQUEST, mac, address, ZEROS, address, BROADCAST)
}

/**
 * Builds a gratuitous ARP reply whose target MAC equals the sender MAC. With an all-zero or broadcast target MAC, Linux
 * would ignore the reply if its ARP entry had been updated within the last second.
 */
export function gratuitousReply(mac: Uint8Array, address: number): Uint8Array {
  return frame(ARP_REPLY, mac, address, mac, address, BROADCAST)
}

/**
 * Builds a broadcast ARP request: "who has `target`? Tell `sender`". Sender 0 makes it an RFC 5227 probe, which updates
 * no ARP cache.
 */
export function whoHas(mac: Uint8Array, sender: number, target: number): Uint8Array {
  return frame(ARP_REQUEST, mac, sender, ZEROS, target, BROADCAST)
}

/**
 * Builds an ARP request for the gateway's address, with the VIP as the sender. This forces the gateway to create or
 * update its ARP entry for the VIP.
 */
export const askGateway = (mac: Uint8Array, address: number, gateway: number): Uint8Array =>
  whoHas(mac, address, gateway)
