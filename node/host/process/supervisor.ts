/**
 * Reports the daemon's state to a supervisor with the sd_notify(3) protocol: datagrams of `NAME=value` lines, sent to
 * the Unix socket in NOTIFY_SOCKET. Node.js has no Unix datagram sockets, so this uses three system calls through the
 * datapath's FFI. Nothing here may fail or block, because an unresponsive supervisor must not affect traffic.
 *
 *     READY=1 ─▶ WATCHDOG=1 … ─▶ RELOADING=1 ─▶ READY=1 … ─▶ STOPPING=1
 */
import {
  AF_UNIX,
  close,
  connect,
  MSG_DONTWAIT,
  NativeMemory,
  send,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  socket,
} from '../../../system/linux/libc.ts'
import type { Environment } from '../../base/config/config.ts'

/** Layout of sockaddr_un: the address family and a 108-byte path (unix(7)). */
const PATH_BYTES_MAX = 108
const FAMILY_BYTES = 2
const MESSAGE_BYTES_MAX = 1_024

export interface Supervisor {
  /** Reports that the daemon is ready, after startup or a reload. */
  ready(): void
  /** @param monotonicMicros CLOCK_MONOTONIC */
  reloading(monotonicMicros: number): void
  stopping(): void
  /** Sets the human-readable status line. */
  status(text: string): void
  /** Extends the supervisor's shutdown timeout by `ms`. */
  extend(ms: number): void
  alive(): void
  /** Interval at which to call `alive`; undefined if the watchdog is disabled. */
  readonly aliveEveryMs: number | undefined
}

/**
 * Creates the notifier for the supervisor that the environment variables specify.
 * @param deliver sends one message; undefined if there is no supervisor
 */
export function supervisorOf(
  env: Environment,
  deliver: ((message: string) => void) | undefined = delivery(env['NOTIFY_SOCKET'] ?? ''),
): Supervisor {
  const notify = deliver ?? (() => undefined)
  return {
    ready: () => notify('READY=1'),
    reloading: (monotonicMicros) => notify(`RELOADING=1\nMONOTONIC_USEC=${Math.floor(monotonicMicros)}`),
    stopping: () => notify('STOPPING=1'),
    status: (text) => notify(`STATUS=${text.replaceAll('\n', ' ')}`),
    extend: (ms) => notify(`EXTEND_TIMEOUT_USEC=${Math.ceil(ms * 1_000)}`),
    alive: () => notify('WATCHDOG=1'),
    aliveEveryMs: deliver === undefined ? undefined : watchdogMs(env),
  }
}

/** Watchdog ping interval: half of systemd's timeout, as sd_watchdog_enabled(3) recommends. */
function watchdogMs(env: Environment): number | undefined {
  const micros = Number(env['WATCHDOG_USEC'] ?? '')
  const pid = env['WATCHDOG_PID']
  if (!Number.isFinite(micros) || micros <= 0) return undefined
  if (pid !== undefined && pid !== '' && Number(pid) !== process.pid) return undefined
  return micros / 2_000
}

/** Returns a function that sends datagrams to a socket path, or to an abstract socket name that starts with `@`. */
function delivery(address: string): ((message: string) => void) | undefined {
  const path = Buffer.from(address)
  if ((address[0] !== '/' && address[0] !== '@') || path.length > PATH_BYTES_MAX) return undefined
  if (path[0] === '@'.charCodeAt(0)) path[0] = 0
  const name = new NativeMemory(FAMILY_BYTES + PATH_BYTES_MAX)
  name.view.setUint16(0, AF_UNIX, true)
  name.bytes.set(path, FAMILY_BYTES)
  const text = new NativeMemory(MESSAGE_BYTES_MAX)
  return (message) => {
    const bytes = Buffer.from(message).subarray(0, MESSAGE_BYTES_MAX)
    const descriptor = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0)
    if (descriptor < 0) return
    text.bytes.set(bytes)
    if (connect(descriptor, name.address, FAMILY_BYTES + path.length) === 0)
      send(descriptor, text.address, bytes.length, MSG_DONTWAIT)
    close(descriptor)
  }
}
