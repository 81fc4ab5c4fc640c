/**
 * Lists this host's listening sockets: TCP sockets in LISTEN and unconnected UDP sockets. It uses sock_diag(7) and
 * falls back to /proc/net. Sockets in other network namespaces are not visible, so a service without a listener may
 * still run in a container with a published port.
 *
 *   response        nlmsghdr 16 | inet_diag_msg 72 | attributes
 *   inet_diag_msg   0 family | 1 state | 4 source port | 8 source 16 | 40 interface | 68 inode     (sock-diag.ts)
 */
import { createReadStream } from 'node:fs'
import { createInterface } from 'node:readline'
import { HostError } from '../errors.ts'
import { u16, u32 } from '../ip/bytes.ts'
import { formatIpv6 } from '../ip/ip-text.ts'
import * as libc from '../linux/libc.ts'
import {
  ATTRIBUTE_HEADER_BYTES,
  encodeRequest,
  NetlinkDump,
  NLA_TYPE_MASK,
  NLM_F_DUMP,
  query,
  readResponses,
  u16le,
  u32le,
  withSocket,
  type MessageHandler,
} from '../linux/netlink.ts'
import { LOOPBACK_IFINDEX } from '../ip/protocols.ts'
import { diagHeader, INET_DIAG_MSG_BYTES, SOCK_DIAG_BY_FAMILY } from './sock-diag.ts'

export type Protocol = 'tcp' | 'udp'

/** Kernel ABI constants from include/net/tcp_states.h and <linux/inet_diag.h>. */
const TCP_CLOSE = 7
const TCP_LISTEN = 10
const INET_DIAG_SKV6ONLY = 11
/** Socket state of a listening TCP socket and of an unconnected UDP socket. */
const LISTENING = { tcp: TCP_LISTEN, udp: TCP_CLOSE } as const
const NUMBERS = { tcp: 6, udp: 17 } as const
/** Enough for about 500 listeners. */
const FEW_DATAGRAMS = 4

interface Port {
  /** Whether a socket is bound to the wildcard address of the family. */
  isAny4: boolean
  isAny6: boolean
  readonly addresses: Set<string>
  inodeSum: number
}

function keyOf(protocol: Protocol, port: number): number {
  return NUMBERS[protocol] * 65_536 + port
}

/** The set of addresses and ports that have a listening socket. */
export class Listeners {
  readonly #ports = new Map<number, Port>()

  /** @param address the bound address; undefined for the wildcard address of `family` */
  add(protocol: Protocol, port: number, address: string | undefined, family: 4 | 6 | 'both', inode = 1): void {
    const key = keyOf(protocol, port)
    const known = this.#ports.getOrInsertComputed(key, () => ({
      isAny4: false,
      isAny6: false,
      addresses: new Set(),
      inodeSum: 0,
    }))
    known.inodeSum += inode
    if (address !== undefined) {
      known.addresses.add(address)
      return
    }
    known.isAny4 ||= family !== 6
    known.isAny6 ||= family !== 4
  }

  /** Returns a number that changes when the sockets of a port are replaced. */
  idOf(protocol: Protocol, port: number): number {
    return this.#ports.get(keyOf(protocol, port))?.inodeSum ?? 0
  }

  /** Whether a socket listens on the wildcard address of the family. */
  hasWildcard(protocol: Protocol, port: number, isIpv6: boolean): boolean {
    return this.#ports.get(keyOf(protocol, port))?.[isIpv6 ? 'isAny6' : 'isAny4'] === true
  }

  /** Returns the specific addresses on which sockets listen. */
  boundAddresses(protocol: Protocol, port: number): string[] {
    return [...(this.#ports.get(keyOf(protocol, port))?.addresses ?? [])]
  }

  /** Yields the ports on which a socket listens at one of the addresses. */
  *portsAt(addresses: readonly string[]): Generator<{ protocol: Protocol; port: number }> {
    for (const key of this.#ports.keys()) {
      const [protocol, port] = [key >>> 16 === NUMBERS.tcp ? 'tcp' : 'udp', key & 0xffff] as const
      if (addresses.some((address) => this.has(protocol, port, address))) yield { protocol, port }
    }
  }

  /** Whether a socket listens on this address and port. */
  has(protocol: Protocol, port: number, address: string): boolean {
    const known = this.#ports.get(keyOf(protocol, port))
    if (known === undefined) return false
    return (address.includes(':') ? known.isAny6 : known.isAny4) || known.addresses.has(address)
  }
}

/** Reads the listening sockets, reusing one netlink socket across calls. */
export class ListenerTable {
  readonly #dump = new NetlinkDump(libc.NETLINK_SOCK_DIAG, failure)
  readonly #hasDiag = { tcp: true, udp: true }

  /**
   * Lists the listening sockets of the given protocols. Calls must not overlap.
   * @param suffices whether the IPv4 sockets answer the caller's question, so that IPv6 sockets need not be listed
   * @throws HostError E_SOCKET_TABLE
   */
  async read(
    protocols: readonly Protocol[],
    suffices?: (found: Listeners, protocol: Protocol) => boolean,
  ): Promise<Listeners> {
    const listeners = new Listeners()
    for (const protocol of protocols) {
      this.#hasDiag[protocol] &&= await this.#readDiag(
        protocol,
        listeners,
        () => suffices?.(listeners, protocol) === true,
      )
      if (!this.#hasDiag[protocol]) await readListeners(protocol, listeners)
    }
    return listeners
  }

  /** Adds the listeners that sock_diag reports. @returns false if the kernel does not support sock_diag */
  async #readDiag(protocol: Protocol, listeners: Listeners, suffices: () => boolean): Promise<boolean> {
    for (const family of [libc.AF_INET, libc.AF_INET6]) {
      const isOffered =
        (protocol === 'tcp' && readFewTcpListeners(family, listeners)) ||
        (await this.#dump.run({
          request: (sequence) => listenerRequest(family, protocol, sequence),
          take: takeListeners(protocol, listeners),
          // No reset is needed, because adding a listener twice is harmless.
          again: () => undefined,
        }))
      // A kernel without IPv6 is not an error; it just has no IPv6 sockets.
      if (!isOffered && family === libc.AF_INET) return false
      if (suffices()) break
    }
    return true
  }

  /** Closes the socket. Idempotent. */
  close(): void {
    this.#dump.close()
  }
}

/**
 * Lists TCP listeners on this thread. They have their own small hash table, which costs less to walk than the wake-ups
 * of the thread pool.
 * @returns false if the list may be incomplete
 */
function readFewTcpListeners(family: number, listeners: Listeners): boolean {
  const messages: Parameters<MessageHandler>[] = []
  const request = (sequence: number) => listenerRequest(family, 'tcp', sequence)
  const dump = withSocket(libc.NETLINK_SOCK_DIAG, [], (fd) =>
    query(fd, request, FEW_DATAGRAMS, ({ buffer, byteOffset }, length, progress) => {
      const bytes = new Uint8Array(buffer, byteOffset, length).slice()
      readResponses(bytes, 0, length, progress, (...message) => messages.push(message) > 0)
    }),
  )
  if (dump?.done !== true || dump.errno !== 0 || dump.interrupted) return false
  const take = takeListeners('tcp', listeners)
  for (const message of messages) take(...message)
  return true
}

function failure(why: string): HostError {
  return new HostError(
    'E_SOCKET_TABLE',
    `listing the kernel's listening sockets failed: ${why}`,
    'The daemon retries every second. Until that succeeds, only a health check can detect a stopped server.',
  )
}

function listenerRequest(family: number, protocol: Protocol, sequence: number): Uint8Array {
  const header = diagHeader(family, NUMBERS[protocol], 1 << LISTENING[protocol])
  return encodeRequest(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, sequence, header)
}

/** Returns a message handler that adds dumped sockets to `listeners`. */
function takeListeners(protocol: Protocol, listeners: Listeners): MessageHandler {
  return (type, bytes, at, end) => {
    if (type !== SOCK_DIAG_BY_FAMILY || end - at < INET_DIAG_MSG_BYTES) return false
    // A socket that is bound to `lo` receives no external traffic.
    if (bytes[at + 1] !== LISTENING[protocol] || u32le(bytes, at + 40) === LOOPBACK_IFINDEX) return true
    const port = u16(bytes, at + 4)
    const inode = u32le(bytes, at + 68)
    if (bytes[at] === libc.AF_INET) {
      const address = u32(bytes, at + 8) === 0 ? undefined : bytes.subarray(at + 8, at + 12).join('.')
      listeners.add(protocol, port, address, 4, inode)
    } else if (bytes[at] === libc.AF_INET6) {
      const family = isIpv6Only(bytes, at + INET_DIAG_MSG_BYTES, end) ? 6 : 'both'
      listeners.add(protocol, port, ipv6Text(bytes, at + 8), family, inode)
    }
    return true
  }
}

/**
 * Formats an IPv6 socket's address. Returns undefined for the wildcard address, and IPv4 text for an IPv4-mapped
 * address.
 */
function ipv6Text(bytes: Uint8Array, at: number): string | undefined {
  const isFront0 = u32(bytes, at) === 0 && u32(bytes, at + 4) === 0
  if (isFront0 && u32(bytes, at + 8) === 0xffff) return bytes.subarray(at + 12, at + 16).join('.')
  return isFront0 && u32(bytes, at + 8) === 0 && u32(bytes, at + 12) === 0 ? undefined : formatIpv6(bytes, at)
}

function isIpv6Only(bytes: Uint8Array, start: number, end: number): boolean {
  for (let at = start; at + ATTRIBUTE_HEADER_BYTES < end;) {
    const length = u16le(bytes, at)
    if (length < ATTRIBUTE_HEADER_BYTES) return false
    if ((u16le(bytes, at + 2) & NLA_TYPE_MASK) === INET_DIAG_SKV6ONLY) return bytes[at + ATTRIBUTE_HEADER_BYTES] === 1
    at += (length + 3) & ~3
  }
  return false
}

/**
 * Line format of the socket tables in /proc/net:
 *
 *   sl  local_address rem_address   st …       addresses are little-endian hex words; the other fields are plain hex
 *    0: 6500010A:0035 00000000:0000 07 …
 */
const LINE = /^\s*\d+: ([0-9A-F]+):([0-9A-F]{4}) [0-9A-F]+:[0-9A-F]{4} ([0-9A-F]{2}) /u

/**
 * Adds all listeners from /proc/net. This is the fallback for kernels without sock_diag.
 * @throws HostError E_SOCKET_TABLE
 */
export async function readListeners(protocol: Protocol, listeners: Listeners): Promise<void> {
  try {
    for (const suffix of ['', '6']) {
      const file = createReadStream(`/proc/net/${protocol}${suffix}`, 'latin1')
      try {
        for await (const line of createInterface({ input: file })) readListener(line, protocol, listeners)
      } catch (error) {
        // The IPv6 table is missing on a kernel without IPv6.
        if ((error as NodeJS.ErrnoException).code !== 'ENOENT' || suffix === '') throw error
      }
    }
  } catch (error) {
    throw failure(String(error))
  }
}

/**
 * Parses one line and skips sockets that are not listening. /proc does not show IPV6_V6ONLY, so an IPv6 wildcard socket
 * is assumed to be dual-stack, as most are.
 */
function readListener(line: string, protocol: Protocol, listeners: Listeners): void {
  const match = LINE.exec(line)
  if (match === null || parseInt(match[3]!, 16) !== LISTENING[protocol]) return
  const address = Buffer.from(match[1]!, 'hex')
  address.swap32()
  const port = parseInt(match[2]!, 16)
  const inode = Number(line.trim().split(/\s+/u)[9])
  if (address.length === 16) listeners.add(protocol, port, ipv6Text(address, 0), 'both', inode)
  else listeners.add(protocol, port, u32(address, 0) === 0 ? undefined : address.join('.'), 4, inode)
}
