/** Stores the recent handshake counts of one backend node and sums them over any period. Does no I/O. */

/** The fields are those of `HandshakeCounts` in datapath/datapath.ts. */
export interface Counts {
  readonly started: number
  readonly completed: number
  readonly retransmitted: number
  readonly replied: number
  readonly refused: number
}

export const NO_COUNTS: Counts = { started: 0, completed: 0, retransmitted: 0, replied: 0, refused: 0 }

/** Minimum retention time: long enough for a significant sample at one connection per second. */
export const HISTORY_MS = 30_000
/** Minimum number of entries kept regardless of age, so that a sample also builds up at lower connection rates. */
const ENTRIES_MIN = 200
/** Reports that arrive within this time share one entry, so the number of workers does not affect memory. */
const MERGE_MS = 50

export function addCounts(a: Counts, b: Counts, sign = 1): Counts {
  return {
    started: a.started + sign * b.started,
    completed: a.completed + sign * b.completed,
    retransmitted: a.retransmitted + sign * b.retransmitted,
    replied: a.replied + sign * b.replied,
    refused: a.refused + sign * b.refused,
  }
}

export class HandshakeHistory {
  /** Running totals, oldest first. */
  readonly #entries: { atMs: number; total: Counts }[] = []
  /** Running total before the oldest entry. */
  #base = NO_COUNTS
  #completeAfterMs = -Infinity

  /** Time of the newest report that has been dropped for its age. */
  get completeAfterMs(): number {
    return this.#completeAfterMs
  }

  add(counts: Counts, nowMs: number): void {
    const last = this.#entries.at(-1)
    const total = addCounts(last?.total ?? this.#base, counts)
    if (last !== undefined && nowMs - last.atMs < MERGE_MS) last.total = total
    else this.#entries.push({ atMs: nowMs, total })
    while (this.#entries.length > ENTRIES_MIN && this.#entries[0]!.atMs < nowMs - HISTORY_MS) {
      const oldest = this.#entries.shift()!
      this.#base = oldest.total
      this.#completeAfterMs = oldest.atMs
    }
  }

  /** Discards all counts. */
  clear(): void {
    this.#entries.length = 0
  }

  /** Sum of the counts reported from `fromMs` to `toMs`, both inclusive. */
  sum(fromMs: number, toMs: number): Counts {
    if (toMs < fromMs) return NO_COUNTS
    const [from, to] = [this.#search(({ atMs }) => atMs >= fromMs), this.#search(({ atMs }) => atMs > toMs)]
    return addCounts(this.#totalBefore(to), this.#totalBefore(from), -1)
  }

  /** Returns the time of the first report after `afterMs` in which `field` is nonzero, or Infinity. */
  first(field: keyof Counts, afterMs: number): number {
    const before = this.#totalBefore(this.#search(({ atMs }) => atMs > afterMs))[field]
    return this.#entries[this.#search(({ total }) => total[field] > before)]?.atMs ?? Infinity
  }

  /** Returns the time of the last report up to `toMs` in which `field` is nonzero, or -Infinity. */
  last(field: keyof Counts, toMs: number): number {
    const reached = this.#totalBefore(this.#search(({ atMs }) => atMs > toMs))[field]
    if (reached === this.#base[field]) return -Infinity
    return this.#entries[this.#search(({ total }) => total[field] >= reached)]!.atMs
  }

  #totalBefore(index: number): Counts {
    return this.#entries[index - 1]?.total ?? this.#base
  }

  /** Binary search for the first entry that satisfies a monotonic predicate. */
  #search(isReached: (entry: { atMs: number; total: Counts }) => boolean): number {
    let [low, high] = [0, this.#entries.length]
    while (low < high) {
      const middle = (low + high) >> 1
      if (isReached(this.#entries[middle]!)) high = middle
      else low = middle + 1
    }
    return low
  }
}
