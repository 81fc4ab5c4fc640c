/**
 * Runs a benchmark that writes a report. Privileges, the output directory and the chart converter are checked first, so
 * that a long run does not fail at the end.
 */
import { type Scope, scoped } from './context.ts'
import { showProgress } from './progress.ts'
import { warningsOf, observeRun, type Report, type RunIntent } from './report.ts'
import { claimDirectory, writeReport } from './write-report.ts'
import { checkConverter } from '../charts/png.ts'
import { requireRoot } from '../up.ts'

/** Context that every such bench is given besides its own options. */
export interface BenchContext extends Scope {
  /** Seed from which everything random follows. */
  readonly seed: number
  /** Whether there are fewer points and less time for each: to see that the bench works, not to be published. */
  readonly quick: boolean
  /** Name for labs, or the beginning of their names. */
  readonly lab: string
  readonly progress: Progress
}

/** Progress of a benchmark, told in its own estimates: the time left follows from them and from the real pace. */
export interface Progress {
  /** Tells how long all the work will take, by estimate. Called once, before it begins. */
  begin(totalSeconds: number): void
  /** Tells what is being done: `stateless, 40 GET/s`. */
  readonly say: (text: string) => void
  /** Counts these seconds of the estimated work as done. */
  advance(seconds: number): void
}

export interface BenchRun extends RunIntent {
  /** Directory of the report. */
  readonly out: string
  readonly lab: string
  /** Whether the bench builds network namespaces. */
  readonly needsRoot: boolean
  readonly signal: AbortSignal
  /** Stream for progress. */
  readonly stderr: NodeJS.WritableStream & { isTTY?: boolean }
}

/** @returns the report's summary, and the reasons why its figures should not be published */
export async function runBench(run: BenchRun, measure: (context: BenchContext) => Promise<Report>) {
  const { out, lab, needsRoot, signal, stderr, ...intent } = run
  if (needsRoot) requireRoot()
  checkConverter()
  const giveBack = claimDirectory(out, run.bench)
  const observed = observeRun(intent)
  const progress = showProgress(stderr)
  const onAbort = (): void => {
    progress.end()
    stderr.write('cleaning up\n')
  }
  signal.addEventListener('abort', onAbort, { once: true })
  try {
    const report = await scoped({ seed: run.seed, quick: run.quick, signal, lab, progress }, measure)
    signal.throwIfAborted()
    const facts = observed()
    await writeReport(out, report, facts)
    return { summary: report.summary, warnings: warningsOf(facts) }
  } catch (error) {
    giveBack()
    throw error
  } finally {
    signal.removeEventListener('abort', onAbort)
    progress.end()
  }
}
