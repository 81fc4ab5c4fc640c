/** Runs many plans on all cores, prints each failure at once, and ends with the totals. */
import { appendFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { planOf, type Selection, selectorOf } from './selection.ts'
import type { Result } from './sweep-worker-main.ts'
import { SIMULATION_FLAGS } from './v8-flags.ts'
import { runInWorkers } from './worker-pool.ts'

export interface SweepOptions {
  jobs: number
  bail: boolean
  /** The file that gets one JSON line per run. */
  out: string | undefined
}

/** A run is over ten times faster than real time, so one that takes this much longer than its steps is in a loop. */
const PATIENCE_MS = 180_000

/** @returns whether all runs have passed */
export async function sweep(selections: readonly Selection[], { jobs, bail, out }: SweepOptions): Promise<boolean> {
  const known = new Map<string, Selection[]>()
  const totals = { passed: 0, failed: 0, connections: 0, virtualMs: 0, cpuMs: 0 }
  const record = (selection: Selection, fields: object): void => {
    const name = selection.scenario ?? `seed ${selection.seed}`
    if (out !== undefined) appendFileSync(out, `${JSON.stringify({ name, seed: planOf(selection).seed, ...fields })}\n`)
  }
  const fail = (summary: string): void => {
    console.log(`${summary}\n`)
    totals.failed++
  }
  const count = (selection: Selection, { outcome, summary, cpuMs }: Result): void => {
    record(selection, { ...outcome, cpuMs })
    if (outcome.verdict === 'failed') fail(summary)
    else totals.passed++
    totals.connections += outcome.connections
    totals.virtualMs += outcome.virtualMs
    totals.cpuMs += cpuMs
    for (const cause of new Set(outcome.violations.flatMap((one) => one.cause ?? [])))
      known.getOrInsert(cause, []).push(selection)
  }
  if (out !== undefined) writeFileSync(out, '')
  await runInWorkers<Selection, Result>(selections, {
    workerPath: join(import.meta.dirname, 'sweep-worker-main.ts'),
    execArgv: [...process.execArgv, ...SIMULATION_FLAGS],
    workers: jobs,
    limitMsOf: (selection) => planOf(selection).steps.reduce((ms, { durationMs }) => ms + durationMs, PATIENCE_MS),
    onResult(selection, result) {
      if (result instanceof Error) {
        record(selection, { verdict: 'failed', errors: [result.message], violations: [] })
        fail(`npm run simulate -- ${selectorOf(selection)}\n${result.message}`)
      } else count(selection, result)
      return !bail || totals.failed === 0
    },
  })
  for (const [cause, some] of known)
    console.log(`known problem ${cause}: ${some.length} of the runs, such as ${selectorOf(some[0]!)}`)
  const times = `${Math.round(totals.virtualMs / 1e3)} virtual seconds in ${Math.round(totals.cpuMs / 1e3)} CPU seconds`
  console.log(`${totals.passed} runs passed, ${totals.failed} failed; ${totals.connections} connections; ${times}`)
  return totals.failed === 0
}
