/** Reads kernel statistics: CPU time of threads, processes and the machine, memory usage, and interface counters. */
import { readdirSync, readFileSync } from 'node:fs'
import { cpuTime } from './machine.ts'

/** USER_HZ, fixed by the kernel's ABI on every architecture that runs this. */
export const TICKS_PER_SECOND = 100

/** Processor time, in seconds since some fixed time. */
export interface CpuReading {
  process: number
  machine: number
}

export function readCpu(pid: number): CpuReading {
  return { process: processSeconds(pid), machine: cpuTime().busy / TICKS_PER_SECOND }
}

export function cpuBetween(from: CpuReading, to: CpuReading): CpuReading {
  return { process: to.process - from.process, machine: to.machine - from.machine }
}

/** Processor time of all threads of a process, without those that have ended. /proc/PID/stat has it only in ticks of 10 ms. */
export function processSeconds(pid: number): number {
  return together(threadsOf(pid)).ranMs / 1_000
}

/** Processor time of the programs that a process has started and that have ended, with those they started. In ticks of 10 ms. */
export function programSeconds(pid: number): number {
  return parseProgramSeconds(readFileSync(`/proc/${pid}/stat`, 'latin1'))
}

/** Reads fields 16 and 17 of /proc/PID/stat, cutime and cstime (proc_pid_stat(5)). */
export function parseProgramSeconds(stat: string): number {
  // The name, in brackets, may hold anything.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return (Number(fields[13]) + Number(fields[14])) / TICKS_PER_SECOND
}

/** Time on a core, and time of waiting for one, ms. */
interface SchedulerTimes {
  ranMs: number
  waitedMs: number
}

/** Reads the scheduler's statistics, which count in ns. @param directory in /proc, of a thread */
export function schedulerTimes(directory: string): SchedulerTimes {
  const [ran = 0, waited = 0] = readFileSync(`${directory}/schedstat`, 'utf8').split(' ').map(Number)
  return { ranMs: ran / 1e6, waitedMs: waited / 1e6 }
}

/** Times of the engine's workers in a process. */
export function workerTimes(pid: number): SchedulerTimes {
  return together(threadsOf(pid).filter((thread) => readFileSync(`${thread}/comm`, 'utf8').startsWith('dpr-tun')))
}

function threadsOf(pid: number): string[] {
  return readdirSync(`/proc/${pid}/task`).map((thread) => `/proc/${pid}/task/${thread}`)
}

function together(threads: readonly string[]): SchedulerTimes {
  const times = threads.map(schedulerTimes)
  return {
    ranMs: times.reduce((sum, { ranMs }) => sum + ranMs, 0),
    waitedMs: times.reduce((sum, { waitedMs }) => sum + waitedMs, 0),
  }
}

export function residentMiB(pid: number): number {
  return parseRssMiB(readFileSync(`/proc/${pid}/status`, 'latin1'))
}

/** Reads VmRSS of /proc/PID/status. */
export function parseRssMiB(status: string): number {
  return Number(/^VmRSS:\s+(\d+) kB$/m.exec(status)?.[1]) / 1_024
}

/** Counts of an interface. */
export interface LinkCounts {
  rxBytes: number
  rxPackets: number
  rxDropped: number
  txBytes: number
  txPackets: number
  /** Frames that were dropped; for a TAP, those for which its queue towards the reader had no room. */
  txDropped: number
}

interface LinkJson {
  ifname: string
  stats64?: Record<'rx' | 'tx', { bytes: number; packets: number; dropped: number }>
}

/** @param listing of a namespace, by `ip -j -s link` @throws Error if the interface is not in it */
export function linkCounts(listing: string, name: string): LinkCounts {
  const link = (JSON.parse(listing) as LinkJson[]).find(({ ifname }) => ifname === name)
  if (link?.stats64 === undefined) throw new Error(`no interface ${name} in: ${listing.slice(0, 200)}`)
  const { rx, tx } = link.stats64
  return {
    rxBytes: rx.bytes,
    rxPackets: rx.packets,
    rxDropped: rx.dropped,
    txBytes: tx.bytes,
    txPackets: tx.packets,
    txDropped: tx.dropped,
  }
}
