/**
 * Wire format of path probes and their replies, with which a node checks that redirected packets reach a peer. A probe
 * is addressed to a VIP (in NAT mode, to the peer's node IP), so it passes the same filters, device and rules as a
 * redirected packet. It uses the experimental IP protocol 253 (RFC 3692, 2.1). After the IP header, with DF set:
 *
 *   0  magic 0x6450 | version 1 | flags          4 bytes
 *   4  nonce of the probing datapath             4
 *   8  sequence number                           4
 *  12  size of the probe on the wire             2   includes the outer header if tunneled
 *  14  origin of the probe (`ProbeOrigin`) | 0   2
 *  16  tag: SipHash of the previous 16 bytes and of the sender's and receiver's node IPs, with a cluster key
 *  24  the sender's node IP                      4   only if that is not the packet's source address
 *      padding (MTU probes and test probes only)
 *
 * A reply repeats the probe with `PROBE_REPLY` set, and always comes from the node's own address. The tag authenticates
 * both ends: probes and replies cannot be forged without the key, and a probe that is replayed to a third node is
 * rejected. Flag 64 marks a load push (../kernel/programs/include/load-push.h).
 */
import { PROTOCOL_PROBE } from '../../system/ip/protocols.ts'
import { AS_IPV4_CLIENT, AS_IPV6_CLIENT, AS_NODE, OUTER_HEADER_BYTES, type ProbeOrigin } from '../snapshot.ts'
import { sipHash4, sipHashHigh, type SipKey } from '../../system/siphash.ts'
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'
import { ipBytes, parseIpv4 } from '../../system/ip/ip-text.ts'
import { setIpv4Checksum } from './checksum.ts'
import { IPV6_DESTINATION, IPV6_HEADER_BYTES, IPV6_SOURCE, type IpView } from './ip-view.ts'

/** Source addresses of client probes. No host has them: the IPv4 dummy address, and a documentation address. */
export const PROBE_CLIENTS = { ip: '192.0.0.8', ip6: '2001:db8:6450::253' } as const
export const PROBE_CLIENT_IPV4 = parseIpv4(PROBE_CLIENTS.ip)
const PROBE_CLIENT_IPV6 = ipBytes(PROBE_CLIENTS.ip6)

export const PROBE_REPLY = 1
/** Flag: the probe was tunneled. Its reply has the flag too. */
export const PROBE_IPIP = 2
/**
 * Flag: the peer should reply on all paths. It is set while the probed path is not up or its last probe timed out, so
 * that a lost reply is not mistaken for a lost probe.
 */
export const PROBE_ALL_PATHS = 4
/** Flag: this is a path MTU probe, not a reachability probe. */
export const PROBE_SIZE = 8
/** Flag: this is a NAT mode probe, addressed to the peer's node IP. */
export const PROBE_NAT = 16
/**
 * Flag: this is a test probe of `dpr doctor --cluster`. The receiver records it and does not reply. The nonce identifies
 * the run, and the sequence number is the probe's position in the sender's list.
 */
export const PROBE_TEST = 32
const FLAGS = PROBE_REPLY | PROBE_IPIP | PROBE_ALL_PATHS | PROBE_SIZE | PROBE_NAT | PROBE_TEST
/** IP ID of test probes, by which ICMP errors about them are recognized. Any ID is valid with DF (RFC 6864, 4.1). */
export const TEST_PROBE_ID = 0x6454

const IPV4_HEADER_BYTES = 20
const FIELDS_BYTES = 24
const SENDER_BYTES = 4
const MAGIC = 0x6450
const VERSION = 1
const TTL = 64

/** Fields of a probe. The object is reused for every received packet to avoid allocations. */
export interface PathProbe {
  flags: number
  nonce: number
  sequence: number
  /** Bytes on the wire, outer header included. A probe is padded to this size, and 0 selects the smallest size. */
  wireBytes: number
  origin: ProbeOrigin
}

/** The addresses of an IPv6 probe. A node may have no other IPv6 address of its own than a link-local one. */
export interface Ipv6Ends {
  linkLocal: Uint8Array
  vip: Uint8Array
}

/**
 * Builds a probe or reply as an IP packet.
 * @param sender node IP of the sender
 * @param receiver node IP of the receiver
 * @param to destination address: a VIP that the receiver steers, or its node IP
 */
export function writePathProbe(
  key: SipKey,
  { flags, nonce, sequence, wireBytes, origin }: Readonly<PathProbe>,
  sender: number,
  receiver: number,
  to: number | Ipv6Ends,
): Uint8Array {
  const isReply = (flags & PROBE_REPLY) !== 0
  const isAsClient = origin !== AS_NODE && !isReply
  const isIpv4 = typeof to === 'number'
  const namesSender = isAsClient || !isIpv4
  const at = isIpv4 ? IPV4_HEADER_BYTES : IPV6_HEADER_BYTES
  const outerBytes = (flags & PROBE_IPIP) === 0 ? 0 : OUTER_HEADER_BYTES
  const leastBytes = at + FIELDS_BYTES + (namesSender ? SENDER_BYTES : 0)
  const bytes = new Uint8Array(isReply ? leastBytes : Math.max(leastBytes, wireBytes - outerBytes))
  if (isIpv4) {
    bytes[0] = 0x45
    put16(bytes, 2, bytes.length)
    if ((flags & PROBE_TEST) !== 0) put16(bytes, 4, TEST_PROBE_ID)
    put16(bytes, 6, 0x4000)
    bytes[8] = TTL
    bytes[9] = PROTOCOL_PROBE
    put32(bytes, 12, isAsClient ? PROBE_CLIENT_IPV4 : sender)
    put32(bytes, 16, to)
    setIpv4Checksum(bytes, 0, at)
  } else {
    bytes[0] = 0x60
    put16(bytes, 4, bytes.length - at)
    bytes[6] = PROTOCOL_PROBE
    bytes[7] = TTL
    bytes.set(isAsClient ? PROBE_CLIENT_IPV6 : to.linkLocal, IPV6_SOURCE)
    bytes.set(to.vip, IPV6_DESTINATION)
  }
  put16(bytes, at, MAGIC)
  bytes[at + 2] = VERSION
  bytes[at + 3] = flags
  put32(bytes, at + 4, nonce)
  put32(bytes, at + 8, sequence)
  put16(bytes, at + 12, isReply ? wireBytes : bytes.length + outerBytes)
  bytes[at + 14] = origin
  put32(bytes, at + 16, tagOf(key, bytes, at, sender, receiver))
  put32(bytes, at + 20, sipHashHigh())
  if (namesSender) put32(bytes, at + FIELDS_BYTES, sender)
  return bytes
}

/** Returns the node IP that a probe or reply claims to come from; 0 if the packet is too short. */
export function probeSender(bytes: Uint8Array, view: IpView): number {
  if (!view.isIpv6 && view.source !== PROBE_CLIENT_IPV4) return view.source
  const isLongEnough = view.totalBytes - view.headerBytes >= FIELDS_BYTES + SENDER_BYTES
  return isLongEnough ? u32(bytes, view.offset + view.headerBytes + FIELDS_BYTES) : 0
}

/**
 * Parses and authenticates a probe or reply.
 * @param receiver this node's IP
 * @returns false if the packet is not a valid probe from this cluster; `into` is filled only on success
 */
export function readPathProbe(
  key: SipKey,
  bytes: Uint8Array,
  view: IpView,
  receiver: number,
  into: PathProbe,
): boolean {
  if (view.protocol !== PROTOCOL_PROBE || view.moreFragments || view.fragmentOffset > 0) return false
  if (view.totalBytes - view.headerBytes < FIELDS_BYTES) return false
  const at = view.offset + view.headerBytes
  const [flags, origin] = [bytes[at + 3]!, bytes[at + 14]!]
  if (u16(bytes, at) !== MAGIC || bytes[at + 2] !== VERSION || (flags & ~FLAGS) !== 0) return false
  if (origin !== AS_NODE && origin !== AS_IPV4_CLIENT && origin !== AS_IPV6_CLIENT) return false
  // SNAT on the path would change the clients' addresses too.
  if (origin === AS_IPV4_CLIENT && (flags & PROBE_REPLY) === 0 && view.source !== PROBE_CLIENT_IPV4) return false
  if (tagOf(key, bytes, at, probeSender(bytes, view), receiver) >>> 0 !== u32(bytes, at + 16)) return false
  if (sipHashHigh() >>> 0 !== u32(bytes, at + 20)) return false
  into.flags = flags
  into.nonce = u32(bytes, at + 4)
  into.sequence = u32(bytes, at + 8)
  into.wireBytes = u16(bytes, at + 12)
  into.origin = origin
  return true
}

/** Computes the authentication tag. @returns its low 32 bits; `sipHashHigh` returns the high 32 bits */
function tagOf(key: SipKey, bytes: Uint8Array, at: number, source: number, receiver: number): number {
  const low = sipHash4(key, u32(bytes, at), u32(bytes, at + 4), u32(bytes, at + 8), u32(bytes, at + 12))
  return sipHash4(key, low, sipHashHigh(), source, receiver)
}
