/** Tells running large transfers from finished ones and from trickles, by the bytes that their servers have sent. */

/** Progress that a transfer must make within PAUSE_MS_MAX: about 20 kB/s. */
const PROGRESS_BYTES = 32_768
/** Rate limiters send a burst every second. */
const PAUSE_MS_MAX = 1_500

export class Transfers {
  readonly #request: Int32Array
  readonly #bytes: Uint32Array
  readonly #firstMs: Float64Array
  readonly #progressMs: Float64Array

  constructor(slots: number) {
    this.#request = new Int32Array(slots)
    this.#bytes = new Uint32Array(slots)
    this.#firstMs = new Float64Array(slots)
    this.#progressMs = new Float64Array(slots)
  }

  /**
   * A transfer is running while its pause is no longer than it has lasted, so one large burst counts only once.
   * @param request distinguishes the transfers that use a slot
   */
  observe(slot: number, request: number, bytes: number, nowMs: number): 'running' | 'paused' | 'ended' {
    const isNew = this.#request[slot] !== request || this.#bytes[slot] === 0
    if (isNew) {
      this.#request[slot] = request
      this.#firstMs[slot] = nowMs
    }
    if (isNew || (bytes - this.#bytes[slot]!) >>> 0 >= PROGRESS_BYTES) {
      this.#bytes[slot] = bytes
      this.#progressMs[slot] = nowMs
    }
    const pauseMs = nowMs - this.#progressMs[slot]!
    if (pauseMs <= PAUSE_MS_MAX) return pauseMs <= this.#progressMs[slot]! - this.#firstMs[slot]! ? 'running' : 'paused'
    this.#bytes[slot] = 0
    return 'ended'
  }
}
