/**
 * Monitors file descriptors and disk space. The daemon keeps running when either is exhausted, so the problem would
 * otherwise stay hidden until a peer cannot connect or a restart finds no saved peers. Each shortage produces one
 * warning in `dpr status`, one event and one log line.
 *
 *     every second: read usage ─▶ shortage? ─▶ warning ──30 s without a shortage──▶ warning cleared
 */
import { readdir, readFile, statfs } from 'node:fs/promises'
import { errnoOf } from '../errors.ts'
import type { EventLog } from '../event-log.ts'
import type { Warnings } from '../warnings.ts'

/** Check interval. */
export const CHECK_EVERY_MS = 1_000
/**
 * Fraction of the file descriptor limit that triggers a warning. The remainder is headroom for new gossip connections
 * and pending requests.
 */
export const DESCRIPTORS_SHARE_MAX = 0.9
/**
 * Free disk space below which a warning is raised. It equals the maximum size of members.json (members-file.ts),
 * because an atomic write needs space for a second copy.
 */
export const FREE_BYTES_MIN = 1_048_576
/** Time without a shortage before the warning clears, so that a flapping shortage is reported once. */
export const CLEAR_AFTER_MS = 30_000

export interface ResourceReading {
  /** Open file descriptors and their limit. `none` if all are in use; undefined if unknown. */
  descriptors: { open: number; max: number } | 'none' | undefined
  /** Free space on each readable file system. `files` is the number of free inodes; undefined if unlimited. */
  free: readonly { path: string; bytes: number; files: number | undefined }[]
}

/** Reads the current resource usage. Never rejects. @param directories the directories that the daemon writes to */
export async function readResources(directories: readonly string[]): Promise<ResourceReading> {
  const free = await Promise.all(directories.map(freeIn))
  return { descriptors: await readDescriptors(), free: free.filter((found) => found !== undefined) }
}

async function freeIn(path: string): Promise<ResourceReading['free'][number] | undefined> {
  try {
    const { bavail, bsize, files, ffree } = await statfs(path)
    return { path, bytes: bavail * bsize, files: files > 0 ? ffree : undefined }
  } catch {
    return undefined
  }
}

/** Reads the number of open descriptors and the limit, which prlimit can change at run time. */
async function readDescriptors(): Promise<ResourceReading['descriptors']> {
  try {
    const max = /^Max open files\s+(\d+)/mu.exec(await readFile('/proc/self/limits', 'utf8'))?.[1]
    const open = (await readdir('/proc/self/fd')).length
    return max === undefined ? undefined : { open, max: Number(max) }
  } catch (error) {
    return ['EMFILE', 'ENFILE'].includes(errnoOf(error) ?? '') ? 'none' : undefined
  }
}

export class ResourceWatch {
  readonly #directories: readonly string[]
  readonly #warnings: Warnings
  readonly #eventLog: Pick<EventLog, 'record'>
  readonly #read: typeof readResources
  /** Resources that are low, and when each was last seen to be low. */
  readonly #shortMs = new Map<string, number>()
  #readMs = -Infinity
  #isReading = false

  constructor(
    directories: readonly string[],
    warnings: Warnings,
    eventLog: Pick<EventLog, 'record'>,
    read = readResources,
  ) {
    this.#directories = [...new Set(directories)]
    this.#warnings = warnings
    this.#eventLog = eventLog
    this.#read = read
  }

  /** Checks the resources if a check is due. Call it every second. Resolves after the check, for use in tests. */
  async tick(nowMs: number): Promise<void> {
    if (this.#isReading || nowMs - this.#readMs < CHECK_EVERY_MS) return
    this.#isReading = true
    this.#readMs = nowMs
    try {
      this.#check(await this.#read(this.#directories), nowMs)
    } finally {
      this.#isReading = false
    }
  }

  #check({ descriptors, free }: ResourceReading, nowMs: number): void {
    if (descriptors !== undefined) this.#note('file descriptors', descriptorsText(descriptors), nowMs)
    for (const { path, bytes, files } of free) {
      const what = bytes < FREE_BYTES_MIN ? 'less than 1 MiB is free' : files === 0 ? 'no inodes are free' : undefined
      const then = 'known peers and settings may not be saved for the next start. Free up disk space'
      this.#note(`disk space in ${path}`, what && `${what} in ${path}: ${then}`, nowMs)
    }
  }

  #note(about: string, text: string | undefined, nowMs: number): void {
    if (text !== undefined) {
      this.#shortMs.set(about, nowMs)
      if (this.#warnings.raise(about, text)) this.#eventLog.record({ type: 'resources', why: text }, 'warn')
    } else if (nowMs - (this.#shortMs.get(about) ?? Infinity) >= CLEAR_AFTER_MS) {
      this.#shortMs.delete(about)
      this.#warnings.clear(about)
      this.#eventLog.record({ type: 'resources', why: `enough ${about} again` })
    }
  }
}

/**
 * Returns the file descriptor warning, or undefined if enough are free. The text omits the current count, because each
 * change of the text would raise a new warning.
 */
function descriptorsText(descriptors: { open: number; max: number } | 'none'): string | undefined {
  const remedy = 'raise LimitNOFILE= in the systemd unit (ulimit -n), or look for a leak in /proc/PID/fd'
  const harm = 'new gossip connections, health checks and ARP lookups fail'
  if (descriptors === 'none') return `out of file descriptors: ${harm}; ${remedy}`
  const { open, max } = descriptors
  if (open >= max) return `out of file descriptors: ${harm}; ${remedy}`
  if (open < max * DESCRIPTORS_SHARE_MAX) return undefined
  return `close to the limit of ${max} file descriptors: at the limit, ${harm}; ${remedy}`
}
