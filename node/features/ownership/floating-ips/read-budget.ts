/**
 * Enforces `floatingIps.readsPerHour` without coordination, so the limit also holds in a partition. Pure.
 *
 * Each node has an equal share, and a token bucket that holds half of the share and refills in one hour. No hour can
 * therefore see more than the share. Unlike a counter per hour, an empty bucket permits the next read within minutes.
 */

const HOUR_MS = 3_600_000
/** A periodic read, and the reads before and after a move. */
const READS_MIN = 3

/**
 * - `move`: this node owns the address, or may have to take it. It may empty the bucket
 * - `check`: packets arrive unexpectedly, or the node has no valid read. It leaves half of the bucket for moves
 * - `periodic`: it needs a full bucket
 */
export type ReadPurpose = 'move' | 'check' | 'periodic'

export interface SpentReads {
  /** The tokens that were missing from the bucket at `atMs`. */
  requests: number
  atMs: number
}

export class ReadBudget {
  readonly #perHour: number
  /** The nodes that share the limit. Unreachable nodes count, because they may still reach the API. */
  nodes = 1
  /** The requests that one read takes. */
  cost: number
  spent: SpentReads

  constructor(perHour: number, cost: number, spent: SpentReads = { requests: 0, atMs: 0 }) {
    this.#perHour = perHour
    this.cost = cost
    this.spent = spent
  }

  /** The lowest limit that suffices for this cluster, if the configured one is lower. Periodic reads then stop. */
  get neededPerHour(): number | undefined {
    const needed = 2 * READS_MIN * this.cost * this.nodes
    return needed > this.#perHour ? needed : undefined
  }

  permits(purpose: ReadPurpose, nowMs: number): boolean {
    const missing = this.#missing(nowMs)
    if (purpose === 'periodic') return missing === 0 && this.neededPerHour === undefined
    // A read that costs more than the bucket holds must still be possible.
    return missing === 0 || missing + this.cost <= this.#capacity / (purpose === 'move' ? 1 : 2)
  }

  spend(requests: number, nowMs: number): void {
    this.spent = { requests: this.#missing(nowMs) + requests, atMs: nowMs }
  }

  /** Returns a pause after failed reads that approaches the refill time of a read as the bucket empties. */
  retryMs(nowMs: number): number {
    return (HOUR_MS * this.cost * this.#missing(nowMs)) / this.#capacity ** 2
  }

  get #capacity(): number {
    return this.#perHour / this.nodes / 2
  }

  #missing(nowMs: number): number {
    return Math.max(0, this.spent.requests - (this.#capacity * (nowMs - this.spent.atMs)) / HOUR_MS)
  }
}
