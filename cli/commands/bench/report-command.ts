/** Shared flags and runner for the `dpr bench` commands that write a report. */
import { constants } from 'node:os'
import { resolve } from 'node:path'
import { type Command, Flags } from '@oclif/core'
import { endSignal } from '../lab/end-signal.ts'
import { wholeNumber } from '../../quantities.ts'
import type { Report } from '../../../lab/bench/report.ts'
import type { BenchContext } from '../../../lab/bench/run-bench.ts'
import { NodeError } from '../../../node/base/errors.ts'

const SEED_MAX = 2 ** 32 - 1

/** Returns the shared flags. @param bench the subcommand's name */
export function benchFlags(bench: string) {
  return {
    out: Flags.string({
      summary: 'output directory; an earlier report of the same benchmark is replaced',
      helpValue: 'DIR',
      default: `dpr-bench-${bench}`,
    }),
    quick: Flags.boolean({ summary: 'smoke test with fewer and shorter runs' }),
    seed: Flags.string({ summary: 'random seed', helpValue: 'NUMBER', default: '1' }),
    lab: Flags.string({ summary: 'name of the lab', helpValue: 'NAME', default: `bench-${bench}` }),
  }
}

const DATAPATHS = ['tun', 'bpf'] as const

export const datapathFlag = Flags.option({ options: [...DATAPATHS, 'all'] as const })({
  summary: 'datapath to use',
  default: 'all',
})

export function datapathsOf(flag: 'tun' | 'bpf' | 'all'): readonly ('tun' | 'bpf')[] {
  return flag === 'all' ? DATAPATHS : [flag]
}

/** @throws NodeError E_USAGE */
function seedOf(text: string): number {
  const seed = wholeNumber('seed', text)
  if (seed <= SEED_MAX) return seed
  throw new NodeError('E_USAGE', `--seed is ${text}`, { remedy: `use an integer up to ${SEED_MAX}` })
}

interface BenchCommand {
  /** The subcommand's name. */
  readonly bench: string
  readonly flags: { readonly out: string; readonly quick: boolean; readonly seed: string; readonly lab: string }
  /** Benchmark-specific options, as shown in the report. */
  readonly options: Readonly<Record<string, unknown>>
  readonly needsRoot: boolean
}

/**
 * Runs a benchmark and prints its summary and report path. On a signal, cleans up and exits with 128 + the signal
 * number.
 */
export async function runBenchCommand(
  command: Command,
  { bench, flags, options, needsRoot }: BenchCommand,
  measure: (context: BenchContext) => Promise<Report>,
): Promise<void> {
  const seed = seedOf(flags.seed)
  const { runBench } = await import('../../../lab/bench/run-bench.ts')
  const { signal, endedBy } = watchSignals()
  const run = {
    bench,
    command: ['dpr', 'bench', bench, ...command.argv].join(' '),
    options,
    seed,
    quick: flags.quick,
    out: flags.out,
    lab: flags.lab,
    needsRoot,
    signal,
    stderr: process.stderr,
  }
  try {
    const { summary, warnings } = await runBench(run, measure)
    for (const line of summary) command.log(line)
    for (const warning of warnings) command.log(`WARNING: ${warning}`)
    command.log(`\nReport: ${resolve(flags.out, 'report.html')}`)
  } catch (error) {
    const name = endedBy()
    if (name === undefined) throw error
    command.logToStderr(`interrupted by ${name}; no report was written`)
    command.exit(128 + constants.signals[name])
  }
}

/**
 * Returns an AbortSignal that fires on SIGINT, SIGTERM or SIGHUP, and a function that returns the first signal
 * received.
 */
export function watchSignals(): { signal: AbortSignal; endedBy: () => NodeJS.Signals | undefined } {
  let endedBy: NodeJS.Signals | undefined
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(name, () => (endedBy ??= name))
  return { signal: endSignal(), endedBy: () => endedBy }
}
