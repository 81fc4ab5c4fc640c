/** The simulator runs of CI. They are divided among test files, which run in parallel. */
import { expect, it } from 'vitest'
import { randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { failuresOf, reportOf } from './report.ts'
import { planOf, type Selection, selectorOf } from './selection.ts'
import { sampleOfSingleFaults } from './single-faults.ts'

const OVERLAPS = [
  'vip-2/partition/h1/35s+restart/h1',
  'routed-2/blind-partition/h1/35s+crash/h2/6s',
  'aws-2/dead-server/h1/35s+drain/h2/15s',
  'anycast-3/gossip/h3/35s+join/h3',
]
const SEEDS = 3

/** The other runs have the large sites and the long faults. */
function isCheapOverlap(seed: number): boolean {
  const { site, steps } = randomPlan(seed)
  return site.nodes <= 3 && steps.length > 1 && steps.every(({ atMs, durationMs }) => atMs + durationMs < 10_000)
}

const SAMPLE: Selection[] = [
  ...[...sampleOfSingleFaults().map(({ name }) => name), ...OVERLAPS].map((scenario) => ({ scenario })),
  ...Array.from({ length: 1_000 }, (_, i) => i + 1)
    .values()
    .filter(isCheapOverlap)
    .take(SEEDS)
    .map((seed) => ({ seed })),
]

export function sampleTests(isSelected: (index: number) => boolean): void {
  for (const selection of SAMPLE.filter((_, index) => isSelected(index))) {
    it(`${selectorOf(selection)} keeps the invariants`, async () => {
      const run = await runPlan(planOf(selection))
      if (failuresOf(run).length > 0) expect.fail(reportOf(run, selectorOf(selection)))
      expect(run.world.history.connections.length).toBeGreaterThan(0)
    })
  }
}
