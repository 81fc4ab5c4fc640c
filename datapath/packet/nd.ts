/**
 * Builds and parses the neighbor solicitations and advertisements (NDP over Ethernet, RFC 4861, 4.3 and 4.4) that are
 * needed to announce an IPv6 VIP.
 *
 *   0 dst MAC | 6 src MAC | 12 0x86dd | 14 IPv6: 18 length, 20 next header 58, 21 hop limit 255, 22 source, 38 destination
 *   54 type | 55 code 0 | 56 checksum | 58 flags | 62 target | 78 options: type, length in units of 8 bytes, MAC
 */
import { put16, put32, u16 } from '../../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum } from './checksum.ts'

export const SOLICITATION = 135
export const ADVERTISEMENT = 136
export const ND_FRAME_BYTES_MIN = 78
const IP_AT = 14
const SOURCE_AT = 22
const DESTINATION_AT = 38
const ICMP_AT = 54
const TARGET_AT = 62
const OPTION_BYTES = 8
const ICMPV6 = 58
/**
 * Required hop limit of NDP messages. A value of 255 proves that no router has forwarded the packet (RFC 4861, 7.1).
 */
const HOPS_OF_THE_LINK = 255
/** Link-layer address option type: source in a solicitation, target in an advertisement. */
const MAC_OPTION = { [SOLICITATION]: 1, [ADVERTISEMENT]: 2 } as const
const SOLICITED = 0x4000_0000
const OVERRIDE = 0x2000_0000
const UNSPECIFIED = new Uint8Array(16)
const ALL_NODES = Uint8Array.from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1])
const SOLICITED_NODE = Uint8Array.from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0, 0, 0])

export interface NdMessage {
  type: typeof SOLICITATION | typeof ADVERTISEMENT
  /**
   * Source address, 16 bytes. Undefined for duplicate address detection, which uses the unspecified address (RFC 4862,
   * 5.4).
   */
  source: Uint8Array | undefined
  /** Target address, 16 bytes. */
  target: Uint8Array
  /** The sender's MAC in a solicitation, or the target's MAC in an advertisement. */
  mac: Uint8Array
}

/**
 * Parses a neighbor solicitation or advertisement. Returns undefined for other or invalid frames (RFC 4861, 7.1.1 and
 * 7.1.2).
 */
export function parseNd(frame: Uint8Array): NdMessage | undefined {
  if (frame.length < ND_FRAME_BYTES_MIN || u16(frame, 12) !== 0x86dd || frame[IP_AT]! >> 4 !== 6) return undefined
  const type = frame[ICMP_AT]
  if (frame[20] !== ICMPV6 || frame[21] !== HOPS_OF_THE_LINK || frame[ICMP_AT + 1] !== 0) return undefined
  if (type !== SOLICITATION && type !== ADVERTISEMENT) return undefined
  const bytes = u16(frame, 18)
  const end = ICMP_AT + bytes
  if (end < ND_FRAME_BYTES_MIN || end > frame.length || frame[TARGET_AT] === 0xff) return undefined
  if (fold(addWords(pseudoHeaderSum(frame, IP_AT, ICMPV6, bytes), frame, ICMP_AT, bytes)) !== 0xffff) return undefined
  let mac: Uint8Array | undefined
  for (let at = ND_FRAME_BYTES_MIN; at < end;) {
    const units = frame[at + 1]!
    if (units === 0 || at + units * OPTION_BYTES > end) return undefined
    if (frame[at] === MAC_OPTION[type] && units === 1) mac ??= frame.slice(at + 2, at + OPTION_BYTES)
    at += units * OPTION_BYTES
  }
  const source = frame.slice(SOURCE_AT, DESTINATION_AT)
  const isNobody = source.every((byte) => byte === 0)
  if (isNobody && (type === ADVERTISEMENT || mac !== undefined)) return undefined
  return {
    type,
    source: isNobody ? undefined : source,
    target: frame.slice(TARGET_AT, ND_FRAME_BYTES_MIN),
    mac: mac ?? frame.slice(6, 12),
  }
}

/** Returns the solicited-node multicast group of an address (RFC 4291, 2.7.1). */
export function solicitedNode(address: Uint8Array): Uint8Array {
  const group = SOLICITED_NODE.slice()
  group.set(address.subarray(13), 13)
  return group
}

/** Returns the MAC address of a multicast group (RFC 2464, 7). */
function groupMac(group: Uint8Array): Uint8Array {
  return Uint8Array.from([0x33, 0x33, ...group.subarray(12)])
}

/** The link-local address that a MAC implies (RFC 4291, appendix A). Source filters admit it for that MAC. */
export function linkLocalOf(mac: Uint8Array): Uint8Array {
  return Uint8Array.of(0xfe, 0x80, 0, 0, 0, 0, 0, 0, mac[0]! ^ 2, mac[1]!, mac[2]!, 0xff, 0xfe, ...mac.subarray(3))
}

/**
 * Builds a multicast neighbor solicitation for `target`. The receiver caches the MAC for `source`. Without a source, no
 * neighbor cache is updated and the reply goes to all nodes.
 */
export function solicitation(mac: Uint8Array, source: Uint8Array | undefined, target: Uint8Array): Uint8Array {
  const group = solicitedNode(target)
  const to = { mac: groupMac(group), address: group }
  return frame(SOLICITATION, { mac, address: source ?? UNSPECIFIED }, to, target, 0, source !== undefined)
}

/** Builds the neighbor advertisement that answers a solicitation: "`address` is at `mac`". */
export function advertisementTo(asker: NdMessage, mac: Uint8Array, address: Uint8Array): Uint8Array {
  if (asker.source === undefined) return unsolicitedAdvertisement(mac, address)
  const to = { mac: asker.mac, address: asker.source }
  return frame(ADVERTISEMENT, { mac, address }, to, address, SOLICITED | OVERRIDE, true)
}

/** Builds an unsolicited neighbor advertisement to all nodes, the IPv6 equivalent of gratuitous ARP. */
export function unsolicitedAdvertisement(mac: Uint8Array, address: Uint8Array): Uint8Array {
  const to = { mac: groupMac(ALL_NODES), address: ALL_NODES }
  return frame(ADVERTISEMENT, { mac, address }, to, address, OVERRIDE, true)
}

interface End {
  mac: Uint8Array
  address: Uint8Array
}

function frame(
  type: NdMessage['type'],
  from: End,
  to: End,
  target: Uint8Array,
  flags: number,
  includesMac: boolean,
): Uint8Array {
  const out = new Uint8Array(ND_FRAME_BYTES_MIN + (includesMac ? OPTION_BYTES : 0))
  const bytes = out.length - ICMP_AT
  out.set(to.mac, 0)
  out.set(from.mac, 6)
  put16(out, 12, 0x86dd)
  out[IP_AT] = 0x60
  put16(out, 18, bytes)
  out[20] = ICMPV6
  out[21] = HOPS_OF_THE_LINK
  out.set(from.address, SOURCE_AT)
  out.set(to.address, DESTINATION_AT)
  out[ICMP_AT] = type
  put32(out, 58, flags)
  out.set(target, TARGET_AT)
  if (includesMac) {
    out[ND_FRAME_BYTES_MIN] = MAC_OPTION[type]
    out[ND_FRAME_BYTES_MIN + 1] = 1
    out.set(from.mac, ND_FRAME_BYTES_MIN + 2)
  }
  put16(out, 56, ~fold(addWords(pseudoHeaderSum(out, IP_AT, ICMPV6, bytes), out, ICMP_AT, bytes)) & 0xffff)
  return out
}
