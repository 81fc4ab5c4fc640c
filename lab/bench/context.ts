/** What every benchmark is given: its options, an abort signal, and a scope that releases its labs and processes. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { DatapathName } from '../spec.ts'

export interface Abortable {
  /** Aborted by SIGINT, SIGTERM and SIGHUP. */
  readonly signal: AbortSignal
}

export interface Scope extends Abortable {
  /** Registers a cleanup step. The steps run in reverse order when the scope ends, also after an error or an abort. */
  readonly defer: (cleanUp: () => unknown) => void
}

/** Runs a task in a new scope, which inherits all other fields of its parent. */
export async function scoped<Parent extends Abortable, T>(
  parent: Parent,
  task: (scope: Parent & Scope) => Promise<T>,
): Promise<T> {
  const steps = new AsyncDisposableStack()
  try {
    return await task({ ...parent, defer: (cleanUp: () => unknown) => steps.defer(async () => void (await cleanUp())) })
  } finally {
    await steps.disposeAsync()
  }
}

/** Sleeps. Rejects as soon as the run is aborted. */
export async function pauseRun({ signal }: Abortable, ms: number): Promise<void> {
  await sleep(Math.max(0, ms), undefined, { signal })
}

/** The flags of `dpr bench NAME`. Each benchmark uses those that apply to it. */
export interface TableOptions {
  readonly datapath: DatapathName
  /** Whether `own` redirects through WireGuard. */
  readonly encryption: 'none' | 'all'
  /** Name of the labs, which run one at a time. */
  readonly lab: string
  /** Number of runs per contender. */
  readonly pairs: number
  /** Number of faults of each kind in `detect` and `recovery`. */
  readonly rounds: number
  /** Length of each measured run. */
  readonly seconds: number
  /** Length of `calm` and `heap`, and virtual length of the longest run of `simulation`. */
  readonly minutes: number
  /** Number of simulations of each kind. */
  readonly seeds: number
  /** Size of the largest simulated cluster. */
  readonly members: number
  /** Directory for the charts of `simulation`. */
  readonly plots: string | undefined
}

/** Context of a benchmark that prints tables. */
export interface RunContext extends Scope {
  readonly options: TableOptions
  /** Prints a progress line, which is not part of the result. */
  readonly say: (line: string) => void
}
