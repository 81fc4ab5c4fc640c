/**
 * Withdraws the anycast routes of a daemon that is suspended or hangs. The guard (guard.ts) notices only an exit.
 *
 * A child process blocks on a timerfd(2), which the daemon's event loop keeps postponing. That costs one system call
 * per second. Renewing the lifetimes of the routes instead would send netlink notifications to the routing daemon.
 *
 *     the timer expires      the child creates the marker file, withdraws the routes and exits with status 0
 *     end of file on stdin   the child exits without changes
 */
import { rm } from 'node:fs/promises'
import { startChild } from '../../system/linux/child.ts'
import { findTool } from '../../system/linux/command.ts'
import * as libc from '../../system/linux/libc.ts'
import { GUARD_DEADLINE_MS, IGNORE_SIGNALS } from './guard.ts'

export const HEARTBEAT_MS = 1_000
/** Applies if the restart lease is shorter, so that a busy host does not lose its routes. */
export const STALL_SECONDS_MIN = 3
/** Delay before a watchdog that failed or was killed is replaced. */
const RETRY_MS = 10_000

/** The arguments are the path of `ip`, the marker file, and the lines for `ip -batch`. Descriptor 3 is the timer. */
const SCRIPT = `
${IGNORE_SIGNALS}
cd /
ip=$1 marker=$2
shift 2
exec 4<&0
head -c 8 <&3 &
timer=$!
{ read -r line <&4; kill -KILL "$timer"; } &
reader=$!
wait "$timer"
status=$?
kill -KILL "$reader"
wait
[ "$status" = 0 ] || exit 1
true >"$marker"
printf '%s\\n' "$@" | "$ip" -force -batch -
exit 0
`

export interface RouteWatchdogOptions {
  /** PATH in which to look for the tools. */
  path: string
  /** Exists while the routes are withdrawn, so that the guard does not restore them if the daemon is then killed. */
  markerFile: string
  /** Called when the watchdog has fired or failed. The caller must arm it again, and then restore the routes. */
  onEnded: (hasFired: boolean) => void
}

/** Calls must not overlap. */
export class RouteWatchdog {
  readonly #options: RouteWatchdogOptions
  #armed: { orders: string; dismissal: AbortController; ended: Promise<void> } | undefined

  constructor(options: RouteWatchdogOptions) {
    this.#options = options
  }

  /** @param lines what `ip -batch` runs after a stall. Without lines, no process is needed. */
  async arm(lines: readonly string[], leaseSeconds: number): Promise<void> {
    const orders = [leaseSeconds, ...lines].join()
    if (this.#armed?.orders === orders) return
    await this.disarm()
    if (lines.length === 0) return
    const ip = (await findTool(this.#options.path, 'ip')) ?? 'ip'
    const dismissal = new AbortController()
    const seconds = Math.max(STALL_SECONDS_MIN, leaseSeconds)
    const watch = async (): Promise<void> => {
      const hasFired = await this.#run(ip, lines, seconds, dismissal.signal).catch(() => false)
      this.#armed = undefined
      if (!dismissal.signal.aborted) setTimeout(this.#options.onEnded, hasFired ? 0 : RETRY_MS, hasFired).unref()
    }
    this.#armed = { orders, dismissal, ended: watch() }
  }

  /** Waits until the process has exited. Idempotent. */
  async disarm(): Promise<void> {
    this.#armed?.dismissal.abort()
    await this.#armed?.ended
    await rm(this.#options.markerFile, { force: true })
  }

  /** Runs one child process. @returns whether it has fired */
  async #run(ip: string, lines: readonly string[], seconds: number, dismissal: AbortSignal): Promise<boolean> {
    const timer = libc.createTimer()
    if (timer < 0) return false
    libc.setTimer(timer, seconds)
    const heartbeat = setInterval(() => libc.setTimer(timer, seconds), HEARTBEAT_MS).unref()
    let overdue: NodeJS.Timeout | undefined
    try {
      const child = await startChild(
        '/bin/sh',
        ['-c', SCRIPT, 'dpr-watchdog', ip, this.#options.markerFile, ...lines],
        {
          detached: true,
          env: { PATH: this.#options.path, LC_ALL: 'C' },
          stdio: ['pipe', 'ignore', 'ignore', timer],
        },
      )
      const stdin = child.pipes[0]!.unref()
      const dismiss = (): void => {
        stdin.destroy()
        overdue = setTimeout(child.kill, GUARD_DEADLINE_MS)
        void child.wait()
      }
      if (dismissal.aborted) dismiss()
      else dismissal.addEventListener('abort', dismiss)
      const { code } = await child.exited
      dismissal.removeEventListener('abort', dismiss)
      stdin.destroy()
      return code === 0
    } finally {
      clearTimeout(overdue)
      clearInterval(heartbeat)
      libc.close(timer)
    }
  }
}
