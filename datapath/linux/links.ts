/**
 * The kernel's table of interfaces and addresses, and word that it has changed: rtnetlink(7), one socket that hears of every
 * change, another one for each reading. A notification is only ever a reason to read again, so one that is lost for want of
 * room (ENOBUFS) costs nothing but a reading.
 *
 * Readings and looks for changes return at once: the kernel makes the answer to a request while it is sent, and hands it over as
 * it is read.
 *
 * The messages are those of <linux/if_link.h> and <linux/if_addr.h>, asked for as netlink.ts says; addresses in network order.
 *
 *   request     nlmsghdr 16 | ifinfomsg 16 | attribute IFLA_EXT_MASK: without statistics
 *               nlmsghdr 16 | ifaddrmsg 8
 *               nlmsghdr 16 | tcmsg 20
 *   ifinfomsg   0 family | 2 hardware type | 4 index | 8 flags | 12 change
 *   ifaddrmsg   0 family | 1 prefix length | 2 flags | 3 scope | 4 index
 *   tcmsg       0 family | 4 index | 8 handle | 12 parent | 16 info
 */
import { readFileSync } from 'node:fs'
import { DatapathError } from '../errors.ts'
import { formatIpv6 } from '../packet/ip-text.ts'
import * as libc from './libc.ts'
import {
  ATTRIBUTE_HEADER_BYTES,
  DATAGRAM_BYTES_MAX,
  dumpProgress,
  eachAttribute,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_HEADER_BYTES,
  finishRequest,
  readMessages,
  type DumpProgress,
} from './netlink.ts'
import { attachFilter, type Instruction } from './socket-filter.ts'

/** Numbers fixed by the kernel. */
const RTM_NEWLINK = 16
const RTM_GETLINK = 18
const RTM_NEWADDR = 20
const RTM_GETADDR = 22
const RTM_NEWQDISC = 36
const RTM_GETQDISC = 38
const QDISC_BYTES = 20
const TCA_KIND = 1
const LINK_BYTES = 16
const ADDRESS_BYTES = 8
const IFLA_ADDRESS = 1
const IFLA_IFNAME = 3
const IFLA_MTU = 4
const IFLA_EXT_MASK = 29
const RTEXT_FILTER_SKIP_STATS = 8
const IFA_ADDRESS = 1
const IFA_LOCAL = 2
const IFA_F_TEMPORARY = 0x01
const IFA_F_DEPRECATED = 0x20
const ARPHRD_ETHER = 1
const IFF_UP = 0x1
const IFF_RUNNING = 0x40
const NO_MAC = '00:00:00:00:00:00'
/**
 * Multicast groups (RTNLGRP_* as bits): interfaces come, go and change; queueing disciplines and filters; IPv4 addresses come
 * and go; settings such as rp_filter.
 */
const CHANGE_GROUPS = 0x1 | 0x8 | 0x10 | 0x80_0000
/** Multicast groups for routes of IPv4 and IPv6, which come, go and change. */
const ROUTE_GROUPS = 0x40 | 0x400
/** Protocol number by which our routes are known (host/routes.ts). */
export const ROUTE_PROTOCOL = 205
/**
 * Filter for notifications. Of routes only ours pass: a router on the internet has some hundred changes a second. Words are in
 * network order.
 */
const FILTER: readonly Instruction[] = [
  [0x28, 0, 0, 4], // message type
  [0x15, 1, 0, 0x1800], // RTM_NEWROUTE?
  [0x15, 0, 2, 0x1900], // RTM_DELROUTE?
  [0x30, 0, 0, NLMSG_HEADER_BYTES + 5], // rtm_protocol
  [0x15, 0, 1, ROUTE_PROTOCOL],
  [0x06, 0, 0, 0xffff_ffff],
  [0x06, 0, 0, 0],
]
/** struct sockaddr_nl: family, padding, port id, groups. */
const SOCKADDR_BYTES = 12

/** Largest number of notifications that are taken in one look; more than this count as a change all the same. */
const NOTIFICATIONS_MAX = 256
/** Largest number of readings in a row: a table that changes all the time would be read for ever. */
const ATTEMPTS = 3

export interface KernelAddress {
  /** IPv4 address, dotted. */
  address: string
  prefixLength: number
}

export interface KernelIpv6Address {
  /** As RFC 5952 writes it. */
  address: string
  /** Whether it is a privacy address (RFC 8981). */
  isTemporary: boolean
  isDeprecated: boolean
}

/** An interface by name, and by the index that tells it from a later one of the same name. */
export interface InterfaceIdentity {
  name: string
  ifindex: number
}

/** An interface as the kernel tells it. */
export interface KernelLink extends InterfaceIdentity {
  /** MAC in lower case with colons; all zeros where the link has no Ethernet header. */
  mac: string
  /** MTU in bytes. */
  mtu: number
  /** Whether the link is set up by its administrator, and has a carrier. */
  up: boolean
  /** IPv4 addresses, in the kernel's order. */
  addresses: KernelAddress[]
  /** IPv6 addresses, if `addIpv6Addresses` has added them. */
  ipv6Addresses?: KernelIpv6Address[]
  /** Whether the interface has the `ingress` qdisc in place of `clsact`; see `hasEgressHook`. */
  hasIngressQdisc?: true
}

const buffer = new libc.NativeMemory(DATAGRAM_BYTES_MAX)
const request = new libc.NativeMemory(128)

export class LinkTable {
  #fd = -1
  #sequence = 0

  /** Hears of changes from now on. @throws DatapathError E_LINK_TABLE */
  open(): void {
    if (this.#fd >= 0) return
    const fd = openSocket(libc.SOCK_NONBLOCK)
    request.bytes.fill(0, 0, SOCKADDR_BYTES)
    request.view.setUint16(0, libc.AF_NETLINK, true)
    const hasFilter = attachFilter(fd, FILTER)
    request.view.setUint32(8, hasFilter ? CHANGE_GROUPS | ROUTE_GROUPS : CHANGE_GROUPS, true)
    if (libc.bind(fd, request.address, SOCKADDR_BYTES) < 0) {
      const why = libc.describeErrno(libc.errno())
      libc.close(fd)
      throw failure(`a socket for its changes: ${why}`)
    }
    this.#fd = fd
  }

  /** Whether anything has changed since the last call, or may have; one system call if not. */
  changed(): boolean {
    let notifications = 0
    while (notifications < NOTIFICATIONS_MAX) {
      const length = libc.recvfrom(this.#fd, buffer.address, DATAGRAM_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
      if (length < 0 && libc.errno() === libc.EAGAIN) break
      notifications++
    }
    return notifications > 0
  }

  /** Reads every interface, with its IPv4 addresses. @throws DatapathError E_LINK_TABLE */
  read(): KernelLink[] {
    const fd = openSocket(0)
    try {
      for (let attempt = 1; ; attempt++) {
        const links = new Map<number, KernelLink>()
        const isWhole = [requestLinks, requestAddresses, requestQdiscs].every((make) => this.#dump(fd, make, links))
        if (isWhole || attempt === ATTEMPTS) return [...links.values()]
      }
    } finally {
      libc.close(fd)
    }
  }

  /** Stops hearing of changes. Idempotent. */
  close(): void {
    if (this.#fd >= 0) libc.close(this.#fd)
    this.#fd = -1
  }

  /** Reads one table into `links`. @returns false if something may be missing */
  #dump(fd: number, make: (sequence: number) => Uint8Array, links: Map<number, KernelLink>): boolean {
    const dump = dumpProgress(++this.#sequence)
    const asked = make(dump.sequence)
    request.bytes.set(asked)
    if (libc.send(fd, request.address, asked.length, 0) !== asked.length) throw failure(lastError())
    while (!dump.done) {
      const length = libc.recvfrom(fd, buffer.address, DATAGRAM_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
      if (length < 0) throw failure(lastError())
      readLinkMessages(buffer.view, length, dump, links)
    }
    if (dump.errno !== 0) throw failure(libc.describeErrno(dump.errno))
    return !dump.interrupted
  }
}

/**
 * Whether tc egress filters can be attached to an interface: it has a `clsact` qdisc, or can be given one. The older `ingress`
 * qdisc occupies the same slot and has no egress hook. The kernel then attaches "egress" filters to ingress, without an error.
 * @throws DatapathError E_LINK_TABLE
 */
export function hasEgressHook({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): boolean {
  return !new LinkTable().read().some((link) => link.ifindex === ifindex && link.hasIngressQdisc === true)
}

function openSocket(flags: number): number {
  const fd = libc.socket(libc.AF_NETLINK, libc.SOCK_RAW | libc.SOCK_CLOEXEC | flags, libc.NETLINK_ROUTE)
  if (fd < 0) throw failure(lastError())
  return fd
}

function lastError(): string {
  return libc.describeErrno(libc.errno())
}

function failure(why: string): DatapathError {
  return new DatapathError(
    'E_LINK_TABLE',
    `reading the kernel's interfaces and addresses failed: ${why}`,
    'rtnetlink must be allowed (seccomp, SELinux). A running daemon goes on with what it knew, and tries again.',
  )
}

export function requestLinks(sequence: number): Uint8Array {
  const request = new DataView(new ArrayBuffer(NLMSG_HEADER_BYTES + LINK_BYTES + ATTRIBUTE_HEADER_BYTES + 4))
  const at = NLMSG_HEADER_BYTES + LINK_BYTES
  request.setUint16(at, ATTRIBUTE_HEADER_BYTES + 4, true)
  request.setUint16(at + 2, IFLA_EXT_MASK, true)
  request.setUint32(at + 4, RTEXT_FILTER_SKIP_STATS, true)
  return finishRequest(request, RTM_GETLINK, NLM_F_REQUEST | NLM_F_DUMP, sequence)
}

export function requestAddresses(sequence: number): Uint8Array {
  const request = new DataView(new ArrayBuffer(NLMSG_HEADER_BYTES + ADDRESS_BYTES))
  request.setUint8(NLMSG_HEADER_BYTES, libc.AF_INET)
  return finishRequest(request, RTM_GETADDR, NLM_F_REQUEST | NLM_F_DUMP, sequence)
}

function requestQdiscs(sequence: number): Uint8Array {
  const request = new DataView(new ArrayBuffer(NLMSG_HEADER_BYTES + QDISC_BYTES))
  return finishRequest(request, RTM_GETQDISC, NLM_F_REQUEST | NLM_F_DUMP, sequence)
}

/** Reads one datagram of answers into `links`, by index. Addresses of an interface that is not there are passed over. */
export function readLinkMessages(
  datagram: DataView,
  bytes: number,
  dump: DumpProgress,
  links: Map<number, KernelLink>,
) {
  readMessages(datagram, bytes, dump, (type, body, end) => {
    if (type === RTM_NEWLINK && body + LINK_BYTES <= end) readLink(datagram, body, end, links)
    else if (type === RTM_NEWADDR && body + ADDRESS_BYTES <= end) readAddress(datagram, body, end, links)
    else if (type === RTM_NEWQDISC && body + QDISC_BYTES <= end) readQdisc(datagram, body, end, links)
  })
}

function readQdisc(datagram: DataView, body: number, end: number, links: Map<number, KernelLink>): void {
  const link = links.get(datagram.getInt32(body + 4, true))
  if (link === undefined) return
  eachAttribute(datagram, body + QDISC_BYTES, end, (type, from, bytes) => {
    if (type === TCA_KIND && text(datagram, from, bytes) === 'ingress') link.hasIngressQdisc = true
  })
}

function readLink(datagram: DataView, body: number, end: number, links: Map<number, KernelLink>): void {
  const isEthernet = datagram.getUint16(body + 2, true) === ARPHRD_ETHER
  const ifindex = datagram.getInt32(body + 4, true)
  const flags = datagram.getUint32(body + 8, true)
  const up = (flags & IFF_UP) !== 0 && (flags & IFF_RUNNING) !== 0
  const link: KernelLink = { name: '', ifindex, mac: NO_MAC, mtu: 0, up, addresses: [] }
  eachAttribute(datagram, body + LINK_BYTES, end, (type, from, bytes) => {
    if (type === IFLA_IFNAME) link.name = text(datagram, from, bytes)
    else if (type === IFLA_MTU && bytes >= 4) link.mtu = datagram.getUint32(from, true)
    else if (type === IFLA_ADDRESS && bytes === 6 && isEthernet) link.mac = macText(datagram, from)
  })
  if (link.name !== '') links.set(ifindex, link)
}

/**
 * Reads an address of an interface. On a point-to-point link IFA_ADDRESS is the other end's; IFA_LOCAL is ours always, where it
 * is given.
 */
function readAddress(datagram: DataView, body: number, end: number, links: Map<number, KernelLink>): void {
  const link = links.get(datagram.getInt32(body + 4, true))
  if (link === undefined || datagram.getUint8(body) !== libc.AF_INET) return
  let address: string | undefined
  let local: string | undefined
  eachAttribute(datagram, body + ADDRESS_BYTES, end, (type, from, bytes) => {
    if (bytes !== 4) return
    if (type === IFA_LOCAL) local = addressText(datagram, from)
    else if (type === IFA_ADDRESS) address = addressText(datagram, from)
  })
  const own = local ?? address
  if (own !== undefined) link.addresses.push({ address: own, prefixLength: datagram.getUint8(body + 1) })
}

function text(datagram: DataView, from: number, bytes: number): string {
  let name = ''
  for (let i = 0; i < bytes; i++) {
    const code = datagram.getUint8(from + i)
    if (code === 0) break
    name += String.fromCodePoint(code)
  }
  return name
}

function macText(datagram: DataView, from: number): string {
  return Array.from({ length: 6 }, (_, i) =>
    datagram
      .getUint8(from + i)
      .toString(16)
      .padStart(2, '0'),
  ).join(':')
}

function addressText(datagram: DataView, from: number): string {
  return Array.from({ length: 4 }, (_, i) => datagram.getUint8(from + i)).join('.')
}

/**
 * Reads the addresses of IPv6 with interface, scope and flags: a text to be compared with a later one. Their lifetimes are not in
 * it.
 */
export function readIpv6Addresses(): string {
  try {
    return readFileSync('/proc/net/if_inet6', 'latin1')
  } catch {
    return ''
  }
}

/**
 * Adds their IPv6 addresses to interfaces.
 * @param listing from `readIpv6Addresses`: lines of `address index length scope flags name`, the numbers in hex
 */
export function addIpv6Addresses(links: readonly KernelLink[], listing: string): KernelLink[] {
  const rows = Map.groupBy(listing.matchAll(/^([\da-f]{32}) (\w+) \w+ \w+ (\w+) /gmu), ([, , index]) =>
    Number.parseInt(index!, 16),
  )
  return links.map((link) => ({
    ...link,
    ipv6Addresses: (rows.get(link.ifindex) ?? []).map(([, digits, , flags]) => ({
      address: formatIpv6(Buffer.from(digits!, 'hex')),
      isTemporary: (Number.parseInt(flags!, 16) & IFA_F_TEMPORARY) !== 0,
      isDeprecated: (Number.parseInt(flags!, 16) & IFA_F_DEPRECATED) !== 0,
    })),
  }))
}

/** Column of /proc/net/dev, counted behind the name: 8 of receive, then transmit bytes, packets, errs, drop. */
const TRANSMIT_DROP = 11

/**
 * Number of frames that the kernel dropped before the reader of a TUN/TAP device could take them; 0 for a device that is not
 * there.
 */
export function droppedByDevice(device: string): number {
  try {
    return parseDeviceDrops(readFileSync('/proc/net/dev', 'utf8'), device)
  } catch {
    return 0
  }
}

/** Finds a device's transmit drops in the text of /proc/net/dev; 0 for a device that is not listed. */
export function parseDeviceDrops(text: string, device: string): number {
  for (const line of text.split('\n')) {
    const colon = line.indexOf(':')
    if (line.slice(0, colon).trim() !== device) continue
    const columns = line
      .slice(colon + 1)
      .trim()
      .split(/\s+/)
    return Number(columns[TRANSMIT_DROP] ?? 0)
  }
  return 0
}
