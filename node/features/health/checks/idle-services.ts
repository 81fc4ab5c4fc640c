/** Finds the services that have no clients on this node. Only their checks may skip TLS handshakes. Pure. */

/** Rarer clients would seldom find a fault before the next full handshake does. */
const IDLE_MS = 15_000

export class IdleServices {
  readonly #activityOf: (service: string) => number | undefined
  readonly #seen = new Map<string, { activity: number | undefined; sinceMs: number }>()

  /** @param activityOf returns a number that every client changes; undefined if the service must not count as idle */
  constructor(activityOf: (service: string) => number | undefined) {
    this.#activityOf = activityOf
  }

  isIdle(service: string, nowMs: number): boolean {
    const [activity, seen] = [this.#activityOf(service), this.#seen.get(service)]
    if (activity !== undefined && activity === seen?.activity) return nowMs - seen.sinceMs >= IDLE_MS
    this.#seen.set(service, { activity, sinceMs: nowMs })
    return false
  }

  reset(): void {
    this.#seen.clear()
  }
}
