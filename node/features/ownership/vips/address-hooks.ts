/**
 * Runs the operator's hook programs when this node starts or stops announcing a VIP. Hooks are for networks where an IP
 * address moves by an API call instead of gratuitous ARP. The address, epoch and reason are passed as arguments and in
 * the environment. A hook fails if it cannot be spawned, exits non-zero, is killed by a signal or runs longer than 2 s.
 * Hooks for the same VIP run in sequence; a limited number of hooks for different VIPs run in parallel.
 */
import type { RunProgram } from '../../../host/host.ts'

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

export interface HookRun<Hook extends string = 'announce' | 'release'> {
  hook: Hook
  address: string
  epoch: number
  reason: string
}

export interface HookPaths {
  readonly announce?: string | undefined
  readonly release?: string | undefined
}

export class AddressHooks {
  readonly #runProgram: RunProgram
  #paths: HookPaths
  readonly #name: string
  readonly #queue = new HookQueue()

  /** @param name node name, passed to hooks as `DPR_NODE` */
  constructor(runProgram: RunProgram, paths: HookPaths, name: string) {
    this.#paths = paths
    this.#name = name
    this.#runProgram = runProgram
  }

  /** Applies the hook paths of a reloaded configuration. Running hooks are not affected. */
  update(paths: HookPaths): void {
    this.#paths = paths
  }

  /** Whether an announce hook moves the VIPs. If so, ARP may not show which node has a VIP. */
  get movesAddresses(): boolean {
    return this.#paths.announce !== undefined
  }

  /** The VIPs whose hooks have not ended. */
  get running(): string[] {
    return this.#queue.addresses
  }

  /**
   * Runs a hook. Never rejects.
   * @returns the failure reason; undefined if the hook succeeded or is not configured
   */
  async run(run: HookRun): Promise<string | undefined> {
    const path = this.#paths[run.hook]
    return path === undefined ? undefined : await this.#queue.add(run.address, () => this.#tries(path, run))
  }

  async #tries(path: string, run: HookRun): Promise<string | undefined> {
    let failure: string | undefined
    for (let left = run.hook === 'release' ? RELEASE_TRIES : 1; left > 0; left--) {
      failure = await this.#queue.inSlot(() => runVipHook(this.#runProgram, path, run, this.#name, HOOK_TIMEOUT_MS))
      if (failure === undefined) return undefined
    }
    return failure
  }
}

/** Orders the hook runs of each VIP, and limits the number of concurrent processes. */
export class HookQueue {
  /** Latest task for each VIP. The next task waits for it. */
  readonly #running = new Map<string, Promise<unknown>>()
  #free = HOOKS_AT_ONCE_MAX
  /** FIFO queue of runs that wait for a free process slot. */
  readonly #waiting: (() => void)[] = []

  /** The VIPs that have a task. */
  get addresses(): string[] {
    return [...this.#running.keys()]
  }

  /** Runs a task after the VIP's earlier tasks. A task must not reject. */
  async add<T>(address: string, task: () => Promise<T>): Promise<T> {
    const mine = (this.#running.get(address) ?? Promise.resolve()).then(task)
    this.#running.set(address, mine)
    try {
      return await mine
    } finally {
      if (this.#running.get(address) === mine) this.#running.delete(address)
    }
  }

  /** Resolves once the tasks that were added so far have ended. */
  async finished(): Promise<void> {
    await Promise.all(this.#running.values())
  }

  /** Runs a process once a slot is free. */
  async inSlot<T>(run: () => Promise<T>): Promise<T> {
    if (this.#free > 0) this.#free--
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    try {
      return await run()
    } finally {
      const next = this.#waiting.shift()
      if (next === undefined) this.#free++
      else next()
    }
  }
}

/** @returns the failure reason; undefined if the hook succeeded */
export async function runVipHook(
  runProgram: RunProgram,
  path: string,
  { hook, address, epoch, reason }: HookRun<string>,
  node: string,
  timeoutMs: number,
): Promise<string | undefined> {
  const env = { DPR_HOOK: hook, DPR_ADDRESS: address, DPR_EPOCH: String(epoch), DPR_REASON: reason, DPR_NODE: node }
  return (await runProgram({ path, args: [address, String(epoch), reason], env, timeoutMs }))?.why
}
