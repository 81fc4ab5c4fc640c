/**
 * Measures this node's load. Reads the configured source from the control loop, one read at a time, and produces the
 * load report for peers. For sources not measured in flows, it also derives the local limit. The readers
 * (load-sources.ts) and the time are injected, so tests can use a fake clock.
 *
 *     reading ──▶ valid? ──yes──▶ smoothed (τ = 2 s) ──▶ reported while the last valid reading is under 5 s old;
 *                   └─ no ─▶ ignored                     after that, flows ÷ fullAtFlows and a warning
 */
import { nextLimit } from '../../../../policy/limit-integrator.ts'
import type { LoadReport } from '../../../../gossip/types.ts'
import { type Config, REQUESTS_FULL_AT, flowsFullAt } from '../../../base/config/keys.ts'
import type { EventLog } from '../../../base/event-log.ts'
import type { Warnings } from '../../../base/warnings.ts'
import type { LoadReading, ReadSource } from '../../../host/checks/load-sources.ts'

type Load = Config['load']

/** Smoothing time constant. A single reading of CPU usage or queue length is mostly noise. */
export const SMOOTHING_MS = 2_000
/** How long the last valid reading is used if no new reading arrives. */
export const KEEP_MS = 5_000
/** Maximum plausible load. A higher value indicates a wrong unit or a wrong file. */
const LOAD_MAX = 1_000

/**
 * Returns the reading that corresponds to 100 % load, for sources other than `flows`. For CPU and PSI, which are
 * fractions of time, the default is 1.
 */
export function valueFullAt({ source, fullAt }: Load): number {
  return fullAt ?? (source === 'requests' ? REQUESTS_FULL_AT : 1)
}

export interface OwnLoadOptions {
  config: Pick<Config, 'load'>
  /** Returns the reader for a load source; undefined if the datapath measures the load. */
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
  /** Local limit in flows; undefined before the first reading and while load is measured in flows. */
  #limit: { flows: number; count: number; atMs: number } | undefined

  constructor({ config, nowMs, reader }: OwnLoadOptions) {
    this.#reader = reader
    this.#load = config.load
    this.#read = reader(config.load)
    this.#gauge = new LoadGauge(config.load.source, valueFullAt(config.load), nowMs)
  }

  /** Applies new load settings. Does nothing if they are unchanged. */
  update({ load }: Pick<Config, 'load'>, nowMs: number): void {
    if (JSON.stringify(load) === JSON.stringify(this.#load)) return
    this.stop()
    this.#load = load
    this.#read = this.#reader(load)
    this.#gauge = new LoadGauge(load.source, valueFullAt(load), nowMs)
    this.#dueMs = -Infinity
  }

  /** Starts a read if one is due. Call it every control loop round. */
  tick(nowMs: number): void {
    if (this.#read === undefined || this.#running !== undefined || nowMs < this.#dueMs) return
    this.#dueMs = nowMs + this.#load.intervalMs
    const running = new AbortController()
    this.#running = running
    void this.#finish(this.#read(nowMs, running.signal), running, nowMs)
  }

  /** @param activeFlows number of active local flows */
  report(activeFlows: number, nowMs: number): LoadReport {
    return this.#gauge.report(activeFlows / flowsFullAt(this.#load), nowMs)
  }

  /**
   * Returns the local limit: the number of flows up to which new flows stay on this node. Undefined if load is measured
   * in flows, because the policy then computes the limit.
   * @param target returns the load above which this node exceeds the cluster average, and the limit that would apply if
   * load were measured in flows. Called only when there is a new reading.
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

  async #finish(
    pendingReading: Promise<LoadReading | undefined>,
    running: AbortController,
    nowMs: number,
  ): Promise<void> {
    const reading = await pendingReading
    if (this.#running !== running) return
    this.#running = undefined
    // Timestamp the reading with the time of the request, so that its age includes the delay of a slow response.
    if (reading !== undefined) this.#gauge.record(reading, nowMs)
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

  record(reading: LoadReading, nowMs: number): void {
    if ('problem' in reading) {
      this.#problem = reading.problem
      return
    }
    const load = reading.value / this.#fullAt
    // The negated condition also rejects NaN.
    if (!(load >= 0 && load <= LOAD_MAX)) {
      this.#problem = `${reading.value} is out of range for fullAt ${this.#fullAt}`
      return
    }
    const isFirst = this.#goodMs === undefined || nowMs - this.#goodMs > KEEP_MS
    const share = isFirst ? 1 : 1 - Math.exp((this.#goodMs! - nowMs) / SMOOTHING_MS)
    this.#load += share * (load - this.#load)
    this.#goodMs = nowMs
    this.#count++
    this.#problem = undefined
  }

  /** Number of valid readings so far. The local limit is adjusted once per reading. */
  get count(): number {
    return this.#count
  }

  /** Whether the source has a recent valid reading. If not, the flow count is used instead. */
  isGood(nowMs: number): boolean {
    return this.#goodMs !== undefined && nowMs - this.#goodMs <= KEEP_MS
  }

  /** @param flowsLoad load by flow count, used as a fallback if the source fails */
  report(flowsLoad: number, nowMs: number): LoadReport {
    return this.isGood(nowMs)
      ? { load: this.#load, source: this.#source, ageMs: nowMs - this.#goodMs! }
      : { load: flowsLoad, source: 'flows', ageMs: 0 }
  }

  /** Returns the warning for `dpr status` once the source has failed and the flow count is used instead. */
  warning(nowMs: number): string | undefined {
    if (this.isGood(nowMs) || nowMs - (this.#goodMs ?? this.#startedMs) <= KEEP_MS) return undefined
    const what = this.#problem ?? 'no new value'
    return `load source ${this.#source}: ${what}; falling back to the flow count`
  }
}

/** Reports when the node counts flows instead of using its load source, and when that ends. */
export class LoadWatch {
  readonly #warnings: Warnings
  readonly #eventLog: Pick<EventLog, 'note' | 'record'>
  #reason: string | undefined

  constructor(warnings: Warnings, eventLog: Pick<EventLog, 'note' | 'record'>) {
    this.#warnings = warnings
    this.#eventLog = eventLog
  }

  /**
   * Call it about once a second. A host that cannot measure requests gets only an event, unless it thereby loses
   * admission control.
   * @param fallback why requests are not measured
   * @param failure the result of `OwnLoad.warning`
   */
  check(fallback: string | undefined, { refuseAboveMs }: Load, failure: string | undefined): void {
    const reason = failure ?? (fallback && `load source requests: ${fallback}; falling back to the flow count`)
    const isWarning = reason !== undefined && (failure !== undefined || refuseAboveMs !== undefined)
    if (isWarning) this.#warnings.raise('load-source-failed', reason, { event: 'load-source' })
    else this.#warnings.clear('load-source-failed')
    if ((reason === undefined) !== (this.#reason === undefined)) {
      const why = reason ?? 'the load source works again'
      this.#eventLog[isWarning ? 'note' : 'record']({ type: 'load-source', why })
    }
    this.#reason = reason
  }
}
