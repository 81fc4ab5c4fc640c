/** Delays the return of an address to a node that could not serve it, so that a recurring fault causes no flapping. */

/** The delay doubles with each fault that follows within `forgetMs`. */
const FAILBACK = { firstMs: 5_000, maxMs: 320_000, forgetMs: 600_000 }

export class FailbackDelays {
  readonly #faults = new Map<string, { isOver: boolean; lastMs: number; delayMs: number }>()

  /** @param addresses all addresses that have a fault now */
  note(addresses: ReadonlySet<string>, nowMs: number): void {
    for (const [address, fault] of this.#faults) {
      fault.isOver ||= !addresses.has(address)
      if (nowMs - fault.lastMs > FAILBACK.forgetMs) this.#faults.delete(address)
    }
    for (const address of addresses) {
      const { isOver = false, delayMs = FAILBACK.firstMs } = this.#faults.get(address) ?? {}
      const nextMs = isOver ? Math.min(FAILBACK.maxMs, 2 * delayMs) : delayMs
      this.#faults.set(address, { isOver: false, lastMs: nowMs, delayMs: nextMs })
    }
  }

  isWaiting(address: string, nowMs: number): boolean {
    const fault = this.#faults.get(address)
    return fault !== undefined && nowMs < fault.lastMs + fault.delayMs
  }
}
