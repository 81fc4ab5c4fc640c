/**
 * Sockets for IPv6 neighbor discovery (NDP) on one interface. A packet socket receives solicitations and
 * advertisements. Additional IPv6 sockets join the VIPs' solicited-node multicast groups, so that the kernel sends MLD
 * reports (RFC 3810). Without that, the NIC or a switch with MLD snooping would filter out the solicitations.
 *
 * net.core.optmem_max limits the number of groups per socket: about 365 before Linux 6.8.
 */
import { u32 } from '../../system/ip/bytes.ts'
import { ADVERTISEMENT, SOLICITATION } from '../packet/nd.ts'
import { NeighbourSocket } from './arp-socket.ts'
import * as libc from '../../system/linux/libc.ts'
import { attachFilter, wordFilter, type Instruction } from '../../system/linux/socket-filter.ts'

const ETH_P_IPV6 = 0x86dd
const PACKET_ADD_MEMBERSHIP = 1
const IPV6_JOIN_GROUP = 20
const IPV6_LEAVE_GROUP = 21
/** struct packet_mreq: ifindex | type (multicast) | length | address[8]. The group is ff02::1 (all nodes). */
const PACKET_MREQ_BYTES = 16
const ALL_NODES = [0, 0, 6, 0, 0x33, 0x33, 0, 0, 0, 1, 0, 0]
/** struct ipv6_mreq: address[16] | ifindex */
const IPV6_MREQ_BYTES = 20

/** Frame offsets of the last 32 bits of the source address and of the NDP target address. */
const SOURCE_END = 34
const TARGET_END = 74
/**
 * Filter prefix that drops everything except neighbor solicitations and advertisements. Without it, the socket would
 * receive every IPv6 packet for this host.
 */
const DISCOVERY: readonly Instruction[] = [
  [0x30, 0, 0, 20], // next header
  [0x15, 1, 0, 58], // ICMPv6?
  [0x06, 0, 0, 0],
  [0x30, 0, 0, 54], // type
  [0x35, 1, 0, SOLICITATION], // >= solicitation?
  [0x06, 0, 0, 0],
  [0x25, 0, 1, ADVERTISEMENT], // > advertisement?
  [0x06, 0, 0, 0],
]
const ALL_OF_IT: readonly Instruction[] = [...DISCOVERY, [0x06, 0, 0, 0xffff]]
/** Attaches the filter, so that other packets need not be discarded in user space. */
const filter = (fd: number): void => void attachFilter(fd, ALL_OF_IT)

/** Scratch buffer shared by all sockets of this thread. */
const { address, bytes, view } = new libc.NativeMemory(128)

interface JoinedGroup {
  group: Uint8Array
  fd: number
}

export class NdSocket extends NeighbourSocket {
  readonly #ifindex: number
  readonly #hasJoinedAllNodes: boolean
  readonly #groups = new Map<string, JoinedGroup>()
  #groupFds: readonly number[] = []

  /** @throws HostError E_NOT_ROOT or E_ENGINE */
  constructor(ifindex: number) {
    super(ifindex, { name: 'neighbor discovery', etherType: ETH_P_IPV6, hasGroups: true, filter })
    this.#ifindex = ifindex
    // Join the all-nodes group explicitly. If IPv6 is off on the interface, the kernel has not joined it, and multicast
    // advertisements would be missed.
    view.setInt32(0, ifindex, true)
    bytes.set(ALL_NODES, 4)
    this.#hasJoinedAllNodes =
      libc.setsockopt(this.fd, libc.SOL_PACKET, PACKET_ADD_MEMBERSHIP, address, PACKET_MREQ_BYTES) === 0
  }

  /**
   * Receives only NDP messages whose source or target is one of these addresses (16 bytes each), plus rare false
   * positives.
   */
  filterByAddress(addresses: Iterable<Uint8Array>): void {
    const ends = Array.from(addresses, (bytes) => u32(bytes, 12))
    const isNarrow = attachFilter(this.fd, [...DISCOVERY, ...wordFilter(ends, [SOURCE_END, TARGET_END])])
    if (!isNarrow) attachFilter(this.fd, ALL_OF_IT)
  }

  /**
   * Joins these multicast groups and leaves all others. A failed join is retried on the next call.
   * @returns number of groups that could not be joined, including the all-nodes group
   */
  follow(groups: readonly Uint8Array[]): number {
    const wanted = new Map(groups.map((group) => [group.join('.'), group]))
    for (const [key, { group, fd }] of this.#groups) {
      if (!wanted.has(key) && this.#change(fd, IPV6_LEAVE_GROUP, group)) this.#groups.delete(key)
    }
    let missed = this.#hasJoinedAllNodes ? 0 : 1
    for (const [key, group] of wanted) {
      if (this.#groups.has(key)) continue
      const fd = this.#join(group)
      if (fd === undefined) missed++
      else this.#groups.set(key, { group, fd })
    }
    return missed
  }

  override close(closeFd?: (fd: number) => void): void {
    super.close(closeFd)
    for (const fd of this.#groupFds) libc.close(fd)
    this.#groupFds = []
    this.#groups.clear()
  }

  /** Joins a multicast group. @returns the socket that holds the membership */
  #join(group: Uint8Array): number | undefined {
    for (const fd of this.#groupFds) {
      if (this.#change(fd, IPV6_JOIN_GROUP, group)) return fd
      // ENOMEM means that this socket has reached its group limit, so try the next one. Any other error would recur.
      if (libc.errno() !== libc.ENOMEM) return undefined
    }
    const fd = libc.socket(libc.AF_INET6, libc.SOCK_DGRAM | libc.SOCK_CLOEXEC, 0)
    if (fd < 0) return undefined
    if (this.#change(fd, IPV6_JOIN_GROUP, group)) {
      // Put the socket with free capacity first.
      this.#groupFds = [fd, ...this.#groupFds]
      return fd
    }
    libc.close(fd)
    return undefined
  }

  #change(fd: number, option: number, group: Uint8Array): boolean {
    bytes.set(group, 0)
    view.setInt32(16, this.#ifindex, true)
    return libc.setsockopt(fd, libc.IPPROTO_IPV6, option, address, IPV6_MREQ_BYTES) === 0
  }
}
