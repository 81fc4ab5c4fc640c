/**
 * User-space side of the eBPF request meter (../kernel/programs/include/requests.h), which counts requests in flight.
 * `read` scans the table of recently active flows to correct the counts, excludes long polls and stale half-open flows
 * from them, and collects new response times. The table has a fixed size, so the cost does not grow with the number of
 * connections.
 */
import {
  FLOW_HALF_OPEN,
  FLOW_REDIRECTED,
  FLOW_UDP,
  LARGE_BYTES,
  METER,
  METER_BUCKET,
  METER_BUCKET_BITS,
  METER_MEMBERS,
  METER_TERMS,
  METER_WAYS,
  METERED,
  OPENED_LONG_LIVED,
  PHASE_BUSY,
  PHASE_IDLE,
  PHASE_OPENING,
  PHASE_PARKED,
  PHASE_WAITING,
  SCORE_SETS,
  STAGE_NEW,
} from './layout.generated.ts'
import { meterMs, meterTime } from './clock.ts'
import { LiveChoice } from './live-choice.ts'
import { emptyReading, ServiceCounters, type ServiceReading, WAIT_MS_MAX } from './service-counters.ts'
import { Transfers } from './transfers.ts'

/** The slots of each service, by name. Every service has at least one slot, and no two services share a slot. */
export type MeteredServices = ReadonlyMap<string, readonly number[]>

/** By name. Services without flows are left out. */
export type MeterReading = Map<string, ServiceReading>

/** The arguments and the result of one scan. */
interface Scan {
  readonly now: number
  readonly nowMs: number
  readonly longPollMs: (service: string) => number
  readonly reading: MeterReading
}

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
/** A TCP handshake is overdue after this time, which exceeds the round trip of nearly all clients. */
const HANDSHAKE_MS = 500
/**
 * With more handshakes than this that became overdue within a second, a SYN flood is assumed. A new connection then
 * counts only from the end of its handshake.
 */
const OVERDUE_MAX = 256
/** The same with this many half-open flows of any age, because a faster flood evicts them before they are overdue. */
const HALF_OPEN_MAX = 4_096
/** Times after which the entries of an idle flow and of a stalled request are removed. */
const IDLE_MS = 12_000
const STALLED_MS = 30_000
/** A multiplexed flow counts as one request in flight for this long after its latest request, or as long as one may take. */
const BUSY_MS = 1_000
const POSTPONED_MAX = 2
const LONG_LIVED_MS = 1_000
/** An empty table is scanned this often even without a sign of new entries, in case a scan just missed one. */
const EMPTY_SCAN_MS = 5_000
const BUCKETS = 2 ** METER_BUCKET_BITS

export class RequestMeter {
  /** The score sets. Set 0 is for the services that `assignSets` does not list. */
  readonly sets: readonly LiveChoice[]
  readonly #words: Int32Array
  readonly #bytes: Uint8Array
  readonly #view: DataView
  readonly #transfers = new Transfers(BUCKETS * METER_WAYS)
  /** By index of the terms: the live counts before the scan, those that it has found, and the corrections put off. */
  readonly #before = new Int32Array(METER_TERMS)
  readonly #counted = new Int32Array(METER_TERMS)
  readonly #postponed = new Uint8Array(METER_TERMS)
  /** By service number. */
  #services = new Map<number, ServiceCounters>()
  /** One more than the highest member index that has had a live count. */
  #members = 1
  /** Entries counted in the current pass. */
  #halfOpen = 0
  #overdue = 0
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
    this.sets = Array.from({ length: SCORE_SETS }, (_, set) => new LiveChoice(words, set))
    words[METER.seed / 4] = seed
  }

  /** Measures these services, or stops if there are none. A service that remains keeps its requests in flight. */
  configure(services: MeteredServices): void {
    const before = this.#services
    if (services.size === 0) {
      this.#words[METER.isOn / 4] = 0
      this.sets[0]!.setPlacing(false)
    } else if (before.size === 0) this.#bytes.fill(0, METER.sets, METER.services)
    this.#services = new Map()
    const numbers = new Uint16Array((METER.terms - METER.numbers) / 2)
    for (const [name, slots] of services) {
      const number = slots[0]!
      const known = before.get(number)
      const counters = known?.name === name ? known : new ServiceCounters(this.#words, name, slots)
      counters.slots = slots
      this.#services.set(number, counters)
      for (const slot of slots) numbers[slot] = number
    }
    new Uint16Array(this.#words.buffer, METER.numbers).set(numbers)
    this.#words[METER.isOn / 4] = Number(services.size > 0)
  }

  /** Gives each service the score set at which its name stands, or set 0. Call it again after `configure`. */
  assignSets(names: readonly (string | undefined)[]): void {
    for (const { name, slots } of this.#services.values()) {
      for (const slot of slots) this.#bytes[METER.slotSets + slot] = Math.max(0, names.indexOf(name))
    }
  }

  /** Returns a number that changes with each SYN and response of a local service; undefined if they are not counted. */
  activityOf(service: string): number | undefined {
    if (this.isClosed || this.#words[METER.isFlooded / 4] !== 0) return undefined
    for (const counters of this.#services.values()) if (counters.name === service) return counters.activity
    return undefined
  }

  /** Turns the meter off, because the eBPF programs may outlive the daemon. */
  close(): void {
    this.#words[METER.isOn / 4] = 0
    this.isClosed = true
  }

  /** Sets this node's member index, and the highest index of any node. */
  setMembers(self: number, highest: number): void {
    this.sets[0]!.setSelf(self)
    this.#members = Math.max(this.#members, highest + 1)
  }

  /**
   * Recounts the requests in flight and returns the measurements of each service.
   * @param longPollMs per-service threshold for detecting long polls. A waiting request is stalled if the server has
   * already answered another request that arrived this much later.
   */
  read(nowMs: number, longPollMs: (service: string) => number): MeterReading {
    const scan: Scan = { now: meterTime(nowMs), nowMs, longPollMs, reading: new Map() }
    let hasResponses = false
    for (const service of this.#services.values()) {
      const read = service.read(scan.now)
      if (read === undefined) continue
      scan.reading.set(service.name, read)
      hasResponses ||= read.responses > 0
    }
    if (hasResponses || nowMs - this.#emptyMs >= EMPTY_SCAN_MS || this.#hasActivity()) this.#scan(scan)
    const forged = Atomics.exchange(this.#words, METER.forged / 4, 0)
    for (const read of scan.reading.values()) read.forged = forged
    return scan.reading
  }

  /** Whether the counters show a request. Reading them costs far less than a scan of the table. */
  #hasActivity(): boolean {
    if (this.#words[METER.now / 4] !== this.#clock || this.#words[METER.hasRedirected / 4] !== 0) return true
    return this.sets.some((set) => set.live(this.#words[METER.self / 4]!) !== 0)
  }

  #scan(scan: Scan): void {
    const words = this.#words
    this.#emptyMs = scan.nowMs
    this.#clock = words[METER.now / 4]!
    this.#halfOpen = this.#overdue = this.#redirected = 0
    for (let set = 0; set < SCORE_SETS; set++) {
      for (let member = 0; member < this.#members; member++) {
        this.#before[set * METER_MEMBERS + member] = this.sets[set]!.live(member)
        this.#counted[set * METER_MEMBERS + member] = 0
      }
    }
    // V8 would load and check the imported constants in every iteration.
    const [ways, bucketWords] = [METER_WAYS satisfies 4, METER_BUCKET.bytes >> 2]
    for (let bucket = 0, tags = METER.buckets >> 2; bucket < BUCKETS; bucket++, tags += bucketWords) {
      // Most buckets are empty, and one branch for all their tags is much faster.
      if ((words[tags]! | words[tags + 1]! | words[tags + 2]! | words[tags + 3]!) === 0) continue
      for (let way = 0; way < ways; way++) {
        if (words[tags + way] === 0) continue
        this.#emptyMs = -Infinity
        const at = tags * 4 + METER_BUCKET.flows + way * METERED.bytes
        if (this.#visit(at, bucket * METER_WAYS + way, scan)) continue
        words[tags + way] = 0
        this.#bytes[at + METERED.phase] = PHASE_IDLE
      }
    }
    words[METER.hasRedirected / 4] = Number(this.#redirected > 0)
    words[METER.isFlooded / 4] = Number(this.#overdue > OVERDUE_MAX || this.#halfOpen > HALF_OPEN_MAX)
    for (let set = 0; set < SCORE_SETS; set++) {
      for (let member = 0; member < this.#members; member++) this.#correct(set, member)
    }
  }

  /**
   * Corrects a live count. If it has changed during the scan, the scan may be wrong by one, which would turn a node away
   * from an idle pool until the next scan. The correction then waits for a quieter scan, but not for long.
   */
  #correct(set: number, member: number): void {
    const terms = set * METER_MEMBERS + member
    const change = this.#counted[terms]! - this.#before[terms]!
    const hasRaced = change !== 0 && this.sets[set]!.live(member) !== this.#before[terms]
    if (hasRaced && this.#postponed[terms]!++ < POSTPONED_MAX) return
    this.#postponed[terms] = 0
    if (change !== 0) this.sets[set]!.addLive(member, change)
  }

  /** Counts one entry, or expires it if it is too old. @returns whether it stays in the table */
  #visit(at: number, entry: number, scan: Scan): boolean {
    const view = this.#view
    const ageMs = meterMs((scan.now - view.getInt32(at + METERED.since, true)) | 0)
    const flags = view.getUint16(at + METERED.flags, true)
    const phase = view.getUint8(at + METERED.phase)
    const number = view.getUint16(at + METERED.service, true)
    const service = this.#services.get(number)
    if (service === undefined) return false
    const read = scan.reading.getOrInsertComputed(service.name, emptyReading)
    if ((flags & FLOW_REDIRECTED) !== 0) {
      if (ageMs > ((flags & FLOW_UDP) === 0 ? REDIRECTED_MS : REDIRECTED_UDP_MS)) return false
      if (phase === PHASE_OPENING) this.#counted[view.getUint16(at + METERED.terms, true)]!++
      if ((flags & FLOW_UDP) === 0 && view.getUint8(at + METERED.stage) === STAGE_NEW) this.#countHalfOpen(ageMs)
      this.#redirected++
      read.redirected++
      return true
    }
    if ((flags & FLOW_HALF_OPEN) !== 0) this.#countHalfOpen(ageMs)
    // The service may have been given another score set since the entry was created.
    const terms = this.#bytes[METER.slotSets + number]! * METER_MEMBERS + this.#words[METER.self / 4]!
    if (view.getUint16(at + METERED.terms, true) !== terms) view.setUint16(at + METERED.terms, terms, true)
    const opened = view.getInt32(at + METERED.opened, true)
    if ((opened & 1) !== 0 && phase < PHASE_WAITING && meterMs((scan.now - opened) | 0) > LONG_LIVED_MS) {
      view.setInt32(at + METERED.opened, OPENED_LONG_LIVED, true)
      read.longLived++
    }
    if (phase === PHASE_IDLE) return this.#visitIdle(at, entry, scan.nowMs, read) || ageMs <= IDLE_MS
    const overtakenMs = meterMs((service.answered - view.getInt32(at + METERED.since, true)) | 0)
    const next = phaseAfter(phase, ageMs, overtakenMs, scan.longPollMs(service.name))
    if (next !== phase) view.setUint8(at + METERED.phase, next)
    if (next === PHASE_PARKED) {
      read.stalled++
      if (phase !== next) read.unanswered++
      return phase !== next || ageMs <= STALLED_MS
    }
    if (next === PHASE_IDLE) {
      view.setUint8(at + METERED.multiplexed, 0)
      return true
    }
    if (next === PHASE_OPENING) read.opening++
    else read.waiting++
    this.#counted[terms]!++
    return true
  }

  #countHalfOpen(ageMs: number): void {
    if (ageMs > HANDSHAKE_MS + 1_000) return
    this.#halfOpen++
    if (ageMs > HANDSHAKE_MS) this.#overdue++
  }

  /** Counts a running large transfer. @returns whether the entry is needed to follow one */
  #visitIdle(at: number, entry: number, nowMs: number, read: ServiceReading): boolean {
    const sent = this.#words[(at + METERED.responseBytes) / 4]! >>> 0
    if (sent < LARGE_BYTES) return false
    const state = this.#transfers.observe(entry, this.#words[(at + METERED.since) / 4]!, sent, nowMs)
    if (state === 'running') read.transfers++
    // The eBPF byte counter saturates at 2 GiB, so reset it before it gets there.
    if (state === 'ended' || sent >= 2 ** 30)
      this.#words[(at + METERED.responseBytes) / 4] = state === 'ended' ? 0 : LARGE_BYTES
    return true
  }
}

/** Returns the phase of a local flow once the time since its latest request is taken into account. */
function phaseAfter(phase: number, ageMs: number, overtakenMs: number, longPollMs: number): number {
  if (phase === PHASE_WAITING && (overtakenMs > longPollMs || ageMs > WAIT_MS_MAX)) return PHASE_PARKED
  if (phase === PHASE_OPENING && ageMs > FIRST_REQUEST_GRACE_MS) return PHASE_IDLE
  return phase === PHASE_BUSY && ageMs > Math.max(BUSY_MS, longPollMs) ? PHASE_IDLE : phase
}
