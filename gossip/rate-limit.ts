/**
 * Limits on the resources that peers can consume: token buckets, per-peer frame limits, temporary bans for flooding or
 * forgery, and a limit on log reports about unauthenticated peers. Frames over the limit are dropped without decoding.
 * Even dropped frames cost some CPU time, so a peer that floods is also banned. This module does no I/O: the time is
 * passed in.
 */

/**
 * Tolerance for floating-point error. Without it, a bucket could hold only 0.9999999999 tokens at the time that
 * `readyAtMs` predicted, and `readyAtMs` would return that same time forever.
 */
const MISSING_MAX = 1e-6

/** Token bucket with a sustained rate `perSecond` and a capacity `burst`. The caller passes in the time. */
export class TokenBucket {
  readonly #perMs: number
  readonly #burst: number
  #tokens: number
  #atMs: number

  /** The bucket starts full. */
  constructor(perSecond: number, burst: number, nowMs: number) {
    this.#perMs = perSecond / 1_000
    this.#burst = burst
    this.#tokens = burst
    this.#atMs = nowMs
  }

  /** Takes `amount` tokens if they are all available. Returns whether it did. */
  take(nowMs: number, amount = 1): boolean {
    this.#fill(nowMs)
    if (this.#tokens < amount - MISSING_MAX) return false
    this.#tokens -= amount
    return true
  }

  /** Time at which the next token is available. */
  readyAtMs(nowMs: number): number {
    this.#fill(nowMs)
    return this.#tokens >= 1 - MISSING_MAX ? nowMs : nowMs + (1 - this.#tokens) / this.#perMs
  }

  #fill(nowMs: number): void {
    if (nowMs > this.#atMs) {
      this.#tokens = Math.min(this.#burst, this.#tokens + (nowMs - this.#atMs) * this.#perMs)
      this.#atMs = nowMs
    }
  }
}

/**
 * CPU budget for one member. The cost is known only after the work, so a member that overdraws the budget must wait
 * until it refills.
 */
export class CpuBudget {
  readonly #share: number
  readonly #mostMs: number
  #owedMs = 0
  #atMs: number

  /**
   * @param share sustained budget, as a share of one core
   * @param mostMs burst budget, ms of CPU time
   */
  constructor(share: number, mostMs: number, nowMs: number) {
    this.#share = share
    this.#mostMs = mostMs
    this.#atMs = nowMs
  }

  spend(ms: number, nowMs: number): void {
    this.#decay(nowMs)
    this.#owedMs += ms
  }

  isOverdrawn(nowMs: number): boolean {
    this.#decay(nowMs)
    return this.#owedMs > this.#mostMs
  }

  #decay(nowMs: number): void {
    this.#owedMs = Math.max(0, this.#owedMs - Math.max(0, nowMs - this.#atMs) * this.#share)
    this.#atMs = Math.max(this.#atMs, nowMs)
  }
}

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

  constructor(framesPerSecondMax: number, nowMs: number) {
    const burst = FRAME_BURST_S * framesPerSecondMax
    this.#taken = new TokenBucket(framesPerSecondMax, burst, nowMs)
    this.#borne = new TokenBucket(FLOOD_FACTOR * framesPerSecondMax, FLOOD_FACTOR * burst, nowMs)
  }

  /** Applies the limit to a frame. `limited`: drop the frame. `flood`: ban the sender. */
  evaluate(bytes: number, nowMs: number): 'taken' | 'limited' | 'flood' {
    const cost = 1 + Math.floor(bytes / FRAME_UNIT_BYTES)
    if (!this.#borne.take(nowMs, cost)) return 'flood'
    return this.#taken.take(nowMs, cost) ? 'taken' : 'limited'
  }
}

/** Maximum senders with a signature rate limit. The least recently seen sender is evicted. */
const SENDERS_MAX = 1_024

/**
 * Per-peer rate limit on signature verification. Each verification takes 0.1 ms of CPU, and a peer can create any
 * number of signatures. Skipped items are sent again in a later exchange.
 */
export class SignatureLimits {
  readonly #perSecondMax: number
  readonly #burst: number
  readonly #buckets = new Map<string, TokenBucket>()

  constructor(perSecondMax: number, burst: number) {
    this.#perSecondMax = perSecondMax
    this.#burst = burst
  }

  take(sender: string, nowMs: number): boolean {
    const bucket = this.#buckets.get(sender) ?? new TokenBucket(this.#perSecondMax, this.#burst, nowMs)
    this.#buckets.delete(sender)
    this.#buckets.set(sender, bucket)
    if (this.#buckets.size > SENDERS_MAX) this.#buckets.delete(this.#buckets.keys().next().value!)
    return bucket.take(nowMs)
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
  readonly #reports = new TokenBucket(REPORTS_PER_SECOND_MAX, REPORTS_BURST, 0)

  constructor(everyMs: number) {
    this.#everyMs = everyMs
  }

  /** Whether to report this address now. */
  shouldReport(address: string, nowMs: number): boolean {
    const last = this.#reportedMs.get(address)
    if (last !== undefined && nowMs - last < this.#everyMs) return false
    if (!this.#reports.take(nowMs)) return false
    this.#reportedMs.delete(address)
    const oldest = this.#reportedMs.size >= ADDRESSES_MAX ? this.#reportedMs.keys().next().value : undefined
    if (oldest !== undefined) this.#reportedMs.delete(oldest)
    this.#reportedMs.set(address, nowMs)
    return true
  }
}
