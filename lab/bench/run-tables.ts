/**
 * Runs table benchmarks in sequence and continues if one fails. Tables are printed as they finish. All measurements are
 * written to a JSON file or to a report.
 */
import { closeSync, openSync, writeFileSync } from 'node:fs'
import type { TableBench } from './benches.ts'
import { scoped, type TableOptions } from './context.ts'
import { describeMachine, warningsAfter, warningsBefore } from './machine.ts'
import { observeRun, type Report, type RunFacts } from './report.ts'
import { type BenchResult, refusals, renderTable, type ResultTable, sectionOf } from './tables.ts'
import { claimDirectory, writeReport } from './write-report.ts'
import { describeError } from '../errors.ts'
import { requireRoot } from '../up.ts'
import { errnoOf, NodeError } from '../../node/base/errors.ts'

interface TablesRun {
  readonly benches: readonly TableBench[]
  readonly options: TableOptions
  /** File for the figures alone, `NAME.json`; anything else is the directory of a report. */
  readonly out: string | undefined
  /** Command as it was typed. */
  readonly command: string
  readonly signal: AbortSignal
  /** Returns the signal that has ended the run. */
  readonly endedBy: () => NodeJS.Signals | undefined
  readonly print: (text: string) => void
  /** Hears of progress, a line at a time. */
  readonly say: (line: string) => void
}

interface Outcome {
  readonly results: Readonly<Record<string, BenchResult>>
  /** Benches that ended without a result, and why. */
  readonly failures: Readonly<Record<string, string>>
}

/**
 * @returns whether every figure could be verified
 * @throws LabError E_LAB_NOT_ROOT, NodeError E_FILE_UNWRITABLE or E_FILE_EXISTS, all before anything is measured
 */
export async function runTables(run: TablesRun): Promise<boolean> {
  const { benches, options, out, command, signal, endedBy, print, say } = run
  if (benches.some(({ isUnprivileged }) => isUnprivileged !== true)) requireRoot()
  const names = benches.map(({ name }) => name)
  const write = out === undefined ? undefined : outputTo(out, names)
  // Simulations begin with seed 1; nothing else is drawn.
  const observed = observeRun({ bench: names.join(' '), command, options: { ...options }, seed: 1, quick: false })
  const warn = (warnings: readonly string[]): void => warnings.forEach((warning) => print(`WARNING: ${warning}`))
  const { machine } = observed()
  print(describeMachine(machine))
  warn(warningsBefore(machine))
  signal.addEventListener('abort', () => say('\ncleaning up'), { once: true })
  const outcome = await measureAll(run)
  const facts = observed()
  warn(warningsAfter(facts.stealShare))
  await write?.(facts, outcome, signal.aborted, endedBy())
  if (signal.aborted) return false
  const refused = refusals(tablesOf(outcome))
  const failed = Object.keys(outcome.failures).length
  print(`\n${facts.seconds} s; ${refused} results rejected, ${failed} benchmarks failed`)
  return refused + failed === 0
}

async function measureAll({ benches, options, signal, print, say }: TablesRun): Promise<Outcome> {
  const results: Record<string, BenchResult> = {}
  const failures: Record<string, string> = {}
  for (const { name, load } of benches) {
    if (signal.aborted) break
    say(`${name}:`)
    try {
      const { bench } = await load()
      const result = await scoped({ options, signal, say }, bench)
      results[name] = result
      for (const table of result.sections) print(renderTable(table))
    } catch (error) {
      if (signal.aborted) break
      failures[name] = describeError(error)
      print(`\n${name}: no results: ${failures[name]}`)
    }
  }
  return { results, failures }
}

function tablesOf({ results }: Outcome): ResultTable[] {
  return Object.values(results).flatMap(({ sections }) => sections)
}

type Write = (facts: RunFacts, outcome: Outcome, isCut: boolean, endedBy: string | undefined) => Promise<void>

/** Opens the output, so that a run fails before the minutes of measuring, not after them. */
function outputTo(out: string, benches: readonly string[]): Write {
  if (!out.endsWith('.json')) {
    const giveBack = claimDirectory(out, benches.join(' '))
    return async (facts, outcome, isCut) => (isCut ? giveBack() : writeReport(out, reportOf(benches, outcome), facts))
  }
  try {
    closeSync(openSync(out, 'a'))
  } catch (cause) {
    throw new NodeError('E_FILE_UNWRITABLE', `cannot write ${out} (${errnoOf(cause) ?? 'error'})`, { cause })
  }
  return async ({ machine, options, seconds, stealShare }, outcome, _isCut, endedBy) => {
    const run = { version: 1, machine, options: { benches, ...options, out }, seconds, stealShare, endedBy }
    writeFileSync(out, `${JSON.stringify({ ...run, ...outcome }, null, 2)}\n`)
  }
}

function reportOf(benches: readonly string[], outcome: Outcome): Report {
  const tables = tablesOf(outcome)
  const rows = tables.reduce((sum, table) => sum + table.rows.length, 0)
  return {
    title: `DPR benchmarks: ${benches.join(', ')}`,
    summary: [
      `${rows} rows in ${tables.length} tables; ${refusals(tables)} rows have no result`,
      ...Object.entries(outcome.failures).map(([name, why]) => `${name}: no results: ${why}`),
    ],
    sections: tables.map(sectionOf),
    raw: outcome,
  }
}
