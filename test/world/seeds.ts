/** The fixed seeds that CI runs. They are divided among test files, which run in parallel. */
import { expect, it } from 'vitest'
import { randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { failuresOf, reportOf } from './report.ts'

const COUNT = 100
const SEEDS = Array.from({ length: COUNT }, (_, i) => i + 1)

export function seedTests(isSelected: (seed: number) => boolean): void {
  it.each(SEEDS.filter(isSelected))('seed %i keeps the invariants', async (seed) => {
    const run = await runPlan(randomPlan(seed))
    if (failuresOf(run).length > 0) expect.fail(reportOf(run, `--seed ${seed}`))
    expect(run.world.history.connections.length).toBeGreaterThan(0)
  })
}
