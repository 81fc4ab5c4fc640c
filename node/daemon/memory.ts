/**
 * Returns unused memory to the operating system, because the backend server runs on the same host. Left alone, the
 * daemon stays at its peak size: V8 collects old garbage only after the heap has grown, and glibc keeps freed pages
 * that lie below an allocated block, such as the working memory of the JIT compiler.
 */
import { measureMemory } from 'node:vm'
import { trimHeap } from '../../datapath/linux/libc.ts'

/** Interval between collections. One collection takes about 0.1 s of CPU time, in small steps. */
export const RELEASE_EVERY_MS = 60_000
/** V8 frees dead array buffers on a background thread after a collection. */
const SWEEP_MS = 1_000

/** Collects the main thread's garbage, then releases the free pages of all threads. */
export async function releaseMemory(): Promise<void> {
  // This is the only API that starts an incremental collection. `gc()` would block gossip for the whole collection.
  await measureMemory({ execution: 'eager' })
  setTimeout(trimHeap, SWEEP_MS).unref()
}
