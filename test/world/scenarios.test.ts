import { expect, it } from 'vitest'
import { runPlan } from '../../lab/world/run.ts'
import { longIf } from '../long.ts'
import { KNOWN_PROBLEMS } from './known-problems.ts'
import { causeOf, failuresOf, reportOf } from './report.ts'
import { SCENARIOS } from './scenarios.ts'

const KNOWN = KNOWN_PROBLEMS.map(({ name }) => name)
/** CI has samples of the single faults and overlaps (sample.ts), so it runs only the subjects that those lack. */
const IN_CI = new Set([
  'reused-port-during-fault',
  'reused-port-after-rehash',
  'idle-clients-unknown-to-entry-node',
  'udp-sessions-after-tun-crash',
  'partitioned-holder-dies',
])

it.each(KNOWN)('%s still violates an invariant, for its known cause', { tags: 'long' }, async (name) => {
  const run = await runPlan(SCENARIOS[name]!)
  if (failuresOf(run).length > 0) expect.fail(reportOf(run, `--scenario ${name}`))
  const advice = `remove the exemption if it is fixed, or find a seed: npm run simulate -- --scenario ${name} --seeds 1-50`
  expect(
    run.violations.map((violation) => causeOf(violation, run)),
    advice,
  ).toContain(name)
})

for (const [name, plan] of Object.entries(SCENARIOS)) {
  if (KNOWN.includes(name)) continue
  it(`${name} needs no exemption`, longIf(!IN_CI.has(name)), async () => {
    const run = await runPlan(plan)
    const problems = [...run.world.errors, ...run.violations.map(({ text }) => text)]
    expect(problems, reportOf(run, `--scenario ${name}`)).toEqual([])
  })
}
