/**
 * Response time statistics for one local service: recent percentiles for status output and the request meter, and
 * totals for metrics.
 */
import { build, type Histogram } from 'hdr-histogram-js'
import { WAIT_MS_MAX, type ServiceReading } from '../../datapath/requests/request-meter.ts'
import { smooth } from '../../policy/requests/request-load.ts'

/** Upper limits of the buckets of the response time metric. */
export const RESPONSE_BUCKETS_MS = [1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000] as const

export interface ServiceFigures {
  /** Service name, such as `tcp/443`. */
  service: string
  /** Smoothed number of waiting clients and large transfers. */
  inFlight: number
  /** Responses since the service was configured. */
  responses: number
  /** Time to the first response byte during the last 10 to 20 s; undefined without responses. */
  p50Ms: number | undefined
  p99Ms: number | undefined
  /** Histogram of all timed responses. `buckets` is cumulative, with the limits in `RESPONSE_BUCKETS_MS`. */
  histogram: { buckets: number[]; count: number; sumMs: number }
}

const WINDOW_MS = 10_000
/**
 * Long-poll threshold as a multiple of the 90th percentile response time. A waiting request is classified as a long
 * poll once the server has answered another request that arrived at least this threshold after it.
 */
const LONG_POLL_FACTOR = 3
const LONG_POLL_MS_MIN = 500
const LONG_POLL_UPDATE_MS = 500

export class ServiceTimes {
  /** Long-poll threshold. See `RequestMeter.read`. */
  longPollMs = LONG_POLL_MS_MIN
  readonly service: string
  /**
   * Two overlapping windows. Both record every value, and they are reset alternately. The first is the older one. An
   * idle service has none, because each takes 10 kB.
   */
  #recent: Histogram[] = []
  readonly #total = { buckets: RESPONSE_BUCKETS_MS.map(() => 0), count: 0, sumMs: 0 }
  #inFlight = 0
  #responses = 0
  #idleMs = 0
  #windowMs = 0
  #longPollAgeMs = 0

  constructor(service: string) {
    this.service = service
  }

  /** Whether the recent statistics are empty, so that `add` need not be called until there is a reading. */
  get isIdle(): boolean {
    return this.#idleMs >= 2 * WINDOW_MS
  }

  /** @param reading undefined if the service had no requests */
  add(reading: ServiceReading | undefined, elapsedMs: number): void {
    this.#idleMs = reading === undefined ? this.#idleMs + elapsedMs : 0
    if (this.isIdle) {
      this.#recent = []
      this.#inFlight = 0
      this.longPollMs = LONG_POLL_MS_MIN
      return
    }
    const { waiting = 0, transfers = 0, responses = 0, times = [] } = reading ?? {}
    if (times.length > 0 && this.#recent.length === 0) this.#recent = [histogram(), histogram()]
    this.#inFlight = smooth(this.#inFlight, waiting + transfers, elapsedMs)
    this.#responses += responses
    if ((this.#windowMs += elapsedMs) >= WINDOW_MS) {
      this.#windowMs = 0
      this.#recent[0]?.reset()
      this.#recent.reverse()
    }
    const total = this.#total
    for (const [timeMs, count] of times) {
      for (const recent of this.#recent) recent.recordValueWithCount(Math.round(timeMs * 1_000), count)
      for (const [i, limitMs] of RESPONSE_BUCKETS_MS.entries()) if (timeMs <= limitMs) total.buckets[i]! += count
      total.count += count
      total.sumMs += timeMs * count
    }
    if ((this.#longPollAgeMs += elapsedMs) < LONG_POLL_UPDATE_MS) return
    this.#longPollAgeMs = 0
    this.longPollMs = Math.min(
      WAIT_MS_MAX,
      Math.max(LONG_POLL_MS_MIN, LONG_POLL_FACTOR * (this.#percentileMs(90) ?? 0)),
    )
  }

  get figures(): ServiceFigures {
    return {
      service: this.service,
      inFlight: this.#inFlight,
      responses: this.#responses,
      p50Ms: this.#percentileMs(50),
      p99Ms: this.#percentileMs(99),
      histogram: { ...this.#total, buckets: [...this.#total.buckets] },
    }
  }

  #percentileMs(percentile: number): number | undefined {
    const [older] = this.#recent
    return older === undefined || older.totalCount === 0 ? undefined : older.getValueAtPercentile(percentile) / 1_000
  }
}

/** Creates a histogram of values in microseconds. */
function histogram(): Histogram {
  return build({ highestTrackableValue: 2 ** 25, numberOfSignificantValueDigits: 2, bitBucketSize: 32 })
}
