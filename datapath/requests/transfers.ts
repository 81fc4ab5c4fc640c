/**
 * Distinguishes running large transfers from finished or very slow ones, based on the bytes that the server has sent.
 */

/** A transfer is considered ended unless it sends this many bytes within `PAUSE_MS_MAX`, about 20 kB/s. */
const PROGRESS_BYTES = 32_768
/** Maximum pause within a transfer. It exceeds one second because a rate-limited server sends a burst every second. */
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
   * Returns the state of a transfer. It is `running` while its current pause is no longer than the time for which it
   * has been sending. A single large burst is therefore reported as `running` only once.
   * @param request distinguishes successive transfers in the same slot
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
