/** A worker process of sweep.ts. An exception ends it, because a run that throws may leave state behind. */
import { runPlan } from '../../lab/world/run.ts'
import { type Outcome, outcomeOf } from './outcome.ts'
import { summaryOf } from './report.ts'
import { planOf, type Selection, selectorOf } from './selection.ts'

export interface Result {
  outcome: Outcome
  summary: string
  /** Since the worker's previous result. */
  cpuMs: number
}

let usedMs = 0

async function respond(selection: Selection): Promise<void> {
  const run = await runPlan(planOf(selection))
  const [outcome, summary] = [outcomeOf(run), summaryOf(run, selectorOf(selection))]
  const { user, system } = process.cpuUsage()
  const cpuMs = Math.round((user + system) / 1_000) - usedMs
  usedMs += cpuMs
  process.send!({ outcome, summary, cpuMs } satisfies Result)
}

process.on('message', (selection: Selection) => void respond(selection))
