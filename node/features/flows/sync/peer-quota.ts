/** Limits how many flows each peer may send or query per second. A peer's second starts with its first request. */
export class PeerQuota {
  readonly #perSecond: () => number
  readonly #windows = new Map<string, { left: number; untilMs: number }>()

  /** @param perSecond returns the quota; called when a peer's second starts */
  constructor(perSecond: () => number) {
    this.#perSecond = perSecond
  }

  /** Charges `count` flows to a peer. Returns false, and charges nothing, if they exceed the remaining quota. */
  take(peer: string, count: number, nowMs: number): boolean {
    for (const [id, { untilMs }] of this.#windows) if (untilMs <= nowMs) this.#windows.delete(id)
    const window = this.#windows.get(peer) ?? { left: this.#perSecond(), untilMs: nowMs + 1_000 }
    if (window.left < count) return false
    window.left -= count
    this.#windows.set(peer, window)
    return true
  }
}
