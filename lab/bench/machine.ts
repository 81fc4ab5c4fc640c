/** Describes the machine that ran a benchmark. Results cannot be interpreted without this information. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { cpus, loadavg, release, totalmem } from 'node:os'

/** Load average above which somebody else was at work before the start, and absolute figures are too low. */
const LOAD_AVERAGE_MAX = 0.5
/** Largest share of all CPU time that the hypervisor may have taken away. */
const STEAL_MAX = 0.02

export interface MachineFacts {
  startedAt: string
  kernel: string
  cores: number
  cpu: string
  memoryMiB: number
  node: string
  /** Load average over the minute before the start. */
  loadAverage: number
  /** Commit of the checkout, with `+` if files differ from it; null in a package. */
  commit: string | null
}

export function machineFacts(): MachineFacts {
  return {
    startedAt: new Date().toISOString(),
    kernel: release(),
    cores: cpus().length,
    cpu: cpus()[0]?.model ?? 'unknown',
    memoryMiB: Math.round(totalmem() / 1_048_576),
    node: process.version,
    loadAverage: loadavg()[0]!,
    commit: commit(),
  }
}

function commit(): string | null {
  const git = (...args: string[]): string =>
    execFileSync('git', args, { cwd: import.meta.dirname, encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] })
  try {
    // An installed package may lie in a checkout of something else.
    git('ls-files', '--error-unmatch', import.meta.filename)
    const changed = git('status', '--porcelain', '--untracked-files=no').trim() !== ''
    return git('rev-parse', '--short=12', 'HEAD').trim() + (changed ? '+' : '')
  } catch {
    return null
  }
}

export interface CpuTime {
  /** Ticks of all kinds, those in which some thread or interrupt ran, and those that the hypervisor gave to others. */
  total: number
  busy: number
  steal: number
}

/** Reads the first line of /proc/stat: cpu user nice system idle iowait irq softirq steal (guest times are part of user). */
export function parseCpuTime(stat: string): CpuTime {
  const ticks = stat.slice(0, stat.indexOf('\n')).trim().split(/\s+/).slice(1, 9).map(Number)
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0, steal = 0] = ticks
  return { total: ticks.reduce((sum, value) => sum + value, 0), busy: user + nice + system + irq + softirq, steal }
}

export function cpuTime(): CpuTime {
  return parseCpuTime(readFileSync('/proc/stat', 'utf8'))
}

export function stealShare(from: CpuTime, to: CpuTime): number {
  const total = to.total - from.total
  return total > 0 ? (to.steal - from.steal) / total : 0
}

export function describeMachine({ kernel, cores, cpu, memoryMiB, node, loadAverage, commit }: MachineFacts): string {
  return (
    `Linux ${kernel}, ${cores} cores of ${cpu}, ${Math.round(memoryMiB / 1_024)} GiB, Node ${node}, ` +
    `commit ${commit ?? 'unknown'}, load average ${loadAverage.toFixed(2)} before the start`
  )
}

/** Reasons why absolute figures from now on would not be those of this machine; empty if it is idle. */
export function warningsBefore({ loadAverage }: MachineFacts): string[] {
  if (loadAverage <= LOAD_AVERAGE_MAX) return []
  return [`the machine was not idle (load average above ${LOAD_AVERAGE_MAX}): do not publish these results`]
}

/** Reasons why figures were not those of this machine, from what the hypervisor did during the run. */
export function warningsAfter(stolen: number): string[] {
  if (stolen <= STEAL_MAX) return []
  const share = `${(stolen * 100).toFixed(1)} %`
  return [`CPU steal time was ${share}: do not publish these results`]
}
