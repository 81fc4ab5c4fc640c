/** Separates the violations of a run into known problems and failures, and describes the failures. */
import type { Violation } from '../../lab/invariants/invariants.ts'
import { describeSite, describeStep } from '../../lab/world/plan.ts'
import type { Run } from '../../lab/world/run.ts'
import { formatEntry } from '../../lab/world/timeline.ts'
import { KNOWN_PROBLEMS } from './known-problems.ts'

const LISTED_MAX = 5
const LINES_MAX = 120

/** Returns the name of the known problem that explains a violation. */
export function causeOf(violation: Violation, run: Run): string | undefined {
  return KNOWN_PROBLEMS.find(({ explains }) => explains(violation, run))?.name
}

/** Returns the errors and unexplained violations of a run, one per line. */
export function failuresOf(run: Run): string[] {
  const violations = run.violations.filter((violation) => causeOf(violation, run) === undefined)
  return [
    ...run.world.errors,
    ...violations.map(({ atMs, invariant, text }) =>
      formatEntry({ atMs, source: 'FAILED', text: `${invariant}: ${text}` }),
    ),
  ]
}

/** @param selector the arguments of `npm run simulate` that select this run */
export function summaryOf(run: Run, selector: string): string {
  const failures = failuresOf(run)
  return [
    `npm run simulate -- ${selector}   # ${describeSite(run.world.spec)}`,
    ...run.steps
      .toSorted((a, b) => a.fromMs - b.fromMs)
      .map((step) => formatEntry({ atMs: step.fromMs, source: 'step', text: describeStep(step) })),
    ...failures.slice(0, LISTED_MAX),
    ...(failures.length > LISTED_MAX ? [`and ${failures.length - LISTED_MAX} more`] : []),
  ].join('\n')
}

/** Returns the summary, and the timeline from the first step until the first failure. */
export function reportOf(run: Run, selector: string): string {
  const fromMs = Math.min(...run.steps.map((step) => step.fromMs))
  const toMs = run.violations.find((violation) => causeOf(violation, run) === undefined)?.atMs ?? Infinity
  const entries = run.world.timeline.entries.filter(({ atMs }) => atMs <= toMs && (atMs >= fromMs || toMs < fromMs))
  return [summaryOf(run, selector), '', 'timeline:', ...entries.slice(-LINES_MAX).map(formatEntry)].join('\n')
}
