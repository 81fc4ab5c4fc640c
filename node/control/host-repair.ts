/**
 * Restores the host changes that other programs undo, logs each loss once, and limits the work that a program can cause
 * by undoing them again and again. See docs/host-changes.md.
 */
import { TokenBucket } from '../../system/token-bucket.ts'
import { someOf } from '../base/format.ts'
import type { Logger } from '../base/log.ts'
import type { Warnings } from '../base/warnings.ts'

/** A repair runs about a dozen commands. */
const REPAIRS = { perSecond: 0.5, burst: 20 }
/** An object is contested from its fifth loss, until it has not been lost for a minute. */
const CONTESTED = { losses: 5, quietMs: 60_000 }
/** Losses of an object within this time count as one. A flush, for example, repeats until it finds nothing. */
const SAME_LOSS_MS = 1_000

/** A part of the daemon that changes the host. */
export interface Repairable {
  /** Names what was lost since the last call. An empty list asks for a repair although nothing is lost. */
  losses(): Promise<readonly string[] | undefined>
  /** Reports and retries its own failures. @returns whether it has succeeded */
  restore(): Promise<boolean>
}

export interface HostRepairOptions {
  /** Whether any part may have losses. Must be cheap. */
  mayHaveLosses: () => boolean
  parts: readonly Repairable[]
  nowMs: () => number
  log: Pick<Logger, 'warn'>
  warnings: Warnings
}

export class HostRepair {
  readonly #options: HostRepairOptions
  readonly #budget = new TokenBucket(REPAIRS.perSecond, REPAIRS.burst)
  readonly #recent = new Map<string, { losses: number; lostMs: number }>()
  #isRunning = false
  #isCalledAgain = false

  constructor(options: HostRepairOptions) {
    this.#options = options
  }

  /** Call it for each notification and in each tick. */
  readonly check = (): void => {
    const nowMs = this.#options.nowMs()
    if (this.#recent.size > 0) this.#judge(nowMs)
    this.#isCalledAgain = this.#isRunning
    if (this.#isRunning || !this.#budget.has(nowMs) || !this.#options.mayHaveLosses()) return
    this.#isRunning = true
    void this.#repair().finally(() => {
      this.#isRunning = false
      if (this.#isCalledAgain) this.check()
    })
  }

  async #repair(): Promise<void> {
    const { parts, nowMs, log } = this.#options
    const restored: string[] = []
    for (const part of parts) {
      // A part that cannot read the host's state reports that in its repair.
      const lost = await part.losses().catch(() => [])
      if (lost === undefined) continue
      this.#budget.charge(nowMs(), 1)
      if (await part.restore()) restored.push(...lost)
    }
    const news = restored.filter((what) => {
      const { losses, lostMs } = this.#recent.get(what) ?? { losses: 0, lostMs: -Infinity }
      if (nowMs() - lostMs < SAME_LOSS_MS) return false
      this.#recent.set(what, { losses: losses + 1, lostMs: nowMs() })
      return losses + 1 < CONTESTED.losses
    })
    if (news.length > 0)
      log.warn({ event: 'host-restored', restored: news }, `restored what another program had undone: ${someOf(news)}`)
  }

  #judge(nowMs: number): void {
    const { warnings } = this.#options
    const contested: string[] = []
    for (const [what, { losses, lostMs }] of this.#recent) {
      if (nowMs - lostMs >= CONTESTED.quietMs) this.#recent.delete(what)
      else if (losses >= CONTESTED.losses) contested.push(what)
    }
    if (contested.length === 0) warnings.clear('host-change-contested')
    else warnings.raise('host-change-contested', `another program keeps undoing: ${someOf(contested.toSorted())}`)
  }
}
