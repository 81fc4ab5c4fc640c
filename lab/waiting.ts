/** Abortable waits for a condition, a task or a delay. */
import { addAbortListener } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'

const POLL_MS = 25

/**
 * Polls a condition; a false or throwing one is tried again until the deadline. Returns how long it took, ms.
 * @param signal gives up at once
 */
export async function untilTrue(
  what: string,
  condition: () => Promise<boolean>,
  timeoutMs: number,
  signal?: AbortSignal,
): Promise<number> {
  const started = performance.now()
  let last: unknown
  for (;;) {
    signal?.throwIfAborted()
    try {
      if (await condition()) return performance.now() - started
    } catch (error) {
      last = error
    }
    if (performance.now() - started > timeoutMs) {
      throw new Error(`${what}: not within ${timeoutMs} ms`, { cause: last })
    }
    await sleep(POLL_MS, undefined, { signal })
  }
}

/** Tells slow from stuck: however long something takes, only a time without any progress is too long. */
export class ProgressTimeout {
  readonly #limitMs: number
  #most = -Infinity
  #sinceMs = 0

  constructor(limitMs: number) {
    this.#limitMs = limitMs
  }

  /**
   * @param done how far it is, in any unit. Only more than ever before is progress: what comes and goes is none
   * @returns whether it has stood still for longer than the limit
   */
  isOver(done: number, nowMs: number): boolean {
    if (done > this.#most) {
      this.#most = done
      this.#sinceMs = nowMs
    }
    return nowMs - this.#sinceMs > this.#limitMs
  }
}

/** Waits for work, but rejects when the run is told to end, whatever becomes of the work; whoever started it ends it. */
export async function unlessEnded<T>(signal: AbortSignal, work: Promise<T>): Promise<T> {
  signal.throwIfAborted()
  const aborted = Promise.withResolvers<never>()
  using _listener = addAbortListener(signal, () => aborted.reject(signal.reason))
  return await Promise.race([work, aborted.promise])
}

/** Resolves after that time, or at once when it is told to stop: an early end is no error. */
export async function pause(ms: number, stop: AbortSignal): Promise<void> {
  await sleep(Math.max(0, ms), undefined, { signal: stop }).catch(() => undefined)
}
