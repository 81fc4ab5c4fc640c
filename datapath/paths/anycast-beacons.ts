/**
 * Detects another cluster that announces the same anycast VIP by mistake. A node sends a beacon (`writeBeacon`) to the
 * VIP through the routers, so any host that receives it must also be announcing the VIP. The beacon is an ICMP message
 * with an experimental type (RFC 4727, section 4), which kernels ignore.
 *
 *   0  type 253, code 0, checksum     4
 *   4  magic "dpr1"                   4
 *   8  tag                            8   SipHash of the VIP, with a cluster key
 *
 * Beacons from other clusters cannot be authenticated. They are therefore sent with TTL 255 and ignored if they come
 * from more than a few hops away (GTSM, RFC 5082).
 */
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_ICMP } from '../../system/ip/protocols.ts'
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'
import { addWords, fold, setIpv4Checksum } from '../packet/checksum.ts'
import { IpView } from '../packet/ip-view.ts'
import { sipHash4, sipHashHigh, type SipKey } from '../../system/siphash.ts'
import * as libc from '../../system/linux/libc.ts'
import { filterIcmp, openRawSocket, routeAsFrom } from '../linux/raw-sockets.ts'

const ICMP_EXPERIMENT = 253
const MAGIC = 0x6470_7231
const HEADER_BYTES = 20
const BEACON_BYTES = 16
const TTL = 255
const ROUTERS_MAX = 16

const PACKET_BYTES_MAX = 256
const PACKETS_PER_POLL_MAX = 512
const SOCKADDR_IN_BYTES = 16
/**
 * Documentation address (RFC 5737) that is used only for the beacon's route lookup, so that the beacon goes to the
 * gateway. A lookup of the VIP itself would deliver the beacon locally.
 */
const BEYOND = parseIpv4('192.0.2.1')
const CLOSED = -1

/** A host that uses the same anycast VIP but does not have this cluster's key. */
export interface ForeignAnycastHost {
  /** The anycast VIP. */
  address: string
  /** Source address of the beacon. */
  from: string
}

/** Builds a beacon as an IPv4 packet. @param key the cluster's key */
export function writeBeacon(source: number, address: number, key: SipKey): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + BEACON_BYTES)
  bytes[0] = 0x45
  put16(bytes, 2, bytes.length)
  bytes[8] = TTL
  bytes[9] = PROTOCOL_ICMP
  put32(bytes, 12, source)
  put32(bytes, 16, address)
  setIpv4Checksum(bytes, 0, HEADER_BYTES)
  bytes[20] = ICMP_EXPERIMENT
  put32(bytes, 24, MAGIC)
  put32(bytes, 28, sipHash4(key, MAGIC, address, 0, 0))
  put32(bytes, 32, sipHashHigh())
  put16(bytes, 22, ~fold(addWords(0, bytes, HEADER_BYTES, BEACON_BYTES)) & 0xffff)
  return bytes
}

/**
 * Parses a beacon from another cluster.
 * @param bytes an IPv4 packet
 * @param keys this cluster's keys
 * @returns undefined if the packet is not a beacon or comes from this cluster
 */
export function readForeignBeacon(bytes: Uint8Array, keys: readonly SipKey[]): ForeignAnycastHost | undefined {
  const view = new IpView()
  if (view.parse(bytes, 0, bytes.length) !== 0 || view.protocol !== PROTOCOL_ICMP) return undefined
  const at = view.headerBytes
  if (view.totalBytes - at < BEACON_BYTES || bytes[8]! < TTL - ROUTERS_MAX) return undefined
  if (u16(bytes, at) !== ICMP_EXPERIMENT << 8 || u32(bytes, at + 4) !== MAGIC) return undefined
  const isOurs = keys.some(
    (key) =>
      sipHash4(key, MAGIC, view.destination, 0, 0) >>> 0 === u32(bytes, at + 8) &&
      sipHashHigh() >>> 0 === u32(bytes, at + 12),
  )
  return isOurs ? undefined : { address: formatIpv4(view.destination), from: formatIpv4(view.source) }
}

/** Sends and receives beacons. The sockets are opened by the first send, and a failure is retried on the next send. */
export class AnycastBeacons {
  readonly #memory = new libc.NativeMemory(PACKET_BYTES_MAX + SOCKADDR_IN_BYTES)
  readonly #nodeAddress: number
  #sending = CLOSED
  #receiving = CLOSED

  constructor(nodeAddress: number) {
    this.#nodeAddress = nodeAddress
  }

  send(address: number, key: SipKey): void {
    if (this.#sending === CLOSED || this.#receiving === CLOSED) this.#open()
    const packet = writeBeacon(this.#nodeAddress, address, key)
    const { bytes } = this.#memory
    bytes.set(packet)
    put16(bytes, PACKET_BYTES_MAX, libc.AF_INET << 8)
    put32(bytes, PACKET_BYTES_MAX + 4, BEYOND)
    const to = this.#memory.address + PACKET_BYTES_MAX
    libc.sendto(this.#sending, this.#memory.address, packet.length, libc.MSG_DONTWAIT, to, SOCKADDR_IN_BYTES)
  }

  /** Returns the senders of the beacons received from other clusters since the last call. */
  receive(keys: readonly SipKey[]): ForeignAnycastHost[] {
    const found: ForeignAnycastHost[] = []
    for (let i = 0; i < PACKETS_PER_POLL_MAX && this.#receiving !== CLOSED; i++) {
      const length = libc.recvfrom(this.#receiving, this.#memory.address, PACKET_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
      if (length < 0) break
      const foreign = readForeignBeacon(this.#memory.bytes.subarray(0, length), keys)
      if (foreign !== undefined) found.push(foreign)
    }
    return found
  }

  /** Closes the sockets. Idempotent. */
  close(): void {
    for (const fd of [this.#sending, this.#receiving]) if (fd !== CLOSED) libc.close(fd)
    this.#sending = CLOSED
    this.#receiving = CLOSED
  }

  #open(): void {
    this.close()
    this.#sending = openRawSocket(libc.IPPROTO_RAW)
    routeAsFrom(this.#sending, this.#nodeAddress)
    this.#receiving = openRawSocket(PROTOCOL_ICMP)
    filterIcmp(this.#receiving, [])
  }
}
