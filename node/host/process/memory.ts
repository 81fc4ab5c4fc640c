/**
 * Returns unused memory to the operating system, because the backend server runs on the same host. Left alone, the
 * daemon stays at its peak size: V8 collects old garbage only after the heap has grown, and glibc keeps freed pages
 * that lie below an allocated block, such as the working memory of the JIT compiler.
 */
import { measureMemory } from 'node:vm'
import { trimHeap } from '../../../system/linux/libc.ts'

/** Minimum interval between collections. One collection takes about 0.1 s of CPU time, in small steps. */
export const RELEASE_EVERY_MS = 60_000
/** Growth of the resident size that justifies a collection. An idle daemon grows by about 1 MiB per minute. */
export const GROWTH_BYTES_MIN = 8 * 2 ** 20
/** Data can become garbage without any growth, so at most this many collections in a row are skipped. */
export const SKIPPED_MAX = 9
/** V8 frees dead array buffers on a background thread after a collection. */
const SWEEP_MS = 1_000

/** Skips the collections that would free little, because they are a large part of an idle daemon's CPU time. Pure. */
export class ReleaseSchedule {
  /** Smallest resident size since the last collection. */
  #leastBytes = 0
  #skipped = 0

  /** Whether to collect now. Call it every `RELEASE_EVERY_MS`. */
  isDue(residentBytes: number): boolean {
    this.#leastBytes = Math.min(this.#leastBytes, residentBytes)
    if (residentBytes - this.#leastBytes < GROWTH_BYTES_MIN && this.#skipped++ < SKIPPED_MAX) return false
    this.#leastBytes = residentBytes
    this.#skipped = 0
    return true
  }
}

/** Collects the main thread's garbage, then releases the free pages of all threads. */
export async function releaseMemory(): Promise<void> {
  // This is the only API that starts an incremental collection. `gc()` would block gossip for the whole collection.
  await measureMemory({ execution: 'eager' })
  setTimeout(trimHeap, SWEEP_MS).unref()
}
