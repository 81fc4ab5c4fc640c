/**
 * This node's statistics for the last 24 hours, at one point per minute. They let an operator look back in time even if
 * no monitoring system scrapes the metrics. The history is kept in memory and is lost on restart.
 */
import type { HistoryJson, RatesJson } from '../../base/schema/cluster-api.ts'
import type { HistorySample } from '../status/status.ts'

export const HISTORY_STEP_MS = 60_000
const POINTS = 1_440
/** Interval at which the caller should record samples. Each point averages the samples of one minute. */
export const SAMPLE_MS = 10_000

const GAUGES = ['load', 'clusterLoad', 'activeFlows'] as const
const COUNTERS = ['local', 'redirected', 'received', 'packets', 'dropped'] as const

export class HostHistory {
  /** Ring buffers with one value per point. NaN marks a missing value. */
  readonly #gauges = new Map(GAUGES.map((name) => [name, new Float32Array(POINTS).fill(NaN)]))
  readonly #rates = new Map(COUNTERS.map((name) => [name, new Float32Array(POINTS).fill(NaN)]))
  /** Total number of points recorded, which also gives the next ring buffer index. */
  #points = 0
  #pointMs = 0
  #samples: HistorySample[] = []
  #before: RatesJson | undefined

  /** @param nowMs monotonic time */
  note(sample: HistorySample, nowMs: number): void {
    if (this.#before === undefined) {
      this.#before = sample.totals
      this.#pointMs = nowMs
    }
    this.#samples.push(sample)
    const tookMs = nowMs - this.#pointMs
    if (tookMs < HISTORY_STEP_MS) return
    // Leave a gap for the time during which the host was suspended.
    const missed = Math.min(POINTS, Math.floor(tookMs / HISTORY_STEP_MS) - 1)
    for (let i = 0; i < missed; i++)
      this.#point(
        () => NaN,
        () => NaN,
      )
    const samples = this.#samples
    const rates = ratesBetween(this.#before, sample.totals, tookMs)
    this.#point(
      (name) => samples.reduce((sum, one) => sum + one[name], 0) / samples.length,
      (name) => rates[name],
    )
    this.#samples = []
    this.#before = sample.totals
    this.#pointMs = nowMs
  }

  #point(gauge: (name: (typeof GAUGES)[number]) => number, rate: (name: (typeof COUNTERS)[number]) => number): void {
    const place = this.#points++ % POINTS
    for (const [name, ring] of this.#gauges) ring[place] = gauge(name)
    for (const [name, ring] of this.#rates) ring[place] = rate(name)
  }

  json(nowMs: number): Omit<HistoryJson, 'host'> {
    const gauge = (name: (typeof GAUGES)[number]) => this.#listed(this.#gauges.get(name)!)
    const rate = (name: (typeof COUNTERS)[number]) => this.#listed(this.#rates.get(name)!)
    return {
      stepMs: HISTORY_STEP_MS,
      ageMs: this.#points === 0 ? 0 : Math.max(0, Math.round(nowMs - this.#pointMs)),
      load: gauge('load'),
      clusterLoad: gauge('clusterLoad'),
      activeFlows: gauge('activeFlows'),
      rates: {
        local: rate('local'),
        redirected: rate('redirected'),
        received: rate('received'),
        packets: rate('packets'),
        dropped: rate('dropped'),
      },
    }
  }

  #listed(ring: Float32Array): (number | null)[] {
    const count = Math.min(this.#points, POINTS)
    return Array.from({ length: count }, (_, i) => {
      const value = ring[(this.#points - count + i) % POINTS]!
      return Number.isNaN(value) ? null : Number(value.toPrecision(4))
    })
  }
}

type HistoryData = Omit<HistoryJson, 'host'>

/**
 * Aggregates the histories of several nodes: traffic is summed and load is averaged. Nodes record their points at
 * different times, so each point is assigned to the nearest minute.
 */
export class HistorySum {
  readonly #hosts: HistoryData[] = []

  add(host: HistoryData): void {
    // Skip a node whose DPR version records points at a different interval.
    if (host.stepMs === HISTORY_STEP_MS) this.#hosts.push(host)
  }

  json(): HistoryData {
    const length = Math.min(POINTS, Math.max(0, ...this.#hosts.map(({ load }) => load.length)))
    const ageMs = Math.min(HISTORY_STEP_MS, ...this.#hosts.map((host) => host.ageMs))
    const of = (read: (host: HistoryData) => readonly (number | null)[], isMean = false): (number | null)[] => {
      const sums = new Float64Array(length)
      const counts = new Uint32Array(length)
      for (const host of this.#hosts) {
        const values = read(host)
        const late = Math.round((host.ageMs - ageMs) / HISTORY_STEP_MS)
        for (let back = late; back < length; back++) {
          const value = values[values.length - 1 - back + late]
          if (value === null || value === undefined) continue
          sums[length - 1 - back]! += value
          counts[length - 1 - back]!++
        }
      }
      return Array.from(sums, (sum, i) =>
        counts[i] === 0 ? null : Number((isMean ? sum / counts[i]! : sum).toPrecision(4)),
      )
    }
    return {
      stepMs: HISTORY_STEP_MS,
      ageMs,
      load: of(({ load }) => load, true),
      clusterLoad: of(({ clusterLoad }) => clusterLoad, true),
      activeFlows: of(({ activeFlows }) => activeFlows),
      rates: {
        local: of(({ rates }) => rates.local),
        redirected: of(({ rates }) => rates.redirected),
        received: of(({ rates }) => rates.received),
        packets: of(({ rates }) => rates.packets),
        dropped: of(({ rates }) => rates.dropped),
      },
    }
  }
}

/**
 * Computes per-second rates from two counter readings of the same daemon.
 * @param rounded optional rounding for display
 */
export function ratesBetween(
  before: RatesJson,
  now: RatesJson,
  tookMs: number,
  rounded = (rate: number) => rate,
): RatesJson {
  const rate = (name: keyof RatesJson): number => rounded(Math.max(0, (1_000 * (now[name] - before[name])) / tookMs))
  return {
    local: rate('local'),
    redirected: rate('redirected'),
    received: rate('received'),
    packets: rate('packets'),
    dropped: rate('dropped'),
  }
}
