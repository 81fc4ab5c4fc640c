/**
 * Replaces the timers, clocks and random numbers of Node.js for the duration of a simulation. Fake-timer libraries have
 * one set of timers, but here each timer must stall and die with the simulated process that created it.
 */
import { syncBuiltinESMExports } from 'node:module'
import timers from 'node:timers/promises'
import type { Random } from '../../simulate/random.ts'
import type { Scheduler } from './scheduler.ts'

const EPOCH_MS = Date.UTC(2030, 0, 1)
/** Timers fire up to this much late, so that different seeds try different orders. */
const LATE_MS = 0.5

type Task = (...args: unknown[]) => void
type Post = (task: () => void) => () => void

class Timer {
  readonly #post: Post
  readonly #fire: () => void
  #cancel: () => void

  constructor(post: Post, task: () => void, repeats: boolean) {
    this.#post = post
    this.#fire = () => {
      if (repeats) this.#cancel = post(this.#fire)
      task()
    }
    this.#cancel = post(this.#fire)
  }

  refresh(): this {
    this.#cancel()
    this.#cancel = this.#post(this.#fire)
    return this
  }

  close(): void {
    this.#cancel()
  }

  ref(): this {
    return this
  }

  unref(): this {
    return this
  }
}

let isInstalled = false

/** @returns a function that restores real time */
export function installVirtualTime(scheduler: Scheduler, random: Random): () => void {
  if (isInstalled) throw new Error('a thread can run only one simulation at a time')
  isInstalled = true
  const start = (task: () => void, delayMs: () => number, repeats = false): Timer => {
    const owner = scheduler.current
    const post: Post = (run) => owner?.post(run, delayMs()) ?? scheduler.post(delayMs(), undefined, run)
    return new Timer(post, task, repeats)
  }
  const timeout =
    (repeats: boolean) =>
    (task: Task, ms = 0, ...args: unknown[]) => {
      const delayMs = () => (ms >= 1 ? Math.trunc(ms) : 1) + random() * LATE_MS
      return start(() => task(...args), delayMs, repeats)
    }
  const immediate = (task: Task, ...args: unknown[]) => start(task.bind(undefined, ...args), () => 0)
  const clear = (timer: Timer | undefined): void => timer?.close()
  const restores = [
    replace(globalThis, { setTimeout: timeout(false), setInterval: timeout(true), setImmediate: immediate }),
    replace(globalThis, { clearTimeout: clear, clearInterval: clear, clearImmediate: clear }),
    replace(timers, { setTimeout: sleep, setImmediate: () => new Promise((resolve) => immediate(resolve)) }),
    replace(AbortSignal, { timeout: timeoutSignal }),
    replace(Date, { now: () => EPOCH_MS + Math.floor(scheduler.now()) }),
    replace(performance, { now: scheduler.now }),
    replace(Math, { random }),
  ]
  syncBuiltinESMExports()
  return () => {
    for (const restore of restores) restore()
    syncBuiltinESMExports()
    isInstalled = false
  }
}

function replace(target: object, values: Record<string, unknown>): () => void {
  const before = Object.fromEntries(
    Object.keys(values).map((key): [string, unknown] => [key, Reflect.get(target, key)]),
  )
  Object.assign(target, values)
  return () => void Object.assign(target, before)
}

function sleep(ms: number, value?: unknown, { signal }: { signal?: AbortSignal } = {}): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const abort = (): void => {
      clearTimeout(timer)
      reject(Object.assign(new Error('The operation was aborted'), { name: 'AbortError', code: 'ABORT_ERR' }))
    }
    const timer = setTimeout(() => {
      signal?.removeEventListener('abort', abort)
      resolve(value)
    }, ms)
    if (signal?.aborted) abort()
    else signal?.addEventListener('abort', abort, { once: true })
  })
}

function timeoutSignal(ms: number): AbortSignal {
  const controller = new AbortController()
  setTimeout(() => controller.abort(new DOMException('The operation was aborted due to timeout', 'TimeoutError')), ms)
  return controller.signal
}
