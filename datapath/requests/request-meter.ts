/**
 * User-space side of the eBPF request meter (../kernel/programs/include/requests.h), which counts requests in flight.
 * `read` scans the table of recently active flows to correct the counts, excludes long polls and stale half-open flows
 * from them, and collects new response times. The table has a fixed size, so the cost does not grow with the number of
 * connections.
 */
import {
  FLOW_REDIRECTED,
  FLOW_UDP,
  LARGE_BYTES,
  METER,
  METER_BUCKET,
  METER_BUCKET_BITS,
  METER_MEMBERS,
  METER_WAYS,
  METERED,
  PHASE_IDLE,
  PHASE_OPENING,
  PHASE_PARKED,
  PHASE_WAITING,
  SERVICE_TIMES,
  STAGE_NEW,
  TIME_BINS,
  TIME_STEPS,
} from './layout.generated.ts'
import { meterMs, meterTime } from './clock.ts'
import { LiveChoice } from './live-choice.ts'
import { Transfers } from './transfers.ts'

/** The slots of each service, by name. Every service has at least one slot, and no two services share a slot. */
export type MeteredServices = ReadonlyMap<string, readonly number[]>

/** The counters of a service at the previous reading. */
interface Counted {
  readonly name: string
  /** The service's number in the meter, which is its first slot. */
  readonly number: number
  responses: number
  /** Allocated at the first response. */
  bins: Int32Array | undefined
}

export interface ServiceReading {
  waiting: number
  transfers: number
  /**
   * Since the previous reading: the number of responses, requests that expired without a response, and response times.
   */
  responses: number
  unanswered: number
  times: [timeMs: number, count: number][]
}

export interface MeterReading {
  /** By name. Idle services are left out. */
  services: Map<string, ServiceReading>
  /** Local connections whose clients have not sent a request yet. */
  opening: number
}

/** A request that has waited this long for a response is no longer included in the node's load. */
export const WAIT_MS_MAX = 5_000
/**
 * How long a new connection is included in the node's load while it has not sent a request. The time is limited because
 * browsers open connections that they may never use.
 */
const FIRST_REQUEST_GRACE_MS = 500
/**
 * How long this node includes a redirected flow in the backend node's load if the client acknowledges no response.
 * After this time, the backend node's own load report includes the flow.
 */
const REDIRECTED_MS = 1_000
const REDIRECTED_UDP_MS = 100
/**
 * With more local half-open connections than this, a SYN flood is assumed. New TCP connections are then left out of the
 * in-flight counts, which the flood would otherwise distort.
 */
const HALF_OPEN_MAX = 256
/** Time after which the entry of an idle flow is removed. */
const IDLE_MS = 12_000
/**
 * A new server is assumed to send TLS session tickets, as OpenSSL does, for this many handshakes. The meter must not
 * mistake a ticket for a response.
 */
const TICKETS_ASSUMED = 4
/** An empty table is scanned this often even without a sign of new entries, in case a scan just missed one. */
const EMPTY_SCAN_MS = 5_000
/** A service's last response is treated as at most this old, in the meter's time unit. */
const ANSWERED_AGE_MAX = meterTime(2 * WAIT_MS_MAX)
const BUCKETS = 2 ** METER_BUCKET_BITS

export class RequestMeter {
  readonly choice: LiveChoice
  readonly #words: Int32Array
  readonly #bytes: Uint8Array
  readonly #view: DataView
  readonly #transfers = new Transfers(BUCKETS * METER_WAYS)
  readonly #counted = new Int32Array(METER_MEMBERS)
  /** By service number. */
  #services = new Map<number, Counted>()
  /** Entries counted in the current pass. */
  #halfOpen = 0
  #redirected = 0
  /** When the last scan began, if it found the table empty. */
  #emptyMs = -Infinity
  /** The eBPF programs' clock at the last scan. They advance it when they add an entry. */
  #clock = 0
  /** True after `close`: the memory must not be touched any more. */
  isClosed = false

  /**
   * @param words the request meter's shared memory
   * @param seed secret hash seed, so that clients cannot target one bucket
   */
  constructor(words: Int32Array, seed: number) {
    this.#words = words
    this.#bytes = new Uint8Array(words.buffer)
    this.#view = new DataView(words.buffer)
    this.choice = new LiveChoice(words)
    words[METER.seed / 4] = seed
  }

  /** Measures these services, or stops if there are none. A service that remains keeps its requests in flight. */
  configure(services: MeteredServices): void {
    const before = this.#services
    if (services.size === 0) {
      this.#words[METER.isOn / 4] = 0
      this.choice.setPlacing(false)
    } else if (before.size === 0) this.#bytes.fill(0, METER.terms, METER.numbers)
    this.#services = new Map()
    const numbers = new Uint16Array((METER.services - METER.numbers) / 2)
    for (const [name, slots] of services) {
      const number = slots[0]!
      const known = before.get(number)
      this.#services.set(number, known?.name === name ? known : this.#renew(name, number))
      for (const slot of slots) numbers[slot] = number
    }
    new Uint16Array(this.#words.buffer, METER.numbers).set(numbers)
    this.#words[METER.isOn / 4] = Number(services.size > 0)
  }

  /** Turns the meter off, because the eBPF programs may outlive the daemon. */
  close(): void {
    this.#words[METER.isOn / 4] = 0
    this.isClosed = true
  }

  /** Sets this node's member index, under which its own requests are counted. */
  setSelf(member: number): void {
    this.#words[METER.self / 4] = member
  }

  /**
   * Recounts the requests in flight and returns the measurements of each service.
   * @param longPollMs per-service threshold for detecting long polls. A waiting request is treated as a long poll if
   * the server has already answered another request that arrived this much later.
   */
  read(monotonicMs: number, longPollMs: (service: string) => number): MeterReading {
    const now = meterTime(monotonicMs)
    const reading: MeterReading = { services: new Map(), opening: 0 }
    for (const service of this.#services.values()) this.#readTimes(service, now, reading)
    if (monotonicMs - this.#emptyMs < EMPTY_SCAN_MS && !this.#hasActivity(reading)) return reading
    this.#emptyMs = monotonicMs
    this.#clock = this.#words[METER.now / 4]!
    const before = this.#counted.map((_, member) => this.choice.live(member))
    const words = this.#words
    this.#counted.fill(0)
    this.#halfOpen = 0
    this.#redirected = 0
    for (let bucket = 0; bucket < BUCKETS; bucket++) {
      const tags = (METER.buckets + bucket * METER_BUCKET.bytes) / 4
      for (let way = 0; way < METER_WAYS; way++) {
        if (words[tags + way] === 0) continue
        this.#emptyMs = -Infinity
        const at = tags * 4 + METER_BUCKET.flows + way * METERED.bytes
        const isKept = this.#visit(at, bucket * METER_WAYS + way, now, monotonicMs, longPollMs, reading)
        if (isKept) continue
        words[tags + way] = 0
        this.#bytes[at + METERED.phase] = PHASE_IDLE
      }
    }
    words[METER.hasRedirected / 4] = Number(this.#redirected > 0)
    words[METER.isFlooded / 4] = Number(this.#halfOpen > HALF_OPEN_MAX)
    before.forEach((count, member) => {
      if (count !== this.#counted[member]) this.choice.addLive(member, this.#counted[member]! - count)
    })
    return reading
  }

  #renew(name: string, number: number): Counted {
    this.#words.fill(0, timesAt(number), timesAt(number + 1))
    this.#words[timesAt(number) + SERVICE_TIMES.sendsTickets / 4] = TICKETS_ASSUMED
    return { name, number, responses: 0, bins: undefined }
  }

  /** Whether the counters show a request. Reading them costs far less than a scan of the table. */
  #hasActivity({ services }: MeterReading): boolean {
    if (this.#words[METER.now / 4] !== this.#clock) return true
    const hasRedirected = this.#words[METER.hasRedirected / 4] !== 0
    const hasLocal = this.choice.live(this.#words[METER.self / 4]!) !== 0
    return hasRedirected || hasLocal || services.size > 0
  }

  /** Counts one entry, or expires it if it is too old. @returns whether it stays in the table */
  #visit(
    at: number,
    entry: number,
    now: number,
    nowMs: number,
    longPollMs: (service: string) => number,
    reading: MeterReading,
  ): boolean {
    const bytes = this.#bytes
    const since = this.#words[(at + METERED.since) / 4]!
    const ageMs = meterMs((now - since) | 0)
    const flags = bytes[at + METERED.flags]!
    const member = this.#view.getUint16(at + METERED.member, true) & (METER_MEMBERS - 1)
    const phase = bytes[at + METERED.phase]
    const isNew = (flags & (FLOW_UDP | FLOW_REDIRECTED)) === 0 && bytes[at + METERED.stage] === STAGE_NEW
    if (isNew && ageMs <= REDIRECTED_MS) this.#halfOpen++
    if ((flags & FLOW_REDIRECTED) !== 0) {
      if (ageMs > ((flags & FLOW_UDP) === 0 ? REDIRECTED_MS : REDIRECTED_UDP_MS)) return false
      if (phase === PHASE_OPENING) this.#counted[member]!++
      this.#redirected++
      return true
    }
    const number = this.#view.getUint16(at + METERED.service, true)
    const service = this.#services.get(number)
    if (service === undefined) return false
    if (phase === PHASE_WAITING) {
      const overtakenMs = meterMs((this.#words[timesAt(number) + SERVICE_TIMES.answered / 4]! - since) | 0)
      if (ageMs > WAIT_MS_MAX || overtakenMs > longPollMs(service.name)) {
        bytes[at + METERED.phase] = PHASE_PARKED
        readingOf(service, reading).unanswered++
      } else {
        readingOf(service, reading).waiting++
        this.#counted[member]!++
      }
      return true
    }
    if (phase === PHASE_OPENING && ageMs <= FIRST_REQUEST_GRACE_MS) {
      reading.opening++
      this.#counted[member]!++
      return true
    }
    if (phase === PHASE_OPENING) bytes[at + METERED.phase] = PHASE_IDLE
    const sent = this.#words[(at + METERED.responseBytes) / 4]! >>> 0
    if (sent < LARGE_BYTES) return ageMs <= IDLE_MS
    const state = this.#transfers.observe(entry, since, sent, nowMs)
    if (state === 'running') readingOf(service, reading).transfers++
    // The eBPF byte counter saturates at 2 GiB, so reset it before it gets there.
    if (state === 'ended' || sent >= 2 ** 30)
      this.#words[(at + METERED.responseBytes) / 4] = state === 'ended' ? 0 : LARGE_BYTES
    return true
  }

  #readTimes(service: Counted, now: number, reading: MeterReading): void {
    const words = this.#words
    const at = timesAt(service.number)
    // Timestamps wrap around, so advance the last-response time of a long-idle service.
    const oldest = (now - ANSWERED_AGE_MAX) | 0
    const sinceOldest = (words[at + SERVICE_TIMES.answered / 4]! - oldest) >>> 0
    if (sinceOldest > 2 * ANSWERED_AGE_MAX) words[at + SERVICE_TIMES.answered / 4] = oldest
    const total = words[at + SERVICE_TIMES.responses / 4]!
    if (total === service.responses) return
    const read = readingOf(service, reading)
    read.responses = (total - service.responses) | 0
    service.responses = total
    const bins = (service.bins ??= new Int32Array(TIME_BINS))
    for (let bin = 0; bin < TIME_BINS; bin++) {
      const count = words[at + SERVICE_TIMES.bins / 4 + bin]!
      const added = (count - bins[bin]!) | 0
      bins[bin] = count
      if (added > 0) read.times.push([middleOf(bin), added])
    }
  }
}

function readingOf({ name }: Counted, { services }: MeterReading): ServiceReading {
  let reading = services.get(name)
  if (reading === undefined) {
    reading = { waiting: 0, transfers: 0, responses: 0, unanswered: 0, times: [] }
    services.set(name, reading)
  }
  return reading
}

function timesAt(number: number): number {
  return (METER.services + number * SERVICE_TIMES.bytes) / 4
}

/** The middle of a histogram bin, in milliseconds; see `count_time` in ../kernel/programs/include/requests.h. */
function middleOf(bin: number): number {
  const shift = Math.max(0, Math.floor(bin / TIME_STEPS) - 1)
  return meterMs((bin - shift * TIME_STEPS + 0.5) * 2 ** shift)
}
