import { expect, it } from 'vitest'
import { runPlan } from '../../lab/world/run.ts'
import { KNOWN_PROBLEMS } from './known-problems.ts'
import { causeOf, failuresOf, reportOf } from './report.ts'
import { SCENARIOS } from './scenarios.ts'

const KNOWN = KNOWN_PROBLEMS.map(({ name }) => name)

it.each(KNOWN)('%s still violates an invariant, for its known cause', async (name) => {
  const run = await runPlan(SCENARIOS[name]!)
  if (failuresOf(run).length > 0) expect.fail(reportOf(run, `--scenario ${name}`))
  const advice = `remove the exemption if it is fixed, or find a seed: npm run simulate -- --scenario ${name} --seeds 1-50`
  expect(
    run.violations.map((violation) => causeOf(violation, run)),
    advice,
  ).toContain(name)
})

it.each(Object.keys(SCENARIOS).filter((name) => !KNOWN.includes(name)))('%s needs no exemption', async (name) => {
  const run = await runPlan(SCENARIOS[name]!)
  const problems = [...run.world.errors, ...run.violations.map(({ text }) => text)]
  expect(problems, reportOf(run, `--scenario ${name}`)).toEqual([])
})
