/**
 * Per-interface packet sockets for address resolution: ARP in this file, NDP in nd-socket.ts. The sockets are
 * non-blocking and survive a link flap.
 */
import { HostError } from '../../system/errors.ts'
import * as libc from '../../system/linux/libc.ts'
import { attachFilter, wordFilter } from '../../system/linux/socket-filter.ts'

/** Frame offsets of the ARP sender and target IP addresses. */
const ARP_SENDER = 28
const ARP_TARGET = 38
export const ETH_P_ARP = 0x0806
/** struct sockaddr_ll: family | protocol (network order) | ifindex | hatype | pkttype | halen | address[8] */
const SOCKADDR_LL_BYTES = 20
const IFINDEX = 4
const PKTTYPE = 10
const PACKET_HOST = 0
const PACKET_BROADCAST = 1
const PACKET_MULTICAST = 2
const FRAME_BYTES_MAX = 256
const FROM_AT = FRAME_BYTES_MAX
const PASSED_OVER_MAX = 64
const FROM_LENGTH_AT = FROM_AT + 32

/**
 * Scratch buffer shared by all sockets of this thread, because native memory is never freed. It holds no state between
 * calls.
 */
const memory = new libc.NativeMemory(512)
const { bytes, view } = memory
const frameAddress = memory.address
const fromAddress = memory.address + FROM_AT
const fromLengthAddress = memory.address + FROM_LENGTH_AT

const EVERYTHING = [[0x06, 0, 0, 0xffff]] as const

/** Selects the frames that a socket receives. */
export interface FrameSelection {
  /** Protocol name, for error messages. */
  name: string
  etherType: number
  /** Whether multicast frames are received too. */
  hasGroups?: true
  /** Attaches a socket filter before the socket is bound. */
  filter?: (fd: number) => void
}

export class NeighbourSocket {
  readonly fd: number
  /** Whether the interface has been down since the socket was opened, in which case frames may have been missed. */
  wentDown = false
  readonly #ifindex: number
  readonly #kinds: readonly number[]

  /** @throws HostError E_NOT_ROOT or E_ENGINE */
  constructor(ifindex: number, { name, etherType, hasGroups, filter }: FrameSelection) {
    this.#kinds = hasGroups ? [PACKET_HOST, PACKET_BROADCAST, PACKET_MULTICAST] : [PACKET_HOST, PACKET_BROADCAST]
    this.#ifindex = ifindex
    // Use protocol 0 until the socket is bound. Otherwise it would queue frames from other interfaces.
    this.fd = libc.socket(libc.AF_PACKET, libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, 0)
    if (this.fd < 0) throw socketError(`a socket for ${name}`, libc.errno())
    filter?.(this.fd)
    view.setUint16(FROM_AT, libc.AF_PACKET, true)
    view.setUint16(FROM_AT + 2, etherType, false)
    view.setInt32(FROM_AT + 4, ifindex, true)
    if (libc.bind(this.fd, fromAddress, SOCKADDR_LL_BYTES) < 0) {
      const code = libc.errno()
      libc.close(this.fd)
      throw socketError(`a socket for ${name} on interface ${ifindex}`, code)
    }
  }

  /**
   * Returns the next frame addressed to this host (unicast or broadcast), or undefined if none is queued. Each call
   * skips up to `PASSED_OVER_MAX` other frames: our own, frames for other hosts (seen through switch flooding or
   * promiscuous mode), and frames of VLANs and macvlans on top of the interface. VLAN frames are recognized by their
   * interface index, because the kernel has already stripped the tag.
   */
  receive(): Uint8Array | undefined {
    for (let i = 0; i < PASSED_OVER_MAX; i++) {
      view.setUint32(FROM_LENGTH_AT, SOCKADDR_LL_BYTES, true)
      const { fd } = this
      const length = libc.recvfrom(fd, frameAddress, FRAME_BYTES_MAX, libc.MSG_DONTWAIT, fromAddress, fromLengthAddress)
      if (length < 0) {
        // The kernel reports ENETDOWN once when the interface goes down. The socket works again when it comes back up.
        if (libc.errno() === libc.ENETDOWN) this.wentDown = true
        return undefined
      }
      const kind = bytes[FROM_AT + PKTTYPE]!
      if (!this.#kinds.includes(kind)) continue
      if (view.getInt32(FROM_AT + IFINDEX, true) === this.#ifindex) return bytes.slice(0, length)
    }
    return undefined
  }

  send(frame: Uint8Array): boolean {
    bytes.set(frame, 0)
    return libc.send(this.fd, frameAddress, frame.length, libc.MSG_DONTWAIT) === frame.length
  }

  close(closeFd: (fd: number) => void = libc.close): void {
    closeFd(this.fd)
  }
}

export class ArpSocket extends NeighbourSocket {
  /** @throws HostError E_NOT_ROOT or E_ENGINE */
  constructor(ifindex: number) {
    super(ifindex, { name: 'ARP', etherType: ETH_P_ARP })
  }

  /**
   * Receives only ARP messages whose sender or target is one of these addresses. A large L2 segment has constant ARP
   * traffic, and each frame would wake the reader.
   * @param addresses IPv4 addresses as numbers
   */
  filterByAddress(addresses: Iterable<number>): void {
    const isNarrow = attachFilter(this.fd, wordFilter([...addresses], [ARP_SENDER, ARP_TARGET]))
    if (!isNarrow) attachFilter(this.fd, EVERYTHING)
  }
}

export function socketError(what: string, code: number): HostError {
  const why = libc.describeErrno(code)
  return code === 1 || code === 13
    ? new HostError('E_NOT_ROOT', `opening ${what} is not permitted: ${why}`, 'Run as root, or with CAP_NET_RAW.')
    : new HostError('E_ENGINE', `opening ${what} failed: ${why}`, 'Check that the interface still exists.')
}
