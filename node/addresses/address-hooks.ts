/**
 * Runs the operator's hook programs when this node starts or stops announcing a VIP. Hooks are for networks where an IP
 * address moves by an API call instead of gratuitous ARP. The address, epoch and reason are passed as arguments and in
 * the environment. A hook fails if it cannot be spawned, exits non-zero, is killed by a signal or runs longer than 2 s.
 * Hooks for the same VIP run in sequence; a limited number of hooks for different VIPs run in parallel.
 */
import { runHookProgram } from '../hook-program.ts'

export const HOOK_TIMEOUT_MS = 2_000
/**
 * Number of attempts for a release hook before the failure is reported. The hook is retried because no other node can
 * release the VIP instead. If an announce hook fails, another node can take the VIP.
 */
const RELEASE_TRIES = 3
/**
 * Maximum number of concurrent hook processes. Without a limit, a node that takes over hundreds of VIPs would spend on
 * hooks the memory and CPU that it needs for traffic.
 */
export const HOOKS_AT_ONCE_MAX = 16

export interface HookRun {
  hook: 'announce' | 'release'
  address: string
  epoch: number
  reason: string
}

export interface HookPaths {
  readonly announce?: string | undefined
  readonly release?: string | undefined
}

export class AddressHooks {
  #paths: HookPaths
  readonly #name: string
  /** Latest hook run for each VIP. The next run waits for it. */
  readonly #running = new Map<string, Promise<unknown>>()
  #free = HOOKS_AT_ONCE_MAX
  /** FIFO queue of runs that wait for a free process slot. */
  readonly #waiting: (() => void)[] = []

  /** @param name node name, passed to hooks as `DPR_NODE` */
  constructor(paths: HookPaths, name: string) {
    this.#paths = paths
    this.#name = name
  }

  /** Applies the hook paths of a reloaded configuration. Running hooks are not affected. */
  update(paths: HookPaths): void {
    this.#paths = paths
  }

  /** Whether an announce hook moves the VIPs. If so, ARP may not show which node has a VIP. */
  get movesAddresses(): boolean {
    return this.#paths.announce !== undefined
  }

  /**
   * Runs a hook. Never rejects.
   * @returns the failure reason; undefined if the hook succeeded or is not configured
   */
  async run(run: HookRun): Promise<string | undefined> {
    const path = this.#paths[run.hook]
    if (path === undefined) return undefined
    const before = this.#running.get(run.address)
    const mine = (before ?? Promise.resolve()).then(() => this.#tries(path, run))
    this.#running.set(run.address, mine)
    try {
      return await mine
    } finally {
      if (this.#running.get(run.address) === mine) this.#running.delete(run.address)
    }
  }

  async #tries(path: string, run: HookRun): Promise<string | undefined> {
    let failure: string | undefined
    for (let left = run.hook === 'release' ? RELEASE_TRIES : 1; left > 0; left--) {
      await this.#place()
      try {
        failure = await this.#once(path, run)
      } finally {
        this.#leavePlace()
      }
      if (failure === undefined) return undefined
    }
    return failure
  }

  async #place(): Promise<void> {
    if (this.#free > 0) this.#free--
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
  }

  #leavePlace(): void {
    const next = this.#waiting.shift()
    if (next === undefined) this.#free++
    else next()
  }

  #once(path: string, { hook, address, epoch, reason }: HookRun): Promise<string | undefined> {
    const env = {
      DPR_HOOK: hook,
      DPR_ADDRESS: address,
      DPR_EPOCH: String(epoch),
      DPR_REASON: reason,
      DPR_NODE: this.#name,
    }
    return runHookProgram({ path, args: [address, String(epoch), reason], env, timeoutMs: HOOK_TIMEOUT_MS })
  }
}
