/**
 * Response time statistics for one local service: recent percentiles for status output and the request meter, and
 * totals for metrics.
 */
import { build, type Histogram } from 'hdr-histogram-js'
import { WAIT_MS_MAX, type ServiceReading } from '../../../../datapath/requests/service-counters.ts'
import { RESPONSE_SMOOTHING_MS, smooth } from '../../../../policy/requests/request-load.ts'
import type { BalancedBy } from '../../../base/schema/control-api.ts'

/** Upper limits of the buckets of the response time metric. */
export const RESPONSE_BUCKETS_MS = [1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000] as const

export interface ServiceFigures {
  /** Service name, such as `tcp/443`. */
  service: string
  /** Smoothed number of waiting clients and large transfers. */
  inFlight: number
  /** Responses since the service was configured. */
  responses: number
  balancedBy: BalancedBy
  /** Time to the first response byte during the last 10 to 20 s; undefined without responses, or if multiplexed. */
  p50Ms: number | undefined
  p99Ms: number | undefined
  /** Histogram of the responses that were timed while the service was not multiplexed. `buckets` is cumulative, with the limits in `RESPONSE_BUCKETS_MS`. */
  histogram: { buckets: number[]; count: number; sumMs: number }
}

const WINDOW_MS = 10_000
/**
 * Long-poll threshold as a multiple of the 90th percentile response time. A waiting request is classified as a long
 * poll once the server has answered another request that arrived at least this threshold after it.
 */
const LONG_POLL_FACTOR = 3
const LONG_POLL_MS_MIN = 500
const REVIEW_MS = 500
/** Shares of untimed and of late responses above which the percentiles no longer describe all requests. */
const OVERLAPPED_SHARE_MAX = 0.05
const LATE_SHARE_MAX = 0.02
/**
 * Several HTTP/2 or QUIC requests in one packet are timed as one. That distorts the percentiles if very fast and very
 * slow requests are mixed, as static files and pages are: if p99 exceeds both this multiple of p25 and this time.
 */
const MIXED_RATIO = 50
const MIXED_MS = 50

export class ServiceTimes {
  /** Long-poll threshold. See `RequestMeter.read`. */
  longPollMs = LONG_POLL_MS_MIN
  balancedBy: BalancedBy = 'requests'
  /** The number and the sum of the latest response times, which decay with `RESPONSE_SMOOTHING_MS`. */
  readonly latest = { count: 0, sumMs: 0 }
  readonly service: string
  /**
   * Two overlapping windows. Both record every value, and they are reset alternately. The first is the older one. An
   * idle service has none, because each takes 10 kB.
   */
  #recent: Histogram[] = []
  readonly #total = { buckets: RESPONSE_BUCKETS_MS.map(() => 0), count: 0, sumMs: 0 }
  /** Recent counts, which decay with the time constant `WINDOW_MS`. */
  #counts = noCounts()
  #inFlight = 0
  #responses = 0
  #idleMs = Infinity
  #windowMs = 0
  #reviewAgeMs = 0

  constructor(service: string) {
    this.service = service
  }

  /** Whether the recent statistics are empty, so that `add` need not be called until there is a request. */
  get isIdle(): boolean {
    return this.#idleMs >= 2 * WINDOW_MS
  }

  /** @param reading undefined if the service had no flows */
  add(reading: ServiceReading | undefined, elapsedMs: number): void {
    const hasRequests =
      reading !== undefined && reading.responses + reading.waiting + reading.transfers + reading.late > 0
    this.#idleMs = hasRequests ? 0 : this.#idleMs + elapsedMs
    const kept = this.isIdle ? 0 : Math.exp(-elapsedMs / RESPONSE_SMOOTHING_MS)
    this.latest.count *= kept
    this.latest.sumMs *= kept
    if (this.isIdle) {
      if (this.#counts.responses > 0) this.#counts = noCounts()
      this.#recent.length = 0
      this.#inFlight = 0
      this.longPollMs = LONG_POLL_MS_MIN
      this.balancedBy = 'requests'
      return
    }
    this.#inFlight = smooth(this.#inFlight, (reading?.waiting ?? 0) + (reading?.transfers ?? 0), elapsedMs)
    if ((this.#windowMs += elapsedMs) >= WINDOW_MS) {
      this.#windowMs = 0
      this.#recent[0]?.reset()
      this.#recent.reverse()
    }
    if (hasRequests) this.#record(reading)
    if ((this.#reviewAgeMs += elapsedMs) >= REVIEW_MS) this.#review()
  }

  #record(reading: ServiceReading): void {
    const counts = this.#counts
    this.#responses += reading.responses
    for (const name of ['responses', 'framed', 'overlapped', 'late'] as const) counts[name] += reading[name]
    for (const [, count] of reading.overtakenTimes) counts.overtaken += count
    const total = this.#total
    for (const [timeMs, count] of [...reading.times, ...reading.overtakenTimes]) {
      if (this.#recent.length === 0) this.#recent = [histogram(), histogram()]
      for (const recent of this.#recent) recent.recordValueWithCount(Math.round(timeMs * 1_000), count)
      counts.timed += count
      this.latest.count += count
      this.latest.sumMs += timeMs * count
      if (this.balancedBy !== 'requests') continue
      for (const [i, limitMs] of RESPONSE_BUCKETS_MS.entries()) if (timeMs <= limitMs) total.buckets[i]! += count
      total.count += count
      total.sumMs += timeMs * count
    }
  }

  #review(): void {
    const counts = this.#counts
    // Overtaken requests must not raise the threshold that detects them.
    const ordinaryMs = this.#percentileMs(90 * (1 - (counts.timed > 0 ? counts.overtaken / counts.timed : 0)))
    this.longPollMs = Math.min(WAIT_MS_MAX, Math.max(LONG_POLL_MS_MIN, LONG_POLL_FACTOR * (ordinaryMs ?? 0)))
    if (counts.overlapped > OVERLAPPED_SHARE_MAX * counts.responses) this.balancedBy = 'busy-connections'
    else if (counts.late > LATE_SHARE_MAX * counts.timed || this.#isMixed()) this.balancedBy = 'wait-time'
    else this.balancedBy = 'requests'
    const kept = Math.exp(-this.#reviewAgeMs / WINDOW_MS)
    for (const name of Object.keys(counts) as (keyof typeof counts)[]) counts[name] *= kept
    this.#reviewAgeMs = 0
  }

  #isMixed(): boolean {
    if (this.#counts.framed <= this.#counts.responses / 2) return false
    return (this.#percentileMs(99) ?? 0) > Math.max(MIXED_MS, MIXED_RATIO * (this.#percentileMs(25) ?? 0))
  }

  get figures(): ServiceFigures {
    return {
      service: this.service,
      inFlight: this.#inFlight,
      responses: this.#responses,
      balancedBy: this.balancedBy,
      p50Ms: this.balancedBy === 'requests' ? this.#percentileMs(50) : undefined,
      p99Ms: this.balancedBy === 'requests' ? this.#percentileMs(99) : undefined,
      histogram: { ...this.#total, buckets: [...this.#total.buckets] },
    }
  }

  #percentileMs(percentile: number): number | undefined {
    const [older] = this.#recent
    return older === undefined || older.totalCount === 0 ? undefined : older.getValueAtPercentile(percentile) / 1_000
  }
}

/** Returns the recent mean response time of these services together, or 0 if it is not known. */
export function meanMsOf(services: readonly ServiceTimes[]): number {
  let [count, sumMs] = [0, 0]
  for (const { balancedBy, latest } of services) {
    if (balancedBy !== 'requests') return 0
    count += latest.count
    sumMs += latest.sumMs
  }
  return count > 0.01 ? sumMs / count : 0
}

function noCounts(): Record<'responses' | 'framed' | 'overlapped' | 'late' | 'timed' | 'overtaken', number> {
  return { responses: 0, framed: 0, overlapped: 0, late: 0, timed: 0, overtaken: 0 }
}

/** Creates a histogram of values in microseconds. */
function histogram(): Histogram {
  return build({ highestTrackableValue: 2 ** 25, numberOfSignificantValueDigits: 2, bitBucketSize: 32 })
}
