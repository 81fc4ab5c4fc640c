/**
 * Starts lab processes detached, tracks them by PID and start time, and terminates them reliably. PIDs are reused, so a
 * process is never signaled if its start time has changed (proc(5), /proc/PID/stat field 22).
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, readdirSync, readlinkSync, statSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { openFile } from '../system/files/open-file.ts'
import { LabError } from './errors.ts'

export interface ProcessRef {
  readonly pid: number
  /** Start time in clock ticks since boot, as the kernel prints it. */
  readonly startTicks: string
}

const NETNS_DIRECTORY = '/run/netns'
const POLL_MS = 20

/** Start time of a living process; undefined if it is gone or only a zombie that waits for its parent. */
function startTicks(pid: number): string | undefined {
  let stat: string
  try {
    stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
  } catch {
    return undefined
  }
  return parseStartTicks(stat)
}

/** Reads field 22 of /proc/PID/stat; the name in field 2 may hold spaces and parentheses, so fields count from the last one. */
export function parseStartTicks(stat: string): string | undefined {
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  const state = fields[0]
  return state === 'Z' || state === 'X' || state === undefined ? undefined : fields[19]
}

export function processRef(pid: number): ProcessRef | undefined {
  const ticks = startTicks(pid)
  return ticks === undefined ? undefined : { pid, startTicks: ticks }
}

export function isAlive(ref: ProcessRef): boolean {
  return startTicks(ref.pid) === ref.startTicks
}

/** Sends a signal to that very process; false if it is gone. */
export function signal(ref: ProcessRef, name: NodeJS.Signals): boolean {
  if (!isAlive(ref)) return false
  try {
    process.kill(ref.pid, name)
    return true
  } catch {
    return false
  }
}

/** Waits until all these processes are gone; returns those that are not by then. */
export async function waitForEnd(refs: readonly ProcessRef[], timeoutMs: number): Promise<ProcessRef[]> {
  const deadline = performance.now() + timeoutMs
  let left = refs.filter(isAlive)
  while (left.length > 0 && performance.now() < deadline) {
    await sleep(POLL_MS)
    left = left.filter(isAlive)
  }
  return left
}

/** All processes inside these namespaces, except the caller itself, which `dpr lab exec` may run in there. */
export function processesInNamespaces(namespaces: readonly string[]): ProcessRef[] {
  const networks = new Set<string>()
  for (const namespace of namespaces) {
    const stat = statSync(namespaceFile(namespace), { throwIfNoEntry: false })
    if (stat !== undefined) networks.add(networkId(stat))
  }
  return processesInNetworks(networks)
}

/** All processes inside namespaces, by the names that the kernel gives to these, `net:[4026531840]`. */
export function processesInNetworks(networks: ReadonlySet<string>): ProcessRef[] {
  return pids()
    .filter((pid) => networks.has(networkOf(pid) ?? ''))
    .flatMap((pid) => processRef(pid) ?? [])
}

/** Pids of all processes but the caller's own. */
export function pids(): number[] {
  return readdirSync('/proc')
    .filter((entry) => /^\d+$/.test(entry))
    .map(Number)
    .filter((pid) => pid !== process.pid)
}

/** Arguments or variables of a process; none if it has ended meanwhile. */
export function processWords(pid: number, file: 'cmdline' | 'environ'): string[] {
  try {
    return readFileSync(`/proc/${pid}/${file}`, 'latin1').split('\0')
  } catch {
    return []
  }
}

/** The network namespace that a process is in; undefined if it has ended meanwhile. */
export function networkOf(pid: number): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/ns/net`)
  } catch {
    return undefined
  }
}

/** The kernel's name of a network namespace. @param file of the namespace: a name of it, or /proc/PID/ns/net */
export function networkId(file: { readonly ino: number }): string {
  return `net:[${file.ino}]`
}

/** File that a name of `ip netns` stands for. */
export function namespaceFile(name: string): string {
  return `${NETNS_DIRECTORY}/${name}`
}

/** Names of all network namespaces that `ip netns` knows. */
export function namespaceNames(): string[] {
  try {
    return readdirSync(NETNS_DIRECTORY)
  } catch {
    return []
  }
}

/**
 * Starts a process in a session of its own, with its output appended to a file, that outlives the caller.
 * @throws LabError E_LAB_COMMAND if it cannot be started
 */
export async function spawnDetached(
  argv: readonly string[],
  options: { logFile: string; cwd: string; env: NodeJS.ProcessEnv },
): Promise<ProcessRef> {
  const [file, ...args] = argv as [string, ...string[]]
  using log = openFile(options.logFile, 'a', 0o600)
  try {
    const child = spawn(file, args, {
      detached: true,
      stdio: ['ignore', log.fd, log.fd],
      cwd: options.cwd,
      env: options.env,
    })
    child.unref()
    await once(child, 'spawn')
    const pid = child.pid!
    passOnPriority(pid)
    // If the process is gone already, its log tells why, and a start time that no process has keeps the pid from being
    // signalled.
    return processRef(pid) ?? { pid, startTicks: 'ended' }
  } catch (cause) {
    const remedy = 'install the program; `npm run setup` installs everything a lab needs'
    throw new LabError('E_LAB_COMMAND', `cannot start ${argv.join(' ')}`, remedy, cause)
  }
}

/**
 * Gives a traffic generator the priority of a daemon, so that it keeps its rate on a busy machine. Linux shares the CPU
 * between sessions first, so the nice value of a process is not enough. @param pid a child with a session of its own
 */
export function raiseSession(pid: number): void {
  try {
    writeFileSync(`/proc/${pid}/autogroup`, '-10')
  } catch {
    // The child has exited, or the kernel has no autogroup scheduling.
  }
}

/** Gives a child's new session the raised priority of this one. Linux starts each session at nice 0 (sched(7)). */
export function passOnPriority(pid: number): void {
  const niceOf = (id: number): number => Number(readFileSync(`/proc/${id}/autogroup`, 'utf8').split(' ').at(-1))
  try {
    const nice = niceOf(process.pid)
    if (nice < niceOf(pid)) writeFileSync(`/proc/${pid}/autogroup`, String(nice))
  } catch {
    // The child has exited, or the kernel has no autogroup scheduling.
  }
}
