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
  METER_SERVICES,
  METER_WAYS,
  METERED,
  METERED_BYTES,
  meterMs,
  meterTime,
  PHASE_IDLE,
  PHASE_OPENING,
  PHASE_PARKED,
  PHASE_WAITING,
  SERVICE_TIMES,
  STAGE_NEW,
  TIME_BINS,
  TIME_STEPS,
} from './layout.ts'
import { LiveChoice } from './live-choice.ts'
import { Transfers } from './transfers.ts'

/** The ports whose requests are measured together. A port belongs to the first slot that lists it. */
export type MeterSlot = readonly { protocol: 'tcp' | 'udp'; port: number; last?: number }[]
export const METER_SLOTS = METER_SERVICES - 1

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
  /** In the order passed to `configure`. */
  services: ServiceReading[]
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
const BUCKETS = 2 ** METER_BUCKET_BITS
const PORTS = 65_536

export class RequestMeter {
  readonly choice: LiveChoice
  readonly #words: Int32Array
  readonly #bytes: Uint8Array
  readonly #view: DataView
  readonly #transfers = new Transfers(BUCKETS * METER_WAYS)
  readonly #counted = new Int32Array(METER_MEMBERS)
  readonly #responses = new Int32Array(METER_SERVICES)
  readonly #bins = new Int32Array(METER_SERVICES * TIME_BINS)
  #services = 0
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

  /** Starts measuring these slots, or stops if the list is empty. Requests in flight are discarded. */
  configure(slots: readonly MeterSlot[]): void {
    this.#words[METER.is_on / 4] = 0
    this.choice.setPlacing(false)
    this.#bytes.fill(0, METER.terms, METER.bytes)
    this.update(slots, slots.keys())
    this.#words[METER.is_on / 4] = Number(slots.length > 0)
  }

  /**
   * Changes the ports of at most `METER_SLOTS` slots, and keeps the requests in flight.
   * @param renewed indices of the slots that now measure another server
   */
  update(slots: readonly MeterSlot[], renewed: Iterable<number>): void {
    for (const index of renewed) {
      const number = index + 1
      this.#words.fill(0, timesAt(number), timesAt(number + 1))
      this.#words[timesAt(number) + SERVICE_TIMES.sends_tickets / 4] = TICKETS_ASSUMED
      this.#responses[number] = 0
      this.#bins.fill(0, number * TIME_BINS, (number + 1) * TIME_BINS)
    }
    const table = new Uint8Array(2 * PORTS)
    for (const [index, slot] of [...slots.entries()].toReversed()) {
      for (const { protocol, port: first, last = first } of slot) {
        const at = protocol === 'udp' ? PORTS : 0
        for (let port = first; port <= last; port++) table[at + (((port & 0xff) << 8) | (port >> 8))] = index + 1
      }
    }
    this.#bytes.set(table, METER.ports)
    this.#services = slots.length
  }

  /** Turns the meter off, because the eBPF programs may outlive the daemon. */
  close(): void {
    this.#words[METER.is_on / 4] = 0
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
  read(monotonicMs: number, longPollMs: readonly number[]): MeterReading {
    const now = meterTime(monotonicMs)
    const services = Array.from({ length: this.#services }, (_, i) => this.#readTimes(i + 1, now))
    const reading = { services, opening: 0 }
    if (monotonicMs - this.#emptyMs < EMPTY_SCAN_MS && !this.#hasActivity(services)) return reading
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
        const at = tags * 4 + METER_BUCKET.flows + way * METERED_BYTES
        const isKept = this.#visit(at, bucket * METER_WAYS + way, now, monotonicMs, longPollMs, reading)
        if (isKept) continue
        words[tags + way] = 0
        this.#bytes[at + METERED.phase] = PHASE_IDLE
      }
    }
    words[METER.has_redirected / 4] = Number(this.#redirected > 0)
    words[METER.is_flooded / 4] = Number(this.#halfOpen > HALF_OPEN_MAX)
    before.forEach((count, member) => {
      if (count !== this.#counted[member]) this.choice.addLive(member, this.#counted[member]! - count)
    })
    return reading
  }

  /** Whether the counters show a request. Reading them costs far less than a scan of the table. */
  #hasActivity(services: readonly ServiceReading[]): boolean {
    if (this.#words[METER.now / 4] !== this.#clock) return true
    const hasRedirected = this.#words[METER.has_redirected / 4] !== 0
    const hasLocal = this.choice.live(this.#words[METER.self / 4]!) !== 0
    return hasRedirected || hasLocal || services.some(({ responses }) => responses > 0)
  }

  /** Counts one entry, or expires it if it is too old. @returns whether it stays in the table */
  #visit(
    at: number,
    slot: number,
    now: number,
    nowMs: number,
    longPollMs: readonly number[],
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
    const number = bytes[at + METERED.service]!
    const service = reading.services[number - 1]
    if (service === undefined) return false
    if (phase === PHASE_WAITING) {
      const overtakenMs = meterMs((this.#words[timesAt(number) + SERVICE_TIMES.answered / 4]! - since) | 0)
      if (ageMs > WAIT_MS_MAX || overtakenMs > longPollMs[number - 1]!) {
        bytes[at + METERED.phase] = PHASE_PARKED
        service.unanswered++
      } else {
        service.waiting++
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
    const sent = this.#words[(at + METERED.bytes) / 4]! >>> 0
    if (sent < LARGE_BYTES) return ageMs <= IDLE_MS
    const state = this.#transfers.observe(slot, since, sent, nowMs)
    if (state === 'running') service.transfers++
    // The eBPF byte counter saturates at 2 GiB, so reset it before it gets there.
    if (state === 'ended' || sent >= 2 ** 30)
      this.#words[(at + METERED.bytes) / 4] = state === 'ended' ? 0 : LARGE_BYTES
    return true
  }

  #readTimes(number: number, now: number): ServiceReading {
    const words = this.#words
    const at = timesAt(number)
    const total = words[at + SERVICE_TIMES.responses / 4]!
    const responses = (total - this.#responses[number]!) | 0
    const times: ServiceReading['times'] = []
    this.#responses[number] = total
    // Timestamps wrap around, so advance the last-response time of a long-idle service.
    const oldest = (now - meterTime(2 * WAIT_MS_MAX)) | 0
    const sinceOldest = (words[at + SERVICE_TIMES.answered / 4]! - oldest) >>> 0
    if (sinceOldest > meterTime(4 * WAIT_MS_MAX)) words[at + SERVICE_TIMES.answered / 4] = oldest
    const bins = responses > 0 ? TIME_BINS : 0
    for (let bin = 0; bin < bins; bin++) {
      const count = words[at + SERVICE_TIMES.bins / 4 + bin]!
      const added = (count - this.#bins[number * TIME_BINS + bin]!) | 0
      this.#bins[number * TIME_BINS + bin] = count
      if (added > 0) times.push([middleOf(bin), added])
    }
    return { waiting: 0, transfers: 0, responses, unanswered: 0, times }
  }
}

function timesAt(number: number): number {
  return (METER.services + number * SERVICE_TIMES.bytes) / 4
}

/** The middle of a histogram bin, in milliseconds; see `count_response` in ../kernel/programs/include/requests.h. */
function middleOf(bin: number): number {
  const shift = Math.max(0, Math.floor(bin / TIME_STEPS) - 1)
  return meterMs((bin - shift * TIME_STEPS + 0.5) * 2 ** shift)
}
