/**
 * Route and next-hop lookups: the outgoing interface and neighbor for a destination, and the gateways and neighbors of
 * an interface. It queries the kernel (rtnetlink(7), <linux/rtnetlink.h>) because the main routing table is not enough.
 * With two uplinks, policy routing (ip-rule(8)) selects a table by source address, and the second gateway appears only
 * in that table.
 *
 *   request     nlmsghdr 16 | rtmsg 12 | attributes: one destination, or all routes by one interface, or none for all
 *   rtmsg       0 family | 1, 2 prefix lengths of destination and source | 3 TOS | 4 table | 5 protocol | 6 scope | 7 type
 *   rtnexthop   0 length | 2 flags | 3 weight | 4 interface | attributes: one of several next hops of a route
 */
import { readFileSync } from 'node:fs'
import { parseMac } from '../ip/bytes.ts'
import { formatIpv4, formatIpv6, ipBytes, isIpv6Text } from '../ip/ip-text.ts'
import * as libc from './libc.ts'
import {
  eachAttribute,
  encodeAttribute,
  encodeRequest,
  fixedHeader,
  NLM_F_DUMP,
  query,
  readMessages,
  u32Attribute,
  withSocket,
  type DumpProgress,
} from './netlink.ts'

/** Kernel ABI constants. */
const RTM_NEWROUTE = 24
export const RTM_GETROUTE = 26
export const ROUTE_BYTES = 12
const NEXT_HOP_BYTES = 8
export const RTA_DST = 1
export const RTA_SRC = 2
const RTA_OIF = 4
const RTA_GATEWAY = 5
const RTA_MULTIPATH = 9
const RTA_VIA = 18
const RTA_ENCAP = 22
const RTN_UNICAST = 1
const ROUTE_FLAGS_AT = 8
const RTM_F_FIB_MATCH = 0x2000
const RTNH_F_LINKDOWN = 16
const IPV6_BYTES = 16
/** First ten bits of fe80::/10. */
const LINK_PREFIX = 0x3fa
/** Socket option since Linux 4.20 that makes the kernel apply a dump request's filters. */
const NETLINK_GET_STRICT_CHK = 12
/**
 * Maximum number of datagrams read per response, about 20,000 routes. Truncating a full BGP table (a million routes) is
 * acceptable, because the default route is among the first.
 */
const DATAGRAMS_MAX = 64
/** Flag of a resolved ARP entry (if_arp.h). */
const ATF_COM = 0x2

/** Cache lifetime for routes and neighbors, which change without notification. */
const FRESH_MS = 1_000
/**
 * Maximum number of routes refreshed at a time, because each lookup takes a few microseconds on the packet thread. If
 * one of these routes has changed, the limit is ignored and all routes are refreshed, because routes usually share a
 * gateway and change together.
 */
const ASKED_AGAIN_MAX = 8

/** Result of a kernel route lookup. */
export interface KernelRoute {
  ifindex: number
  /** IPv4 address of the gateway; 0 if the destination is on-link. */
  gateway: number
  /**
   * True if the route has an IPv6 next hop or encapsulates packets. DPR cannot build frames for such a route itself.
   */
  isOdd: boolean
}

/** An interface of this host. */
interface Link {
  name: string
  ifindex: number
  mac: Uint8Array
}

/** Outgoing interface and next-hop MAC. */
export interface NextHop {
  ifindex: number
  /** MAC of the outgoing interface. */
  ownMac: Uint8Array
  /** MAC of the next hop; undefined if the kernel still has to resolve it. */
  mac: Uint8Array | undefined
}

/** The ARP table: MACs by interface name and IPv4 address. */
type Neighbours = ReadonlyMap<string, ReadonlyMap<string, string>>

/** Next-hop cache for packets that this host sends from one source address. */
export class NextHops {
  readonly #source: number
  /** Routes by destination, least recently refreshed first. */
  readonly #routes = new Map<number, KernelRoute | undefined>()
  #links: readonly Link[] = []
  #neighbours: Neighbours = new Map()
  #askedMs = -Infinity

  /** @param source IPv4 address of this host */
  constructor(source: number) {
    this.#source = source
  }

  /**
   * Sets the destinations to track and the usable interfaces. New destinations are looked up immediately, and the
   * others are refreshed periodically.
   */
  follow(destinations: Iterable<number>, links: readonly Link[], nowMs: number): void {
    if (links !== this.#links) this.#routes.clear()
    this.#links = links
    const wanted = new Set(destinations)
    for (const destination of this.#routes.keys()) if (!wanted.has(destination)) this.#routes.delete(destination)
    const fresh = [...wanted].filter((destination) => !this.#routes.has(destination))
    const isDue = nowMs - this.#askedMs > FRESH_MS
    if (isDue) this.#askedMs = nowMs
    const again = isDue ? [...this.#routes.keys()] : []
    if (fresh.length + again.length === 0) return
    this.#neighbours = readNeighbours()
    withRouteSocket((fd) => {
      for (const destination of fresh) this.#ask(fd, destination)
      const changed = again.slice(0, ASKED_AGAIN_MAX).filter((destination) => this.#ask(fd, destination))
      if (changed.length > 0) for (const destination of again.slice(ASKED_AGAIN_MAX)) this.#ask(fd, destination)
    })
  }

  /** Looks up the route to a destination. @returns whether the route has changed */
  #ask(fd: number, destination: number): boolean {
    const before = this.#routes.get(destination)
    const [now] = queryRoutes(fd, (sequence) => requestRoute(sequence, destination, this.#source), 1)
    // Move the entry to the end of the refresh order.
    this.#routes.delete(destination)
    this.#routes.set(destination, now)
    return now?.ifindex !== before?.ifindex || now?.gateway !== before?.gateway || now?.isOdd !== before?.isOdd
  }

  /** Next hop to a destination; undefined if there is no route or if DPR cannot use it (see `isOdd`). */
  to(destination: number): NextHop | undefined {
    const route = this.#routes.get(destination)
    const link = this.#links.find(({ ifindex }) => ifindex === route?.ifindex)
    if (route === undefined || route.isOdd || link === undefined) return undefined
    const mac = this.#neighbours.get(link.name)?.get(formatIpv4(route.gateway || destination))
    return { ifindex: link.ifindex, ownMac: link.mac, mac: mac === undefined ? undefined : parseMac(mac) }
  }
}

/** Looks up the route to a destination without a source address. Returns undefined if there is no route. */
export function routeTo(destination: number): KernelRoute | undefined {
  return withRouteSocket((fd) => queryRoutes(fd, (sequence) => requestRoute(sequence, destination, 0), 1))?.[0]
}

/** A route through an interface without a carrier counts as `none`. */
export type RouteKind = 'none' | 'default' | 'specific'

/** Looks up the route from a local address, in either family. Returns undefined if the kernel cannot be queried. */
export function routeKind(destination: string, source: string): RouteKind | undefined {
  const [family, bits] = isIpv6Text(source) ? [libc.AF_INET6, 128] : [libc.AF_INET, 32]
  const header = fixedHeader(ROUTE_BYTES, family, bits, bits)
  header.writeUInt32LE(RTM_F_FIB_MATCH, ROUTE_FLAGS_AT)
  const ends = [encodeAttribute(RTA_DST, ipBytes(destination)), encodeAttribute(RTA_SRC, ipBytes(source))]
  const request = (sequence: number) => encodeRequest(RTM_GETROUTE, 0, sequence, header, ...ends)
  let kind: RouteKind | undefined
  withRouteSocket((fd) =>
    query(fd, request, 1, (datagram, bytes, dump) => {
      kind = 'none'
      readMessages(datagram, bytes, dump, (type, body, end) => {
        if (type !== RTM_NEWROUTE || body + ROUTE_BYTES > end || datagram.getUint8(body + 7) !== RTN_UNICAST) return
        if ((datagram.getUint32(body + ROUTE_FLAGS_AT, true) & RTNH_F_LINKDOWN) !== 0) return
        kind = datagram.getUint8(body + 1) === 0 ? 'default' : 'specific'
      })
    }),
  )
  return kind
}

/** 203.0.113.255, a documentation address (RFC 5737) that stands for any client in route lookups. */
export const ANY_CLIENT = 0xcb00_71ff

/** Returns the index of the interface that has the IPv4 default route. */
export function defaultInterface(): number | undefined {
  return routeTo(ANY_CLIENT)?.ifindex
}

/** Returns the IPv4 gateways on an interface, from all routing tables. */
export function gatewaysOf(interfaceName: string): number[] {
  const index = libc.interfaceIndex(interfaceName)
  if (index === 0) return []
  const make = (sequence: number) => requestRoutesBy(sequence, index)
  const routes = withRouteSocket((fd) => queryRoutes(fd, make, DATAGRAMS_MAX)) ?? []
  const behind = routes.filter(({ ifindex, gateway }) => ifindex === index && gateway !== 0)
  return [...new Set(behind.map(({ gateway }) => gateway))]
}

/** IPv6 connectivity as derived from the routing tables. */
export interface Ipv6Routes {
  /**
   * Whether replies can reach clients: the host has a default route, or a network route on a client-facing interface.
   */
  toClients: boolean
  /** Gateway addresses, excluding link-local addresses (fe80::/10). */
  gateways: string[]
}

/**
 * Reads the IPv6 routes of all tables.
 * @param interfaces indices of the client-facing interfaces; networks on other interfaces may belong to containers
 */
export function readIpv6Routes(interfaces: readonly number[]): Ipv6Routes {
  const found: Ipv6Routes = { toClients: false, gateways: [] }
  withRouteSocket((fd) => {
    query(fd, requestIpv6Routes, DATAGRAMS_MAX, (datagram, bytes, dump) => {
      readMessages(datagram, bytes, dump, (type, body, end) => {
        if (type === RTM_NEWROUTE && body + ROUTE_BYTES <= end) readIpv6Route(datagram, body, end, interfaces, found)
      })
    })
  })
  return { ...found, gateways: [...new Set(found.gateways)] }
}

/**
 * Returns the IPv6 gateways on an interface, from all routing tables. They have 16 bytes each and are usually
 * link-local.
 */
export function ipv6GatewaysOf(interfaceName: string): Uint8Array[] {
  const index = libc.interfaceIndex(interfaceName)
  const gateways = new Map<string, Uint8Array>()
  if (index === 0) return []
  withRouteSocket((fd) => {
    const make = (sequence: number) => requestRoutesBy(sequence, index, libc.AF_INET6)
    query(fd, make, DATAGRAMS_MAX, (datagram, bytes, dump) => readIpv6Gateways(datagram, bytes, dump, index, gateways))
  })
  return [...gateways.values()]
}

/** Calls `act` with an rtnetlink socket. Returns undefined if the socket cannot be opened. */
export function withRouteSocket<T>(act: (fd: number) => T): T | undefined {
  return withSocket(libc.NETLINK_ROUTE, [NETLINK_GET_STRICT_CHK], act)
}

/** Sends a request and returns the IPv4 routes of the response. After an error, returns the routes read so far. */
export function queryRoutes(fd: number, make: (sequence: number) => Uint8Array, datagramsMax: number): KernelRoute[] {
  const routes: KernelRoute[] = []
  query(fd, make, datagramsMax, (datagram, bytes, dump) => readRoutes(datagram, bytes, dump, routes))
  return routes
}

/** Returns up to `max` IP addresses that have a resolved ARP entry on an interface. */
export function neighboursOf(interfaceName: string, max: number): string[] {
  return [...(readNeighbours().get(interfaceName)?.keys() ?? [])].slice(0, max)
}

/** Returns the MACs of these addresses from an interface's ARP table, skipping unresolved addresses. */
export function macsOf(interfaceName: string, addresses: readonly string[]): string[] {
  const known = readNeighbours().get(interfaceName)
  return addresses.flatMap((address) => known?.get(address) ?? [])
}

/** Reads the ARP table. Returns an empty table on error. */
function readNeighbours(): Neighbours {
  try {
    return parseNeighbours(readFileSync('/proc/net/arp', 'latin1'))
  } catch {
    return new Map()
  }
}

/** Reads the text of /proc/net/arp. */
export function parseNeighbours(text: string): Neighbours {
  const found = new Map<string, Map<string, string>>()
  for (const line of text.split('\n').slice(1)) {
    const [address, , flags, mac, , name] = line.trim().split(/\s+/)
    if (name === undefined || (parseInt(flags!, 16) & ATF_COM) === 0) continue
    found.getOrInsertComputed(name, () => new Map()).set(address!, mac!)
  }
  return found
}

/** Builds a route lookup request for a packet from `source` to `destination`. Policy routing rules apply. */
export function requestRoute(sequence: number, destination: number, source: number): Uint8Array {
  const addresses = [u32Attribute(RTA_DST, destination, 'network'), u32Attribute(RTA_SRC, source, 'network')]
  return encodeRequest(RTM_GETROUTE, 0, sequence, fixedHeader(ROUTE_BYTES, libc.AF_INET, 32, 32), ...addresses)
}

/**
 * Builds a dump request for an interface's routes in all tables. Without NETLINK_GET_STRICT_CHK, the kernel returns all
 * routes.
 */
function requestRoutesBy(sequence: number, ifindex: number, family: number = libc.AF_INET): Uint8Array {
  const byInterface = u32Attribute(RTA_OIF, ifindex)
  return encodeRequest(RTM_GETROUTE, NLM_F_DUMP, sequence, fixedHeader(ROUTE_BYTES, family), byInterface)
}

function requestIpv6Routes(sequence: number): Uint8Array {
  return encodeRequest(RTM_GETROUTE, NLM_F_DUMP, sequence, fixedHeader(ROUTE_BYTES, libc.AF_INET6))
}

function readIpv6Route(
  datagram: DataView,
  body: number,
  end: number,
  interfaces: readonly number[],
  found: Ipv6Routes,
): void {
  if (datagram.getUint8(body) !== libc.AF_INET6 || datagram.getUint8(body + 7) !== RTN_UNICAST) return
  const prefixLength = datagram.getUint8(body + 1)
  // A default route has no destination.
  let destination = 0
  let ifindex = 0
  eachAttribute(datagram, body + ROUTE_BYTES, end, (type, from, bytes) => {
    if (type === RTA_DST && bytes === IPV6_BYTES) destination = datagram.getUint16(from)
    else if (type === RTA_OIF && bytes === 4) ifindex = datagram.getInt32(from, true)
    else if (type === RTA_GATEWAY && bytes === IPV6_BYTES && datagram.getUint16(from) >>> 6 !== LINK_PREFIX) {
      found.gateways.push(formatIpv6(new Uint8Array(datagram.buffer, datagram.byteOffset + from, IPV6_BYTES)))
    }
  })
  const isOfLink = destination >>> 6 === LINK_PREFIX || destination >>> 8 === 0xff
  const isNetwork = interfaces.includes(ifindex) && prefixLength < IPV6_BYTES * 8 && !isOfLink
  if (prefixLength === 0 || isNetwork) found.toClients = true
}

/**
 * Parses one response datagram and adds its unicast routes to `routes`. A multipath route adds one entry per next hop.
 */
export function readRoutes(datagram: DataView, bytes: number, dump: DumpProgress, routes: KernelRoute[]): void {
  readMessages(datagram, bytes, dump, (type, body, end) => {
    if (type !== RTM_NEWROUTE || body + ROUTE_BYTES > end) return
    if (datagram.getUint8(body) !== libc.AF_INET || datagram.getUint8(body + 7) !== RTN_UNICAST) return
    readRoute(datagram, body + ROUTE_BYTES, end, 0, routes)
  })
}

/** Parses one response datagram and adds the interface's IPv6 gateways to `gateways`, keyed by their bytes as text. */
export function readIpv6Gateways(
  datagram: DataView,
  bytes: number,
  dump: DumpProgress,
  ifindex: number,
  gateways: Map<string, Uint8Array>,
): void {
  const read = (start: number, end: number, by: number): void => {
    let out = by
    let gateway: Uint8Array | undefined
    eachAttribute(datagram, start, end, (type, from, length) => {
      if (type === RTA_OIF && length === 4) out = datagram.getInt32(from, true)
      else if (type === RTA_GATEWAY && length === 16) {
        gateway = new Uint8Array(datagram.buffer, datagram.byteOffset + from, length).slice()
      } else if (type === RTA_MULTIPATH) eachNextHop(datagram, from, from + length, read)
    })
    if (gateway !== undefined && out === ifindex) gateways.set(gateway.join('.'), gateway)
  }
  readMessages(datagram, bytes, dump, (type, body, end) => {
    if (type !== RTM_NEWROUTE || body + ROUTE_BYTES > end || datagram.getUint8(body) !== libc.AF_INET6) return
    read(body + ROUTE_BYTES, end, 0)
  })
}

/** Reads the attributes of a route, or of one of its next hops. */
function readRoute(datagram: DataView, start: number, end: number, ifindex: number, routes: KernelRoute[]): void {
  const route: KernelRoute = { ifindex, gateway: 0, isOdd: false }
  let isOne = true
  eachAttribute(datagram, start, end, (type, from, bytes) => {
    if (type === RTA_OIF && bytes === 4) route.ifindex = datagram.getInt32(from, true)
    else if (type === RTA_GATEWAY && bytes === 4) route.gateway = datagram.getUint32(from)
    else if (type === RTA_VIA || type === RTA_ENCAP) route.isOdd = true
    else if (type === RTA_MULTIPATH) {
      isOne = false
      eachNextHop(datagram, from, from + bytes, (at, to, by) => readRoute(datagram, at, to, by, routes))
    }
  })
  if (isOne) routes.push(route)
}

function eachNextHop(
  datagram: DataView,
  start: number,
  end: number,
  read: (start: number, end: number, ifindex: number) => void,
): void {
  let at = start
  while (at + NEXT_HOP_BYTES <= end) {
    const length = datagram.getUint16(at, true)
    if (length < NEXT_HOP_BYTES || at + length > end) return
    read(at + NEXT_HOP_BYTES, at + length, datagram.getInt32(at + 4, true))
    at += (length + 3) & ~3
  }
}
