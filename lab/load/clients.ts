/**
 * Starts and stops load generators in a lab's client namespace and parses their output. `startLoad` runs any mode.
 * `SteadyClient` and `ProbeClient` record the output for tests that measure the impact of a fault.
 */
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { LabError } from '../errors.ts'
import type { Lab } from '../lab.ts'
import type { PoissonPlan, PoissonSummary } from './poisson.ts'
import type { LoadLine } from './report.ts'
import { urlOf } from '../spec.ts'
import { raiseSession } from '../processes.ts'
import { loadCommand } from '../programs.ts'
import {
  STEADY_KINDS,
  type ProbeAttempt,
  type SteadyEnded,
  type SteadyKind,
  type SteadyLine,
  type SteadyOpened,
  type SteadySecond,
  type SteadyStall,
} from './steady.ts'
import { unlessEnded, untilTrue } from '../waiting.ts'

/** Characters of a generator's error output that are kept for the message. */
const STDERR_CHARACTERS_MAX = 2_000
/** Time for a generator's last words after it has been told to give up. */
const GIVE_UP_MS = 2_000

export interface LoadProcess {
  /** Resolves when the process has ended by itself or after `stop`; rejects with E_LAB_LOAD if it failed. */
  readonly done: Promise<void>
  /**
   * Tells the process to start nothing new, and waits for the summary; past the time it is told to give up what is under way,
   * and then killed. Resolves even then, so that a caller can always clean up.
   */
  stop(timeoutMs: number): Promise<void>
  /** Kills the process, which reports nothing more. */
  kill(): Promise<void>
}

/**
 * Starts a load generator.
 * @param args those of main.ts
 * @param onLine hears every line
 * @param mustKeepRate see `raiseSession`
 */
export function startLoad(
  lab: Lab,
  args: readonly string[],
  onLine: (line: LoadLine) => void,
  mustKeepRate = false,
): LoadProcess {
  const argv = loadCommand(args)
  const child = mustKeepRate
    ? lab.spawnService('client', argv, 'pipe')
    : lab.spawn('client', argv, ['ignore', 'pipe', 'pipe'])
  if (mustKeepRate) raiseSession(child.pid!)
  let stderr = ''
  child.stderr!.on('data', (chunk: Buffer) => {
    stderr = (stderr + chunk.toString()).slice(-STDERR_CHARACTERS_MAX)
  })
  createInterface({ input: child.stdout! }).on('line', (text) => onLine(JSON.parse(text) as LoadLine))
  let stopped = false
  const done = once(child, 'close').then(([code]) => {
    if (code === 0 || stopped) return
    const remedy = 'see lab/load/main.ts for the options'
    throw new LabError('E_LAB_LOAD', `the load generator exited (${code}): ${stderr.trim()}`, remedy)
  })
  // A failure that nobody awaits yet must not end the process.
  done.catch(() => undefined)
  return {
    done,
    kill: async () => {
      stopped = true
      child.kill('SIGKILL')
      await done.catch(() => undefined)
    },
    stop: async (timeoutMs) => {
      if (child.exitCode !== null || child.signalCode !== null) return
      stopped = true
      child.kill('SIGTERM')
      const timers = [
        setTimeout(() => child.kill('SIGTERM'), timeoutMs),
        setTimeout(() => child.kill('SIGKILL'), timeoutMs + GIVE_UP_MS),
      ]
      await done.catch(() => undefined)
      for (const timer of timers) clearTimeout(timer)
    },
  }
}

/** Runs the Poisson load generator to its end. Rejects when the signal aborts, after the generator has exited. */
export async function measurePoisson(lab: Lab, plan: PoissonPlan, signal: AbortSignal): Promise<PoissonSummary> {
  const options = {
    rate: plan.rate,
    weights: plan.weights.join(','),
    'work-ms': plan.workMs,
    'requests-per-connection': plan.requestsPerConnection,
    'warm-up-s': plan.warmUpMs / 1_000,
    'duration-s': plan.durationMs / 1_000,
    'timeout-ms': plan.timeoutMs,
    seed: plan.seed,
    ...(plan.pool && { pool: plan.pool.protocol, connections: plan.pool.connections }),
  }
  const args = [
    'poisson',
    ...plan.urls.flatMap((url) => ['--url', url]),
    ...Object.entries(options).map(([name, value]) => `--${name}=${value}`),
  ]
  let summary: PoissonSummary | undefined
  const load = startLoad(lab, args, (line) => (summary = line as unknown as PoissonSummary))
  try {
    await unlessEnded(signal, load.done)
  } finally {
    await load.stop(0)
  }
  signal.throwIfAborted()
  if (summary !== undefined) return summary
  throw new LabError('E_LAB_LOAD', 'the load generator exited without a summary', 'run the command again')
}

export interface SteadyLoad {
  /** Connections of each kind. */
  counts: Partial<Record<SteadyKind, number>>
  intervalMs?: number
  messageBytes?: number
  bulkBytes?: number
  openPerSecond?: number
  /** Whether connections that end are replaced. */
  replace?: boolean
  /** Mean life of a connection, ms; 0: until the end. */
  lifeMs?: number
  timeoutMs?: number
  /** Time in which the remaining data must arrive when a connection is closed. */
  finishMs?: number
}

/** Default timeout of a wait for recovery. It only catches hangs. */
const PATIENCE_MS = 120_000
const FOR_EVER_S = 86_400
const OPEN_TIMEOUT_MS = 20_000
/** Time to finish: unfinished connections have 25 s, and everything else some more. */
const FINISH_MS = 40_000

/** Starts a generator in one of the modes that write lines of their own. */
function startSteady(lab: Lab, args: readonly string[], onLine: (line: SteadyLine) => void): LoadProcess {
  return startLoad(lab, args, (line) => onLine(line as unknown as SteadyLine))
}

export class SteadyClient {
  readonly opened = new Map<number, SteadyOpened>()
  readonly ended = new Map<number, SteadyEnded>()
  readonly stalls: SteadyStall[] = []
  readonly seconds: SteadySecond[] = []
  readonly wanted: number
  readonly #process: LoadProcess

  constructor(lab: Lab, addresses: readonly string[], load: SteadyLoad, firstId: number) {
    this.wanted = STEADY_KINDS.reduce((sum, kind) => sum + (load.counts[kind] ?? 0), 0)
    const option = (name: string, value: number | undefined) =>
      value === undefined ? [] : [`--${name}`, String(value)]
    const args = [
      'steady',
      ...addresses.flatMap((address) => ['--url', urlOf(address)]),
      ...STEADY_KINDS.flatMap((kind) => option(kind, load.counts[kind])),
      ...option('interval-ms', load.intervalMs),
      ...option('message-bytes', load.messageBytes),
      ...option('bulk-bytes', load.bulkBytes),
      ...option('open-per-s', load.openPerSecond),
      ...option('life-ms', load.lifeMs),
      ...option('timeout-ms', load.timeoutMs ?? OPEN_TIMEOUT_MS),
      ...option('finish-ms', load.finishMs),
      ...option('duration-s', FOR_EVER_S),
      ...option('seed', firstId),
      ...(load.replace === true ? ['--replace'] : []),
    ]
    this.#process = startSteady(lab, args, (line) => {
      if (line.type === 'opened') this.opened.set(line.id, line)
      else if (line.type === 'ended') this.ended.set(line.id, line)
      else if (line.type === 'stall') this.stalls.push(line)
      else if (line.type === 'steady') this.seconds.push(line)
    })
  }

  /** Settles when the generator exits; see `LoadProcess`. */
  get done(): Promise<void> {
    return this.#process.done
  }

  open(): number {
    return this.seconds.at(-1)?.open ?? 0
  }

  /** @param share of the connections; with a limited life, some are always being replaced */
  async untilOpen(timeoutMs = 30_000, share = 1): Promise<void> {
    const isOpen = async () => this.open() >= this.wanted * share
    await untilTrue(`${this.wanted} connections are open`, isOpen, timeoutMs).catch((error: unknown) => {
      const [first] = this.ended.values()
      const ended = first === undefined ? 'none closed' : `${this.ended.size} closed: ${JSON.stringify(first)}`
      throw new Error(`${String(error)}; ${this.open()} open, ${ended}`, { cause: error })
    })
  }

  /** Waits until no connection stands still, those of these hosts aside. */
  async untilMoving(except: readonly string[] = [], timeoutMs = PATIENCE_MS): Promise<void> {
    await untilTrue(
      'all connections transfer data',
      async () => {
        const last = this.seconds.at(-1)
        const still = except.reduce((sum, host) => sum + (last?.byHost[host] ?? 0), 0)
        return last !== undefined && last.stalled <= still
      },
      timeoutMs,
    )
  }

  /** @param finishMs what is still under way then will never come */
  async end(finishMs = FINISH_MS): Promise<void> {
    await this.#process.stop(finishMs)
  }

  kill(): Promise<void> {
    return this.#process.kill()
  }
}

export class ProbeClient {
  readonly attempts: ProbeAttempt[] = []
  readonly address: string
  readonly #process: LoadProcess

  constructor(lab: Lab, address: string, everyMs = 20, timeoutMs = 200) {
    this.address = address
    const numbers = ['--interval-ms', everyMs, '--timeout-ms', timeoutMs, '--duration-s', FOR_EVER_S].map(String)
    this.#process = startSteady(lab, ['probe', '--url', urlOf(address), ...numbers], (line) => {
      if (line.type === 'attempt') this.attempts.push(line)
    })
  }

  /** Waits until so many attempts in a row, all of them started since `sinceMs`, have succeeded. */
  async untilSucceeding(sinceMs: number, inARow = 15, timeoutMs = PATIENCE_MS): Promise<void> {
    await untilTrue(
      `new connections to ${this.address} succeed`,
      async () => {
        const last = this.attempts.filter(({ startedMs }) => startedMs >= sinceMs).slice(-inARow)
        return last.length === inARow && last.every(({ ok }) => ok)
      },
      timeoutMs,
    )
  }

  /**
   * Recovery from a fault at a given moment: when the first attempt after the first failure succeeded, and when the last one
   * that failed was started, ms after the moment; 0 if none failed.
   */
  recovery(sinceMs: number): { successMs: number; lastFailureMs: number; failed: number } {
    const since = this.attempts
      .filter(({ startedMs }) => startedMs >= sinceMs)
      .toSorted((a, b) => a.startedMs - b.startedMs)
    const failures = since.filter(({ ok }) => !ok)
    const first = failures[0]
    if (first === undefined) return { successMs: 0, lastFailureMs: 0, failed: 0 }
    const success = since.filter(({ ok, startedMs }) => ok && startedMs > first.startedMs)
    const successMs = Math.min(...success.map(({ atMs }) => atMs)) - sinceMs
    return { successMs, lastFailureMs: failures.at(-1)!.startedMs - sinceMs, failed: failures.length }
  }

  /** @param finishMs time for the attempts that are still under way */
  async end(finishMs = 5_000): Promise<void> {
    await this.#process.stop(finishMs)
  }
}
