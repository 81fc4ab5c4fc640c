/** Reads kernel statistics: CPU time of threads, processes and the machine, memory usage, and interface counters. */
import { readdirSync, readFileSync } from 'node:fs'
import { cpuTime } from './machine.ts'
import { total } from './statistics.ts'
import { threadCpuMs } from '../../system/linux/libc.ts'

/** USER_HZ, fixed by the kernel's ABI on every architecture that runs this. */
export const TICKS_PER_SECOND = 100

/** CPU time of one process and of the whole machine, in seconds. */
export type CpuReading = Record<'process' | 'machine', number>

export function readCpu(pid: number): CpuReading {
  return { process: processSeconds(pid), machine: cpuTime().busy / TICKS_PER_SECOND }
}

/** Measures the CPU time of a process during a task. `share` is the used share of one core. */
export async function cpuDuring<T>(pid: number, task: () => Promise<T>) {
  const [before, startedMs] = [processSeconds(pid), performance.now()]
  const result = await task()
  const [cpuSeconds, seconds] = [processSeconds(pid) - before, (performance.now() - startedMs) / 1_000]
  return { result, seconds, cpuSeconds, share: cpuSeconds / seconds }
}

/** Runs a time-sliced job to its end, and measures the CPU time of its longest slice and of all slices. */
export function timeSlices(job: { readonly pending: boolean; step(nowMs: number): unknown }, nowMs: number) {
  const result = { slices: 0, longestMs: 0, sumMs: 0 }
  for (; job.pending; result.slices++) {
    const before = threadCpuMs()
    job.step(nowMs)
    const tookMs = threadCpuMs() - before
    result.longestMs = Math.max(result.longestMs, tookMs)
    result.sumMs += tookMs
  }
  return result
}

/** Processor time of all threads of a process, without those that have ended. /proc/PID/stat has it only in ticks of 10 ms. */
export function processSeconds(pid: number): number {
  return together(threadsOf(pid)).ranMs / 1_000
}

/**
 * CPU time of the child processes that have exited, including their own children, with a resolution of 10 ms. These are
 * fields 16 and 17 of /proc/PID/stat, cutime and cstime (proc_pid_stat(5)).
 */
export function programSeconds(pid: number, stat = readFileSync(`/proc/${pid}/stat`, 'latin1')): number {
  // The name in parentheses may contain any character.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return (Number(fields[13]) + Number(fields[14])) / TICKS_PER_SECOND
}

/** Time on a core, and time in the run queue. */
type SchedulerTimes = Record<'ranMs' | 'waitedMs', number>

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
  return total([{ ranMs: 0, waitedMs: 0 }, ...threads.map(schedulerTimes)])
}

export function residentMiB(pid: number): number {
  return Number(/^VmRSS:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, 'latin1'))?.[1]) / 1_024
}

/** For a TAP device, `txDropped` counts the frames for which the reader's queue was full. */
export type LinkCounts = Record<`${'rx' | 'tx'}${'Bytes' | 'Packets' | 'Dropped'}`, number>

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

/** Returns the packet counts of all counters in the output of `nft -j list`, in order. @throws Error if there is none */
export function nftCounters(listing: string): number[] {
  const counts = [...listing.matchAll(/"packets": ?(\d+)/gu)].map(([, packets]) => Number(packets))
  if (counts.length === 0) throw new Error(`no counter in: ${listing.slice(0, 200)}`)
  return counts
}
