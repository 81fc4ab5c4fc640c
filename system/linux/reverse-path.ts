/**
 * Queries the kernel about the IPv4 reverse path filter, rp_filter (RFC 3704): its setting, the routes and rules on
 * which it depends, and its verdict for a packet.
 *
 *   fib_rule_hdr   0 family | 1, 2 prefix lengths of destination and source | 3 TOS | …, as long as rtmsg (routes.ts)
 */
import * as libc from './libc.ts'
import {
  eachAttribute,
  encodeRequest,
  fixedHeader,
  NLM_F_DUMP,
  openSocket,
  query,
  readMessages,
  receive,
  u32Attribute,
} from './netlink.ts'
import { readTextOr } from '../files/optional-file.ts'
import { queryRoutes, requestRoute, ROUTE_BYTES, RTA_DST, RTA_SRC, RTM_GETROUTE } from './routes.ts'

const STRICT = 1

/** Kernel ABI constants. A rule's FRA_DST and FRA_SRC equal RTA_DST and RTA_SRC. */
const RTM_GETRULE = 34
const RTA_IIF = 3
const RTN_LOCAL = 2
const FRA_FWMARK = 10
const FRA_FWMASK = 16
/** FRA_IP_PROTO, FRA_SPORT_RANGE, FRA_DPORT_RANGE and FRA_DSCP. */
const HEADER_SELECTORS: ReadonlySet<number> = new Set([22, 23, 24, 25])
/** Errors of a failed reverse path check: EXDEV, or EINVAL on newer kernels. */
const MARTIAN_ERRORS: ReadonlySet<number> = new Set([18, 22])
/** Multicast groups (RTNLGRP_* as a bit mask) for IPv4 settings such as rp_filter. */
const SETTING_GROUPS = 0x80_0000
/**
 * Multicast groups for links, IPv4 addresses, routes, rules and next hops. Routes that disappear with their link,
 * address or next hop have no notification of their own.
 */
const ROUTING_GROUPS = 0x1 | 0x10 | 0x40 | 0x80 | 0x8000_0000
/** Size of struct sockaddr_nl: family, padding, port id, groups. */
const SOCKADDR_BYTES = 12
/** Maximum number of datagrams per dump: about 10,000 routes, which take tens of milliseconds to read. */
const DATAGRAMS_MAX = 20

export interface Prefix {
  address: number
  length: number
}

/** The prefixes by which the host's routing can tell addresses apart. */
export interface Routing {
  /** Destinations of the routes in all tables, and of the rules. */
  destinations: Prefix[]
  /** Sources by which rules select. */
  sources: Prefix[]
  /** The host's own addresses. */
  local: Prefix[]
  selectsByMark: boolean
  /** Whether a rule selects by TOS, protocol or port. */
  selectsByHeader: boolean
}

/** Whether an interface uses strict rp_filter. */
export function hasStrictReversePath(name: string): boolean {
  return settingOf(name, 'rp_filter') === STRICT
}

/** Whether the reverse path check on an interface uses the packet's mark. */
export function checksWithMark(name: string): boolean {
  return settingOf(name, 'src_valid_mark') !== 0
}

/** The kernel applies the maximum of the interface's value and `all`. */
function settingOf(name: string, key: string): number {
  return Math.max(...['all', name].map((scope) => Number(readTextOr(`/proc/sys/net/ipv4/conf/${scope}/${key}`))))
}

/** Reads the IPv4 routes and rules. @returns undefined if there are too many, or if they cannot be read */
export function readRouting(fd: number): Routing | undefined {
  const routing: Routing = { destinations: [], sources: [], local: [], selectsByMark: false, selectsByHeader: false }
  const isComplete = [RTM_GETROUTE, RTM_GETRULE].every((type) => {
    const request = (sequence: number) =>
      encodeRequest(type, NLM_F_DUMP, sequence, fixedHeader(ROUTE_BYTES, libc.AF_INET))
    return query(fd, request, DATAGRAMS_MAX, (datagram, bytes, dump) => {
      readMessages(datagram, bytes, dump, (_, body, end) => {
        if (body + ROUTE_BYTES > end || datagram.getUint8(body) !== libc.AF_INET) return
        readEntry(datagram, body, end, type === RTM_GETRULE, routing)
      })
    })?.done
  })
  return isComplete ? routing : undefined
}

function readEntry(datagram: DataView, body: number, end: number, isRule: boolean, routing: Routing): void {
  const destination = { address: 0, length: datagram.getUint8(body + 1) }
  const source = { address: 0, length: datagram.getUint8(body + 2) }
  eachAttribute(datagram, body + ROUTE_BYTES, end, (type, from, bytes) => {
    if (type === RTA_DST && bytes === 4) destination.address = datagram.getUint32(from)
    else if (type === RTA_SRC && bytes === 4) source.address = datagram.getUint32(from)
    else if (isRule && (type === FRA_FWMARK || type === FRA_FWMASK)) routing.selectsByMark = true
    else if (isRule && HEADER_SELECTORS.has(type)) routing.selectsByHeader = true
  })
  routing.destinations.push(destination)
  if (source.length > 0) routing.sources.push(source)
  if (!isRule && datagram.getUint8(body + 7) === RTN_LOCAL) routing.local.push(destination)
  if (datagram.getUint8(body + 3) !== 0) routing.selectsByHeader = true
}

/**
 * Whether strict rp_filter drops a client's packet to a local address on an interface.
 * @returns undefined if there is no unicast route to the client, so that the interface makes no difference
 */
export function dropsClient(fd: number, ifindex: number, local: number, client: number): boolean | undefined {
  const [reply] = queryRoutes(fd, (sequence) => requestRoute(sequence, client, local), 1)
  if (reply === undefined) return undefined
  if (reply.ifindex === ifindex) return false
  // Another next hop of a multipath route may use the interface. A lookup with an input interface runs the real check.
  const attributes = [
    u32Attribute(RTA_DST, local, 'network'),
    u32Attribute(RTA_SRC, client, 'network'),
    u32Attribute(RTA_IIF, ifindex),
  ]
  const request = (sequence: number) =>
    encodeRequest(RTM_GETROUTE, 0, sequence, fixedHeader(ROUTE_BYTES, libc.AF_INET, 32, 32), ...attributes)
  const response = query(fd, request, 1, (datagram, bytes, dump) => readMessages(datagram, bytes, dump, () => {}))
  return MARTIAN_ERRORS.has(response?.errno ?? 0)
}

/** Detects changes that may alter the verdicts of rp_filter. */
export class ReversePathChanges {
  readonly #address = new libc.NativeMemory(SOCKADDR_BYTES)
  #fd = -1

  /** Discards earlier notifications and subscribes to changes of the settings, and optionally of the routing. */
  subscribe(withRouting: boolean): void {
    this.close()
    this.#fd = openSocket(libc.NETLINK_ROUTE)
    this.#address.view.setUint16(0, libc.AF_NETLINK, true)
    this.#address.view.setInt32(8, SETTING_GROUPS | (withRouting ? ROUTING_GROUPS : 0), true)
    if (libc.bind(this.#fd, this.#address.address, SOCKADDR_BYTES) < 0) this.close()
  }

  /** Takes one notification. Also true if notifications were lost, or if there is no subscription. */
  changed(): boolean {
    return receive(this.#fd) >= 0 || libc.errno() !== libc.EAGAIN
  }

  close(): void {
    if (this.#fd >= 0) libc.close(this.#fd)
    this.#fd = -1
  }
}
