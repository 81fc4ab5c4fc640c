/** Progress output: a bar with the remaining time on a terminal, otherwise one line per step. */
import { SingleBar } from 'cli-progress'
import type { Progress } from './run-bench.ts'

/** Interval at which the bar is drawn again: the time left goes on while a step takes minutes. */
const REDRAW_MS = 1_000

interface ProgressDisplay extends Progress {
  /** Takes the bar away. Nothing is shown from then on. */
  end(): void
}

/** @param stream stderr: what a command prints on stdout is its result */
export function showProgress(stream: NodeJS.WritableStream & { isTTY?: boolean }): ProgressDisplay {
  let pace: Pace | undefined
  let step = ''
  let ended = false
  const bar = stream.isTTY === true ? barOn(stream) : undefined
  const redraw = (): void => {
    const { share, secondsLeft } = pace?.outlook(now()) ?? { share: 0, secondsLeft: undefined }
    bar?.update(share, { left: secondsLeft === undefined ? '' : `, ${formatDuration(secondsLeft)} left`, step })
  }
  const timer = bar === undefined ? undefined : setInterval(redraw, REDRAW_MS)
  bar?.start(1, 0, { left: '', step })
  return {
    begin(totalSeconds) {
      pace = new Pace(totalSeconds, now())
      redraw()
    },
    say(text) {
      step = text
      if (bar !== undefined) redraw()
      else if (!ended) stream.write(`${line(pace)}${text}\n`)
    },
    advance(seconds) {
      pace?.advance(seconds, now())
      redraw()
    },
    end() {
      ended = true
      clearInterval(timer)
      bar?.stop()
    },
  }
}

function barOn(stream: NodeJS.WritableStream): SingleBar {
  return new SingleBar({
    stream,
    format: '{bar} {percentage} %{left}  {step}',
    barsize: 24,
    barCompleteChar: '█',
    barIncompleteChar: '░',
    hideCursor: true,
    clearOnComplete: true,
    // Signals are for the run: it cleans up, and ends the display when that is done.
    gracefulExit: false,
  })
}

function line(pace: Pace | undefined): string {
  if (pace === undefined) return ''
  const { share, secondsLeft } = pace.outlook(now())
  return `${String(Math.floor(share * 100)).padStart(3)} %, ${formatDuration(secondsLeft)} left: `
}

function now(): number {
  return performance.now() / 1_000
}

/** Share of the whole that is believed to go by estimate: what the first steps say about the pace is mostly noise. */
const TRUST_IN_ESTIMATE = 0.05

interface Outlook {
  /** Share that has passed of the time that the whole will take, 0 to 1. */
  readonly share: number
  readonly secondsLeft: number
}

/**
 * Progress of a run, and the time that it will still take. Benchmarks estimate each step in seconds; what the steps so far have
 * really taken tells how much longer this machine needs. All times are those of one clock, in seconds.
 */
export class Pace {
  readonly #total: number
  readonly #startedAt: number
  /** Estimated seconds of the work that is done, and the time at which the last of it was. */
  #done = 0
  #doneAt: number

  /** @param totalSeconds of the whole work, by estimate */
  constructor(totalSeconds: number, now: number) {
    this.#total = totalSeconds
    this.#startedAt = now
    this.#doneAt = now
  }

  /** Counts these estimated seconds of work as done, besides what was before. */
  advance(seconds: number, now: number): void {
    this.#done += seconds
    this.#doneAt = now
  }

  outlook(now: number): Outlook {
    const trusted = this.#total * TRUST_IN_ESTIMATE
    const pace = trusted === 0 ? 1 : (this.#doneAt - this.#startedAt + trusted) / (this.#done + trusted)
    const atLastStep = Math.max(0, this.#total - this.#done) * pace
    const secondsLeft = Math.max(0, atLastStep - (now - this.#doneAt))
    const whole = now - this.#startedAt + secondsLeft
    return { share: whole === 0 ? 1 : (now - this.#startedAt) / whole, secondsLeft }
  }
}

/** Duration in words: `2 h 5 min`, `14 min`, `40 s`. */
export function formatDuration(seconds: number): string {
  if (seconds < 90) return `${Math.ceil(seconds)} s`
  const minutes = Math.round(seconds / 60)
  return minutes < 60 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`
}
