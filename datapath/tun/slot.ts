/**
 * Layout of a slot: a reusable native buffer in which one frame is read, modified and sent without allocation or
 * copying.
 *
 *   slot:  [ headroom 64 | vnet header 10 | Ethernet 14 | IP packet … 65,535 ]
 *
 * The headroom leaves space for an outer header, which overwrites the bytes in front of the IP packet.
 */
import * as vnet from '../linux/vnet-header.ts'
import type { NativeMemory } from '../../system/linux/libc.ts'

const HEADROOM_BYTES = 64
export const ETHERNET_BYTES = 14
const PACKET_BYTES_MAX = 65_535
export const VNET_AT = HEADROOM_BYTES
export const FRAME_AT = VNET_AT + vnet.VNET_HEADER_BYTES
export const IP_AT = FRAME_AT + ETHERNET_BYTES
export const READ_BYTES_MAX = vnet.VNET_HEADER_BYTES + ETHERNET_BYTES + PACKET_BYTES_MAX
export const SLOT_BYTES = Math.ceil((VNET_AT + READ_BYTES_MAX) / 64) * 64

export const MAC_BYTES = 6
export const ETHERTYPE_AT = 12
export const ETHERTYPE_IPV4 = 0x0800
export const ETHERTYPE_IPV6 = 0x86dd

/** Returns a view of each slot. */
export function slotsOf({ bytes }: NativeMemory, count: number): Uint8Array[] {
  return Array.from({ length: count }, (_, i) => bytes.subarray(i * SLOT_BYTES, (i + 1) * SLOT_BYTES))
}

/** Whether the frame is a TCP GSO packet. */
export function isGsoPacket(slot: Uint8Array): boolean {
  const type = vnet.vnetGsoType(slot, VNET_AT)
  return type === vnet.GSO_TCPV4 || type === vnet.GSO_TCPV6
}

/** Whether the L4 checksum is partial (NEEDS_CSUM). */
export function isPartial(slot: Uint8Array): boolean {
  return (vnet.vnetFlags(slot, VNET_AT) & vnet.NEEDS_CSUM) !== 0
}
