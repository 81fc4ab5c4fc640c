/** Reads and releases the resources of the daemon's process on Linux. */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { measureMemory } from 'node:vm'
import { statfs, withoutBlocking } from '../../../system/files/reads.ts'
import { trimHeap } from '../../../system/linux/libc.ts'
import { releaseProgramPages } from '../../../system/linux/program-pages.ts'
import { errnoOf } from '../../base/errors.ts'
import type { HostResources, ResourceReading, ProcessFigures } from '../process.ts'
import { lowerOomScore } from '../process/oom-score.ts'
import { raisePriority } from '../process/priority.ts'
import { MemoryUse } from './memory-use.ts'

const MICROSECONDS = 1e-6
/** V8 frees dead array buffers on a background thread after a collection. */
const SWEEP_MS = 1_000

const memoryUse = new MemoryUse()

export const linuxResources: HostResources = {
  raisePriority: () => raisePriority() ?? lowerOomScore(),
  read: readResources,
  figures: processFigures,
  memory: (wireguardDevice) => memoryUse.read(wireguardDevice),
  residentBytes: () => process.memoryUsage.rss(),
  trimHeap,
  releaseMemory,
  releaseProgramPages,
}

/** @param directories the directories that the daemon writes to */
export async function readResources(directories: readonly string[]): Promise<ResourceReading> {
  const free = await withoutBlocking(() => directories.flatMap((path) => freeIn(path) ?? []))
  return { descriptors: readDescriptors(), free }
}

function freeIn(path: string): ResourceReading['free'][number] | undefined {
  try {
    const { bavail, bsize, files, ffree } = statfs(path)
    return { path, bytes: bavail * bsize, files: files > 0 ? ffree : undefined }
  } catch {
    return undefined
  }
}

/** Reads the number of open descriptors and the limit, which prlimit can change at run time. */
function readDescriptors(): ResourceReading['descriptors'] {
  try {
    const max = /^Max open files\s+(\d+)/mu.exec(readFileSync('/proc/self/limits', 'utf8'))?.[1]
    // Since Linux 6.2, the size of the directory is the number of descriptors. Before, it is 0.
    const open = statSync('/proc/self/fd').size || readdirSync('/proc/self/fd').length
    return max === undefined ? undefined : { open, max: Number(max) }
  } catch (error) {
    return ['EMFILE', 'ENFILE'].includes(errnoOf(error) ?? '') ? 'none' : undefined
  }
}

export function processFigures(): ProcessFigures {
  const { user, system } = process.cpuUsage()
  const { rss, heapUsed, heapTotal, external } = process.memoryUsage()
  return {
    userSeconds: user * MICROSECONDS,
    systemSeconds: system * MICROSECONDS,
    residentBytes: rss,
    heapUsedBytes: heapUsed,
    heapTotalBytes: heapTotal,
    externalBytes: external,
    startedSeconds: performance.timeOrigin / 1_000,
  }
}

/** Collects the main thread's garbage, then releases the free pages of all threads. */
export async function releaseMemory(): Promise<void> {
  // This is the only API that starts an incremental collection. `gc()` would block gossip for the whole collection.
  await measureMemory({ execution: 'eager' })
  setTimeout(trimHeap, SWEEP_MS).unref()
}
