/**
 * Output of the load generator as JSON lines: one per second, one per failure, and a final summary. Defines the types
 * for consumers (demo, tests, benchmarks) and the counters. This file does no network I/O.
 */
import { build, type Histogram } from 'hdr-histogram-js'
import type { WorkSummary } from './work.ts'

/** Greatest latency that is told, µs; any beyond counts as this. */
const LATENCY_US_MAX = 120_000_000
/** Most failures that get a line of their own; all are counted. */
const FAILURE_LINES_MAX = 10_000
/** Most hosts and kinds of errors that are told apart; the rest is `other`. */
const LABELS_MAX = 64

interface LatencyMs {
  count: number
  p50: number
  p90: number
  p99: number
  max: number
}

interface LoadCounts {
  started: number
  answered: number
  failed: number
  /** Answers by the host that gave them. */
  byHost: Record<string, number>
  /** Failures by kind: ECONNRESET, timeout, status-503, … */
  errors: Record<string, number>
  /**
   * Time from the moment a request was due (open model; so a stalled generator or server cannot hide requests that
   * should have been sent: coordinated omission) or was sent (closed model) to the end of its answer, without the
   * service time that it asked for.
   */
  latencyMs: LatencyMs
}

/** Counts of one second. A request counts as started in the second of its start, and as answered or failed when that happens. */
export interface LoadSecond extends LoadCounts {
  type: 'second'
  /** Number of the second, 1 for the first. */
  second: number
  inFlight: number
}

/** One failed request. Times are milliseconds since the epoch. */
export interface LoadFailure {
  type: 'failure'
  startedMs: number
  failedMs: number
  kind: string
  /** Host that served the request, if its headers had arrived. */
  host: string | null
  /** Source port of the request's new connection, if the handshake had completed. */
  clientPort?: number | undefined
}

export interface LoadSummary extends LoadCounts {
  type: 'summary'
  durationMs: number
}

/** An address answered (`wait` mode); `host` is null for a server that does not say who it is. */
interface WaitAnswer {
  type: 'answer'
  url: string
  host: string | null
}

/** Any line the generator writes; those of `steady` and `probe` are in steady.ts. */
export type LoadLine = LoadSecond | LoadFailure | LoadSummary | WorkSummary | WaitAnswer

/** Counts requests and renders the lines. Times are arguments, so it runs in virtual time as well. */
export class RequestReport {
  readonly #startMs: number
  #current = new Counter()
  readonly #total = new Counter()
  #second = 0
  #failureLines = 0
  #inFlight = 0

  constructor(startMs: number) {
    this.#startMs = startMs
  }

  get inFlight(): number {
    return this.#inFlight
  }

  get started(): number {
    return this.#total.started + this.#current.started
  }

  start(): void {
    this.#current.started += 1
    this.#inFlight += 1
  }

  answered(host: string, latencyMs: number): void {
    this.#inFlight -= 1
    this.#current.answered += 1
    add(this.#current.byHost, host, 1)
    recordMs(this.#current.latency, latencyMs)
  }

  /** Counts a failure. Returns the line to write, or undefined once there have been too many. */
  failed(failure: Omit<LoadFailure, 'type'>): LoadFailure | undefined {
    this.#inFlight -= 1
    this.#current.failed += 1
    add(this.#current.errors, failure.kind, 1)
    this.#failureLines += 1
    return this.#failureLines <= FAILURE_LINES_MAX ? { type: 'failure', ...failure } : undefined
  }

  /** Ends the running second. */
  second(): LoadSecond {
    const line = {
      type: 'second' as const,
      second: ++this.#second,
      inFlight: this.#inFlight,
      ...this.#current.counts(),
    }
    this.#total.addAll(this.#current)
    this.#current = new Counter()
    return line
  }

  summary(nowMs: number): LoadSummary {
    this.#total.addAll(this.#current)
    this.#current = new Counter()
    return { type: 'summary', durationMs: Math.round(nowMs - this.#startMs), ...this.#total.counts() }
  }
}

class Counter {
  started = 0
  answered = 0
  failed = 0
  readonly byHost: Record<string, number> = {}
  readonly errors: Record<string, number> = {}
  readonly latency = latencies()

  addAll(other: Counter): void {
    this.started += other.started
    this.answered += other.answered
    this.failed += other.failed
    for (const [host, count] of Object.entries(other.byHost)) add(this.byHost, host, count)
    for (const [kind, count] of Object.entries(other.errors)) add(this.errors, kind, count)
    this.latency.add(other.latency)
  }

  counts(): LoadCounts {
    const { started, answered, failed, byHost, errors } = this
    return {
      started,
      answered,
      failed,
      byHost: { ...byHost },
      errors: { ...errors },
      latencyMs: latencyOf(this.latency),
    }
  }
}

/** Histogram of latencies in µs, each within a thousandth. */
export function latencies(): Histogram {
  return build({
    lowestDiscernibleValue: 1,
    highestTrackableValue: LATENCY_US_MAX,
    numberOfSignificantValueDigits: 3,
    bitBucketSize: 32,
  })
}

export function recordMs(histogram: Histogram, latencyMs: number): void {
  histogram.recordValue(Math.min(LATENCY_US_MAX, Math.max(1, Math.round(latencyMs * 1_000))))
}

function latencyOf(histogram: Histogram): LatencyMs {
  const ms = (microseconds: number) => (histogram.totalCount === 0 ? 0 : microseconds / 1_000)
  return {
    count: histogram.totalCount,
    p50: ms(histogram.getValueAtPercentile(50)),
    p90: ms(histogram.getValueAtPercentile(90)),
    p99: ms(histogram.getValueAtPercentile(99)),
    max: ms(histogram.maxValue),
  }
}

/** Adds to one label's count; labels come from the network, so their number is bounded. */
export function add(counts: Record<string, number>, label: string, count: number): void {
  const known = label in counts || Object.keys(counts).length < LABELS_MAX
  const key = known ? label : 'other'
  counts[key] = (counts[key] ?? 0) + count
}
