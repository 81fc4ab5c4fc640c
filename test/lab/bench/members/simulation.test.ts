/** Tests the scenarios of the simulation benchmark, and how their results are evaluated. */
import { describe, expect, it } from 'vitest'
import { fileName, EXPERIMENTS, simulationSection, verdictOf } from '../../../../lab/bench/members/simulation.ts'
import { simulate } from '../../../../lab/simulate/simulate.ts'
import { simulationSpec } from '../../../../lab/simulate/spec.ts'

const FULL = { seeds: 100, minutes: 10 }

function question(start: string) {
  const found = EXPERIMENTS.find(({ name }) => name.startsWith(start))
  if (found === undefined) throw new Error(`there is no question about ${start}`)
  return found
}

it.each(EXPERIMENTS)('$name: has a valid spec and distinct seeds', (asked) => {
  const all = asked.specs(FULL).map((spec) => simulationSpec(spec))
  expect(new Set(all.map(({ seed }) => seed)).size).toBe(all.length)
})

describe('results', () => {
  it('are derived from reports', async () => {
    const spec = { members: 3, durationMs: 2_000, arrivals: 'none' as const }
    const report = await simulate(spec)
    const { shown, isMet } = question('5 nodes, one stalled').answer([report])
    expect([shown, isMet]).toEqual(['0 of 3 (0.00 %)', true])
    const frozen = { ...report, falseAlarms: { ...report.falseAlarms, membersDeclaredDead: 1 } }
    expect(question('5 nodes, one stalled').answer([report, frozen]).isMet).toBe(false)
    expect(question('50 nodes, one stalled').answer([frozen]).isMet).toBe(false)
    const awake = { ...report, falseAlarms: { ...report.falseAlarms, deaths: { stalled: 5, awake: 1 } } }
    expect(question('1,000 nodes, 2 % loss').answer([awake]).isMet).toBe(false)
    expect(question('1,000 nodes, 2 % loss').answer([report]).isMet).toBe(true)
    expect(question('5 nodes, gossip').answer([report]).isMet).toBe(true)
    // Nobody died, so nothing was noticed.
    expect(question('1,000 nodes, 1 % loss').answer([report]).isMet).toBe(false)
  })

  it.each([
    { name: 'enough seeds', effort: FULL, isMet: true, verdict: 'met' },
    { name: 'too few seeds', effort: { seeds: 10, minutes: 10 }, isMet: true, verdict: 'open' },
    { name: 'one failure misses the target', effort: { seeds: 1, minutes: 1 }, isMet: false, verdict: 'missed' },
  ])('$name: $verdict', ({ effort, isMet, verdict }) => {
    expect(verdictOf(question('5 nodes, one stalled'), effort, isMet)).toBe(verdict)
  })
})

it('a skipped scenario has no verdict, and a failed scenario has no result', () => {
  const { rows } = simulationSection([], FULL)
  expect(rows.length).toBe(2 * EXPERIMENTS.length)
  expect(rows.every((row) => 'cells' in row && row.cells[2] === 'open')).toBe(true)
  const failed = { question: EXPERIMENTS[0]!, model: 'streams', spec: {}, failure: 'the cluster never formed' } as const
  expect(simulationSection([failed], FULL).rows.filter((row) => 'refused' in row)).toHaveLength(1)
})

it('chart files are named after their scenario', () => {
  expect(fileName('1,000 nodes, 2 % loss, 1 % of nodes')).toBe('1000-nodes-2-loss-1-of-nodes')
  expect(new Set(EXPERIMENTS.map(({ name }) => fileName(name))).size).toBe(EXPERIMENTS.length)
})
