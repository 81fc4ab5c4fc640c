import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { reportOf } from './report.ts'

const simulate = (...args: string[]) =>
  spawnSync(process.execPath, [join(import.meta.dirname, 'simulate-main.ts'), ...args], { encoding: 'utf8' })
const traceOf = async (seed: number) => (await runPlan(randomPlan(seed))).world.timeline.digest()

it('a seed gives the same trace after other runs, and in another process', async () => {
  const [first, second] = [await traceOf(30), await traceOf(132)]
  expect(second).not.toBe(first)
  expect(await traceOf(30)).toBe(first)
  expect(simulate('--seed', '132').stdout).toContain(`; trace ${second}`)
})

it('a failure prints the command and the timeline', { tags: 'long' }, async () => {
  const run = await runPlan(randomPlan(30))
  run.world.errors.push('h1 threw an error')
  expect(reportOf(run, '--seed 30')).toMatch(
    /^npm run simulate -- --seed 30 .*h1 threw an error\n\ntimeline:\n.* step /su,
  )
})

it('refuses a reversed range of seeds', () => {
  expect(simulate('--seeds', '5-3')).toMatchObject({ status: 2, stdout: '' })
})
