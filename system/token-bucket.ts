/** Token buckets, for all rate limits. The caller passes in the time, in ms of a monotonic clock. */
import { setNewest } from './bounded-map.ts'

/**
 * Tolerance for floating-point error. Without it, a bucket could hold only 0.9999999999 tokens at the time that
 * `readyAtMs` predicted, and `readyAtMs` would return that same time forever.
 */
const MISSING_MAX = 1e-6

/** A bucket with a sustained rate `perSecond` and a capacity `burst`. It starts full. */
export class TokenBucket {
  // The fields start as numbers, so that V8 updates them in place instead of allocating on the packet path.
  #perMs = 0
  #burst = 0
  #tokens = Infinity
  #filledMs = 0

  constructor(perSecond: number, burst: number) {
    this.setRate(perSecond, burst)
  }

  /** Tokens above the new capacity are discarded. */
  setRate(perSecond: number, burst: number): void {
    this.#perMs = perSecond / 1_000
    this.#burst = burst
    this.#tokens = Math.min(this.#tokens, burst)
  }

  /** Whether `amount` tokens are available. Has no side effects. */
  has(nowMs: number, amount = 1): boolean {
    return this.#tokensAt(nowMs) >= amount - MISSING_MAX
  }

  /** Takes `amount` tokens if they are all available. Returns whether it did. */
  take(nowMs: number, amount = 1): boolean {
    const isAvailable = this.has(nowMs, amount)
    this.charge(nowMs, isAvailable ? amount : 0)
    return isAvailable
  }

  /** Takes `amount` tokens, even if that overdraws the bucket. For work whose cost is known only afterwards. */
  charge(nowMs: number, amount: number): void {
    this.#tokens = this.#tokensAt(nowMs) - amount
    this.#filledMs = Math.max(this.#filledMs, nowMs)
  }

  /** Time at which the next token is available. */
  readyAtMs(nowMs: number): number {
    return this.has(nowMs) ? nowMs : nowMs + (1 - this.#tokensAt(nowMs)) / this.#perMs
  }

  #tokensAt(nowMs: number): number {
    return Math.min(this.#burst, this.#tokens + Math.max(0, nowMs - this.#filledMs) * this.#perMs)
  }
}

/** One bucket for each key, such as a peer. Beyond `keysMax`, the least recently used bucket is evicted. */
export class TokenBuckets {
  readonly #buckets = new Map<string, TokenBucket>()
  readonly #keysMax: number
  #perSecond: number
  #burst: number

  constructor(perSecond: number, burst: number, keysMax = 1_024) {
    this.#perSecond = perSecond
    this.#burst = burst
    this.#keysMax = keysMax
  }

  /** Applies to each bucket from its next use. */
  setRate(perSecond: number, burst: number): void {
    this.#perSecond = perSecond
    this.#burst = burst
  }

  take(key: string, nowMs: number, amount = 1): boolean {
    const bucket = this.#buckets.get(key) ?? new TokenBucket(this.#perSecond, this.#burst)
    bucket.setRate(this.#perSecond, this.#burst)
    setNewest(this.#buckets, key, bucket, this.#keysMax)
    return bucket.take(nowMs, amount)
  }
}
