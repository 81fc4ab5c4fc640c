/** Reads the counters and the response time histogram of one service from the request meter's memory. */
import { meterMs, meterTime } from './clock.ts'
import { METER, OVERTAKEN_BINS, SERVICE_TIMES, TIME_BINS, TIME_STEPS } from './layout.generated.ts'

/** The state of a service's local flows, and what has happened since the previous reading. */
export interface ServiceReading {
  /** Requests that wait for a response, and multiplexed flows that may have such requests. */
  waiting: number
  transfers: number
  /** Connections whose clients have not sent a request yet. */
  opening: number
  /** Requests that are long polls, or wait for a very slow application. They are not in `waiting`. */
  stalled: number
  /** Open connections in the flow table, which lags by up to a quarter of a second. */
  connections: number
  /** Flows that this node has redirected within the last second. */
  redirected: number

  opened: number
  /** ACKs to any service that completed no handshake. The flow table takes each for a connection. */
  forged: number
  /** Connections that were seen to close, and those of them that had not lasted. */
  closed: number
  brief: number
  /** Connections that are still open after a second, and no longer just wait for a response. */
  longLived: number
  /** Requests that have become stalled. */
  unanswered: number
  responses: number
  /** See `struct service_times` in requests-layout.h. */
  framed: number
  overlapped: number
  late: number
  lateMs: number
  times: [timeMs: number, count: number][]
  /** The times of requests that were overtaken by much newer ones. They are not in `times`. */
  overtakenTimes: [timeMs: number, count: number][]
}

/** A request that has waited this long for a response is stalled. */
export const WAIT_MS_MAX = 5_000
/** A service's last response is treated as at most this old, in the meter's time unit. */
const ANSWERED_AGE_MAX = meterTime(2 * WAIT_MS_MAX)
/**
 * A new server is assumed to send TLS session tickets, as OpenSSL does, for this many handshakes. The meter must not
 * mistake a ticket for a response.
 */
const TICKETS_ASSUMED = 4
const COUNTERS = ['responses', 'opened', 'closed', 'brief', 'framed', 'overlapped', 'late'] as const

export function emptyReading(): ServiceReading {
  return {
    waiting: 0,
    transfers: 0,
    opening: 0,
    stalled: 0,
    connections: 0,
    redirected: 0,
    opened: 0,
    forged: 0,
    closed: 0,
    brief: 0,
    longLived: 0,
    unanswered: 0,
    responses: 0,
    framed: 0,
    overlapped: 0,
    late: 0,
    lateMs: 0,
    times: [],
    overtakenTimes: [],
  }
}

export class ServiceCounters {
  readonly name: string
  slots: readonly number[]
  readonly #words: Int32Array
  readonly #at: number
  /** The service's memory at the previous reading. Allocated at the first change. */
  #before: Int32Array | undefined
  /** The sum of the counters that change with any other. */
  #changes = 0

  /** Resets the service's memory. Its first slot is its number in the meter. */
  constructor(words: Int32Array, name: string, slots: readonly number[]) {
    this.name = name
    this.slots = slots
    this.#words = words
    this.#at = (METER.services + slots[0]! * SERVICE_TIMES.bytes) / 4
    words.fill(0, this.#at, this.#at + SERVICE_TIMES.bytes / 4)
    words[this.#at + SERVICE_TIMES.sendsTickets / 4] = TICKETS_ASSUMED
  }

  /** The time at which the latest answered request began. */
  get answered(): number {
    return this.#word(SERVICE_TIMES.answered)
  }

  get activity(): number {
    return this.#word(SERVICE_TIMES.opened) + this.#word(SERVICE_TIMES.responses) + this.#word(SERVICE_TIMES.localSyns)
  }

  /** @returns undefined if nothing has changed and the service has no connections */
  read(now: number): ServiceReading | undefined {
    // Timestamps wrap around, so advance the last-response time of a long-idle service.
    const oldest = (now - ANSWERED_AGE_MAX) | 0
    if ((this.answered - oldest) >>> 0 > 2 * ANSWERED_AGE_MAX)
      this.#words[this.#at + SERVICE_TIMES.answered / 4] = oldest
    let connections = 0
    for (const slot of this.slots) connections += this.#words[METER.connections / 4 + slot]!
    const changes =
      this.#word(SERVICE_TIMES.responses) +
      this.#word(SERVICE_TIMES.opened) +
      this.#word(SERVICE_TIMES.closed) +
      this.#word(SERVICE_TIMES.late)
    if (changes === this.#changes && connections === 0) return undefined
    const reading = emptyReading()
    reading.connections = connections
    if (changes === this.#changes) return reading
    this.#changes = changes
    for (const counter of COUNTERS) reading[counter] = this.#growth(SERVICE_TIMES[counter])
    reading.lateMs = meterMs(this.#growth(SERVICE_TIMES.lateTime) >>> 0)
    for (let bin = 0; bin < TIME_BINS + OVERTAKEN_BINS; bin++) {
      const added = this.#growth(SERVICE_TIMES.bins + 4 * bin)
      if (added <= 0) continue
      if (bin < TIME_BINS) reading.times.push([middleOf(bin), added])
      else reading.overtakenTimes.push([middleOf(bin - OVERTAKEN_BINS), added])
    }
    return reading
  }

  #word(offset: number): number {
    return this.#words[this.#at + offset / 4]!
  }

  /** Returns how much a counter has grown since the previous call. */
  #growth(offset: number): number {
    const before = (this.#before ??= new Int32Array(SERVICE_TIMES.bytes / 4))
    const value = this.#word(offset)
    const growth = (value - before[offset / 4]!) | 0
    before[offset / 4] = value
    return growth
  }
}

/** The middle of a histogram bin, in milliseconds; see `count_time` in ../kernel/programs/include/requests.h. */
function middleOf(bin: number): number {
  const shift = Math.max(0, Math.floor(bin / TIME_STEPS) - 1)
  return meterMs((bin - shift * TIME_STEPS + 0.5) * 2 ** shift)
}
