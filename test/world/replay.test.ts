import { spawnSync } from 'node:child_process'
import { mkdtempDisposableSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { reportOf } from './report.ts'

const simulate = (...args: string[]) =>
  spawnSync(process.execPath, [join(import.meta.dirname, 'simulate-main.ts'), ...args], { encoding: 'utf8' })
const traceOf = async (seed: number) => (await runPlan(randomPlan(seed))).world.timeline.digest()

it('a seed gives the same trace after other runs, and in another process', async () => {
  const [first, second] = [await traceOf(66), await traceOf(175)]
  expect(second).not.toBe(first)
  expect(await traceOf(66)).toBe(first)
  expect(simulate('--seed', '175').stdout).toContain(`; trace ${second}`)
})

it('a failure prints the command and the timeline', { tags: 'long' }, async () => {
  const run = await runPlan(randomPlan(66))
  run.world.errors.push('h1 threw an error')
  expect(reportOf(run, '--seed 66')).toMatch(
    /^npm run simulate -- --seed 66 .*h1 threw an error\n\ntimeline:\n.* step /su,
  )
})

it('a sweep writes one line per run', { tags: 'long' }, () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'dpr-sweep-'))
  const out = join(directory.path, 'runs.jsonl')
  expect(simulate('--single-faults', '^vip-2/power-loss/h1/6s', '--out', out).stdout).toContain('1 runs passed')
  expect(JSON.parse(readFileSync(out, 'utf8'))).toMatchObject({
    name: 'vip-2/power-loss/h1/6s',
    moves: { '10.1.0.101': 2 },
  })
})

it.each([
  ['a reversed range of seeds', ['--seeds', '5-3']],
  ['a filter that matches nothing', ['--single-faults', 'vip-99']],
])('refuses %s', (_, args) => {
  expect(simulate(...args)).toMatchObject({ status: 2, stdout: '' })
})
