/**
 * Watches long-running daemons for memory leaks. Once a minute it forces a garbage collection and measures the
 * remaining memory. Without the forced collection, V8's heuristics cause swings of tens of megabytes.
 */
import { collectedHeapMiB } from '../../lab/bench/collected-heap.ts'
import { slope } from './chaos-plan.ts'
import type { FaultCluster } from './cluster.ts'

const LOOK_MS = 60_000
/** Time until hot code is compiled, and tables and buffers have been used once. */
const WARM_UP_MS = 20 * 60_000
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

export class MemoryWatch {
  readonly #cluster: FaultCluster
  readonly #points = new Map<string, { pid: number; sinceMs: number; points: Point[] }>()
  readonly #timer: NodeJS.Timeout

  constructor(cluster: FaultCluster, hosts: readonly string[]) {
    this.#cluster = cluster
    this.#timer = setInterval(() => {
      for (const host of hosts) void this.#look(host)
    }, LOOK_MS)
  }

  async #look(host: string): Promise<void> {
    try {
      const pid = this.#cluster.daemonPid(host)
      const nowMs = performance.now()
      const known = this.#points.get(host)
      const series = known?.pid === pid ? known : { pid, sinceMs: nowMs, points: [] }
      this.#points.set(host, series)
      const heapMb = await collectedHeapMiB(this.#cluster.lab, host)
      const residentMb = this.#cluster.residentMb(host)
      if (nowMs - series.sinceMs >= WARM_UP_MS) series.points.push({ hours: nowMs / MS_PER_HOUR, residentMb, heapMb })
    } catch {
      // The daemon is being started, or stands still.
    }
  }

  end(): void {
    clearInterval(this.#timer)
  }

  report(): MemoryGrowth[] {
    return [...this.#points].flatMap(([host, { points }]) => {
      const [first, last] = [points[0], points.at(-1)]
      if (first === undefined || last === undefined) return []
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
