/** Injects host and process faults: crashes, pauses, and exhaustion of disk space, CPU time or file descriptors. */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { spawn } from 'node:child_process'
import { inNamespace, runOk } from '../../lab/command.ts'
import { powerOff, powerOn } from '../../lab/power.ts'
import { processesInNamespaces, signal } from '../../lab/processes.ts'
import { type FaultCluster, pause } from './cluster.ts'

/** Delay before a restart, as systemd's RestartSec. */
const RESTART_AFTER_MS = 100

/** Kills a daemon with kill -9; a supervisor starts another one. */
export async function crashDaemon(cluster: FaultCluster, host: string, supervised: boolean): Promise<void> {
  await cluster.lab.killDaemon(host, 'SIGKILL')
  if (!supervised) return
  await pause(RESTART_AFTER_MS)
  await cluster.startDaemon(host)
}

/** Kills a daemon with kill -9 whose guard stands still, as on a starved host. Returns what lets the guard go on. */
export async function crashWithoutGuard(cluster: FaultCluster, host: string): Promise<() => Promise<void>> {
  const guards = processesInNamespaces([cluster.lab.namespace(host)]).filter(({ pid }) => isGuard(pid))
  for (const guard of guards) signal(guard, 'SIGSTOP')
  await cluster.lab.killDaemon(host, 'SIGKILL')
  return async () => {
    for (const guard of guards) signal(guard, 'SIGCONT')
  }
}

function isGuard(pid: number): boolean {
  return readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes('dpr-guard')
}

/** Kills the server of a host. Its connections end with it, by the kernel's own FIN or RST: they count as gone. */
export async function killServer(cluster: FaultCluster, host: string): Promise<void> {
  cluster.absent(host)
  await cluster.lab.killServer(host)
}

export async function startServer(cluster: FaultCluster, host: string): Promise<void> {
  await cluster.lab.startServer(host)
  cluster.present(host)
}

/** Pulls the cable of a host: nobody hears of it, and its processes go on in the dark. */
export async function cutHost(cluster: FaultCluster, host: string): Promise<void> {
  cluster.absent(host)
  await cluster.lab.killHost(host)
}

export async function plugHost(cluster: FaultCluster, host: string): Promise<void> {
  await cluster.lab.restoreHost(host)
  cluster.healed()
  cluster.present(host)
}

/** Takes the power of a host: silence first, then everything that ran there is gone without a word. */
export async function killHost(cluster: FaultCluster, host: string): Promise<void> {
  cluster.absent(host)
  await powerOff(cluster.lab, host)
}

/** Boots a host after power loss: its kernel knows nothing of before, and has another boot id. */
export async function bootHost(cluster: FaultCluster, host: string): Promise<void> {
  await powerOn(cluster.lab, host, () => cluster.startDaemon(host))
  cluster.healed()
  cluster.present(host)
}

/** Makes a daemon stand still, as behind a debugger or under a starving hypervisor. */
export async function freezeDaemon(cluster: FaultCluster, host: string, ms: number): Promise<void> {
  await cluster.lab.killDaemon(host, 'SIGSTOP')
  try {
    await pause(ms)
  } finally {
    await cluster.lab.killDaemon(host, 'SIGCONT')
  }
}

/**
 * Suspends a host, as others see it and as it sees itself afterwards: silent, then every process wakes with the clocks gone on. A
 * real suspend also stops CLOCK_MONOTONIC while CLOCK_BOOTTIME runs; programs that ask the former would see no time pass, which
 * no namespace can imitate for a running process.
 */
export async function suspendHost(cluster: FaultCluster, host: string, ms: number): Promise<void> {
  const all = processesInNamespaces([cluster.lab.namespace(host)])
  await cutHost(cluster, host)
  for (const ref of all) signal(ref, 'SIGSTOP')
  try {
    await pause(ms)
  } finally {
    for (const ref of all) signal(ref, 'SIGCONT')
    await plugHost(cluster, host)
  }
}

/** Harms a thread of the engine, by way of Node's inspector: the daemon has no switch for it. */
export async function harmWorker(cluster: FaultCluster, host: string, how: 'end' | 'hang'): Promise<void> {
  const script = join(import.meta.dirname, 'harm-worker-main.ts')
  const argv = [process.execPath, '--disable-warning=ExperimentalWarning', script, how]
  await runOk(inNamespace(cluster.lab.namespace(host), argv), { timeoutMs: 120_000 })
}

/**
 * Starts busy loops and returns a function that ends them. Each loop has its own session, like a service, because Linux
 * shares the CPU between sessions first (autogroup). A loop also ends when this process is gone.
 */
export function startBusyLoops(count: number): () => void {
  const loops = Array.from({ length: count }, () =>
    spawn('sh', ['-c', `while kill -0 ${process.pid}; do :; done`], { stdio: 'ignore', detached: true }),
  )
  return () => {
    for (const loop of loops) loop.kill('SIGKILL')
  }
}

/** Runs twice as many busy loops as there are cores, at the usual priority. */
export async function saturateCpu(ms: number): Promise<void> {
  const loops = Array.from({ length: 2 * availableParallelism() }, () =>
    spawn('sh', ['-c', 'while :; do :; done'], { stdio: 'ignore' }),
  )
  try {
    await pause(ms)
  } finally {
    for (const loop of loops) loop.kill('SIGKILL')
  }
}

const FAKETIME = ['/usr/lib/x86_64-linux-gnu/faketime', '/usr/lib/aarch64-linux-gnu/faketime']
  .map((directory) => join(directory, 'libfaketimeMT.so.1'))
  .find((file) => existsSync(file))

/** Starts a daemon whose wall clock jumps when told to: CLOCK_MONOTONIC and CLOCK_BOOTTIME stay true, as on a real host. */
export async function startWithClock(cluster: FaultCluster, host: string): Promise<(seconds: number) => Promise<void>> {
  if (FAKETIME === undefined) throw new Error('libfaketime is not installed; `npm run setup` installs it')
  const file = join(cluster.directory('clock'), host)
  const set = async (seconds: number) => writeFileSync(file, `${seconds < 0 ? '-' : '+'}${Math.abs(seconds)}\n`)
  await set(0)
  const environment = [
    `LD_PRELOAD=${FAKETIME}`,
    `FAKETIME_TIMESTAMP_FILE=${file}`,
    'FAKETIME_NO_CACHE=1',
    'FAKETIME_DONT_FAKE_MONOTONIC=1',
  ]
  await cluster.startDaemon(host, ['env', ...environment])
  return set
}

/** Gives a daemon no more descriptors than it has. Returns what lifts the limit. */
export async function exhaustDescriptors(cluster: FaultCluster, host: string): Promise<() => Promise<void>> {
  const pid = cluster.daemonPid(host)
  const used = readdirSync(`/proc/${pid}/fd`).length
  const before = /^Max open files\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/limits`, 'utf8'))![1]!
  // Only the soft limit is changed: not every root may raise the hard one again.
  await runOk(['prlimit', '--pid', String(pid), `--nofile=${used}:`])
  return async () => {
    if (cluster.lab.daemonRunning(host) && cluster.daemonPid(host) === pid) {
      await runOk(['prlimit', '--pid', String(pid), `--nofile=${before}:`])
    }
  }
}

const DISK_KIB = 256

/** Starts a daemon whose state directory is a small disk. @returns what fills the disk, and what takes it away again */
export async function startOnSmallDisk(
  cluster: FaultCluster,
  host: string,
): Promise<{ fill: () => void; remove: () => Promise<void> }> {
  const { state, directory } = cluster.lab.paths(host)
  const kept = join(directory, 'state-kept')
  mkdirSync(kept, { recursive: true })
  await runOk(['cp', '-a', `${state}/.`, kept])
  await runOk(['mount', '-t', 'tmpfs', '-o', `size=${DISK_KIB}k,mode=0700`, 'tmpfs', state])
  await runOk(['cp', '-a', `${kept}/.`, state])
  await cluster.startDaemon(host)
  return {
    fill: () => {
      try {
        writeFileSync(join(state, 'filler'), Buffer.alloc(4 * DISK_KIB * 1_024))
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error
      }
    },
    remove: async () => {
      rmSync(join(state, 'filler'), { force: true })
      // The disk is unmounted lazily: processes of the host may still see it in their own mount namespaces.
      await runOk(['umount', '-l', state])
      rmSync(kept, { recursive: true, force: true })
    },
  }
}
