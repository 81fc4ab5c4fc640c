/**
 * Lists the kernel's TCP sockets with sock_diag(7) (../linux/netlink.ts, <linux/inet_diag.h>). An in-kernel filter
 * selects the sockets of DPR's services, and the binary response is parsed into typed arrays. This costs an eighth as
 * much as parsing /proc/net/tcp. Addresses and ports are in network byte order.
 *
 *   request    nlmsghdr 16 | inet_diag_req_v2 56 | attribute INET_DIAG_REQ_BYTECODE: a filter that the kernel runs
 *   response   nlmsghdr 16 | inet_diag_msg 72 | attributes
 *
 *   inet_diag_msg   0 family | 1 state | 4 source port | 6 destination port | 8 source 16 | 24 destination 16 | …
 *
 * sock_diag can also destroy sockets, like `ss -K`, if the kernel has CONFIG_INET_DIAG_DESTROY. The client gets a valid
 * RST and the server gets an error. The destroy request repeats the socket ID from the dump, including its unique
 * cookie. Without the cookie, a request for an already closed connection would match the server's listening socket.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { HostError } from '../errors.ts'
import {
  SocketList,
  TCP_CLOSE_WAIT,
  TCP_ESTABLISHED,
  TCP_FIN_WAIT1,
  type SocketScope,
  LISTED_STATES,
} from './local-sockets.ts'
import * as libc from '../linux/libc.ts'
import {
  encodeAttribute,
  encodeRequest,
  fixedHeader,
  NetlinkDump,
  NLM_F_ACK,
  NLM_F_DUMP,
  type DumpCounters,
  type MessageHandler,
} from '../linux/netlink.ts'
import { u16, u32 } from '../ip/bytes.ts'
import { ipv6Number, isIpv6Number } from '../ip/ipv6-number.ts'

/**
 * Socket states in which a connection is reset, because one side is still waiting for data. FIN_WAIT2 is excluded: the
 * client has received all data, and a RST could discard that data before the client has read it.
 */
const ENDED_STATES: ReadonlySet<number> = new Set([TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_CLOSE_WAIT])
/** Number of sockets destroyed between rate limit checks. */
const ENDED_AT_ONCE = 64
/** Time limit for resetting connections. Connections that remain after this time are skipped. */
const ENDING_MS_MAX = 30_000

export class SockDiag {
  readonly #dump = new NetlinkDump(libc.NETLINK_SOCK_DIAG, failure)

  get counters(): Readonly<DumpCounters> {
    return this.#dump.counters
  }

  /**
   * Adds all sockets in the list's scope. Calls must not overlap.
   * @returns false if the kernel does not support sock_diag
   * @throws HostError E_SOCKET_TABLE
   */
  async addTo(list: SocketList): Promise<boolean> {
    return this.#walk(list, takeSockets(list))
  }

  /**
   * Resets the connections in a scope: each client gets a RST, and the server's next call on the socket fails.
   * Listening sockets are not affected. Calls must not overlap.
   * @param perSecond rate limit, so that the clients do not all reconnect to other nodes at once
   * @param isSelected limits the reset to some connections; `ports` is in the flow table's format
   * @returns how many connections were reset, and how many were not (already closed, or no kernel support)
   * @throws HostError E_SOCKET_TABLE
   */
  async end(
    scope: SocketScope,
    perSecond: number,
    isSelected: (client: number, ports: number) => boolean = () => true,
  ): Promise<{ ended: number; left: number }> {
    const list = new SocketList(scope, libc.boottimeMs())
    const take = takeSockets(list)
    const requests: ((sequence: number) => Uint8Array)[] = []
    await this.#walk(list, (type, bytes, at, end) => {
      const { count } = list
      const isOfUse = take(type, bytes, at, end)
      if (list.count > count) requests[count] = destroyRequest(bytes, at)
      return isOfUse
    })
    const { state, client, ports } = list.finish()
    const wanted = requests.filter(
      (_, i) => i < state.length && ENDED_STATES.has(state[i]!) && isSelected(client[i]!, ports[i]!),
    )
    const begunMs = performance.now()
    let ended = 0
    for (const [i, request] of wanted.entries()) {
      if (i % ENDED_AT_ONCE === 0) {
        const forMs = performance.now() - begunMs
        if (forMs >= ENDING_MS_MAX) break
        await sleep(Math.max(0, (i / perSecond) * 1_000 - forMs))
      }
      if (await this.#dump.run({ request, take: () => false, again: () => undefined })) ended++
    }
    return { ended, left: wanted.length - ended }
  }

  async #walk(list: SocketList, take: MessageHandler): Promise<boolean> {
    for (const family of [libc.AF_INET, libc.AF_INET6]) {
      const before = list.count
      const isOffered = await this.#dump.run({
        request: (sequence) => dumpRequest(family, list.scope, sequence),
        take,
        again: () => list.cutTo(before),
      })
      // A kernel without IPv6 is not an error; it just has no IPv6 sockets.
      if (!isOffered && family === libc.AF_INET) return false
    }
    return true
  }

  /** Closes the socket once a running dump has finished. Idempotent. */
  close(): void {
    this.#dump.close()
  }

  [Symbol.dispose](): void {
    this.close()
  }
}

/** Creates the error for a failed socket or conntrack dump. */
export function failure(why: string): HostError {
  return new HostError(
    'E_SOCKET_TABLE',
    `listing the kernel's TCP sockets failed: ${why}`,
    'The daemon retries every second. Until that succeeds, the local flow count may be inaccurate.',
  )
}

/** Kernel ABI constants. */
export const SOCK_DIAG_BY_FAMILY = 20
const SOCK_DESTROY = 21
const REQUEST_BYTES = 56
export const INET_DIAG_MSG_BYTES = 72
/** struct inet_diag_sockid: ports, addresses, interface, cookie. */
const IDENTITY_BYTES = 48
const IDENTITY_IN_MESSAGE = 4
const IDENTITY_IN_REQUEST = 8
const EXTENSIONS_IN_REQUEST = 2
const INET_DIAG_REQ_BYTECODE = 1
const IPPROTO_TCP = 6
const BC_JMP = 1
const BC_S_COND = 7
const BC_D_COND = 8
const BC_S_EQ = 11
const MAPPED_PREFIX = 0xffff

/**
 * Maximum number of ports and addresses in the kernel filter. A longer filter costs more per socket than it saves, so
 * the filtering is then done in user space.
 */
export const FILTER_PORTS_MAX = 32
export const FILTER_ADDRESSES_MAX = 32
/**
 * Size of struct inet_diag_bc_op. A port test takes two ops; an address test takes one op and an inet_diag_hostcond.
 */
const OP_BYTES = 4
const PORT_TEST_BYTES = 2 * OP_BYTES
const ADDRESS_TEST_BYTES = OP_BYTES + 12
/** Jump target past the end of the program, which rejects the socket. */
const REJECT = Infinity

/**
 * Builds a dump request for the scope's sockets of one address family.
 * @param detail bit masks of the socket states to list, and of the attributes to add to each socket
 * @param side the end of the sockets that has one of the scope's addresses
 */
export function dumpRequest(
  family: number,
  scope: SocketScope,
  sequence: number,
  detail = { states: LISTED_STATES, extensions: 0 },
  side: 'local' | 'remote' = 'local',
): Uint8Array {
  const filter = scopeFilter(scope, side === 'local' ? BC_S_COND : BC_D_COND)
  const attributes = filter.length === 0 ? [] : [encodeAttribute(INET_DIAG_REQ_BYTECODE, filter)]
  // SYN_RECV also matches request sockets (incomplete handshakes).
  const header = diagHeader(family, IPPROTO_TCP, detail.states)
  header[EXTENSIONS_IN_REQUEST] = detail.extensions
  return encodeRequest(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, sequence, header, ...attributes)
}

/** Builds a struct inet_diag_req_v2. @param states bit mask of the socket states to list */
export function diagHeader(family: number, protocol: number, states: number): Buffer {
  const header = fixedHeader(REQUEST_BYTES, family, protocol)
  header.writeUInt32LE(states, 4)
  return header
}

/**
 * Compiles "(port is p1 or p2 …) and (address is a1 or a2 …)" to inet_diag bytecode. Each operation jumps forward by
 * `yes` or `no` bytes. Reaching the end of the program accepts the socket; jumping 4 bytes past it rejects the socket.
 *
 *   S_EQ p1: no → next test   JMP → addresses   S_EQ p2: no → reject   S_COND a1: no → next test   JMP → end   …
 *
 * The port or address test is omitted if it has too many values.
 */
export function scopeFilter(
  { shown: addresses, shownPorts: servicePorts }: SocketScope,
  addressTest = BC_S_COND,
): Uint8Array<ArrayBuffer> {
  const ports = servicePorts.length <= FILTER_PORTS_MAX ? servicePorts.length : 0
  // Skip the address test if there are IPv6 addresses: the scope has only their hashes (`ipv6Number`), which the kernel
  // cannot match.
  const hosts = addresses.length <= FILTER_ADDRESSES_MAX && !addresses.some(isIpv6Number) ? addresses.length : 0
  const portsBytes = alternativesBytes(ports, PORT_TEST_BYTES)
  const bytes = new Uint8Array(portsBytes + alternativesBytes(hosts, ADDRESS_TEST_BYTES))
  const view = new DataView(bytes.buffer)
  let at = 0
  for (let i = 0; i < ports; i++) {
    if (i > 0) at = jumpOrTest(view, at, BC_JMP, OP_BYTES, portsBytes)
    const value = at + OP_BYTES
    at = jumpOrTest(view, at, BC_S_EQ, PORT_TEST_BYTES, i < ports - 1 ? at + PORT_TEST_BYTES + OP_BYTES : REJECT)
    view.setUint16(value + 2, servicePorts[i]!, true)
  }
  for (let i = 0; i < hosts; i++) {
    if (i > 0) at = jumpOrTest(view, at, BC_JMP, OP_BYTES, bytes.length)
    const condition = at + OP_BYTES
    at = jumpOrTest(
      view,
      at,
      addressTest,
      ADDRESS_TEST_BYTES,
      i < hosts - 1 ? at + ADDRESS_TEST_BYTES + OP_BYTES : REJECT,
    )
    // An IPv4 condition for any port. It also matches IPv4-mapped addresses of IPv6 sockets.
    bytes[condition] = libc.AF_INET
    bytes[condition + 1] = 32
    view.setInt32(condition + 4, -1, true)
    view.setUint32(condition + 8, addresses[i]!)
  }
  return bytes
}

function alternativesBytes(count: number, testBytes: number): number {
  return count === 0 ? 0 : count * testBytes + (count - 1) * OP_BYTES
}

/** Writes an operation that falls through on a match and jumps to `otherwise` on a mismatch. @returns its end offset */
function jumpOrTest(view: DataView, at: number, code: number, bytes: number, otherwise: number): number {
  view.setUint8(at, code)
  view.setUint8(at + 1, bytes)
  view.setUint16(at + 2, Math.min(otherwise, view.byteLength + OP_BYTES) - at, true)
  return at + bytes
}

/** Returns a message handler that adds dumped sockets to a list. */
export function takeSockets(list: SocketList): MessageHandler {
  return (type, bytes, at, end) => {
    if (type !== SOCK_DIAG_BY_FAMILY || end - at < INET_DIAG_MSG_BYTES) return false
    readSocket(bytes, at, list)
    return true
  }
}

/**
 * Builds a SOCK_DESTROY request. The kernel responds with 0 or an error number.
 * @param at offset in `bytes` of the socket's dump message
 */
export function destroyRequest(bytes: Uint8Array, at: number): (sequence: number) => Uint8Array {
  const header = diagHeader(bytes[at]!, IPPROTO_TCP, 0)
  header.set(bytes.subarray(at + IDENTITY_IN_MESSAGE, at + IDENTITY_IN_MESSAGE + IDENTITY_BYTES), IDENTITY_IN_REQUEST)
  return (sequence) => encodeRequest(SOCK_DESTROY, NLM_F_ACK, sequence, header)
}

function readSocket(bytes: Uint8Array, at: number, list: SocketList): void {
  const isIpv6 = bytes[at] === libc.AF_INET6
  if (!isIpv6 && bytes[at] !== libc.AF_INET) return
  const numberAt = isIpv6 ? numberOf : u32
  const [vip, client] = [numberAt(bytes, at + 8), numberAt(bytes, at + 24)]
  if (isIpv6Number(vip) !== isIpv6Number(client)) return
  list.add(client, u16(bytes, at + 6), vip, u16(bytes, at + 4), bytes[at + 1]!)
}

/**
 * Converts an IPv6 socket's address to a number. Dual-stack servers (Node's default) use IPv4-mapped addresses,
 * ::ffff:a.b.c.d.
 */
export function numberOf(bytes: Uint8Array, at: number): number {
  return isMapped(bytes, at) ? u32(bytes, at + 12) : ipv6Number(bytes, at)
}

function isMapped(bytes: Uint8Array, at: number): boolean {
  return u32(bytes, at) === 0 && u32(bytes, at + 4) === 0 && u32(bytes, at + 8) === MAPPED_PREFIX
}
