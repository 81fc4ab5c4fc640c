/**
 * Runs the events of a simulated world in virtual time. All promises that an event resolves settle before the next
 * event. Code therefore belongs to the process whose event is running, provided that processes never resolve each
 * other's promises, and post events instead.
 */
import { VirtualClock } from '../../simulate/virtual-clock.ts'
import type { Process } from '../machine/kernel.ts'

export class Scheduler {
  readonly #clock = new VirtualClock()
  /** The process whose event is running; undefined for events of kernels, networks and scripts. */
  current: SimulatedProcess | undefined
  /** Whether the last event may have resolved a promise. Most events only move a frame. */
  #isUnsettled = true

  readonly now = (): number => this.#clock.now()

  /** Schedules a task that resolves no promise. @returns a function that cancels it */
  after(ms: number, task: () => void): () => void {
    return this.#clock.schedule(this.now() + ms, task)
  }

  /** Schedules any task. @returns a function that cancels it */
  post(ms: number, owner: SimulatedProcess | undefined, task: () => void): () => void {
    return this.after(ms, () => {
      this.current = owner
      this.#isUnsettled = true
      task()
    })
  }

  /** Lets a script wait. */
  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.post(ms, undefined, resolve))
  }

  /** Runs events until a script has ended. @throws Error if that takes more than `limitMs` of virtual time */
  async run<T>(script: Promise<T>, limitMs: number): Promise<T> {
    const progress = { isDone: false }
    const finish = (): void => void (progress.isDone = true)
    script.then(finish, finish)
    const endMs = this.now() + limitMs
    const isUnsettled = (): boolean => this.#isUnsettled
    // A tick that a microtask queues runs only after all other microtasks.
    await Promise.resolve()
    for (;;) {
      await new Promise((resolve) => process.nextTick(resolve))
      this.current = undefined
      this.#isUnsettled = false
      if (progress.isDone) return script
      if (!this.#clock.run(endMs - this.now(), isUnsettled))
        throw new Error(`the simulation has not ended after ${limitMs / 1_000} virtual seconds`)
    }
  }
}

export class SimulatedProcess implements Process {
  state: Process['state'] = 'running'
  /** Gets the exceptions of the process's events. */
  onUncaught: (error: unknown) => void = (error) => {
    throw error
  }
  readonly #scheduler: Scheduler
  readonly #exitListeners = new Set<() => void>()
  /** The events that became due during a stall. */
  readonly #overdue: (() => void)[] = []

  constructor(scheduler: Scheduler) {
    this.#scheduler = scheduler
  }

  post(task: () => void, ms = 0): () => void {
    let isCanceled = false
    const run = (): void => {
      if (isCanceled || this.state === 'exited') return
      if (this.state === 'stalled') return void this.#overdue.push(run)
      try {
        task()
      } catch (error) {
        this.onUncaught(error)
      }
    }
    const cancel = this.#scheduler.post(ms, this, run)
    return () => {
      isCanceled = true
      cancel()
    }
  }

  onExit(listener: () => void): void {
    this.#exitListeners.add(listener)
  }

  stall(): void {
    if (this.state === 'running') this.state = 'stalled'
  }

  resume(): void {
    if (this.state !== 'stalled') return
    this.state = 'running'
    for (const run of this.#overdue.splice(0)) this.#scheduler.post(0, this, run)
  }

  exit(): void {
    if (this.state === 'exited') return
    this.state = 'exited'
    for (const listener of this.#exitListeners) listener()
  }
}
