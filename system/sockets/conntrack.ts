/**
 * Lists connections to servers behind DNAT on this host, such as a container with a published port. Their sockets are
 * in another network namespace, so only conntrack shows them. Conntrack also keeps dead connections: an entry stays for
 * five days after its container has lost its network. The caller must therefore report which servers are gone.
 *
 * The table is dumped over netlink (../linux/netlink.ts, <linux/netfilter/nfnetlink_conntrack.h>). Attributes are in
 * network byte order.
 *
 *   request    nlmsghdr 16 | nfgenmsg 4: family, version, resource | CTA_STATUS, CTA_STATUS_MASK: a filter (Linux 5.17)
 *   response   nlmsghdr 16 | nfgenmsg 4 | attributes, of which these are used:
 *
 *     CTA_TUPLE_ORIG    client:port → VIP:port                      CTA_STATUS      IPS_… bits
 *     CTA_TUPLE_REPLY   real server address:port → …                CTA_PROTOINFO   CTA_PROTOINFO_TCP: state, flags
 *
 * Only ASSURED entries (completed handshake) are listed, because a stray mid-stream packet also creates an entry. The
 * state of the server's socket is derived from which side closed first:
 *
 *   conntrack      one FIN seen    that FIN acknowledged    both FINs seen
 *   client first   CLOSE_WAIT      CLOSE_WAIT               LAST_ACK
 *   server first   FIN_WAIT1       FIN_WAIT2                TIME_WAIT, which is not listed
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import {
  type SocketList,
  TCP_CLOSE_WAIT,
  TCP_ESTABLISHED,
  TCP_FIN_WAIT1,
  TCP_FIN_WAIT2,
  TCP_LAST_ACK,
} from './local-sockets.ts'
import * as libc from '../linux/libc.ts'
import {
  ATTRIBUTE_HEADER_BYTES,
  encodeRequest,
  fixedHeader,
  NetlinkDump,
  NLA_TYPE_MASK,
  NLM_F_ACK,
  NLM_F_DUMP,
  u16le,
  u32Attribute,
  type DumpCounters,
  type MessageHandler,
} from '../linux/netlink.ts'
import { failure } from './sock-diag.ts'
import { u16, u32 } from '../ip/bytes.ts'
import { ipv6Number, isIpv6Number } from '../ip/ipv6-number.ts'

/** Number of conntrack entries in this network namespace. The file is missing if conntrack is not loaded. */
const COUNT_FILE = '/proc/sys/net/netfilter/nf_conntrack_count'
/** The conntrack zone of relayed replies. Its entries belong to no connection of this host. */
export const RELAY_ZONE = 0x4450
/** Timeout for the loopback test datagram, which a firewall may drop. */
const ECHO_MS = 200
const NONE: DumpCounters = { interrupted: 0, ignored: 0 }
/**
 * Pause between conntrack dumps, as a multiple of the last dump's duration, with a minimum and maximum. Dumps are
 * expensive: the kernel walks the whole hash table even if nothing matches, which takes 20 ms with the default 262,144
 * buckets. There is no pause once a DNAT connection has been found, or while the host has fewer sockets than expected.
 */
const REST = 200
const REST_MS_MIN = 2_000
const REST_MS_MAX = 10_000

/** Tracks which servers behind DNAT still exist. */
export interface ServerLiveness {
  /** Whether the server at this IPv4 address (an unsigned number) is gone. Called for each connection. */
  isGone(address: number): boolean
  /** Probes the servers that are due for a check. Called after each dump. */
  probeDue(): void
}
const ALL_THERE: ServerLiveness = { isGone: () => false, probeDue: () => undefined }

export class Conntrack {
  readonly #servers: ServerLiveness
  /** Created on first use, because most hosts do no DNAT. */
  #dump: NetlinkDump | undefined
  #hasFound = false
  #restsUntilMs = -Infinity

  constructor(servers: ServerLiveness = ALL_THERE) {
    this.#servers = servers
  }

  get counters(): Readonly<DumpCounters> {
    return this.#dump?.counters ?? NONE
  }

  /**
   * Adds all connections in the list's scope whose server is behind DNAT. Calls must not overlap. If conntrack is not
   * in use, it is not queried, because the query would load the module.
   * @param flows number of connections that the caller expects; if the list already has that many, the dump may be
   * skipped
   * @throws HostError E_SOCKET_TABLE
   */
  async addTo(list: SocketList, flows = Infinity): Promise<void> {
    const begunMs = libc.boottimeMs()
    if (!this.#hasFound && list.count >= flows && begunMs < this.#restsUntilMs) return
    if (!(trackedConnections() > 0)) return
    this.#dump ??= new NetlinkDump(libc.NETLINK_NETFILTER, failure)
    const before = list.count
    await this.#dump.run({
      request: connectionsRequest,
      take: takeConnections(list, (address) => this.#servers.isGone(address)),
      again: () => list.cutTo(before),
    })
    this.#servers.probeDue()
    this.#hasFound ||= list.count > before
    const endedMs = libc.boottimeMs()
    this.#restsUntilMs = endedMs + Math.min(REST_MS_MAX, Math.max(REST_MS_MIN, (endedMs - begunMs) * REST))
  }

  /** Closes the socket once a running dump has finished. Idempotent. */
  close(): void {
    this.#dump?.close()
  }
}

/**
 * Whether conntrack is active in this network namespace. If the table is empty, a loopback datagram is sent as a test.
 */
export async function isTracking(): Promise<boolean> {
  return trackedConnections() > 0 || ((await sendLoopbackDatagram()) && trackedConnections() > 0)
}

export function isConntrackLoaded(): boolean {
  return existsSync(COUNT_FILE)
}

function trackedConnections(): number {
  try {
    return Number(readFileSync(COUNT_FILE, 'latin1'))
  } catch {
    return 0
  }
}

async function sendLoopbackDatagram(): Promise<boolean> {
  await using socket = createSocket('udp4')
  try {
    const signal = AbortSignal.timeout(ECHO_MS)
    socket.bind(0, '127.0.0.1')
    await once(socket, 'listening', { signal })
    const received = once(socket, 'message', { signal })
    socket.send('', socket.address().port, '127.0.0.1')
    await received
    return true
  } catch {
    return false
  }
}

/** Kernel ABI constants: conntrack message types 0 to 2 of nfnetlink subsystem 1. */
export const CT_NEW = 0x100
export const CT_GET = 0x101
export const CT_DELETE = 0x102
const NFGENMSG_BYTES = 4
const IPPROTO_TCP = 6
const CTA_TUPLE_ORIG = 1
const CTA_TUPLE_REPLY = 2
const CTA_STATUS = 3
const CTA_PROTOINFO = 4
const CTA_ZONE = 18
const CTA_LABELS = 22
const CTA_STATUS_MASK = 26
const CTA_TUPLE_IP = 1
const CTA_TUPLE_PROTO = 2
const CTA_IP_V4_SRC = 1
const CTA_IP_V4_DST = 2
const CTA_IP_V6_SRC = 3
const CTA_IP_V6_DST = 4
const CTA_PROTO_NUM = 1
const CTA_PROTO_SRC_PORT = 2
const CTA_PROTO_DST_PORT = 3
const CTA_PROTOINFO_TCP = 1
const CTA_PROTOINFO_TCP_STATE = 1
const CTA_PROTOINFO_TCP_FLAGS_REPLY = 5
const IPS_SEEN_REPLY = 1 << 1
const IPS_ASSURED = 1 << 2
const IPS_DST_NAT = 1 << 5
const IPS_DYING = 1 << 9
/** States of nf_conntrack_tcp.h. */
const CT_ESTABLISHED = 3
const CT_FIN_WAIT = 4
const CT_CLOSE_WAIT = 5
const CT_LAST_ACK = 6
/** Set for the side that sent the first FIN. */
const CLOSE_INIT = 0x4
const NO_STATE = 0

/** Maps the conntrack state to the server's socket state. `CLIENT_FIRST` applies unless the server closed first. */
const CLIENT_FIRST: Readonly<Record<number, number>> = {
  [CT_ESTABLISHED]: TCP_ESTABLISHED,
  [CT_FIN_WAIT]: TCP_CLOSE_WAIT,
  [CT_CLOSE_WAIT]: TCP_CLOSE_WAIT,
  [CT_LAST_ACK]: TCP_LAST_ACK,
}
const SERVER_FIRST: Readonly<Record<number, number>> = {
  [CT_ESTABLISHED]: TCP_ESTABLISHED,
  [CT_FIN_WAIT]: TCP_FIN_WAIT1,
  [CT_CLOSE_WAIT]: TCP_FIN_WAIT2,
}

/** Builds a dump request for all DNAT connections. A kernel without filter support returns all connections. */
export function connectionsRequest(sequence: number): Uint8Array {
  const filter = [CTA_STATUS, CTA_STATUS_MASK].map((type) => u32Attribute(type, IPS_ASSURED | IPS_DST_NAT, 'network'))
  return encodeRequest(CT_GET, NLM_F_DUMP, sequence, fixedHeader(NFGENMSG_BYTES), ...filter)
}

/** The conntrack tuple of one direction. IPv6 addresses are stored as their `ipv6Number`. */
export interface Tuple {
  source: number
  destination: number
  sourcePort: number
  destinationPort: number
  protocol: number
}

/** Fields of the message being parsed, overwritten by the next message. */
const original: Tuple = { source: 0, destination: 0, sourcePort: 0, destinationPort: 0, protocol: 0 }
const reply: Tuple = { ...original }
let status = 0
let zone = 0
let tcpState = 0
let serverFlags = 0
/** Offsets of the attribute CTA_TUPLE_ORIG, and of the value of CTA_LABELS or 0. */
let originalAt = 0
let labelsAt = 0
const replyIpv6At = { source: 0, destination: 0 }

/**
 * Returns a message handler that adds dumped connections to a list, except those whose server `isGone`. Only IPv4
 * servers are checked; IPv6 servers are assumed to exist.
 */
export function takeConnections(list: SocketList, isGone: (server: number) => boolean): MessageHandler {
  return (type, bytes, at, end) => {
    if (type !== CT_NEW || end - at < NFGENMSG_BYTES) return false
    if (bytes[at] !== libc.AF_INET && bytes[at] !== libc.AF_INET6) return true
    readEntry(bytes, at + NFGENMSG_BYTES, end)
    const isTranslated = reply.source !== original.destination || reply.sourcePort !== original.destinationPort
    const isOpen = (status & (IPS_ASSURED | IPS_DYING)) === IPS_ASSURED
    if (!isTranslated || !isOpen || original.protocol !== IPPROTO_TCP) return true
    if (!list.scope.has(original.destination, original.destinationPort)) return true
    if (!isIpv6Number(reply.source) && isGone(reply.source)) return true
    const state = ((serverFlags & CLOSE_INIT) === 0 ? CLIENT_FIRST : SERVER_FIRST)[tcpState] ?? NO_STATE
    list.add(original.source, original.sourcePort, original.destination, original.destinationPort, state)
    return true
  }
}

/** A conntrack entry. It is valid only during the call that receives it. */
export interface TrackedConnection {
  original: Tuple
  reply: Tuple
  /** Copies the addresses of an IPv6 entry's `reply`, whose source is the server. */
  replyIpv6: () => { client: Uint8Array; vip: Uint8Array }
  /** Undefined unless the entry is an open TCP connection. */
  tcp: 'established' | 'half-closed' | undefined
  hasDnat: boolean
  isAnswered: boolean
  hasLabel: (bit: number) => boolean
}

const OPEN_STATES: Readonly<Record<number, TrackedConnection['tcp']>> = {
  [CT_ESTABLISHED]: 'established',
  [CT_FIN_WAIT]: 'half-closed',
  [CT_CLOSE_WAIT]: 'half-closed',
}

/** Dumps whose open sockets `selectConnections` can reuse. */
const idleDumps: NetlinkDump[] = []

/**
 * Lists or deletes the selected conntrack entries.
 * @throws HostError E_SOCKET_TABLE
 */
export async function selectConnections(
  action: 'list' | 'delete',
  isSelected: (connection: TrackedConnection) => boolean,
): Promise<{ original: Tuple; reply: Tuple }[]> {
  if (!(trackedConnections() > 0)) return []
  const found: { original: Tuple; reply: Tuple; key: Uint8Array[] }[] = []
  const take: MessageHandler = (type, bytes, at, end) => {
    if (type !== CT_NEW || end - at < NFGENMSG_BYTES) return false
    readEntry(bytes, at + NFGENMSG_BYTES, end)
    if (zone === RELAY_ZONE) return true
    const [hasDnat, isAnswered] = [(status & IPS_DST_NAT) !== 0, (status & IPS_SEEN_REPLY) !== 0]
    const hasLabel = (bit: number) => labelsAt !== 0 && ((bytes[labelsAt + (bit >> 3)]! >> (bit & 7)) & 1) === 1
    const replyIpv6 = () => ({
      client: bytes.slice(replyIpv6At.destination, replyIpv6At.destination + 16),
      vip: bytes.slice(replyIpv6At.source, replyIpv6At.source + 16),
    })
    const tcp = isAnswered ? OPEN_STATES[tcpState] : undefined
    if (original.protocol === 0 || !isSelected({ original, reply, replyIpv6, tcp, hasDnat, isAnswered, hasLabel }))
      return true
    const tuple = Uint8Array.from(bytes.subarray(originalAt, originalAt + u16le(bytes, originalAt)))
    found.push({
      original: { ...original },
      reply: { ...reply },
      key: [fixedHeader(NFGENMSG_BYTES, bytes[at]!), tuple],
    })
    return true
  }
  const dump = idleDumps.pop() ?? new NetlinkDump(libc.NETLINK_NETFILTER, failure)
  try {
    const request = (sequence: number) => encodeRequest(CT_GET, NLM_F_DUMP, sequence, fixedHeader(NFGENMSG_BYTES))
    await dump.run({ request, take, again: () => void found.splice(0) })
    for (const { key } of action === 'delete' ? found : []) {
      const deletion = (sequence: number) => encodeRequest(CT_DELETE, NLM_F_ACK, sequence, ...key)
      await dump.run({ request: deletion, take: () => false, again: () => undefined })
    }
    return found
  } finally {
    idleDumps.push(dump)
  }
}

function readEntry(bytes: Uint8Array, start: number, end: number): void {
  status = zone = tcpState = serverFlags = labelsAt = original.protocol = 0
  for (let at = start; at + ATTRIBUTE_HEADER_BYTES <= end;) {
    const length = u16le(bytes, at)
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > end) return
    const type = u16le(bytes, at + 2) & NLA_TYPE_MASK
    const value = at + ATTRIBUTE_HEADER_BYTES
    if (type === CTA_TUPLE_ORIG) originalAt = at
    if (type === CTA_TUPLE_ORIG) readTuple(bytes, value, at + length, original)
    else if (type === CTA_TUPLE_REPLY) readTuple(bytes, value, at + length, reply)
    else if (type === CTA_STATUS && length === ATTRIBUTE_HEADER_BYTES + 4) status = u32(bytes, value)
    else if (type === CTA_ZONE && length === ATTRIBUTE_HEADER_BYTES + 2) zone = u16(bytes, value)
    else if (type === CTA_LABELS) labelsAt = value
    else if (type === CTA_PROTOINFO) readProtocol(bytes, value, at + length)
    at += (length + 3) & ~3
  }
}

/**
 * Parses a conntrack tuple. Addresses and ports are in two nested attributes with different types and value lengths.
 */
function readTuple(bytes: Uint8Array, start: number, end: number, tuple: Tuple): void {
  for (let at = start; at + ATTRIBUTE_HEADER_BYTES <= end;) {
    const length = u16le(bytes, at)
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > end) return
    const nest = u16le(bytes, at + 2) & NLA_TYPE_MASK
    for (let inner = at + ATTRIBUTE_HEADER_BYTES; inner + ATTRIBUTE_HEADER_BYTES < at + length;) {
      const innerLength = u16le(bytes, inner)
      if (innerLength < ATTRIBUTE_HEADER_BYTES || inner + innerLength > at + length) return
      const type = u16le(bytes, inner + 2) & NLA_TYPE_MASK
      const valueBytes = innerLength - ATTRIBUTE_HEADER_BYTES
      readEnd(bytes, inner + ATTRIBUTE_HEADER_BYTES, nest, type, valueBytes, tuple)
      inner += (innerLength + 3) & ~3
    }
    at += (length + 3) & ~3
  }
}

function readEnd(bytes: Uint8Array, at: number, nest: number, type: number, valueBytes: number, tuple: Tuple): void {
  if (nest === CTA_TUPLE_IP && valueBytes === 4) {
    if (type === CTA_IP_V4_SRC) tuple.source = u32(bytes, at)
    else if (type === CTA_IP_V4_DST) tuple.destination = u32(bytes, at)
  } else if (nest === CTA_TUPLE_IP && valueBytes === 16) {
    if (tuple === reply) replyIpv6At[type === CTA_IP_V6_SRC ? 'source' : 'destination'] = at
    if (type === CTA_IP_V6_SRC) tuple.source = ipv6Number(bytes, at)
    else if (type === CTA_IP_V6_DST) tuple.destination = ipv6Number(bytes, at)
  } else if (nest === CTA_TUPLE_PROTO && type === CTA_PROTO_NUM) {
    tuple.protocol = bytes[at]!
  } else if (nest === CTA_TUPLE_PROTO && valueBytes === 2) {
    if (type === CTA_PROTO_SRC_PORT) tuple.sourcePort = u16(bytes, at)
    else if (type === CTA_PROTO_DST_PORT) tuple.destinationPort = u16(bytes, at)
  }
}

/** Parses the TCP state from the nested CTA_PROTOINFO_TCP attribute. */
function readProtocol(bytes: Uint8Array, start: number, end: number): void {
  if ((u16le(bytes, start + 2) & NLA_TYPE_MASK) !== CTA_PROTOINFO_TCP) return
  for (let at = start + ATTRIBUTE_HEADER_BYTES; at + ATTRIBUTE_HEADER_BYTES < end;) {
    const length = u16le(bytes, at)
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > end) return
    const type = u16le(bytes, at + 2) & NLA_TYPE_MASK
    if (type === CTA_PROTOINFO_TCP_STATE) tcpState = bytes[at + ATTRIBUTE_HEADER_BYTES]!
    else if (type === CTA_PROTOINFO_TCP_FLAGS_REPLY) serverFlags = bytes[at + ATTRIBUTE_HEADER_BYTES]!
    at += (length + 3) & ~3
  }
}
