/** Tests the scenarios of the simulation benchmark, and their verdicts. */
import { expect, test } from 'vitest'
import { EXPERIMENTS, fileName, simulationTable } from '../../../../lab/bench/members/simulation.ts'
import { simulate } from '../../../../lab/simulate/simulate.ts'
import { simulationSpec } from '../../../../lab/simulate/spec.ts'
import { cellsOf } from '../fixtures.ts'

const FULL = { seeds: 100, minutes: 10 }
const report = await simulate({ members: 3, durationMs: 2_000, arrivals: 'none' })

test('every scenario has a valid spec and its own chart file', () => {
  for (const { spec } of EXPERIMENTS) expect(() => simulationSpec(spec(FULL))).not.toThrow()
  expect(fileName('1,000 nodes, 2 % loss, 1 % of nodes')).toBe('1000-nodes-2-loss-1-of-nodes')
  expect(new Set(EXPERIMENTS.map(({ name }) => fileName(name))).size).toBe(EXPERIMENTS.length)
})

test.each([
  ['5 nodes, one stalled', {}, 100, 'met'],
  ['5 nodes, one stalled', {}, 10, 'open'],
  ['50 nodes, one stalled', { membersDeclaredDead: 1 }, 10, 'missed'],
  ['1,000 nodes, 2 % loss', { deaths: { stalled: 5, awake: 0 } }, 1, 'met'],
  ['1,000 nodes, 2 % loss', { deaths: { stalled: 5, awake: 1 } }, 1, 'missed'],
  ['5 nodes, gossip', {}, 1, 'met'],
  // No node fails in this report, so no failure is detected.
  ['1,000 nodes, 1 % loss', {}, 1, 'missed'],
])('%s, with %j and %i seeds: %s', (start, alarms, seeds, verdict) => {
  const question = EXPERIMENTS.find(({ name }) => name.startsWith(start))!
  const changed = { ...report, falseAlarms: { ...report.falseAlarms, ...alarms } }
  const table = simulationTable([{ question, spec: { network: 'streams' }, report: changed }], { ...FULL, seeds })
  const index = table.rows.findIndex(({ name }) => name === `${question.name} [streams]`)
  expect(cellsOf(table, index)).toMatchObject({ verdict })
})

test('a skipped scenario has no verdict, and a failed scenario has no result', () => {
  const table = simulationTable([{ question: EXPERIMENTS[0]!, spec: { network: 'streams' }, failure: 'failed' }], FULL)
  expect(cellsOf(table)).toMatchObject({ measured: 'not simulated', verdict: 'open' })
  expect(table.rows.filter((row) => 'refused' in row)).toHaveLength(1)
})
