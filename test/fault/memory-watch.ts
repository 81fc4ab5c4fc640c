/**
 * Watches long-running daemons for memory leaks. The lowest sample of each minute leaves out short-lived garbage.
 * It still includes compiled code, and up to 8 MiB that the daemon has not yet returned to the system.
 */
import { slope } from './chaos-plan.ts'
import type { FaultCluster } from './cluster.ts'

const SAMPLE_MS = 2_000
/** Time until hot code is compiled, and tables and buffers have been used once. */
const WARM_UP_MINUTES = 15

/** Growth of a daemon's memory after the warm-up. */
export interface MemoryGrowth {
  host: string
  mbPerHour: number
  overMinutes: number
  nowMb: number
}

/** The samples of one daemon process. */
interface Series {
  host: string
  sinceMs: number
  lowestMbByMinute: Map<number, number>
}

/** Each daemon process has its own series and its own warm-up, so a slope never spans a restart. */
export class MemoryWatch {
  readonly #cluster: FaultCluster
  readonly #byPid = new Map<number, Series>()
  readonly #timer: NodeJS.Timeout

  constructor(cluster: FaultCluster, hosts: readonly string[]) {
    this.#cluster = cluster
    this.#timer = setInterval(() => hosts.forEach((host) => this.#sample(host)), SAMPLE_MS)
  }

  #sample(host: string): void {
    try {
      const pid = this.#cluster.daemonPid(host)
      const mb = this.#cluster.residentMb(host)
      const series = this.#byPid.get(pid) ?? { host, sinceMs: performance.now(), lowestMbByMinute: new Map() }
      this.#byPid.set(pid, series)
      const minute = Math.floor((performance.now() - series.sinceMs) / 60_000)
      series.lowestMbByMinute.set(minute, Math.min(mb, series.lowestMbByMinute.get(minute) ?? mb))
    } catch {
      // The daemon is not running.
    }
  }

  end(): void {
    clearInterval(this.#timer)
  }

  /** One entry for each daemon process that outlived the warm-up. */
  report(): MemoryGrowth[] {
    return [...this.#byPid.values()].flatMap(({ host, lowestMbByMinute }) => {
      // The last minute is incomplete, and may lack its collection.
      const minutes = [...lowestMbByMinute].filter(([minute]) => minute >= WARM_UP_MINUTES).slice(0, -1)
      if (minutes.length < 2) return []
      const mbPerHour = Number(slope(minutes.map(([minute, mb]) => ({ x: minute / 60, y: mb }))).toFixed(2))
      return [{ host, mbPerHour, overMinutes: minutes.length, nowMb: Math.round(minutes.at(-1)![1]) }]
    })
  }
}
