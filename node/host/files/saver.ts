/**
 * Writes a daemon state file and retries on failure, for example while the disk is full, so that the state survives the
 * next restart. `dpr status` shows a warning until a failed or stuck write succeeds.
 */
import type { HostLog } from '../../../datapath/host/host-context.ts'
import type { Warnings } from '../../base/warnings.ts'

const RETRY_MS = 5_000
/** A write that takes longer raises the warning. */
const STUCK_MS = 5_000
/** The longest wait of `settle`. It is shorter than the timeouts of a command and of a deploy's vote. */
const SETTLE_MS = 2_000

export interface SaverOptions {
  /** Writes the current state. Never called concurrently. */
  write: () => Promise<void>
  /** Log event name and warning key. */
  about: string
  /** Describes the impact while the file is not saved. Used as the start of the log message. */
  harm: string
  log?: Pick<HostLog, 'warn'> | undefined
  warnings?: Warnings | undefined
  retryMs?: number
}

export class Saver {
  readonly #options: SaverOptions
  #running: Promise<void> | undefined
  /** Whether a write is pending: the state changed after the last write began, or that write failed. */
  #isLeft = false
  #error: unknown
  #retry: NodeJS.Timeout | undefined

  constructor(options: SaverOptions) {
    this.#options = options
  }

  /**
   * Writes the file, and resolves when the current or a newer state is on disk. Callers need not await the result.
   * @throws the error of the first attempt; retries continue in the background
   */
  save(): Promise<void> {
    clearTimeout(this.#retry)
    this.#isLeft = true
    this.#running ??= this.#writeAll()
    this.#running.catch(() => undefined)
    return this.#running
  }

  /** Whether the latest state is on disk. @throws the error of the last attempt, if that has failed */
  isSaved(): boolean {
    if (this.#running === undefined && this.#isLeft) throw this.#error
    return this.#running === undefined
  }

  /** Like `isSaved`, but first waits a short time for a write in progress. */
  async settle(): Promise<boolean> {
    const { promise: late, resolve } = Promise.withResolvers<void>()
    const timer = setTimeout(resolve, SETTLE_MS)
    await Promise.race([this.#running, late]).finally(() => clearTimeout(timer))
    return this.isSaved()
  }

  /** Stops retrying. Never rejects. @param once whether to attempt a pending write one last time */
  async stop({ once }: { once: boolean }): Promise<void> {
    await this.#running?.catch(() => undefined)
    if (once && this.#isLeft) await this.save().catch(() => undefined)
    clearTimeout(this.#retry)
  }

  async #writeAll(): Promise<void> {
    const { write, about, harm, log, warnings, retryMs = RETRY_MS } = this.#options
    const stuck = setTimeout(() => {
      warnings?.raise('file-unsaved', `${harm}: a write has not finished after ${STUCK_MS / 1_000} s`, { key: about })
    }, STUCK_MS).unref()
    try {
      while (this.#isLeft) {
        this.#isLeft = false
        await Promise.try(write)
        stuck.refresh()
      }
      warnings?.clear('file-unsaved', { key: about })
    } catch (error) {
      this.#isLeft = true
      this.#error = error
      this.#retry = setTimeout(() => void this.save(), retryMs).unref()
      if (warnings?.raise('file-unsaved', error, { key: about }) ?? true)
        log?.warn({ event: about, error }, `${harm}; retrying until the write succeeds`)
      throw error
    } finally {
      clearTimeout(stuck)
      this.#running = undefined
    }
  }
}
