/**
 * Schedules and paces the ARP and NDP announcements of one interface. No I/O: it takes the current time, and returns
 * frames to send.
 *
 * RFC 5227 specifies two announcements two seconds apart, and allows shorter intervals on fast networks (section 2.2).
 * DPR sends more announcements at shorter intervals to speed up failover.
 *
 * Switches and routers drop ARP above a rate that no host can see. Each round of announcements is therefore slower than
 * the one before and has another order, until one fits the limit. Earlier rounds go first, so a new VIP never waits for
 * the repeats of others.
 */
import { formatMac } from '../../system/ip/bytes.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import { ANNOUNCE_BURST, announceRate } from '../datapath.ts'
import { mix } from '../packet/affinity-hash.ts'
import type { SnapshotQuiet } from '../snapshot.ts'

/** A late timer may catch up on this time. */
const BURST_MS = 20
/** A periodic announcement is early by up to this time, so that a limit does not always drop the same VIPs. */
const JITTER_MS_PER_VIP = 100
const JITTER_MS_MAX = 1_000
/**
 * DEFEND_INTERVAL from RFC 5227 (section 2.4, c). The VIP owner answers a conflicting announcement with at most one
 * gratuitous ARP per interval. Otherwise two hosts would keep answering each other forever.
 */
const DEFEND_INTERVAL_MS = 10_000

/** The earliest times of a VIP's announcements. */
export interface AnnounceSchedule {
  /** Times of the initial announcements, in ms after taking over the VIP. The first is usually 0. */
  scheduleMs: readonly number[]
  /** Interval in ms of the periodic announcements that follow, which keep switch MAC tables from aging out. */
  everyMs: number
}

/** Returns the frames that announce a VIP, the most widely accepted one first; none if the VIP is not announced now. */
export type FramesOf = (address: number, withGateways: boolean, nowMs: number) => Uint8Array[]

interface Announced {
  readonly address: number
  sinceMs: number
  /** Number of announcements since `sinceMs`. */
  round: number
  nextMs: number
  /** Place in an initial round: a pseudorandom fraction. */
  order: number
  defendedMs: number
  /** Whether a host other than a lost peer has announced the VIP since the last scheduled announcement. */
  hasConflict: boolean
  /** Set if the VIP was quiet at its last turn: the frames of that turn that are still unsent. */
  withheld?: Uint8Array[] | undefined
}

export class Pacer {
  readonly #scheduleMs: readonly number[]
  readonly #everyMs: number
  readonly #framesOf: FramesOf
  readonly #addresses = new Map<number, Announced>()
  readonly #bucket = new TokenBucket(announceRate(0), ANNOUNCE_BURST)
  #quiet: SnapshotQuiet | undefined
  #draws = 0
  #nextMs = Infinity

  constructor({ scheduleMs, everyMs }: AnnounceSchedule, framesOf: FramesOf) {
    this.#scheduleMs = scheduleMs
    this.#everyMs = everyMs
    this.#framesOf = framesOf
  }

  /** When to call `due`; Infinity if there are no VIPs. */
  get nextMs(): number {
    return this.#nextMs
  }

  has(address: number): boolean {
    return this.#addresses.has(address)
  }

  /** Sets the VIPs to announce. */
  update(addresses: ReadonlySet<number>, nowMs: number): void {
    for (const address of this.#addresses.keys()) if (!addresses.has(address)) this.#addresses.delete(address)
    for (const address of addresses) {
      if (this.#addresses.has(address)) continue
      const schedule = { sinceMs: nowMs, round: 0, nextMs: nowMs, order: this.#draw(address) }
      this.#addresses.set(address, { address, ...schedule, defendedMs: -Infinity, hasConflict: false })
      this.#nextMs = nowMs
    }
  }

  /** A VIP that is no longer quiet gets the announcement that it has missed. */
  setQuiet(quiet: SnapshotQuiet | undefined, nowMs: number): void {
    this.#quiet = quiet
    for (const state of this.#addresses.values())
      if (state.withheld !== undefined && quiet?.addresses.includes(state.address) !== true)
        this.#nextMs = state.nextMs = nowMs
  }

  /** Returns a quiet VIP's withheld announcement, once. It has already been charged to the rate limit. */
  release(address: number): Uint8Array[] {
    return this.#addresses.get(address)?.withheld?.splice(0) ?? []
  }

  /** Restarts the announcement schedule of all VIPs after an interruption, such as a control plane stall. */
  restart(nowMs: number): void {
    for (const state of this.#addresses.values()) Object.assign(state, { sinceMs: nowMs, round: 0, nextMs: nowMs })
    this.#nextMs = nowMs
  }

  /** Returns the frames to send now, and advances the schedule. */
  due(nowMs: number): Uint8Array[] {
    const frames: Uint8Array[] = []
    if (nowMs < this.#nextMs) return frames
    for (;;) {
      const state = this.#first(nowMs)
      if (state === undefined) return frames
      const rate = announceRate(state.round)
      this.#bucket.setRate(rate, Math.max(ANNOUNCE_BURST, (rate * BURST_MS) / 1_000))
      if (!this.#bucket.has(nowMs)) {
        this.#nextMs = Math.min(this.#nextMs, this.#bucket.readyAtMs(nowMs))
        return frames
      }
      const own = this.#announcement(state, nowMs)
      this.#bucket.charge(nowMs, own.length)
      const isPeriodic = state.round >= this.#scheduleMs.length && !state.hasConflict
      state.withheld = isPeriodic && this.#quiet?.addresses.includes(state.address) === true ? own : undefined
      if (state.withheld === undefined) frames.push(...own)
      this.#advance(state, nowMs)
    }
  }

  /** Returns the due VIP whose turn it is, and sets `#nextMs` to the time at which another VIP becomes due. */
  #first(nowMs: number): Announced | undefined {
    const rounds = this.#scheduleMs.length
    // Periodic announcements follow all initial ones, and the one that has waited longest goes first.
    const rankOf = ({ round, order, nextMs }: Announced): number =>
      round < rounds ? round + order : rounds + 1 / (1 + nowMs - nextMs)
    let first: Announced | undefined
    this.#nextMs = Infinity
    for (const state of this.#addresses.values()) {
      if (state.nextMs > nowMs) this.#nextMs = Math.min(this.#nextMs, state.nextMs)
      else if (first === undefined || rankOf(state) < rankOf(first)) first = state
    }
    return first
  }

  /** While frames are scarce, a repeat has only one. From the last initial round on, the kinds of frames take turns. */
  #announcement({ address, round }: Announced, nowMs: number): Uint8Array[] {
    const rounds = this.#scheduleMs.length
    const whole = this.#framesOf(address, round < rounds, nowMs)
    if (round === 0 || this.#bucket.has(nowMs, Math.min(whole.length, ANNOUNCE_BURST))) return whole
    const kinds = round < 2 * rounds ? this.#framesOf(address, true, nowMs) : whole
    return [kinds[Math.max(0, round - rounds + 1) % kinds.length]!]
  }

  #advance(state: Announced, nowMs: number): void {
    state.hasConflict = false
    state.order = this.#draw(state.address)
    const atMs = this.#scheduleMs[++state.round]
    const jitterMs = state.order * Math.min(JITTER_MS_MAX, JITTER_MS_PER_VIP * (this.#addresses.size - 1))
    state.nextMs = atMs === undefined ? nowMs + this.#everyMs - jitterMs : state.sinceMs + atMs
  }

  #draw(address: number): number {
    return (mix(address ^ mix(++this.#draws)) >>> 0) / 2 ** 32
  }

  /** Records an address conflict. @returns whether to defend the VIP with one announcement */
  defend(address: number, mac: Uint8Array, nowMs: number): boolean {
    const state = this.#addresses.get(address)
    if (state === undefined || this.#quiet?.macs.includes(formatMac(mac)) === true) return false
    state.hasConflict = true
    if (nowMs - state.defendedMs < DEFEND_INTERVAL_MS) return false
    state.defendedMs = nowMs
    return true
  }
}
