/**
 * Schedules garbage collection in a packet thread. The thread allocates so little that V8 would let old snapshots pile
 * up for many minutes, and it has no event loop in which V8 could collect them while idle. A forced collection blocks
 * the thread and competes with the server for the CPU, so it is skipped while the node is busy. Pure.
 */

export const COLLECT_EVERY_MS = 60_000
/** Highest packet rate at which a collection is forced. It then delays only a few packets. */
export const IDLE_FRAMES_PER_SECOND = 50
/** Growth of the thread's memory since the last collection that justifies another. */
export const GROWTH_BYTES_MIN = 4 * 2 ** 20
/** The packet rate is measured over this time before a collection. */
const WINDOW_MS = 1_000

export class IdleCollection {
  readonly #usedBytes: () => number
  /** Smallest memory use since the last collection. */
  #leastBytes = 0
  #dueMs: number
  #window: { sinceMs: number; frames: number } | undefined

  constructor(nowMs: number, usedBytes: () => number) {
    this.#usedBytes = usedBytes
    this.#dueMs = nowMs + COLLECT_EVERY_MS
  }

  /**
   * Whether to collect garbage now.
   * @param frames total number of frames that the thread or the eBPF programs have handled
   */
  isDue(frames: number, nowMs: number): boolean {
    if (nowMs < this.#dueMs - WINDOW_MS) return false
    const window = (this.#window ??= { sinceMs: nowMs, frames })
    const elapsedMs = nowMs - window.sinceMs
    if (elapsedMs < WINDOW_MS) return false
    this.#window = undefined
    this.#dueMs = nowMs + COLLECT_EVERY_MS
    if ((frames - window.frames) * 1_000 > IDLE_FRAMES_PER_SECOND * elapsedMs) return false
    const usedBytes = this.#usedBytes()
    const hasGrown = usedBytes - this.#leastBytes >= GROWTH_BYTES_MIN
    if (hasGrown || usedBytes < this.#leastBytes) this.#leastBytes = usedBytes
    return hasGrown
  }
}
