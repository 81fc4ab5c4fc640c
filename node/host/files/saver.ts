/**
 * Writes a daemon state file and retries on failure, for example while the disk is full, so that the state survives the
 * next restart. `dpr status` shows a warning until the write succeeds.
 */
import type { HostLog } from '../../../datapath/host/host-context.ts'
import type { Warnings } from '../../base/warnings.ts'

const RETRY_MS = 5_000

export interface SaverOptions {
  /** Writes the current state. Never called concurrently. */
  write: () => Promise<void> | void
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
    if (this.#running !== undefined) return this.#running
    const running = this.#writeAll().finally(() => (this.#running = undefined))
    this.#running = running
    running.catch(() => undefined)
    return running
  }

  /** Stops retrying. Never rejects. @param once whether to attempt a pending write one last time */
  async stop({ once }: { once: boolean }): Promise<void> {
    await this.#running?.catch(() => undefined)
    if (once && this.#isLeft) await this.save().catch(() => undefined)
    clearTimeout(this.#retry)
  }

  async #writeAll(): Promise<void> {
    const { write, about, harm, log, warnings, retryMs = RETRY_MS } = this.#options
    try {
      while (this.#isLeft) {
        this.#isLeft = false
        await write()
      }
      warnings?.clear('file-unsaved', { key: about })
    } catch (error) {
      this.#isLeft = true
      this.#retry = setTimeout(() => void this.save(), retryMs).unref()
      if (warnings?.raise('file-unsaved', error, { key: about }) ?? true)
        log?.warn({ event: about, error }, `${harm}; retrying until the write succeeds`)
      throw error
    }
  }
}
