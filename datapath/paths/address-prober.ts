/**
 * Probes a service address on the path that clients take, although the address may be on `lo`.
 *
 *   arrival probe (`send`)  goes to a floating IP. The node at which it arrives notes and drops it (floating.bpf.c), so
 *                           a move is observed even without clients. With `ask`, a reply shows that a firewall answers.
 *   address probe (`ask`)   a SYN that the receiving node's stack answers. A RST then aborts the handshake, so the
 *                           server accepts and logs nothing.
 *   owner probe (`askOwner`)  an address probe with the highest TTL, for the gateway. The datapath of the VIP's owner
 *                           answers it to the MAC that delivered it, so neither packet needs a path between the nodes.
 *
 * Address probes use a packet socket. The OUTPUT DNAT rules of Docker and kube-proxy would divert a routed SYN, and the
 * stack drops a reply from a local address.
 */
import { put16, put32 } from '../../system/ip/bytes.ts'
import { ipBytes, parseIpv6 } from '../../system/ip/ip-text.ts'
import * as libc from '../../system/linux/libc.ts'
import { ANY_CLIENT } from '../../system/linux/routes.ts'
import { attachFilter, type Instruction } from '../../system/linux/socket-filter.ts'
import { LOOPBACK_IFINDEX } from '../../system/ip/protocols.ts'
import type { NodePort } from '../linux/node-ports.ts'
import { openRawSocket } from '../linux/raw-sockets.ts'
import { addressProbeReply, OWNER_PROBE_TTL, ownerAnswerIn, probeSequence } from '../packet/address-probe.ts'
import { FIRST_PACKET_BYTES_MAX, writeFirstPacket } from '../packet/first-packet.ts'
import { IPV6_HEADER_BYTES, IPV6_SOURCE, IpView } from '../packet/ip-view.ts'
import {
  ADDRESS_PROBE_SEQUENCE,
  ARRIVAL_FIRST_PORT,
  ARRIVAL_PORTS,
  ARRIVAL_SEQUENCE,
} from '../packet/probes-layout.generated.ts'

const SOCKADDR_IN6_BYTES = 28
const SOCKADDR_IN6_ADDRESS = 8
/** Like `ANY_CLIENT`, from the documentation prefix (RFC 3849). */
const ANY_IPV6_CLIENT = parseIpv6('2001:db8:ffff:ffff::ffff')!
const TTL = 64
/** struct sockaddr_ll: family | protocol (network order) | ifindex | hatype | pkttype | halen | address[8] */
const SOCKADDR_LL = { protocol: 2, ifindex: 4, halen: 11, address: 12, bytes: 20 }
const ETH_P_ALL = 3
const ETH_P_IP = 0x0800
const ETH_P_IPV6 = 0x86dd
const PACKET_IGNORE_OUTGOING = 23
const IPV4_SOURCE = 12
/** Fits the longest IP and TCP headers. */
const REPLY_BYTES_MAX = 128
/** The poll interval doubles between these limits. A peer on the same segment replies before the first poll. */
const POLL_MS = { first: 2, max: 128 }
/** Limits the work of one poll during a flood. A reply is read once per stacked device, such as a VLAN on a bond. */
const READS_MAX = 4 * ARRIVAL_PORTS
const CLOSED = -1

/** Accepts IP packets with the acknowledgment number of a reply, except this host's own. Offsets start at the IP header. */
const REPLY_FILTER: readonly Instruction[] = [
  [0x20, 0, 0, 0xffff_f008], // A = interface index
  [0x15, 9, 0, LOOPBACK_IFINDEX],
  [0x28, 0, 0, 0xffff_f000], // A = EtherType
  [0x01, 0, 0, IPV6_HEADER_BYTES], // X = IPv6 header length
  [0x15, 2, 0, ETH_P_IPV6],
  [0x15, 0, 5, ETH_P_IP],
  [0xb1, 0, 0, 0], // X = IPv4 header length
  [0x40, 0, 0, 8], // A = acknowledgment number
  [0x15, 1, 0, ARRIVAL_SEQUENCE + 1],
  [0x15, 0, 1, ADDRESS_PROBE_SEQUENCE + 1],
  [0x06, 0, 0, REPLY_BYTES_MAX],
  [0x06, 0, 0, 0],
]

export interface AddressProbe {
  ifindex: number
  /** MAC address. */
  nextHop: Uint8Array
  source: string
  address: string
  port: number
  /** Whether to send an arrival probe instead of an address probe. */
  isArrival?: boolean
  /** Names the sender of an owner probe (../rules/owner-answer.ts). */
  token?: number
}

/** `failed`: this host could not send or receive, so the probe proves nothing. */
export type AddressReply = 'open' | 'closed' | 'silent' | 'failed'
/** See ../rules/owner-answer.ts. A reply from anything but a VIP owner's datapath counts as `silent`. */
export type OwnerReply = number | 'silent' | 'failed'

interface PendingProbe extends Pick<AddressProbe, 'ifindex' | 'nextHop' | 'port' | 'isArrival' | 'token'> {
  source: Uint8Array
  destination: Uint8Array
  sourcePort: number
  deadlineMs: number
  ttl: number
  resolve: (outcome: Outcome) => void
}

export interface Outcome {
  reply: AddressReply
  answer?: number | undefined
}

export class AddressProber {
  readonly #memory = new libc.NativeMemory(FIRST_PACKET_BYTES_MAX + SOCKADDR_IN6_BYTES)
  readonly #fd = openRawSocket(libc.IPPROTO_RAW)
  /** -1 if the host has no IPv6. */
  readonly #ipv6Fd = openRawSocket(libc.IPPROTO_RAW, libc.AF_INET6)
  readonly #reply = new libc.NativeMemory(REPLY_BYTES_MAX)
  readonly #headers = new IpView()
  /** By source port. */
  readonly #pending = new Map<number, PendingProbe>()
  /** Open only while probes are pending, because its filter runs for every packet that the host receives. */
  #packetFd = CLOSED
  #timer: NodeJS.Timeout | undefined
  #pollMs = 0
  #count = Math.floor(Math.random() * ARRIVAL_PORTS)

  /** Sends one probe to a service port, which the provider's firewall must pass anyway. A failure is not reported. */
  send(source: string, address: string, { protocol, port }: NodePort): void {
    const { bytes, address: at } = this.#memory
    const sourcePort = this.#nextPort()
    const destination = ipBytes(address)
    const probe = { protocol, source: ipBytes(source), destination, sourcePort, port, isReset: false }
    const length = writeFirstPacket(bytes, probe, { udpTtl: TTL, sequence: ARRIVAL_SEQUENCE })
    // The kernel routes by this address instead of the header's, so the probe takes the default route.
    const to = bytes.subarray(FIRST_PACKET_BYTES_MAX).fill(0)
    const isIpv6 = destination.length > 4
    put16(to, 0, (isIpv6 ? libc.AF_INET6 : libc.AF_INET) << 8)
    if (isIpv6) to.set(ANY_IPV6_CLIENT, SOCKADDR_IN6_ADDRESS)
    else put32(to, 4, ANY_CLIENT)
    const fd = isIpv6 ? this.#ipv6Fd : this.#fd
    libc.sendto(fd, at, length, libc.MSG_DONTWAIT, at + FIRST_PACKET_BYTES_MAX, SOCKADDR_IN6_BYTES)
  }

  /** Sends one SYN, and waits for the reply on any interface. Never rejects, and does not keep the process alive. */
  async ask(probe: AddressProbe, timeoutMs: number): Promise<AddressReply> {
    return (await this.#ask(probe, TTL, timeoutMs)).reply
  }

  /** Like `ask`, for an owner probe. */
  async askOwner(probe: AddressProbe, timeoutMs: number): Promise<OwnerReply> {
    const { reply, answer } = await this.#ask(probe, OWNER_PROBE_TTL, timeoutMs)
    return answer ?? (reply === 'failed' ? reply : 'silent')
  }

  #ask({ source, address, ...path }: AddressProbe, ttl: number, timeoutMs: number): Promise<Outcome> {
    return new Promise<Outcome>((resolve) => {
      const ends = { source: ipBytes(source), destination: ipBytes(address), sourcePort: this.#nextPort() }
      const probe = { ...path, ...ends, ttl, deadlineMs: Infinity, resolve }
      const isValid = ends.source.length === ends.destination.length && !this.#pending.has(ends.sourcePort)
      // The poll also closes the socket after a failure.
      if (this.#pollMs !== POLL_MS.first) this.#schedule(POLL_MS.first)
      if (!isValid || !this.#listen() || !this.#transmit(probe, false)) return resolve({ reply: 'failed' })
      probe.deadlineMs = performance.now() + timeoutMs
      this.#pending.set(probe.sourcePort, probe)
    }).catch(() => ({ reply: 'failed' }))
  }

  /** Pending probes fail. */
  close(): void {
    for (const probe of this.#pending.values()) this.#finish(probe, 'failed')
    this.#stopListening()
    for (const fd of [this.#fd, this.#ipv6Fd]) if (fd >= 0) libc.close(fd)
  }

  /** Each probe gets another port, because a NAT gateway would keep a flow that it knows on the old server. */
  #nextPort(): number {
    return ARRIVAL_FIRST_PORT + (this.#count++ % ARRIVAL_PORTS)
  }

  #listen(): boolean {
    if (this.#packetFd !== CLOSED) return true
    // With protocol 0, the socket receives nothing until it has its filter and is bound.
    const fd = libc.socket(libc.AF_PACKET, libc.SOCK_DGRAM | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, 0)
    if (fd < 0) return false
    libc.setIntOption(fd, libc.SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    const isBound =
      attachFilter(fd, REPLY_FILTER) && libc.bind(fd, this.#linkAddress(ETH_P_ALL, 0, []), SOCKADDR_LL.bytes) === 0
    if (isBound) this.#packetFd = fd
    else libc.closeInPool(fd)
    return isBound
  }

  #stopListening(): void {
    clearTimeout(this.#timer)
    this.#pollMs = 0
    if (this.#packetFd !== CLOSED) libc.closeInPool(this.#packetFd)
    this.#packetFd = CLOSED
  }

  /** Writes a sockaddr_ll, and returns its address in memory. */
  #linkAddress(etherType: number, ifindex: number, mac: ArrayLike<number>): number {
    const { bytes, view, address } = this.#memory
    const at = FIRST_PACKET_BYTES_MAX
    bytes.fill(0, at).set(mac, at + SOCKADDR_LL.address)
    view.setUint16(at, libc.AF_PACKET, true)
    view.setUint16(at + SOCKADDR_LL.protocol, etherType)
    view.setInt32(at + SOCKADDR_LL.ifindex, ifindex, true)
    view.setUint8(at + SOCKADDR_LL.halen, mac.length)
    return address + at
  }

  #transmit(probe: PendingProbe, isReset: boolean): boolean {
    const { bytes, address } = this.#memory
    const syn = { tcpTtl: probe.ttl, acknowledgement: probe.token ?? 0 }
    const options = { sequence: probeSequence(probe.isArrival), ...(!isReset && syn) }
    const length = writeFirstPacket(bytes, { ...probe, protocol: 'tcp', isReset }, options)
    const to = this.#linkAddress(probe.source.length > 4 ? ETH_P_IPV6 : ETH_P_IP, probe.ifindex, probe.nextHop)
    return libc.sendto(this.#packetFd, address, length, libc.MSG_DONTWAIT, to, SOCKADDR_LL.bytes) === length
  }

  #schedule(pollMs: number, delayMs = pollMs): void {
    clearTimeout(this.#timer)
    this.#pollMs = pollMs
    this.#timer = setTimeout(() => this.#poll(), delayMs).unref()
  }

  #poll(): void {
    // Read the clock before the socket, so that a stall of this process cannot cause a timeout.
    const nowMs = performance.now()
    const isDrained = this.#receive()
    const pollMs = Math.min(2 * this.#pollMs, POLL_MS.max)
    let delayMs = pollMs
    for (const probe of this.#pending.values()) {
      if (probe.deadlineMs <= nowMs) this.#finish(probe, isDrained ? 'silent' : 'failed')
      else delayMs = Math.min(delayMs, Math.ceil(probe.deadlineMs - nowMs))
    }
    if (this.#pending.size > 0) this.#schedule(pollMs, delayMs)
    else this.#stopListening()
  }

  /** Finishes the probes whose replies are queued. @returns true if the queue was read to its end */
  #receive(): boolean {
    const { bytes, address } = this.#reply
    const headers = this.#headers
    for (let i = 0; i < READS_MAX && this.#pending.size > 0; i++) {
      const length = libc.read(this.#packetFd, address, REPLY_BYTES_MAX)
      if (length < 0) return libc.errno() === libc.EAGAIN
      if (headers.parse(bytes, 0, length) !== 0) continue
      const probe = this.#pending.get(headers.destinationPort)
      const reply = addressProbeReply(headers, probe?.isArrival)
      if (reply === undefined || probe?.port !== headers.sourcePort) continue
      const at = headers.isIpv6 ? IPV6_SOURCE : IPV4_SOURCE
      if ([...probe.destination, ...probe.source].every((byte, k) => byte === bytes[at + k]))
        this.#finish(probe, reply, ownerAnswerIn(headers))
    }
    return false
  }

  #finish(probe: PendingProbe, reply: AddressReply, answer?: number): void {
    // The server also has a half-open connection if only its reply was lost. An arrival probe reaches no server.
    if (reply !== 'closed' && !probe.isArrival) this.#transmit(probe, true)
    this.#pending.delete(probe.sourcePort)
    probe.resolve({ reply, answer })
  }
}
