/**
 * Wire format of path probes and their replies, with which a node checks that redirected packets reach a peer. A probe
 * is an IPv4 packet from the node IP to a VIP (in NAT mode, to the peer's node IP), so it passes the same filters,
 * device and rules as a redirected packet. It uses the experimental IP protocol 253 (RFC 3692, 2.1).
 *
 *   0  IPv4 header, DF set                      20 bytes
 *  20  magic 0x6450 | version 1 | flags          4
 *  24  nonce of the probing datapath             4
 *  28  sequence number                           4
 *  32  size of the probe on the wire             2   includes the outer header if tunneled
 *  34  zero                                      2
 *  36  tag: SipHash of the previous 16 bytes and of the sender's and receiver's node IPs, with a cluster key
 *  44  padding (MTU probes and test probes only)
 *
 * A reply repeats the probe with `PROBE_REPLY` set. The tag authenticates both ends: probes and replies cannot be
 * forged without the key, and a probe that is replayed to a third node is rejected. Flag 64 marks a load push
 * (../kernel/programs/include/load-push.h).
 */
import { PROTOCOL_PROBE } from '../../system/ip/protocols.ts'
import { OUTER_HEADER_BYTES } from '../snapshot.ts'
import { sipHash4, sipHashHigh, type SipKey } from '../../system/siphash.ts'
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'
import { setIpv4Checksum } from './checksum.ts'
import type { IpView } from './ip-view.ts'

export const PROBE_BYTES = 44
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

const HEADER_BYTES = 20
const MAGIC = 0x6450
const VERSION = 1
const TTL = 64

/** Fields of a probe. The object is reused for every received packet to avoid allocations. */
export interface PathProbe {
  flags: number
  nonce: number
  sequence: number
  /** Bytes on the wire, outer header included. */
  wireBytes: number
}

/**
 * Builds a probe or reply as an IPv4 packet.
 * @param source node IP of the sender
 * @param receiver node IP of the receiver
 * @param vip destination address: a VIP that the receiver steers, or its node IP
 */
export function writePathProbe(
  key: SipKey,
  { flags, nonce, sequence, wireBytes }: Readonly<PathProbe>,
  source: number,
  receiver: number,
  vip: number,
): Uint8Array {
  const isPadded = (flags & (PROBE_SIZE | PROBE_REPLY)) === PROBE_SIZE
  const outerBytes = (flags & PROBE_IPIP) === 0 ? 0 : OUTER_HEADER_BYTES
  const bytes = new Uint8Array(isPadded ? Math.max(PROBE_BYTES, wireBytes - outerBytes) : PROBE_BYTES)
  bytes[0] = 0x45
  put16(bytes, 2, bytes.length)
  if ((flags & PROBE_TEST) !== 0) put16(bytes, 4, TEST_PROBE_ID)
  put16(bytes, 6, 0x4000)
  bytes[8] = TTL
  bytes[9] = PROTOCOL_PROBE
  put32(bytes, 12, source)
  put32(bytes, 16, vip)
  setIpv4Checksum(bytes, 0, HEADER_BYTES)
  put16(bytes, 20, MAGIC)
  bytes[22] = VERSION
  bytes[23] = flags
  put32(bytes, 24, nonce)
  put32(bytes, 28, sequence)
  put16(bytes, 32, wireBytes)
  put32(bytes, 36, tagOf(key, bytes, HEADER_BYTES, source, receiver))
  put32(bytes, 40, sipHashHigh())
  return bytes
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
  if (view.totalBytes - view.headerBytes < PROBE_BYTES - HEADER_BYTES) return false
  const at = view.offset + view.headerBytes
  if (u16(bytes, at) !== MAGIC || bytes[at + 2] !== VERSION || (bytes[at + 3]! & ~FLAGS) !== 0) return false
  if (tagOf(key, bytes, at, view.source, receiver) >>> 0 !== u32(bytes, at + 16)) return false
  if (sipHashHigh() >>> 0 !== u32(bytes, at + 20)) return false
  into.flags = bytes[at + 3]!
  into.nonce = u32(bytes, at + 4)
  into.sequence = u32(bytes, at + 8)
  into.wireBytes = u16(bytes, at + 12)
  return true
}

/** Computes the authentication tag. @returns its low 32 bits; `sipHashHigh` returns the high 32 bits */
function tagOf(key: SipKey, bytes: Uint8Array, at: number, source: number, receiver: number): number {
  const low = sipHash4(key, u32(bytes, at), u32(bytes, at + 4), u32(bytes, at + 8), u32(bytes, at + 12))
  return sipHash4(key, low, sipHashHigh(), source, receiver)
}
