/**
 * Polling helpers for tests: they retry until a condition holds or a timeout expires. Only time in which this process
 * was running counts. If the machine stalls for seconds, the system under test has stalled too, and pending input is
 * read only after overdue timers fire. So each event loop turn counts for a limited time, and the last poll follows a
 * turn in which all pending input was read.
 */
import { setImmediate as afterReading, setTimeout as sleep } from 'node:timers/promises'
import { inspect } from 'node:util'

/** Longest time that one turn of the event loop counts for, ms. */
const TURN_MS_MAX = 100
/** Longest time between two turns, ms: a wait for something that needs no turn, such as a child process, counts in full. */
const TURN_EVERY_MS = 25

/** Time limit unless a test says otherwise: for what never comes. A machine with ten times the work takes ten times as long. */
const PATIENCE_MS = 120_000

/**
 * Long waits poll less often, because polls take CPU time from the system under test. The pause is this share of the
 * time so far, up to a limit that still catches states of a fraction of a second.
 */
const BACKOFF = { share: 0.1, msMax: 200 }

interface Limits {
  withinMs?: number
  /** A fixed pause between polls, instead of `BACKOFF`. */
  everyMs?: number
}

/** A client's connection was refused, reset or timed out. Polling never retries it, because a retry would hide the loss. */
export class FailedConnection extends Error {}

/** Looks until nothing is thrown. @throws what was thrown last, or the first `FailedConnection` */
export function untilPasses<T>(look: () => T | Promise<T>, limits: Limits = {}): Promise<T> {
  return poll(look, limits, 10)
}

async function poll<T>(
  look: () => T | Promise<T>,
  { withinMs = PATIENCE_MS, everyMs }: Limits,
  pauseMsMin: number,
): Promise<T> {
  const startedMs = performance.now()
  const patience = new Patience(withinMs, startedMs)
  const turns = setInterval(() => patience.turn(performance.now()), TURN_EVERY_MS)
  try {
    for (;;) {
      const isLast = patience.isOver
      try {
        return await look()
      } catch (error) {
        if (isLast || error instanceof FailedConnection) throw error
      }
      const backoffMs = Math.min(BACKOFF.msMax, BACKOFF.share * (performance.now() - startedMs))
      await sleep(everyMs ?? Math.max(pauseMsMin, backoffMs))
      await afterReading()
    }
  } finally {
    clearInterval(turns)
  }
}

/** Looks until a value is right. Fails with what is waited for, and the value that there is instead. */
export function eventually<T>(
  what: string,
  look: () => T | Promise<T>,
  isRight: (value: T) => boolean,
  limits: Limits = {},
): Promise<T> {
  const rightValue = async (): Promise<T> => {
    let value: T
    try {
      value = await look()
    } catch (cause) {
      throw cause instanceof FailedConnection ? cause : new Error(`${what}: looking fails`, { cause })
    }
    if (isRight(value)) return value
    throw new Error(`${what}: still ${inspect(value, { depth: 6, breakLength: Infinity })}`)
  }
  return poll(rightValue, limits, 50)
}

export class Patience {
  #leftMs: number
  #lastMs: number

  constructor(limitMs: number, nowMs: number) {
    this.#leftMs = limitMs
    this.#lastMs = nowMs
  }

  /** Counts the time since the last turn of the event loop. */
  turn(nowMs: number): void {
    this.#leftMs -= Math.min(nowMs - this.#lastMs, TURN_MS_MAX)
    this.#lastMs = nowMs
  }

  get isOver(): boolean {
    return this.#leftMs <= 0
  }
}
