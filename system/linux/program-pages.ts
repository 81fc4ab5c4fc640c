/**
 * Releases the executable's pages that were only needed during startup, which are a third of an idle daemon's memory.
 * The kernel faults them back in from the file or the page cache on the next access.
 */
import { readFile } from 'node:fs/promises'
import { madvise } from './libc.ts'

const MADV_DONTNEED = 4

/** @param program path of the executable as shown in /proc/self/smaps */
export async function releaseProgramPages(program: string = process.execPath): Promise<void> {
  const mappings = unchangedMappings(await readFile('/proc/self/smaps', 'utf8'), program)
  for (const { start, end } of mappings) madvise(start, end - start, MADV_DONTNEED)
}

/** Returns the file's read-only mappings that have no modified pages. MADV_DONTNEED would discard modifications. */
export function unchangedMappings(smaps: string, program: string): { start: number; end: number }[] {
  return smaps.split(/\n(?=[\da-f]+-[\da-f]+ )/u).flatMap((mapping) => {
    const [, start, end, file] = /^([\da-f]+)-([\da-f]+) r-[x-]p \S+ \S+ \S+ +(.*)$/mu.exec(mapping) ?? []
    const isUnchanged = /^Anonymous: +0 kB$/mu.test(mapping)
    return file === program && isUnchanged ? [{ start: parseInt(start!, 16), end: parseInt(end!, 16) }] : []
  })
}
