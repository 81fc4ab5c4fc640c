/**
 * The load of this host: read from the configured source with the control loop's rounds, never twice at once; told to the
 * members as a report; and, where it is not counted in flows, turned into a local limit. Readings and time come in
 * (load-sources.ts has what is read), so a test can let a minute pass at once.
 *
 *     reading ──▶ absurd? ──no──▶ smoothed with τ = 2 s ──▶ report, while the last good reading is younger than 5 s
 *                    └─ yes ─▶ as if there were none                else flows ÷ fullAtFlows, and a warning
 */
import { nextLimit } from '../../policy/limit-integrator.ts'
import type { LoadReport } from '../../gossip/types.ts'
import { type Config, FLOWS_FULL_AT, REQUESTS_FULL_AT } from '../config/keys.ts'
import type { EventBook } from '../event-book.ts'
import type { Warnings } from '../warnings.ts'
import type { LoadReading, ReadSource } from './load-sources.ts'

type Load = Config['load']

/** Time constant of smoothing: a single reading of CPU or of a server's queue is mostly noise. */
export const SMOOTHING_MS = 2_000
/** Time for which the last good reading stands for those that fail to come. */
export const KEEP_MS = 5_000
/** Largest utilisation; whatever is above is a wrong unit or a wrong file. */
const LOAD_MAX = 1_000

/** Flows at which this host is full, whatever its load is measured by. */
export function flowsFullAt({ source, fullAt, fullAtFlows }: Load): number {
  return (source === 'flows' ? fullAt : fullAtFlows) ?? FLOWS_FULL_AT
}

/** Value of another source at which this host is full; a share of time is full at 1. */
export function valueFullAt({ source, fullAt }: Load): number {
  return fullAt ?? (source === 'requests' ? REQUESTS_FULL_AT : 1)
}

export interface OwnLoadOptions {
  config: Pick<Config, 'load'>
  /** Finds the reader of a source; undefined: flows are the load. */
  reader: (load: Load) => ReadSource | undefined
  nowMs: number
}

export class OwnLoad {
  readonly #reader: (load: Load) => ReadSource | undefined
  #load: Load
  #read: ReadSource | undefined
  #gauge: LoadGauge
  #dueMs = -Infinity
  #running: AbortController | undefined
  /** Local limit, in flows; undefined before the first sample, and while flows count. */
  #limit: { flows: number; count: number; atMs: number } | undefined

  constructor({ config, nowMs, reader }: OwnLoadOptions) {
    this.#reader = reader
    this.#load = config.load
    this.#read = reader(config.load)
    this.#gauge = new LoadGauge(config.load.source, valueFullAt(config.load), nowMs)
  }

  /** Takes over another source, or other figures; the same ones go on as they are. */
  update({ load }: Pick<Config, 'load'>, nowMs: number): void {
    if (JSON.stringify(load) === JSON.stringify(this.#load)) return
    this.stop()
    this.#load = load
    this.#read = this.#reader(load)
    this.#gauge = new LoadGauge(load.source, valueFullAt(load), nowMs)
    this.#dueMs = -Infinity
  }

  /** Starts a look if one is due; call it with every round. */
  tick(nowMs: number): void {
    if (this.#read === undefined || this.#running !== undefined || nowMs < this.#dueMs) return
    this.#dueMs = nowMs + this.#load.intervalMs
    const running = new AbortController()
    this.#running = running
    void this.#finish(this.#read(nowMs, running.signal), running, nowMs)
  }

  /** @param activeFlows flows that end here */
  report(activeFlows: number, nowMs: number): LoadReport {
    return this.#gauge.report(activeFlows / flowsFullAt(this.#load), nowMs)
  }

  /**
   * The local limit, in flows; undefined where the policy works it out by itself, since load is counted in flows.
   * @param target utilisation at which this host is above the average, and the limit that flows would give; asked for
   *   with a fresh sample only
   */
  limit(activeFlows: number, nowMs: number, target: () => { load: number; flows: number }): number | undefined {
    if (this.#read === undefined || !this.#gauge.isGood(nowMs)) {
      this.#limit = undefined
      return undefined
    }
    const { count } = this.#gauge
    if (this.#limit === undefined) this.#limit = { flows: target().flows, count, atMs: nowMs }
    if (count !== this.#limit.count) {
      const { load } = this.#gauge.report(0, nowMs)
      const sample = { load, target: target().load, activeFlows, sinceMs: nowMs - this.#limit.atMs }
      this.#limit = { flows: nextLimit(this.#limit.flows, sample), count, atMs: nowMs }
    }
    return Math.ceil(this.#limit.flows)
  }

  warning(nowMs: number): string | undefined {
    return this.#read === undefined ? undefined : this.#gauge.warning(nowMs)
  }

  stop(): void {
    this.#running?.abort()
    this.#running = undefined
    this.#read = undefined
    this.#limit = undefined
  }

  async #finish(look: Promise<LoadReading | undefined>, running: AbortController, nowMs: number): Promise<void> {
    const reading = await look
    if (this.#running !== running) return
    this.#running = undefined
    // The reading is of the time at which it was asked for: a slow answer is an old one.
    if (reading !== undefined) this.#gauge.heard(reading, nowMs)
  }
}

/** Turns readings into the load that is reported. */
export class LoadGauge {
  readonly #source: string
  readonly #fullAt: number
  readonly #startedMs: number
  #load = 0
  #goodMs: number | undefined
  #count = 0
  #problem: string | undefined

  constructor(source: string, fullAt: number, nowMs: number) {
    this.#source = source
    this.#fullAt = fullAt
    this.#startedMs = nowMs
  }

  heard(reading: LoadReading, nowMs: number): void {
    if ('problem' in reading) {
      this.#problem = reading.problem
      return
    }
    const load = reading.value / this.#fullAt
    // The condition is written so that NaN is absurd too.
    if (!(load >= 0 && load <= LOAD_MAX)) {
      this.#problem = `${reading.value} is no load with fullAt ${this.#fullAt}`
      return
    }
    const isFirst = this.#goodMs === undefined || nowMs - this.#goodMs > KEEP_MS
    const share = isFirst ? 1 : 1 - Math.exp((this.#goodMs! - nowMs) / SMOOTHING_MS)
    this.#load += share * (load - this.#load)
    this.#goodMs = nowMs
    this.#count++
    this.#problem = undefined
  }

  /** Number of good readings so far: a limit may be moved once for each. */
  get count(): number {
    return this.#count
  }

  /** Whether the source counts; else flows do. */
  isGood(nowMs: number): boolean {
    return this.#goodMs !== undefined && nowMs - this.#goodMs <= KEEP_MS
  }

  /** @param flowsLoad the load by flows, which counts in place of a source that fails */
  report(flowsLoad: number, nowMs: number): LoadReport {
    return this.isGood(nowMs)
      ? { load: this.#load, source: this.#source, ageMs: nowMs - this.#goodMs! }
      : { load: flowsLoad, source: 'flows', ageMs: 0 }
  }

  /** Warning for `status`: what is wrong with the source, once flows count in its place. */
  warning(nowMs: number): string | undefined {
    if (this.isGood(nowMs) || nowMs - (this.#goodMs ?? this.#startedMs) <= KEEP_MS) return undefined
    const what = this.#problem ?? 'it says nothing new'
    return `load source ${this.#source}: ${what}; flows count in its place`
  }
}

/**
 * Says when the source fails, and when it is back: a warning in `status`, a line in the log, an event. Call it once a
 * second or so.
 */
export function watchLoad(
  source: Pick<OwnLoad, 'warning'>,
  warnings: Warnings,
  book: Pick<EventBook, 'record'>,
  nowMs: number,
): void {
  const warning = source.warning(nowMs)
  if (warning !== undefined) {
    if (warnings.raise('load-source', warning)) book.record({ type: 'load-source', why: warning }, 'warn')
  } else if (warnings.clear('load-source')) {
    book.record({ type: 'load-source', why: 'the load source is well again' })
  }
}
