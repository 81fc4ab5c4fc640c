/** The fixed seeds that CI runs. They are divided among test files, which run in parallel. */
import { expect, it } from 'vitest'
import { randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { ALL_BUGS } from '../seeded-bugs/bugs.ts'
import { failuresOf, reportOf } from './report.ts'

const COUNT = 100
const SEEDS = new Set(ALL_BUGS.flatMap(({ seed }) => seed ?? []))
for (let seed = 1; SEEDS.size < COUNT; seed++) SEEDS.add(seed)

export function seedTests(isSelected: (seed: number) => boolean): void {
  it.each([...SEEDS].filter(isSelected))('seed %i keeps the invariants', async (seed) => {
    const run = await runPlan(randomPlan(seed))
    if (failuresOf(run).length > 0) expect.fail(reportOf(run, `--seed ${seed}`))
    expect(run.world.history.connections.length).toBeGreaterThan(0)
  })
}
