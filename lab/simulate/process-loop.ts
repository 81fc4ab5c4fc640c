/**
 * The event loop of one simulated daemon process, which handles all of its input. A paused loop (a stall or a suspended
 * machine) runs nothing, and processes its backlog in order when it resumes. A stopped loop discards all pending and
 * future input.
 */
import type { Clock } from '../../gossip/network.ts'
import type { Random } from './random.ts'
import type { VirtualClock } from './virtual-clock.ts'

/** Finest step of Node's timers. */
const TIMER_MS = 1

export class ProcessLoop implements Clock {
  readonly #clock: VirtualClock
  readonly #random: Random
  #ended = false
  #pausedUntilMs = 0
  /** Time that one input costs, ms. */
  #slowMs = 0
  #busyUntilMs = 0
  /** Inputs and timers that came while the loop was paused. */
  #inputs: (() => void)[] = []
  #timers: (() => void)[] = []

  constructor(clock: VirtualClock, random: Random) {
    this.#clock = clock
    this.#random = random
  }

  now(): number {
    return this.#clock.now()
  }

  schedule(atMs: number, run: () => void): () => void {
    // Times are those of setTimeout: whole milliseconds, at least one. So no rounding error of a deadline can stop time
    // altogether.
    const nowMs = this.#clock.now()
    const dueMs = nowMs + Math.max(TIMER_MS, Math.ceil((atMs - nowMs) / TIMER_MS) * TIMER_MS)
    let wanted = true
    const guarded = (): void => {
      if (wanted) run()
    }
    const takeBack = this.#clock.schedule(dueMs, () => this.#take(guarded, this.#timers))
    return () => {
      wanted = false
      takeBack()
    }
  }

  /** Takes something that has arrived from outside now. */
  input(run: () => void): void {
    this.#take(run, this.#inputs)
  }

  get isPaused(): boolean {
    return this.#pausedUntilMs > this.#clock.now()
  }

  pause(ms: number): void {
    const untilMs = this.#clock.now() + ms
    if (untilMs <= this.#pausedUntilMs) return
    this.#pausedUntilMs = untilMs
    this.#clock.at(untilMs, () => this.#goOn())
  }

  /** Makes each input and timer take this long from now on, one after the other. 0: no time at all. */
  slow(ms: number): void {
    this.#slowMs = ms
  }

  end(): void {
    this.#ended = true
    this.#inputs = []
    this.#timers = []
  }

  #take(run: () => void, waiting: (() => void)[]): void {
    if (this.#ended) return
    if (this.isPaused) waiting.push(run)
    else this.#work(run)
  }

  #work(run: () => void): void {
    const nowMs = this.#clock.now()
    if (this.#slowMs === 0 && this.#busyUntilMs <= nowMs) {
      run()
      return
    }
    this.#busyUntilMs = Math.max(nowMs, this.#busyUntilMs) + this.#slowMs
    this.#clock.at(this.#busyUntilMs, () => this.#finish(run))
  }

  /** Finishes a piece of work, unless a pause has begun while it was in hand. */
  #finish(run: () => void): void {
    if (this.#ended) return
    if (this.isPaused) this.#inputs.push(run)
    else run()
  }

  /**
   * Works off what came during a pause. Whether late timers or waiting sockets come first depends on where in its loop the
   * process was stopped (libuv: in the poll, as most idle processes, or elsewhere): either happens.
   */
  #goOn(): void {
    if (this.#ended || this.isPaused) return
    const [inputs, timers] = [this.#inputs, this.#timers]
    this.#inputs = []
    this.#timers = []
    const late = this.#random() < 0.5 ? [...timers, ...inputs] : [...inputs, ...timers]
    for (const run of late) this.#take(run, this.#inputs)
  }
}
