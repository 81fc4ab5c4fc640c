/**
 * Raw sockets for control traffic that is not steered to the datapath: ICMP errors about tunnel packets, and path probe
 * replies that are routed normally. Also has helpers that control how packets sent through a raw socket are routed.
 *
 * The sockets are non-blocking. Each iteration reads a limited number of packets, so a flood cannot monopolize the
 * worker.
 */
import { PROTOCOL_ICMP, PROTOCOL_PROBE } from '../../system/ip/protocols.ts'
import * as libc from '../../system/linux/libc.ts'
import { IpView } from '../packet/ip-view.ts'
import { socketError } from './arp-socket.ts'
import { readTooBig, type TooBig } from '../packet/icmp.ts'

/** Size of struct sockaddr_in. */
const SOCKADDR_IN_BYTES = 16
const IP_FREEBIND = 15
const IP_MTU_DISCOVER = 10
const IPV6_MTU_DISCOVER = 23
const PMTUDISC_PROBE = 3
const SOL_RAW = 255
const ICMP_FILTER = 1
const DESTINATION_UNREACHABLE = 3
/** Maximum packet size. An ICMP error is at most 576 bytes (RFC 1812, 4.3.2.3), and probe replies are smaller. */
const PACKET_BYTES_MAX = 1_024
const PACKETS_PER_ROUND = 16
/** Socket option available since Linux 5.1. */
const SO_BINDTOIFINDEX = 62
const CLOSED = -1
/** Socket priority that selects the conntrack zone of ../host/relay-zone.ts. Qdiscs treat it like the default. */
export const RELAY_PRIORITY = 0x44505220

/** Opens a non-blocking raw socket. @returns its descriptor, or -1 with errno set */
export function openRawSocket(protocol: number, domain: number = libc.AF_INET): number {
  return libc.socket(domain, libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, protocol)
}

/** Makes a raw ICMP socket block the ICMP types 0 to 31, except the given ones. Higher types always pass. */
export function filterIcmp(fd: number, passing: readonly number[]): void {
  const blocked = passing.reduce((mask, type) => mask & ~(1 << type), -1)
  libc.setIntOption(fd, SOL_RAW, ICMP_FILTER, blocked)
}

/** A raw socket that receives reassembled packets of one IP protocol addressed to this host. */
export class RawSocket {
  readonly fd: number
  readonly memory: libc.NativeMemory
  readonly #bytesMax: number

  /**
   * @param what socket description for error messages
   * @param bytesMax maximum packet size; longer packets are truncated
   * @throws HostError E_NOT_ROOT or E_ENGINE
   */
  constructor(protocol: number, what: string, bytesMax = PACKET_BYTES_MAX) {
    this.memory = new libc.NativeMemory(bytesMax)
    this.#bytesMax = bytesMax
    this.fd = openRawSocket(protocol)
    if (this.fd < 0) throw socketError(what, libc.errno())
  }

  /**
   * Reads the next packet into `memory`. Returns its length including the IP header, or a negative value if none is
   * queued.
   */
  next(): number {
    return libc.recvfrom(this.fd, this.memory.address, this.#bytesMax, libc.MSG_DONTWAIT, 0, 0)
  }
}

const source = new libc.NativeMemory(SOCKADDR_IN_BYTES)

/**
 * Binds a raw socket to `address`, so that source-based policy routing (ip-rule(8)) applies to its packets. The kernel
 * ignores the source address in a user-supplied IP header when it selects a route.
 */
export function routeAsFrom(fd: number, address: number): void {
  // IP_FREEBIND: the interface and its address may be temporarily missing.
  libc.setIntOption(fd, libc.IPPROTO_IP, IP_FREEBIND, 1)
  source.view.setUint32(0, libc.AF_INET, true)
  source.view.setUint32(4, address)
  libc.bind(fd, source.address, SOCKADDR_IN_BYTES)
}

/**
 * Makes a raw socket ignore the cached path MTU. An oversized packet is sent anyway, so that a router returns an ICMP
 * error to the packet's original sender, as for any forwarded packet. Otherwise the kernel would reject the packet and
 * report the error only locally.
 * @param domain address family of the socket
 */
export function ignoreCachedPathMtu(fd: number, domain: number): void {
  const isIpv6 = domain === libc.AF_INET6
  const [level, option] = isIpv6 ? [libc.IPPROTO_IPV6, IPV6_MTU_DISCOVER] : [libc.IPPROTO_IP, IP_MTU_DISCOVER]
  libc.setIntOption(fd, level, option, PMTUDISC_PROBE)
}

/** Socket for ICMP "destination unreachable". */
export class IcmpSocket {
  readonly #socket = new RawSocket(PROTOCOL_ICMP, 'an ICMP socket')
  readonly #nodeAddress: number

  constructor(nodeAddress: number) {
    this.#nodeAddress = nodeAddress
    filterIcmp(this.fd, [DESTINATION_UNREACHABLE])
  }

  get fd(): number {
    return this.#socket.fd
  }

  /** Returns the "fragmentation needed" errors about our tunnel packets that have arrived since the last call. */
  receive(): TooBig[] {
    const messages: TooBig[] = []
    for (let i = 0; i < PACKETS_PER_ROUND; i++) {
      const length = this.#socket.next()
      if (length < 0) break
      const message = readTooBig(this.#socket.memory.bytes.subarray(0, length), this.#nodeAddress)
      if (message !== undefined) messages.push(message)
    }
    return messages
  }
}

/** Socket for path probe replies, which are sent between node IPs. */
export class ProbeReplySocket {
  readonly #socket = new RawSocket(PROTOCOL_PROBE, 'a socket for path probe replies')
  readonly #view = new IpView()

  get fd(): number {
    return this.#socket.fd
  }

  receive(onPacket: (bytes: Uint8Array, view: IpView) => void): void {
    const { bytes } = this.#socket.memory
    for (let i = 0; i < PACKETS_PER_ROUND; i++) {
      const length = this.#socket.next()
      if (length < 0) return
      if (this.#view.parse(bytes, 0, length) === 0) onPacket(bytes, this.#view)
    }
  }
}

/**
 * The raw IP socket for encrypted tunnels. Its packets can never leave unencrypted: the socket is bound to the
 * WireGuard device, which overrides the routing table, and it is closed while that device does not exist.
 */
export class WireguardSocket {
  readonly #sendBufferBytes: number
  #fd = CLOSED
  #ifindex = 0

  constructor(sendBufferBytes: number) {
    this.#sendBufferBytes = sendBufferBytes
  }

  /** File descriptor; -1 while there is no device, in which case sends fail and are counted as failed. */
  get fd(): number {
    return this.#fd
  }

  /** Rebinds the socket. @param ifindex index of the WireGuard device; 0 if there is none */
  follow(ifindex: number): void {
    if (ifindex === this.#ifindex) return
    this.close()
    if (ifindex === 0) return
    const fd = openRawSocket(libc.IPPROTO_RAW)
    if (fd < 0) return
    libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_SNDBUFFORCE, this.#sendBufferBytes)
    if (libc.setIntOption(fd, libc.SOL_SOCKET, SO_BINDTOIFINDEX, ifindex) < 0) {
      libc.close(fd)
      return
    }
    this.#fd = fd
    this.#ifindex = ifindex
  }

  /** Closes the socket. Idempotent. */
  close(): void {
    if (this.#fd !== CLOSED) libc.close(this.#fd)
    this.#fd = CLOSED
    this.#ifindex = 0
  }
}
