/** Runs an action immediately, but at most once per interval. Requests within the interval share one run at its end. */
export class Throttle {
  readonly #action: () => void
  readonly #intervalMs: number
  #timer: NodeJS.Timeout | undefined
  #isRequested = false

  constructor(intervalMs: number, action: () => void) {
    this.#intervalMs = intervalMs
    this.#action = action
  }

  /** The action runs from a timer, never inside the caller, which may be a gossip callback or a control loop round. */
  request(): void {
    this.#isRequested = true
    this.#timer ??= setTimeout(() => this.#run(), 0)
  }

  /** @returns whether a run was canceled */
  cancel(): boolean {
    clearTimeout(this.#timer)
    return this.#isRequested
  }

  #run(): void {
    this.#timer = this.#isRequested ? setTimeout(() => this.#run(), this.#intervalMs) : undefined
    if (!this.#isRequested) return
    this.#isRequested = false
    this.#action()
  }
}
