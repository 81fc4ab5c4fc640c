/**
 * Returns unused memory to the operating system, because the backend server runs on the same host. Left alone, the
 * daemon stays at its peak size: V8 collects old garbage only after the heap has grown, and glibc keeps freed pages
 * that lie below an allocated block, such as the working memory of the JIT compiler.
 */
import type { HostResources } from '../process.ts'

/** Minimum interval between collections. One collection takes about 0.2 s of CPU time, in small steps. */
export const RELEASE_EVERY_MS = 60_000
/** Growth of the resident size that justifies a collection. An idle daemon grows by about 1 MiB per minute. */
export const GROWTH_BYTES_MIN = 8 * 2 ** 20
/** Data can become garbage without any growth, so at most this many collections in a row are skipped. */
export const SKIPPED_MAX = 9

type Memory = Pick<HostResources, 'residentBytes' | 'trimHeap' | 'releaseMemory'>

/**
 * Forces a collection only while no client would wait for it: on a small host, it halts the server for seconds. It also
 * skips those that would free little, because they are a large part of an idle daemon's CPU time.
 */
export class MemoryRelease {
  readonly #memory: Memory
  /** Smallest resident size since the last collection. */
  #leastBytes = 0
  #skipped = 0
  #isDue = false

  constructor(memory: Memory) {
    this.#memory = memory
  }

  /** Call it every `RELEASE_EVERY_MS`. */
  check(): void {
    // A node that never rests leaves the collections to V8.
    if (this.#isDue) return this.#memory.trimHeap()
    const residentBytes = this.#memory.residentBytes()
    this.#leastBytes = Math.min(this.#leastBytes, residentBytes)
    if (residentBytes - this.#leastBytes < GROWTH_BYTES_MIN && this.#skipped++ < SKIPPED_MAX) return
    this.#leastBytes = residentBytes
    this.#skipped = 0
    this.#isDue = true
  }

  /** Call it every second. */
  tick(isAtRest: boolean): void {
    if (!this.#isDue || !isAtRest) return
    this.#isDue = false
    void this.#memory.releaseMemory()
  }
}
