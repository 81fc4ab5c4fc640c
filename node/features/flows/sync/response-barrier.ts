/**
 * Waits for the responses of all peers before one peer's claim to a connection is accepted. Another peer may claim the
 * same connection, and held packets forwarded to the wrong node would be answered with a TCP RST. If all peers respond,
 * the wait takes milliseconds.
 */

/** Response timeout: half the minimum TCP retransmission timeout of a client. */
const RESPONSE_TIMEOUT_MS = 100

export class ResponseBarrier {
  readonly #all = Promise.withResolvers<void>()
  #left = 0
  #timeout: Promise<void> | undefined
  #areOver = false

  /**
   * Registers an outstanding request.
   * @returns a function to call when the peer has responded or the request has failed
   */
  expect(): () => void {
    this.#left++
    let hasResponded = false
    return () => {
      if (hasResponded) return
      hasResponded = true
      if (--this.#left === 0) this.#all.resolve()
    }
  }

  /** Whether the wait has ended. */
  get areOver(): boolean {
    return this.#areOver
  }

  /** Resolves when all peers have responded or the timeout expires. The timeout starts with the first call. */
  wait(): Promise<void> {
    this.#timeout ??= new Promise((resolve) => {
      const end = (): void => {
        this.#areOver = true
        resolve()
      }
      setTimeout(end, RESPONSE_TIMEOUT_MS).unref()
      void this.#all.promise.then(end)
    })
    return this.#timeout
  }
}
