/**
 * Schedules the updates that publish the healthy addresses to a name server or to the operator's hook. One of the
 * capable nodes is the DNS updater. It runs one attempt at a time with the latest address list, and retries failures
 * with exponential back-off.
 *
 *                       list changed, or periodic check due
 *     waiting ──────────────────────────────────────────────────▶ updating ──▶ done
 *        ▲                                                          │
 *        ╰── back-off: 1 s, 2 s … 1 min; 5 min if a peer took over ─┴── failed
 *
 * After two failures a node advertises that it is failing, and the next node takes over. The failing node keeps
 * retrying so that it can become eligible again.
 */
import type { DnsUpdateTask } from '../../gossip/types.ts'

const FIRST_PAUSE_MS = 1_000
const PAUSE_MAX_MS = 60_000
/** Retry delay while a peer is the DNS updater. */
const ASIDE_PAUSE_MS = 300_000
/** Consecutive failures after which a peer takes over. A single failure may just be a name server restart. */
const FAILURES_TO_YIELD = 2

export interface NameRound {
  /** Descriptions of the changes made; empty if the records were already correct. */
  changes: readonly string[]
  /** Delay until the next check even if the address list is unchanged; Infinity for no periodic check. */
  againMs: number
}

export interface NameTaskOptions {
  /** Task name, which is the same on all nodes that can perform this update. */
  task: string
  /** Publishes the addresses. Rejects on failure. */
  publish: (addresses: readonly string[]) => Promise<NameRound>
  succeeded: (result: NameRound, wasFailing: boolean) => void
  failed: (error: unknown, isFirst: boolean) => void
  /** Monotonic clock, ms. */
  now: () => number
}

export interface NameTaskCounts {
  changed: number
  unchanged: number
  failed: number
}

export class RunningTask {
  readonly #options: NameTaskOptions
  readonly #counts: NameTaskCounts = { changed: 0, unchanged: 0, failed: 0 }
  #isPublishing = false
  #isOurs = false
  /** Address list that this node last published; undefined if it has published none since it became the updater. */
  #published: string | undefined
  #failures = 0
  /** End time of the latest attempt. `#tried` is the address list of that attempt. */
  #triedMs = -Infinity
  #tried = ''
  /** Delay before the same list is published again, ms. */
  #pauseMs = 0

  constructor(options: NameTaskOptions) {
    this.#options = options
  }

  /** State of the task for the member record. */
  get state(): DnsUpdateTask {
    return { task: this.#options.task, works: this.#failures < FAILURES_TO_YIELD }
  }

  get counts(): Readonly<NameTaskCounts> {
    return this.#counts
  }

  /**
   * Publishes the addresses if an update is due. Call it often.
   * @param isOurs whether this node is the DNS updater
   */
  tick(addresses: readonly string[], isOurs: boolean): void {
    // When this node becomes the DNS updater, skip any back-off, because no other node is able to send the update.
    if (isOurs && !this.#isOurs) this.#pauseMs = 0
    this.#isOurs = isOurs
    if (!isOurs) this.#published = undefined
    if (this.#isPublishing || (!isOurs && this.#failures === 0)) return
    const list = addresses.join(' ')
    const elapsedMs = this.#options.now() - this.#triedMs
    const isChanged = isOurs && list !== (this.#failures === 0 ? this.#published : this.#tried)
    const isDue = elapsedMs >= this.#pauseMs || (isChanged && (this.#failures === 0 || elapsedMs >= FIRST_PAUSE_MS))
    if (!isDue) return
    this.#isPublishing = true
    this.#tried = list
    void this.#publish(addresses).finally(() => {
      this.#triedMs = this.#options.now()
      this.#isPublishing = false
    })
  }

  async #publish(addresses: readonly string[]): Promise<void> {
    const { publish: tell, succeeded, failed } = this.#options
    try {
      const result = await tell(addresses)
      this.#counts[result.changes.length > 0 ? 'changed' : 'unchanged']++
      const wasFailing = this.#failures > 0
      this.#failures = 0
      this.#published = this.#tried
      this.#pauseMs = result.againMs
      succeeded(result, wasFailing)
    } catch (error) {
      this.#counts.failed++
      this.#pauseMs = this.#isOurs ? Math.min(PAUSE_MAX_MS, FIRST_PAUSE_MS * 2 ** this.#failures) : ASIDE_PAUSE_MS
      this.#failures++
      failed(error, this.#failures === 1)
    }
  }
}
