/**
 * Shared code of the two web client models (get.ts, surge.ts). Each GET has a service time and a response size, and
 * uses a new connection, as in the DPR paper. A plan defines the targets and the cost per GET, a client sends and times
 * the GETs, and a report summarizes them in one JSON line. Only GETs that finish in the measurement window, after the
 * warm-up, are counted.
 */
import { exponential, type Random } from '../simulate/random.ts'
import { checkRange, checkUrls, invalidLoad, type LoadSignals } from './load.ts'
import { pause } from '../waiting.ts'
import type { Histogram } from 'hdr-histogram-js'
import { add, latencies, recordMs } from './report.ts'
import { addressOf, getOnce, type Outcome } from './request.ts'

export interface WorkPlan {
  readonly urls: readonly string[]
  /** How often each URL has its turn, relative to the others; none: equally often. */
  readonly weights: readonly number[]
  /** Mean service time of a GET on a worker of speed 1, ms: so much for each, and so much for each 1,000 bytes. */
  readonly workMs: number
  readonly workMsPerKb: number
  readonly workSpread: 'constant' | 'exponential'
  readonly warmUpMs: number
  /** Measured time, after the warm-up, ms. */
  readonly durationMs: number
  /** Limit for one GET, its service time not counted, ms. */
  readonly timeoutMs: number
  readonly seed: number
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkWorkPlan(plan: WorkPlan): void {
  const { urls, weights, workSpread } = plan
  checkUrls(urls)
  if (weights.length > 0) {
    if (weights.length !== urls.length) throw invalidLoad(`got ${weights.length} weights for ${urls.length} URLs`)
    for (const weight of weights) checkRange('weights', weight, 0, 1_000_000)
    if (weights.every((weight) => weight === 0)) throw invalidLoad('weights are all 0')
  }
  checkRange('work-ms', plan.workMs, 0, 60_000)
  checkRange('work-ms-per-kb', plan.workMsPerKb, 0, 1_000)
  if (workSpread !== 'constant' && workSpread !== 'exponential') {
    throw invalidLoad(`work is ${String(workSpread)}; it must be constant or exponential`)
  }
  checkRange('warm-up-s', plan.warmUpMs / 1_000, 0, 86_400)
  checkRange('duration-s', plan.durationMs / 1_000, 0.1, 86_400)
  checkRange('timeout-ms', plan.timeoutMs, 1, 600_000)
  checkRange('seed', plan.seed, 0, 0xffff_ffff)
}

/** Mean service time of a GET of that size (or of that mean size), ms. */
export function meanServiceMs(plan: WorkPlan, bytes: number): number {
  return plan.workMs + (plan.workMsPerKb * bytes) / 1_000
}

export function drawServiceMs(plan: WorkPlan, bytes: number, random: Random): number {
  const mean = meanServiceMs(plan, bytes)
  return plan.workSpread === 'constant' ? mean : exponential(random, mean)
}

/**
 * Turns of the URLs, without end: each has one as often as its weight says and as evenly as possible (the smooth weighted
 * round robin of nginx). Equal weights are a plain round robin.
 * @returns a function that returns the next URL's index
 */
export function turnsOf(plan: WorkPlan): () => number {
  const weights = plan.weights.length > 0 ? plan.weights : plan.urls.map(() => 1)
  const credits = weights.map(() => 0)
  const whole = weights.reduce((sum, weight) => sum + weight, 0)
  return () => {
    weights.forEach((weight, i) => (credits[i]! += weight))
    const next = credits.indexOf(Math.max(...credits))
    credits[next]! -= whole
    return next
  }
}

/** One GET, decided but not sent. */
export interface PlannedGet {
  /** Index of its URL. */
  readonly url: number
  readonly bytes: number
  readonly serviceMs: number
}

export class WorkClient {
  readonly #plan: WorkPlan
  readonly #signals: LoadSignals
  readonly #targets: readonly { address: string; port: number }[]
  readonly #underWay = new Set<Promise<void>>()
  /** Report of what is measured; undefined before and after. */
  #report: WorkReport | undefined

  constructor(plan: WorkPlan, signals: LoadSignals) {
    this.#plan = plan
    this.#signals = signals
    this.#targets = plan.urls.map((url) => {
      const parsed = new URL(url)
      return { address: addressOf(parsed), port: Number(parsed.port || '80') }
    })
  }

  get underWay(): number {
    return this.#underWay.size
  }

  /**
   * Sends a GET. Resolves when it is over, one way or the other.
   * @param dueMs when it should have been sent, on the monotonic clock
   */
  send(get: PlannedGet, dueMs: number): Promise<void> {
    const sent = this.#send(get, dueMs).finally(() => this.#underWay.delete(sent))
    this.#underWay.add(sent)
    return sent
  }

  async #send({ url, bytes, serviceMs }: PlannedGet, dueMs: number): Promise<void> {
    const { address, port } = this.#targets[url]!
    const path = `/work?ms=${serviceMs.toFixed(3)}&bytes=${bytes}`
    const sentMs = performance.now()
    const timeoutMs = this.#plan.timeoutMs + serviceMs
    const outcome = await getOnce({ address, port, path, timeoutMs }, this.#signals.abort)
    this.#report?.add({ outcome, bytes, sentMs, dueMs, endMs: performance.now() })
  }

  /** Waits for the warm-up and the measured time; what is sent meanwhile is the caller's business. */
  async measure(model: 'open' | 'closed', requestedPerS: number): Promise<WorkSummary> {
    const { stop } = this.#signals
    const report = new WorkReport()
    await pause(this.#plan.warmUpMs, stop)
    const [startMs, cpu] = [performance.now(), process.cpuUsage()]
    this.#report = report
    await pause(this.#plan.durationMs, stop)
    const { user, system } = process.cpuUsage(cpu)
    const summary = report.summary(model, requestedPerS, performance.now() - startMs, (user + system) / 1_000)
    this.#report = undefined
    return summary
  }

  /** Waits for what is under way, so that whoever comes next finds servers without work. */
  async finish(): Promise<void> {
    await Promise.all(this.#underWay)
  }
}

interface Spread {
  mean: number
  p50: number
  p90: number
  p99: number
  p999: number
  max: number
}

export interface WorkSummary {
  type: 'work-summary'
  /** Measured time. */
  seconds: number
  /** GET/s: the rate of the open model; of the closed one what its users would ask of servers that are never busy. */
  requestedPerS: number
  achievedPerS: number
  answered: number
  failed: number
  /** Failures by kind: ECONNRESET, timeout, status-503, … */
  errors: Record<string, number>
  /** Answers by the host that gave them. */
  byHost: Record<string, number>
  /** Bytes in the bodies of the answers. */
  bytes: number
  /** Time from sending to the end of the answer, as the paper's tools measured. */
  getMs: Spread
  /**
   * Time from the moment a GET was due to the end of the answer, so that waiting for a free connection counts (coordinated
   * omission); null for the closed model, where a request is due when it is sent.
   */
  dueMs: Spread | null
  /** Processors that this generator kept busy: near 1 it was the limit itself. */
  processors: number
}

/** One GET that is over. Times are milliseconds on one monotonic clock. */
interface GetResult {
  readonly outcome: Outcome
  readonly bytes: number
  readonly sentMs: number
  readonly dueMs: number
  readonly endMs: number
}

/** Counts GETs that are over, without sockets and without a clock. */
export class WorkReport {
  #answered = 0
  #failed = 0
  #bytes = 0
  readonly #errors: Record<string, number> = {}
  readonly #byHost: Record<string, number> = {}
  readonly #getMs = latencies()
  readonly #dueMs = latencies()

  add({ outcome, bytes, sentMs, dueMs, endMs }: GetResult): void {
    if (!outcome.ok) {
      this.#failed += 1
      add(this.#errors, outcome.kind, 1)
      return
    }
    this.#answered += 1
    this.#bytes += bytes
    add(this.#byHost, outcome.host, 1)
    recordMs(this.#getMs, endMs - sentMs)
    recordMs(this.#dueMs, endMs - dueMs)
  }

  /** @param cpuMs processor time that this process took meanwhile */
  summary(model: 'open' | 'closed', requestedPerS: number, measuredMs: number, cpuMs: number): WorkSummary {
    const seconds = Math.max(1, measuredMs) / 1_000
    return {
      type: 'work-summary',
      seconds,
      requestedPerS,
      achievedPerS: this.#answered / seconds,
      answered: this.#answered,
      failed: this.#failed,
      errors: this.#errors,
      byHost: this.#byHost,
      bytes: this.#bytes,
      getMs: spreadOf(this.#getMs),
      dueMs: model === 'open' ? spreadOf(this.#dueMs) : null,
      processors: cpuMs / 1_000 / seconds,
    }
  }
}

function spreadOf(histogram: Histogram): Spread {
  const at = (percentile: number) =>
    histogram.totalCount === 0 ? 0 : histogram.getValueAtPercentile(percentile) / 1_000
  const mean = histogram.totalCount === 0 ? 0 : histogram.mean / 1_000
  return { mean, p50: at(50), p90: at(90), p99: at(99), p999: at(99.9), max: at(100) }
}
