/**
 * Watches long-running daemons for memory leaks. Once a minute it forces a garbage collection and measures the
 * remaining memory. Without the forced collection, V8's heuristics cause swings of tens of megabytes.
 */
import { collectedHeapMiB } from '../../lab/bench/collected-heap.ts'
import { slope } from './chaos-plan.ts'
import type { FaultCluster } from './cluster.ts'

const LOOK_MS = 60_000
/** Time until hot code is compiled, and tables and buffers have been used once. */
const WARM_UP_MS = 15 * 60_000
const MS_PER_HOUR = 3_600_000

/** Growth of a daemon's memory after the warm-up. */
export interface MemoryGrowth {
  host: string
  /** Growth of all resident memory. */
  mbPerHour: number
  /** Growth of the main thread's JavaScript heap. */
  heapMbPerHour: number
  overMinutes: number
  nowMb: number
}

interface Point {
  hours: number
  residentMb: number
  heapMb: number
}

/** The measurements of one daemon process. */
interface Series {
  host: string
  sinceMs: number
  points: Point[]
}

/** Each daemon process has its own series and its own warm-up, so a slope never spans a restart. */
export class MemoryWatch {
  readonly #cluster: FaultCluster
  readonly #byPid = new Map<number, Series>()
  readonly #timer: NodeJS.Timeout

  constructor(cluster: FaultCluster, hosts: readonly string[]) {
    this.#cluster = cluster
    const look = () => {
      for (const host of hosts) void this.#look(host)
    }
    look()
    this.#timer = setInterval(look, LOOK_MS)
  }

  async #look(host: string): Promise<void> {
    try {
      const pid = this.#cluster.daemonPid(host)
      const nowMs = performance.now()
      const series = this.#byPid.get(pid) ?? { host, sinceMs: nowMs, points: [] }
      this.#byPid.set(pid, series)
      const ageMs = nowMs - series.sinceMs
      // The first forced collections shrink the heap, so they precede the first point.
      if (ageMs < WARM_UP_MS - 3 * LOOK_MS) return
      const heapMb = await collectedHeapMiB(this.#cluster.lab, host)
      const residentMb = this.#cluster.residentMb(host)
      if (ageMs < WARM_UP_MS || this.#cluster.daemonPid(host) !== pid) return
      series.points.push({ hours: nowMs / MS_PER_HOUR, residentMb, heapMb })
    } catch {
      // The daemon is being started, or stands still.
    }
  }

  end(): void {
    clearInterval(this.#timer)
  }

  /** One entry for each daemon process that outlived the warm-up. */
  report(): MemoryGrowth[] {
    return [...this.#byPid.values()].flatMap(({ host, points }) => {
      const [first, last] = [points[0], points.at(-1)]
      if (first === undefined || last === undefined || first === last) return []
      const growth = (of: (point: Point) => number): number =>
        Number(slope(points.map((point) => ({ x: point.hours, y: of(point) }))).toFixed(2))
      return [
        {
          host,
          mbPerHour: growth(({ residentMb }) => residentMb),
          heapMbPerHour: growth(({ heapMb }) => heapMb),
          overMinutes: Math.round((last.hours - first.hours) * 60),
          nowMb: Math.round(last.residentMb),
        },
      ]
    })
  }
}
