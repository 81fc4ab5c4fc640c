/**
 * Limits on the resources that peers can consume: per-peer frame limits, temporary bans for flooding or forgery, and a
 * limit on log reports about unauthenticated peers. Frames over the limit are dropped without decoding. Even dropped
 * frames cost some CPU time, so a peer that floods is also banned. This module does no I/O: the time is passed in.
 */
import { setNewest } from '../system/bounded-map.ts'
import { TokenBucket } from '../system/token-bucket.ts'

/** A frame costs one token, plus one for each full unit of this many bytes. */
const FRAME_UNIT_BYTES = 4_096
/** Burst size of a peer's frames, in seconds of the sustained rate. */
const FRAME_BURST_S = 2
/** A peer that sends this multiple of its rate limit is temporarily banned for flooding. */
const FLOOD_FACTOR = 10
const FLOOD_PAUSE_MS = 10_000
/** Maximum banned peers. At the limit, the oldest ban is lifted. */
const FLOODERS_MAX = 256

export class PeerRateLimit {
  readonly #taken: TokenBucket
  readonly #borne: TokenBucket

  constructor(framesPerSecondMax: number) {
    const burst = FRAME_BURST_S * framesPerSecondMax
    this.#taken = new TokenBucket(framesPerSecondMax, burst)
    this.#borne = new TokenBucket(FLOOD_FACTOR * framesPerSecondMax, FLOOD_FACTOR * burst)
  }

  /** Applies the limit to a frame. `limited`: drop the frame. `flood`: ban the sender. */
  evaluate(bytes: number, nowMs: number): 'taken' | 'limited' | 'flood' {
    const cost = 1 + Math.floor(bytes / FRAME_UNIT_BYTES)
    if (!this.#borne.take(nowMs, cost)) return 'flood'
    return this.#taken.take(nowMs, cost) ? 'taken' : 'limited'
  }
}

/** Temporary bans of peers that flooded this node or relayed forged data. */
export class BanList {
  readonly #untilMs = new Map<string, number>()

  ban(id: string, nowMs: number): void {
    const oldest = this.#untilMs.size >= FLOODERS_MAX ? this.#untilMs.keys().next().value : undefined
    if (oldest !== undefined) this.#untilMs.delete(oldest)
    this.#untilMs.set(id, nowMs + FLOOD_PAUSE_MS)
  }

  isBanned(id: string, nowMs: number): boolean {
    const untilMs = this.#untilMs.get(id)
    if (untilMs === undefined) return false
    if (nowMs < untilMs) return true
    this.#untilMs.delete(id)
    return false
  }
}

/** Rejection reason for a peer that has this node's identity. It is reported as a duplicate node id (`twin` event). */
export const DUPLICATE_ID_REASON = "the peer has this node's identity"

/**
 * Rejection reason for a peer that disconnected before authenticating with the cluster key: a port scanner, or a member
 * that timed out.
 */
export const INCOMPLETE_REASON = 'the peer did not complete the handshake'

/** Maximum tracked addresses. The address with the oldest report is evicted. */
const ADDRESSES_MAX = 1_024

/**
 * Rate limit and burst for reports across all addresses, so that an attacker with many addresses cannot flood the log.
 */
const REPORTS_PER_SECOND_MAX = 1
const REPORTS_BURST = 64

/** Limits reports about unauthenticated peers to one per address and interval, so that they cannot flood the log. */
export class ReportLimiter {
  readonly #everyMs: number
  readonly #reportedMs = new Map<string, number>()
  readonly #reports = new TokenBucket(REPORTS_PER_SECOND_MAX, REPORTS_BURST)

  constructor(everyMs: number) {
    this.#everyMs = everyMs
  }

  /** Whether to report this address now. */
  shouldReport(address: string, nowMs: number): boolean {
    const last = this.#reportedMs.get(address)
    if (last !== undefined && nowMs - last < this.#everyMs) return false
    if (!this.#reports.take(nowMs)) return false
    setNewest(this.#reportedMs, address, nowMs, ADDRESSES_MAX)
    return true
  }
}
