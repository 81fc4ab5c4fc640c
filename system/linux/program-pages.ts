/**
 * Releases the executable's pages that were only needed during startup, which are a third of an idle daemon's memory,
 * and locks each code page from its next use on. A host that runs out of memory evicts unlocked code even without swap,
 * and the daemon would wait for the disk at every step.
 *
 * The heap cannot be locked, because V8 returns its pages with madvise(2), which fails for locked memory.
 */
import { readFile } from 'node:fs/promises'
import koffi from 'koffi'
import { madvise } from './libc.ts'

const mlock2 = koffi.load('libc.so.6').func('int mlock2(uintptr_t, size_t, unsigned int)')
const MADV_DONTNEED = 4
const MLOCK_ONFAULT = 1

/** Locking needs CAP_IPC_LOCK, or an RLIMIT_MEMLOCK of the executable's size. */
export async function releaseProgramPages(): Promise<void> {
  for (const { start, end, file } of unchangedMappings(await readFile('/proc/self/smaps', 'utf8'))) {
    if (file === process.execPath) madvise(start, end - start, MADV_DONTNEED)
    mlock2(start, end - start, MLOCK_ONFAULT)
  }
}

/** Returns the read-only mappings of files that have no modified pages. MADV_DONTNEED would discard modifications. */
export function unchangedMappings(smaps: string): { start: number; end: number; file: string }[] {
  return smaps.split(/\n(?=[\da-f]+-[\da-f]+ )/u).flatMap((mapping) => {
    const [, start, end, file] = /^([\da-f]+)-([\da-f]+) r-[x-]p \S+ \S+ \S+ +(\/.*)$/mu.exec(mapping) ?? []
    const isUnchanged = /^Anonymous: +0 kB$/mu.test(mapping)
    return file !== undefined && isUnchanged ? [{ start: parseInt(start!, 16), end: parseInt(end!, 16), file }] : []
  })
}
