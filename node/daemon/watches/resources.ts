/**
 * Monitors file descriptors and disk space. The daemon keeps running when either is exhausted, so the problem would
 * otherwise stay hidden until a peer cannot connect or a restart finds no saved peers. Each shortage produces one
 * warning in `dpr status`, one event and one log line.
 *
 *     every second: read usage ─▶ shortage? ─▶ warning ──30 s without a shortage──▶ warning cleared
 */
import type { EventLog } from '../../base/event-log.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { HostResources } from '../../host/process.ts'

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

export class ResourceWatch {
  readonly #directories: readonly string[]
  readonly #warnings: Warnings
  readonly #eventLog: Pick<EventLog, 'note' | 'record'>
  readonly #read: HostResources['read']
  /** Resources that are low, and when each was last seen to be low. */
  readonly #shortMs = new Map<string, number>()
  #isReading = false

  constructor(
    directories: readonly string[],
    warnings: Warnings,
    eventLog: Pick<EventLog, 'note' | 'record'>,
    read: HostResources['read'],
  ) {
    this.#directories = [...new Set(directories)]
    this.#warnings = warnings
    this.#eventLog = eventLog
    this.#read = read
  }

  /** Checks the resources. Call it every second. */
  async tick(nowMs: number): Promise<void> {
    if (this.#isReading) return
    this.#isReading = true
    const { descriptors, free } = await this.#read(this.#directories)
    this.#isReading = false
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
      if (this.#warnings.raise('resource-low', text, { key: about, event: 'resources' }))
        this.#eventLog.note({ type: 'resources', why: text })
    } else if (nowMs - (this.#shortMs.get(about) ?? Infinity) >= CLEAR_AFTER_MS) {
      this.#shortMs.delete(about)
      this.#warnings.clear('resource-low', { key: about })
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
