/** Repeats a probe, and tells a target that has stopped answering from one that never did. */
import { doubledMs } from '../../../../system/backoff.ts'

const MISSES_MIN = 3

export type ProbeState = 'unknown' | 'answers' | 'stopped'

export class RepeatedProbe {
  readonly #send: () => Promise<boolean | undefined>
  #series = newSeries()

  /** @param send resolves with whether the target has answered, or with undefined if it cannot be probed */
  constructor(send: () => Promise<boolean | undefined>) {
    this.#send = send
  }

  get state(): ProbeState {
    const { hasAnswered, misses } = this.#series
    return !hasAnswered ? 'unknown' : misses < MISSES_MIN ? 'answers' : 'stopped'
  }

  /** Sends a probe if one is due. A target that does not answer is probed ever less often, down to `pauseMaxMs`. */
  tick(intervalMs: number, pauseMaxMs: number, nowMs: number): void {
    const series = this.#series
    const pauseMs = doubledMs([intervalMs, pauseMaxMs], Math.max(0, series.misses - MISSES_MIN))
    if (series.isRunning || nowMs - series.sentMs < pauseMs) return
    series.sentMs = nowMs
    void this.#probe(series)
  }

  /** Forgets all results, including that of a running probe. */
  reset(): void {
    if (this.#series.sentMs > -Infinity) this.#series = newSeries()
  }

  async #probe(series: ReturnType<typeof newSeries>): Promise<void> {
    series.isRunning = true
    const isAnswered = await this.#send()
    series.isRunning = false
    series.hasAnswered = isAnswered !== undefined && (isAnswered || series.hasAnswered)
    series.misses = isAnswered === false ? series.misses + 1 : 0
  }
}

function newSeries() {
  return { hasAnswered: false, misses: 0, sentMs: -Infinity, isRunning: false }
}
