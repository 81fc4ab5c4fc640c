/**
 * Runs `hooks.notifyMaster` and `hooks.notifyBackup`, like keepalived's notify scripts. They follow the ownership of each
 * floating VIP, but never influence it. They have their own process slots, so they cannot delay an announce hook.
 */
import type { RunProgram } from '../../../host/host.ts'
import { HookQueue, runVipHook, type HookRun } from './address-hooks.ts'

export const NOTIFY_TIMEOUT_MS = 60_000
/** Maximum number of runs that wait for one VIP. If a VIP moves faster than its hooks run, the oldest are skipped. */
export const NOTIFY_BACKLOG_MAX = 8

export interface NotifyPaths {
  readonly notifyMaster?: string | undefined
  readonly notifyBackup?: string | undefined
}

export type Notification = HookRun<keyof NotifyPaths>

export class NotifyHooks {
  readonly #runProgram: RunProgram
  #paths: NotifyPaths
  readonly #name: string
  readonly #onResult: (run: Notification, failure: string | undefined) => void
  readonly #queue = new HookQueue()
  /** The latest state of each VIP, and the number of runs queued for it so far. */
  readonly #states = new Map<string, { hook: Notification['hook']; runs: number }>()

  /** @param name node name, passed to hooks as `DPR_NODE` */
  constructor(
    runProgram: RunProgram,
    paths: NotifyPaths,
    name: string,
    onResult: (run: Notification, failure: string | undefined) => void,
  ) {
    this.#paths = paths
    this.#name = name
    this.#runProgram = runProgram
    this.#onResult = onResult
  }

  /** Applies the hook paths of a reloaded configuration. They take effect for the next change. */
  update(paths: NotifyPaths): void {
    this.#paths = paths
  }

  /** Whether this daemon has had a state for the VIP yet. */
  knows(address: string): boolean {
    return this.#states.has(address)
  }

  /** Forgets the VIPs that have been removed from the cluster. */
  keepOnly(isKept: (address: string) => boolean): void {
    for (const address of this.#states.keys()) if (!isKept(address)) this.#states.delete(address)
  }

  /** Resolves once the hooks that are queued now have ended. */
  finished(): Promise<void> {
    return this.#queue.finished()
  }

  /** Queues the hook, unless the VIP is already in that state. Never rejects. */
  async notify(run: Notification): Promise<void> {
    const { address, hook } = run
    const known = this.#states.get(address)
    if (known?.hook === hook) return
    const state = known ?? { hook, runs: 0 }
    state.hook = hook
    this.#states.set(address, state)
    const path = this.#paths[hook]
    if (path === undefined) return
    const number = ++state.runs
    await this.#queue.add(address, async () => {
      if (state.runs - number >= NOTIFY_BACKLOG_MAX) return
      this.#onResult(
        run,
        await this.#queue.inSlot(() => runVipHook(this.#runProgram, path, run, this.#name, NOTIFY_TIMEOUT_MS)),
      )
    })
  }
}
