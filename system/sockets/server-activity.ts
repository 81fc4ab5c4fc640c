/**
 * Reads from the kernel's TCP sockets whether the local servers answer their clients, with sock_diag(7).
 *
 *   inet_diag_msg   1 state | 2 timer | 4 source port | 8 source | 24 destination | 52 expires | 68 inode
 *   tcp_info        44 last_data_sent | 52 last_data_recv | 152 data_segs_in | 156 data_segs_out
 */
import { u16, u32 } from '../ip/bytes.ts'
import * as libc from '../linux/libc.ts'
import { eachAttribute, NetlinkDump, u32le } from '../linux/netlink.ts'
import { LISTED_STATES, SocketScope, TCP_CLOSE_WAIT, TCP_ESTABLISHED } from './local-sockets.ts'
import { dumpRequest, failure, INET_DIAG_MSG_BYTES, numberOf, SOCK_DIAG_BY_FAMILY } from './sock-diag.ts'

/** Kernel ABI constants. */
const TCP_TIME_WAIT = 6
const TIME_WAIT_MS = 60_000
const TIME_WAIT_TIMER = 3
const INET_DIAG_INFO = 2
const TCP_INFO_BYTES_MIN = 160

/** The latest event of one connection. */
export interface Activity {
  /** The server's address, as in flow keys, and port. */
  readonly address: number
  readonly port: number
  /**
   * - `answered`: the server sent data, or was the first to close.
   * - `queued`: the connection entered the accept queue, and is still there.
   * - `requested`: a client on another address sent data, and the server has never sent any.
   */
  readonly type: 'answered' | 'queued' | 'requested'
  readonly ageMs: number
}

/**
 * Visits the connections to some ports, and possibly others. A kernel without sock_diag shows none.
 * @throws HostError E_SOCKET_TABLE
 */
export async function readActivity(ports: readonly number[], visit: (activity: Activity) => void): Promise<void> {
  const scope = new SocketScope([], ports)
  const detail = { states: LISTED_STATES | (1 << TCP_TIME_WAIT), extensions: 1 << (INET_DIAG_INFO - 1) }
  using dump = new NetlinkDump(libc.NETLINK_SOCK_DIAG, failure)
  for (const family of [libc.AF_INET, libc.AF_INET6]) {
    const numberAt = family === libc.AF_INET ? u32 : numberOf
    await dump.run({
      request: (sequence) => dumpRequest(family, scope, sequence, detail),
      take(type, bytes, at, end) {
        if (type !== SOCK_DIAG_BY_FAMILY || end - at < INET_DIAG_MSG_BYTES) return false
        const address = numberAt(bytes, at + 8)
        const event = eventOf(bytes, at, end, address === numberAt(bytes, at + 24))
        if (event !== undefined) visit({ address, port: u16(bytes, at + 4), ...event })
        return true
      },
      again: () => undefined,
    })
  }
}

/** @param isLocal whether the client has the server's address, as a health check does */
function eventOf(
  bytes: Uint8Array,
  at: number,
  end: number,
  isLocal: boolean,
): Pick<Activity, 'type' | 'ageMs'> | undefined {
  // A short connection leaves no other trace.
  if (bytes[at + 2] === TIME_WAIT_TIMER) {
    const ageMs = Math.max(0, TIME_WAIT_MS - u32le(bytes, at + 52))
    return bytes[at + 1] === TCP_TIME_WAIT ? { type: 'answered', ageMs } : undefined
  }
  let info = 0
  eachAttribute(new DataView(bytes.buffer, bytes.byteOffset), at + INET_DIAG_MSG_BYTES, end, (type, from, length) => {
    if (type === INET_DIAG_INFO && length >= TCP_INFO_BYTES_MIN) info = from
  })
  if (info === 0) return undefined
  // Until the server sends data, this time counts from the handshake.
  const silentMs = u32le(bytes, info + 44)
  if (u32le(bytes, info + 156) > 0) return { type: 'answered', ageMs: silentMs }
  if (bytes[at + 1] !== TCP_ESTABLISHED && bytes[at + 1] !== TCP_CLOSE_WAIT) return undefined
  if (u32le(bytes, at + 68) === 0) return { type: 'queued', ageMs: silentMs }
  return isLocal || u32le(bytes, info + 152) === 0 ? undefined : { type: 'requested', ageMs: u32le(bytes, info + 52) }
}
