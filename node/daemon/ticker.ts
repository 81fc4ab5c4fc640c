/**
 * The clock of the daemon's periodic tasks. A wake-up with cold caches costs more than most tasks, so they share one
 * timer. While the daemon is quiet, they run in the wake-ups of gossip, and that timer is only a fallback.
 */
import { LOAD_SAMPLE_MS, PROBE_INTERVAL_MS } from '../base/constants.ts'
import { afterIo } from '../../system/event-loop.ts'

/** Slightly longer than the probe interval, so that gossip's timer fires first. */
export const QUIET_TICK_MS = PROBE_INTERVAL_MS + 20
/** Tolerance for timers that fire early. */
const EARLY_MS = 2
/** After this long, the remaining tasks of a tick wait until the event loop has handled its other work. */
const TURN_MS = 20

export class Ticker {
  readonly #nowMs: () => number
  readonly #tick: (lateMs: number) => number
  readonly #tasks: { everyMs: number; ranMs: number; run: () => void }[] = []
  #timer: NodeJS.Timeout | undefined
  #tickedMs: number
  #isQuiet = false
  #isStopped = false

  /** @param tick returns the time until the next tick: `LOAD_SAMPLE_MS` or `QUIET_TICK_MS` */
  constructor(nowMs: () => number, tick: (lateMs: number) => number) {
    this.#nowMs = nowMs
    this.#tick = tick
    this.#tickedMs = nowMs()
    this.#schedule(LOAD_SAMPLE_MS)
  }

  /** Runs a task in the first tick after each interval. */
  every(everyMs: number, run: () => void): void {
    this.#tasks.push({ everyMs, ranMs: this.#tickedMs, run })
  }

  /** Makes the next tick as early as it would be if the daemon were not quiet. */
  readonly wake = (): void => {
    if (this.#isQuiet) this.#schedule(LOAD_SAMPLE_MS)
  }

  /** Call it when another timer has woken the thread. */
  readonly share = (): void => {
    if (this.#isQuiet && this.#nowMs() - this.#tickedMs >= LOAD_SAMPLE_MS / 2) this.#run(this.#tickedMs + QUIET_TICK_MS)
  }

  stop(): void {
    this.#isStopped = true
    this.#isQuiet = false
    clearTimeout(this.#timer)
  }

  #run(dueMs: number): void {
    const nowMs = (this.#tickedMs = this.#nowMs())
    this.#isQuiet = false
    this.#schedule(this.#tick(nowMs - dueMs))
    this.#runTasks(nowMs)
  }

  #runTasks(turnMs: number, mustRun = false): void {
    for (const task of this.#tasks) {
      if (this.#isStopped || this.#tickedMs - task.ranMs < task.everyMs - EARLY_MS) continue
      if (!mustRun && this.#nowMs() - turnMs > TURN_MS) return afterIo(() => this.#runTasks(this.#nowMs(), true))
      mustRun = false
      task.ranMs = this.#tickedMs
      task.run()
    }
  }

  #schedule(intervalMs: number): void {
    if (this.#isStopped) return
    const nowMs = this.#nowMs()
    const delayMs = Math.max(1, Math.ceil(this.#tickedMs + intervalMs - nowMs))
    const dueMs = Math.min(nowMs + delayMs, this.#tickedMs + QUIET_TICK_MS)
    this.#isQuiet = intervalMs > LOAD_SAMPLE_MS
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#run(dueMs), delayMs)
  }
}
