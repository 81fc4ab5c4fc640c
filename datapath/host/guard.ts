/**
 * The guard: a small child process that removes the steering filters if the daemon dies, so that the host fails open. A
 * tc filter that redirects to a deleted device drops every frame, so a process that outlives the daemon must remove it.
 *
 *     daemon ──stdin──▶ guard       last LINES             `ip -batch` commands, separated by semicolons
 *                                   routes LINES           more of them, unless route-watchdog.ts has fired
 *                                   set INTERFACES TABLE   acknowledged with "ok": the guard is armed
 *            ◀─stdout──             done                   clean shutdown: exit without changes
 *                                   end of file            the daemon has died: fire
 *
 * When the daemon dies, the guard "fires", which means that it:
 *
 * 1. Runs the `ip` commands. They set a lifetime on the anycast routes (routes.ts). If eBPF programs keep forwarding
 *    the flows, they also make the kernel answer ARP for a few seconds (interfaces.ts). This step comes first, so that
 *    the kernel is answering by the time a peer probes the VIPs.
 * 2. Sets a timeout on the nft rules that suppress RSTs (nft.ts). Otherwise legitimate RSTs would be dropped forever,
 *    because no daemon is left to remove the rules.
 * 3. Removes DPR's tc filters by exact priority and kind.
 * 4. Repeats step 3 after a short delay, because a tc command started by the daemon may still be adding filters.
 * 5. Exits immediately, because systemd does not restart a unit until its last process has exited. The kernel, not the
 *    guard, enforces the timeout of step 2.
 *
 * The guard runs in its own session and ignores the signals that a terminal or service manager sends to a process
 * group. It ignores SIGABRT because systemd sends that signal to the whole unit when the daemon misses its watchdog.
 * The guard detects the daemon's death only by end of file on the pipe. No other process may hold the write end, so all
 * of the daemon's descriptors must be close-on-exec. An incomplete line at end of file is ignored.
 */
import { once } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import { startTicksOf } from '../../system/linux/process-start.ts'
import { HostError } from '../../system/errors.ts'
import { startChild, type Child } from '../../system/linux/child.ts'
import { findTool } from '../../system/linux/command.ts'
import { deletePreferenceLine, IPV6_PREFERENCES, PREFERENCES } from '../linux/tc.ts'

/** Timeout for the guard to reply or to exit. It is far longer than a shell needs, even on an overloaded host. */
export const GUARD_DEADLINE_MS = 5_000

/**
 * Command timeouts in tenths of a second. Filter removal has a longer timeout because there may be thousands of
 * filters. The script enforces the timeouts itself with SIGKILL instead of using timeout(1). Child processes inherit
 * the shell's ignored signals, and the uutils version of timeout(1), unlike GNU's, would keep waiting for such a child.
 */
const TOOL_TICKS = 20
const FAIL_OPEN_TICKS = 50
const STEERED = [...PREFERENCES, ...IPV6_PREFERENCES]

const TOOLS = ['ip', 'nft', 'tc'] as const

export const IGNORE_SIGNALS = "trap '' HUP INT QUIT ABRT TERM PIPE ALRM USR1 USR2 TSTP TTIN TTOU"

/**
 * The guard script. It runs in any POSIX shell (dash, bash, busybox). $1 to $3 are the full paths of `TOOLS`, because
 * busybox resolves bare names to its own applets. $4 is the route watchdog's marker file.
 */
export const GUARD_SCRIPT = `
${IGNORE_SIGNALS}
cd /
interfaces= table= last= routes=
ip=$1 nft=$2 tc=$3 marker=$4
within() {
  ticks=$1
  shift
  exec 3<&0
  "$@" <&3 3<&- &
  tool=$!
  {
    while [ "$ticks" -gt 0 ]; do
      sleep 0.1 || sleep 1
      ticks=$((ticks - 1))
    done
    kill -KILL "$tool"
  } 3<&- &
  limit=$!
  wait "$tool"
  kill -KILL "$limit"
}
while read -r word first rest; do
  case $word in
    last) last="$first $rest" ;;
    routes) routes="$first $rest" ;;
    set) interfaces=$first table=$rest; echo ok ;;
    done) exit 0 ;;
  esac
done
[ -z "$routes" ] || [ -e "$marker" ] || last="$last;$routes"
[ -z "$last" ] || (IFS=';'; printf '%s\n' $last) | within ${TOOL_TICKS} "$ip" -force -batch -
[ -z "$table" ] || printf '%s\n' "$table" | within ${TOOL_TICKS} "$nft" -f -
IFS=,
open() {
  for interface in $interfaces; do
    printf '${STEERED.map((preference) => `${deletePreferenceLine('%s', preference)}\\n`).join('')}' ${STEERED.map(() => '"$interface"').join(' ')}
  done | within ${FAIL_OPEN_TICKS} "$tc" -force -batch -
}
open
sleep 0.2
open
`

/** Identifies a guard process. The start time (clock ticks since boot) protects against PID reuse. */
export interface GuardIdentity {
  pid: number
  startTicks: number
}

/**
 * What the guard does when the daemon dies. Names and addresses must be validated, because they are passed to a shell.
 */
export interface GuardOrders {
  interfaces: readonly string[]
  /** nft script that installs the RST suppression rules. If empty, the rules are left unchanged. */
  table: string
  /** Lines for `ip -batch`. */
  lines: readonly string[]
  /** More lines, for the routes that the route watchdog may have withdrawn. */
  routes: readonly string[]
}

export interface Guard {
  /**
   * Starts the guard if it is not running, sends it `orders`, and waits for its acknowledgment. Calls must not overlap.
   */
  arm(orders: GuardOrders): Promise<GuardIdentity>
  /** Makes the guard exit without changing the host, and waits until it has exited. Idempotent. */
  disarm(): Promise<void>
}

/**
 * @param path PATH in which to look for the tools.
 * @param markerFile exists if the route watchdog has fired.
 * @param onLost called if an armed guard exits unexpectedly; the caller must arm it again.
 */
export function createGuard(path: string, markerFile: string, onLost: () => void): Guard {
  let child: Child | undefined

  async function start(): Promise<Child> {
    const tools = await Promise.all(TOOLS.map(async (tool) => (await findTool(path, tool)) ?? tool))
    const started = await startChild('/bin/sh', ['-c', GUARD_SCRIPT, 'dpr-guard', ...tools, markerFile], {
      detached: true,
      env: { PATH: path, LC_ALL: 'C' },
      stdio: ['pipe', 'pipe', 'ignore'],
    }).catch((error: Error) => {
      throw guardError('cannot start /bin/sh', error)
    })
    // The guard must not keep the daemon's event loop alive.
    for (const pipe of started.pipes) pipe!.unref()
    child = started
    void started.exited.finally(() => {
      for (const pipe of started.pipes) pipe!.destroy()
      if (child !== started) return
      child = undefined
      onLost()
    })
    return started
  }

  return {
    async arm({ interfaces, table, lines, routes }) {
      const armed = child ?? (await start())
      const answer = answerOf(armed)
      armed.pipes[0]!.write(
        `last ${lines.join(';')}\nroutes ${routes.join(';')}\nset ${interfaces.join(',') || '-'} ${table.replaceAll('\n', ' ')}\n`,
      )
      await answer
      return { pid: armed.pid, startTicks: startTicksOf(armed.pid) ?? 0 }
    },
    async disarm() {
      const dismissed = child
      if (dismissed === undefined) return
      child = undefined
      dismissed.pipes[0]!.end('done\n')
      const overdue = setTimeout(dismissed.kill, GUARD_DEADLINE_MS)
      await dismissed.wait()
      clearTimeout(overdue)
    },
  }
}

/** Resolves when the guard prints a line. Rejects if the guard exits or the timeout expires. */
async function answerOf(child: Child): Promise<void> {
  const settled = new AbortController()
  // Unlike the pipes, this timer is not unref'd, so the process stays alive while it waits.
  const deadline = setTimeout(() => settled.abort(), GUARD_DEADLINE_MS)
  try {
    const { signal } = settled
    const line = once(child.pipes[1]!, 'data', { signal }).then(() => true)
    const ended = once(child.pipes[1]!, 'close', { signal }).then(() => false)
    if (!(await Promise.race([line, ended]))) throw new Error('the process exited')
  } catch (error) {
    throw guardError('the guard process did not respond', error as Error)
  } finally {
    clearTimeout(deadline)
    settled.abort()
  }
}

/**
 * Kills a dead daemon's guard and its child processes, by process group. This must happen before a new daemon installs
 * steering filters, or the old guard would remove them. Does nothing if the guard has already exited.
 */
export async function endForeignGuard({ pid, startTicks }: GuardIdentity): Promise<void> {
  if (startTicksOf(pid) !== startTicks) return
  try {
    process.kill(-pid, 'SIGKILL')
  } catch {
    return // the process exited after the check above
  }
  const deadline = performance.now() + GUARD_DEADLINE_MS
  while (startTicksOf(pid) === startTicks) {
    if (performance.now() > deadline) throw guardError(`the previous daemon's guard process (pid ${pid}) did not exit`)
    await delay(5)
  }
}

function guardError(message: string, cause?: Error): HostError {
  return new HostError(
    'E_GUARD',
    cause === undefined ? message : `${message}: ${cause.message}`,
    'The guard is a /bin/sh child process that removes the steering filters if the daemon dies. DPR steers no ' +
      'traffic without it. Check the process limits (ulimit -u, TasksMax).',
    cause,
  )
}
