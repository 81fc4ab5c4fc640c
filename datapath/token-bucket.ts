/** Token bucket for the datapath's rate limits. It starts full. The caller passes in the time. */
export class TokenBucket {
  // The fields start as numbers, so that V8 updates them in place instead of allocating.
  #perSecond = 0
  #burst = 0
  #tokens = Infinity
  #filledMs = 0

  constructor(perSecond: number, burst: number) {
    this.setRate(perSecond, burst)
  }

  /** Sets the sustained rate and the capacity. Tokens above the new capacity are discarded. */
  setRate(perSecond: number, burst: number): void {
    this.#perSecond = perSecond
    this.#burst = burst
    this.#tokens = Math.min(this.#tokens, burst)
  }

  /** Whether a token is available. Has no side effects. */
  has(nowMs: number): boolean {
    return this.#tokensAt(nowMs) >= 1
  }

  /** Takes a token. Returns false if none is left. */
  take(nowMs: number): boolean {
    this.#tokens = this.#tokensAt(nowMs)
    this.#filledMs = nowMs
    if (this.#tokens < 1) return false
    this.#tokens--
    return true
  }

  #tokensAt(nowMs: number): number {
    return Math.min(this.#burst, this.#tokens + (Math.max(0, nowMs - this.#filledMs) / 1_000) * this.#perSecond)
  }
}
