/**
 * Swarm test with hundreds of random fault sequences: members stall, crash, leave and return, and the network
 * partitions, heals and loses packets. The invariants in swarm-invariants.ts must hold after each step and at the end.
 * To replay a failure:
 *
 *     SWARM_SEED=123 npx vitest run test/sim/swarm.test.ts
 *
 * SWARM_COUNT=5000 runs more sequences, starting at SWARM_SEED.
 */
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { lanConfig } from '../../gossip/config.ts'
import { jsonReport } from '../json-report.ts'
import { noticedMs, recoveredMs } from './swarm-invariants.ts'
import type { SwarmReport } from './swarm-main.ts'
import { shortest } from './swarm-run.ts'
import { scheduleOf, told, type Step } from './swarm-schedule.ts'

const SEED = Number(process.env['SWARM_SEED'] ?? 20_261)
/** Number of histories; a seed alone asks for that one. */
const COUNT = Number(process.env['SWARM_COUNT'] ?? (process.env['SWARM_SEED'] === undefined ? 300 : 1))
/** Number of sequences in the short run. The long run has the others, and uses two processes. */
const SHORT_COUNT = Math.min(COUNT, 30)
const TIMEOUT_MS = 300_000 + COUNT * 1_000
const MAIN = join(import.meta.dirname, 'swarm-main.ts')

async function checkSequences(seed: number, count: number): Promise<void> {
  const { failures, histories } = await jsonReport<SwarmReport>([MAIN, `${seed}`, `${count}`], TIMEOUT_MS)
  const shown = failures.map((failure) => {
    const replay = `SWARM_SEED=${failure.seed} npx vitest run test/sim/swarm.test.ts`
    return `${failure.what}\n${failure.told}\nagain: ${replay}`
  })
  expect(shown.join('\n\n')).toBe('')
  expect(histories).toBe(count)
}

describe('dead members are detected, live members recover and views converge', { timeout: TIMEOUT_MS }, () => {
  test('in the first sequences', () => checkSequences(SEED, SHORT_COUNT))

  test('in all other sequences', { tags: 'long' }, async () => {
    const [first, count] = [SEED + SHORT_COUNT, COUNT - SHORT_COUNT]
    const half = Math.ceil(count / 2)
    await Promise.all([checkSequences(first, half), checkSequences(first + half, count - half)])
  })
})

test('the time limits match what the configuration guarantees', () => {
  expect(noticedMs(lanConfig(), 5)).toBeLessThan(15_000)
  expect(noticedMs(lanConfig(), 12)).toBeLessThan(18_000)
  expect(recoveredMs(lanConfig(), 12)).toBeLessThan(13_000)
})

test('a seed always generates the same fault sequence', () => {
  expect(told(scheduleOf(7))).toBe(told(scheduleOf(7)))
  expect(told(scheduleOf(7))).not.toBe(told(scheduleOf(8)))
})

test('a failing sequence shrinks to the steps that cause the failure', async () => {
  const { steps } = scheduleOf(3)
  const wrong = { act: { type: 'restart', member: 99 }, thenMs: 10 } as const
  const schedule = { ...scheduleOf(3), members: 3, steps: [...steps.slice(0, 2), wrong, ...steps.slice(2, 4)] }
  const found = await shortest({ ...schedule, steps: schedule.steps.map((step) => onlyMembers(step, 3)) })
  expect(found.steps).toEqual([wrong])
})

/** Step that acts on no member beyond these, except on the one that is meant to fail. */
function onlyMembers(step: Step, members: number): Step {
  return 'member' in step.act && step.act.member >= members && step.act.member !== 99
    ? { ...step, act: { type: 'heal' } }
    : step
}
