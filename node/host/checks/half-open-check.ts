/**
 * TCP check that never completes the handshake, so the server has no connection to accept or to log:
 *
 *     check ── SYN ──▶ kernel of the server
 *           ◀─ SYN-ACK
 *           ── RST ──▶
 *
 * With TCP_DEFER_ACCEPT on the connecting socket, Linux delays the final ACK by 200 ms, and closing with a linger time
 * of zero sends a RST instead. HAProxy's checks work the same way. Node.js cannot set the first option.
 */
import { constants } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { isIpv6Text, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { connectVerdictOn, timedOut, type CheckSpec, type CheckResult } from './check-basics.ts'
import { markLocal } from './local-socket.ts'

const SOCK_STREAM = 1
const SOL_TCP = 6
const TCP_DEFER_ACCEPT = 9
const SO_LINGER = 13
/** Sizes of `struct linger` and `struct sockaddr_in6`. The kernel accepts the larger size for IPv4 addresses too. */
const LINGER_BYTES = 8
export const ADDRESS_BYTES = 28
/** Results of connect(2) while the handshake is in progress. */
const PENDING = new Set(['EINPROGRESS', 'EALREADY'])
/** The poll interval doubles, and stays below the delay of the ACK. Over loopback, the response is there at once. */
const POLL_MS = { first: 10, max: 120 }

/** Reversed, so that EAGAIN replaces its alias EWOULDBLOCK. */
const ERRNO_NAMES = new Map(
  Object.entries(constants.errno)
    .toReversed()
    .map(([name, number]) => [number, name]),
)

const memory = new libc.NativeMemory(ADDRESS_BYTES)

/** Without `localAddress`, the target is a remote host, and the kernel chooses the source address. */
export async function halfOpenCheck(
  spec: Pick<CheckSpec, 'timeoutMs'>,
  { address, localAddress }: { address: string; localAddress?: string },
  port: number,
  signal?: AbortSignal,
): Promise<CheckResult> {
  const fd = libc.socket(familyOf(address), SOCK_STREAM | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, 0)
  if (fd < 0) return verdictOnErrno(errnoName())
  using _socket = libc.closing(fd)
  if (localAddress !== undefined) markLocal(fd)
  if (
    !setOptions(fd) ||
    (localAddress !== undefined && libc.bind(fd, socketAddress(localAddress, 0), ADDRESS_BYTES) < 0)
  ) {
    return verdictOnErrno(errnoName())
  }
  const endMs = performance.now() + spec.timeoutMs
  // Repeating connect(2) on a non-blocking socket returns the outcome of the handshake.
  for (let calls = 0; libc.connect(fd, socketAddress(address, port), ADDRESS_BYTES) < 0; calls++) {
    const code = errnoName()
    if (!PENDING.has(code)) return verdictOnErrno(code)
    if (calls === 0) continue
    if (signal?.aborted === true || performance.now() >= endMs) return timedOut(spec)
    // A check that cannot be aborted must not delay the exit of the process.
    const pollMs = Math.min(POLL_MS.first * 2 ** (calls - 1), POLL_MS.max, Math.ceil(endMs - performance.now()))
    await sleep(Math.max(1, pollMs), undefined, { ref: signal !== undefined })
  }
  return { outcome: 'passed', answer: 'SYN-ACK received' }
}

function setOptions(fd: number): boolean {
  memory.bytes.fill(0)
  // l_onoff = 1, l_linger = 0
  memory.view.setInt32(0, 1, true)
  return (
    libc.setsockopt(fd, libc.SOL_SOCKET, SO_LINGER, memory.address, LINGER_BYTES) === 0 &&
    libc.setIntOption(fd, SOL_TCP, TCP_DEFER_ACCEPT, 1) === 0
  )
}

export function familyOf(address: string): number {
  return isIpv6Text(address) ? libc.AF_INET6 : libc.AF_INET
}

/** Writes a `sockaddr_in` or `sockaddr_in6`. @returns its location, which is valid until the next call */
export function socketAddress(address: string, port: number): number {
  memory.bytes.fill(0)
  memory.view.setUint16(0, familyOf(address), true)
  memory.view.setUint16(2, port)
  if (isIpv6Text(address)) memory.bytes.set(parseIpv6(address)!, 8)
  else memory.view.setUint32(4, parseIpv4(address))
  return memory.address
}

function errnoName(): string {
  const number = libc.errno()
  return ERRNO_NAMES.get(number) ?? `error ${number}`
}

function verdictOnErrno(code: string): CheckResult {
  return connectVerdictOn(code) ?? { outcome: 'failed', why: code }
}
