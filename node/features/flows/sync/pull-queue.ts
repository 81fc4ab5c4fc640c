/**
 * Limits the concurrent flow pulls from each peer. Without it, a move of many VIPs would exceed the limit on outstanding
 * requests (gossip/links/rpc.ts), and flow lookups and release requests would be refused along with the pulls.
 */

/** Concurrent pulls share one socket scan on the peer, so a lower value means more scans. */
export const PULLS_PER_PEER_MAX = 16

export class PullQueue {
  readonly #peers = new Map<string, { running: number; waiting: (() => void)[] }>()

  /** Runs a pull at once if the peer is below the limit, and otherwise in order of arrival. */
  async run<Result>(peer: string, pull: () => Promise<Result>): Promise<Result> {
    const queue = this.#peers.get(peer) ?? { running: 0, waiting: [] }
    this.#peers.set(peer, queue)
    if (queue.running < PULLS_PER_PEER_MAX) queue.running++
    else await new Promise<void>((start) => queue.waiting.push(start))
    try {
      return await pull()
    } finally {
      const next = queue.waiting.shift()
      if (next !== undefined) next()
      else if (--queue.running === 0) this.#peers.delete(peer)
    }
  }
}
