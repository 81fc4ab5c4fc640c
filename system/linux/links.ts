/**
 * Reads the kernel's interfaces and addresses over rtnetlink(7) and watches them for changes. One socket receives
 * change notifications, and each read opens another socket. A notification only triggers a new read, so a socket buffer
 * overflow (ENOBUFS) loses no information.
 *
 * No call blocks: the kernel generates the response during the send and receive calls.
 *
 * Message formats are from <linux/if_link.h> and <linux/if_addr.h>; see also netlink.ts. Addresses are in network byte
 * order.
 *
 *   request     nlmsghdr 16 | ifinfomsg 16 | attribute IFLA_EXT_MASK: without statistics
 *               nlmsghdr 16 | ifaddrmsg 8
 *               nlmsghdr 16 | tcmsg 20
 *   ifinfomsg   0 family | 2 hardware type | 4 index | 8 flags | 12 change
 *   ifaddrmsg   0 family | 1 prefix length | 2 flags | 3 scope | 4 index
 *   tcmsg       0 family | 4 index | 8 handle | 12 parent | 16 info
 */
import { readFileSync } from 'node:fs'
import { HostError } from '../errors.ts'
import { formatMac, NO_MAC } from '../ip/bytes.ts'
import { formatIpv4, formatIpv6 } from '../ip/ip-text.ts'
import * as libc from './libc.ts'
import {
  eachAttribute,
  encodeRequest,
  fixedHeader,
  NLM_F_DUMP,
  query,
  readMessages,
  u32Attribute,
  withSocket,
  type DumpProgress,
} from './netlink.ts'
import { GROUPS, Notifications } from './notifications.ts'
import { readTextOr } from '../files/optional-file.ts'

/** Kernel ABI constants. */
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
const IFLA_LINKINFO = 18
const IFLA_INFO_KIND = 1
const IFLA_EXT_MASK = 29
const RTEXT_FILTER_SKIP_STATS = 8
const IFA_ADDRESS = 1
const IFA_LOCAL = 2
const IFA_F_TEMPORARY = 0x01
const IFA_F_DEPRECATED = 0x20
const ARPHRD_ETHER = 1
const ARPHRD_NONE = 0xfffe
const IFF_UP = 0x1
const IFF_RUNNING = 0x40
/** Route protocol number that identifies DPR's routes (datapath/host/routes.ts). */
export const ROUTE_PROTOCOL = 205

/** Other tunnel devices, such as GRE and xfrm, may show tc the remains of an outer header. */
const VPN_KINDS: ReadonlySet<string> = new Set(['wireguard', 'tun'])

/** Maximum number of attempts, so that a constantly changing table is not read forever. */
const ATTEMPTS = 3

export interface KernelAddress {
  /** IPv4 address in dotted-quad notation. */
  address: string
  prefixLength: number
}

export interface KernelIpv6Address {
  /** Canonical form (RFC 5952). */
  address: string
  prefixLength: number
  /** Whether it is a privacy address (RFC 8981). */
  isTemporary: boolean
  isDeprecated: boolean
}

/** An interface's name and index. The index distinguishes it from a re-created interface with the same name. */
export interface InterfaceIdentity {
  name: string
  ifindex: number
}

/** An interface as reported by rtnetlink. */
export interface KernelLink extends InterfaceIdentity {
  /** MAC in lower case with colons; all zeros where the link has no Ethernet header. */
  mac: string
  /** MTU in bytes. */
  mtu: number
  /** Whether the link is administratively up and has a carrier. */
  up: boolean
  /** Whether the link is administratively down. */
  isSetDown?: true
  /** IPv4 addresses, in the kernel's order. */
  addresses: KernelAddress[]
  /** IPv6 addresses, if `addIpv6Addresses` has added them. */
  ipv6Addresses?: KernelIpv6Address[]
  /** Whether the interface has the `ingress` qdisc in place of `clsact`; see `hasEgressHook`. */
  hasIngressQdisc?: true
  /** Whether it is a WireGuard or TUN interface, whose packets start with the IP header. */
  isVpn?: true
}

export class LinkTable {
  #notifications: Notifications | undefined

  /** Subscribes to change notifications. @throws HostError E_LINK_TABLE */
  open(): void {
    const { links, tc, ipv4Addresses } = GROUPS
    this.#notifications ??= new Notifications(links | tc | ipv4Addresses, linkTableError)
  }

  /** Whether anything may have changed since the last call. Costs one system call if nothing has changed. */
  changed(): boolean {
    const isChanged = this.#notifications?.read() !== 0
    this.#notifications?.resume()
    return isChanged
  }

  /** Sets the listener of an open table. It is called at most once between two calls of `changed`, and must not throw. */
  onChange(listener: () => void): void {
    this.#notifications!.listen(listener)
  }

  /** Reads every interface, with its IPv4 addresses. @throws HostError E_LINK_TABLE */
  read(): KernelLink[] {
    const links = withSocket(libc.NETLINK_ROUTE, [], readLinks)
    if (links === undefined) throw linkTableError(lastError())
    return links
  }

  /** Unsubscribes from change notifications. Idempotent. */
  close(): void {
    this.#notifications?.close()
    this.#notifications = undefined
  }
}

function readLinks(fd: number): KernelLink[] {
  for (let attempt = 1; ; attempt++) {
    const links = new Map<number, KernelLink>()
    const isWhole = [requestLinks, requestAddresses, requestQdiscs].every((make) => dumpTable(fd, make, links))
    if (isWhole || attempt === ATTEMPTS) return [...links.values()]
  }
}

/** Dumps one table into `links`. @returns false if the dump was interrupted and may be incomplete */
function dumpTable(fd: number, make: (sequence: number) => Uint8Array, links: Map<number, KernelLink>): boolean {
  const result = query(fd, make, Infinity, (datagram, bytes, dump) => readLinkMessages(datagram, bytes, dump, links))
  if (result === undefined) throw linkTableError(lastError())
  if (result.errno !== 0) throw linkTableError(libc.describeErrno(result.errno))
  return !result.interrupted
}

/**
 * Whether tc egress filters can be attached to an interface: it has a `clsact` qdisc, or can be given one. The older
 * `ingress` qdisc occupies the same slot and has no egress hook. The kernel then attaches "egress" filters to ingress,
 * without an error.
 * @throws HostError E_LINK_TABLE
 */
export function hasEgressHook({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): boolean {
  return !new LinkTable().read().some((link) => link.ifindex === ifindex && link.hasIngressQdisc === true)
}

function lastError(): string {
  return libc.describeErrno(libc.errno())
}

export function linkTableError(why: string): HostError {
  return new HostError(
    'E_LINK_TABLE',
    `reading the kernel's interfaces and addresses failed: ${why}`,
    'Allow rtnetlink in the seccomp or SELinux policy. A running daemon keeps its last known state and retries.',
  )
}

export function requestLinks(sequence: number): Uint8Array {
  const withoutStatistics = u32Attribute(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS)
  return encodeRequest(RTM_GETLINK, NLM_F_DUMP, sequence, fixedHeader(LINK_BYTES), withoutStatistics)
}

export function requestAddresses(sequence: number): Uint8Array {
  return encodeRequest(RTM_GETADDR, NLM_F_DUMP, sequence, fixedHeader(ADDRESS_BYTES, libc.AF_INET))
}

function requestQdiscs(sequence: number): Uint8Array {
  return encodeRequest(RTM_GETQDISC, NLM_F_DUMP, sequence, fixedHeader(QDISC_BYTES))
}

/** Parses one response datagram into `links`, keyed by interface index. Addresses of unknown interfaces are skipped. */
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
  const hardware = datagram.getUint16(body + 2, true)
  const ifindex = datagram.getInt32(body + 4, true)
  const flags = datagram.getUint32(body + 8, true)
  const up = (flags & IFF_UP) !== 0 && (flags & IFF_RUNNING) !== 0
  const link: KernelLink = { name: '', ifindex, mac: NO_MAC, mtu: 0, up, addresses: [] }
  if ((flags & IFF_UP) === 0) link.isSetDown = true
  eachAttribute(datagram, body + LINK_BYTES, end, (type, from, bytes) => {
    if (type === IFLA_IFNAME) link.name = text(datagram, from, bytes)
    else if (type === IFLA_MTU && bytes >= 4) link.mtu = datagram.getUint32(from, true)
    else if (type === IFLA_ADDRESS && bytes === 6 && hardware === ARPHRD_ETHER) {
      link.mac = formatMac(new Uint8Array(datagram.buffer, datagram.byteOffset + from, bytes))
    } else if (type === IFLA_LINKINFO && hardware === ARPHRD_NONE) {
      eachAttribute(datagram, from, from + bytes, (inner, at, length) => {
        if (inner === IFLA_INFO_KIND && VPN_KINDS.has(text(datagram, at, length))) link.isVpn = true
      })
    }
  })
  if (link.name !== '') links.set(ifindex, link)
}

/**
 * Parses an interface address. IFA_LOCAL is preferred, because on a point-to-point link IFA_ADDRESS is the remote
 * address.
 */
function readAddress(datagram: DataView, body: number, end: number, links: Map<number, KernelLink>): void {
  const link = links.get(datagram.getInt32(body + 4, true))
  if (link === undefined || datagram.getUint8(body) !== libc.AF_INET) return
  let address: string | undefined
  let local: string | undefined
  eachAttribute(datagram, body + ADDRESS_BYTES, end, (type, from, bytes) => {
    if (bytes !== 4) return
    if (type === IFA_LOCAL) local = formatIpv4(datagram.getUint32(from))
    else if (type === IFA_ADDRESS) address = formatIpv4(datagram.getUint32(from))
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

/**
 * Returns the raw list of IPv6 addresses with interface, scope and flags. It has no lifetimes, so two results can be
 * compared to detect changes.
 */
export function readIpv6Addresses(): string {
  return readTextOr('/proc/net/if_inet6')
}

/**
 * Returns the interfaces with their IPv6 addresses added.
 * @param listing from `readIpv6Addresses`: lines of `address index length scope flags name`, with numbers in hex
 */
export function addIpv6Addresses(links: readonly KernelLink[], listing: string): KernelLink[] {
  const rows = Map.groupBy(listing.matchAll(/^([\da-f]{32}) (\w+) (\w+) \w+ (\w+) /gmu), ([, , index]) =>
    Number.parseInt(index!, 16),
  )
  return links.map((link) => ({
    ...link,
    ipv6Addresses: (rows.get(link.ifindex) ?? []).map(([, digits, , length, flags]) => ({
      address: formatIpv6(Buffer.from(digits!, 'hex')),
      prefixLength: Number.parseInt(length!, 16),
      isTemporary: (Number.parseInt(flags!, 16) & IFA_F_TEMPORARY) !== 0,
      isDeprecated: (Number.parseInt(flags!, 16) & IFA_F_DEPRECATED) !== 0,
    })),
  }))
}

/**
 * Index of the transmit drop column in /proc/net/dev. After the name come 8 receive columns, then bytes, packets, errs,
 * drop.
 */
const TRANSMIT_DROP = 11

/**
 * Number of frames that the kernel dropped from a TUN/TAP device's queue before user space could read them; 0 if the
 * device is missing.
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
