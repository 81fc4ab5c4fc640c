/**
 * Measures stalls of the machine from the kernel's scheduler statistics, without trusting any daemon. A stall is a time in
 * which a watched process waited for a CPU, or in which the whole machine was paused.
 */
import { readFileSync } from 'node:fs'

const SAMPLE_MS = 50

/** Total time that a process's main thread has run, and has been runnable without running. Zeros if it is gone. */
export function schedulerTimes(pid: number): { runMs: number; waitMs: number } {
  try {
    const [runNs, waitNs] = readFileSync(`/proc/${pid}/schedstat`, 'latin1').split(' ').map(Number)
    return { runMs: runNs! / 1e6, waitMs: waitNs! / 1e6 }
  } catch {
    return { runMs: 0, waitMs: 0 }
  }
}

export class StallMeter {
  readonly #pids: readonly number[]
  readonly #timer = setInterval(() => this.#sample(), SAMPLE_MS)
  #totals: number[]
  #longestMs = 0

  constructor(pids: readonly number[]) {
    this.#pids = pids
    this.#totals = this.#read()
  }

  /** Stops measuring, and returns the longest stall in ms. */
  end(): number {
    clearInterval(this.#timer)
    this.#sample()
    return this.#longestMs
  }

  #sample(): void {
    const totals = this.#read()
    this.#longestMs = Math.max(this.#longestMs, ...totals.map((ms, i) => ms - this.#totals[i]!))
    this.#totals = totals
  }

  /** The first value is the time that this thread has slept. It jumps if the machine is paused. */
  #read(): number[] {
    const { runMs, waitMs } = schedulerTimes(process.pid)
    return [performance.now() - runMs - waitMs, ...this.#pids.map((pid) => schedulerTimes(pid).waitMs)]
  }
}
