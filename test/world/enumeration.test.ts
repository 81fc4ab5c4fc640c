/** What the enumerations and their samples cover. These tests run no simulation. */
import { expect, it } from 'vitest'
import { appliesTo, STEP_KINDS } from '../../lab/world/plan.ts'
import { ROWS } from '../../lab/world/steps/allowances.ts'
import { allOverlaps, chosenOverlaps, type Overlap } from './overlaps.ts'
import { planOf } from './selection.ts'
import { sampleOfSingleFaults, SINGLE_FAULTS, type SingleFault } from './single-faults.ts'
import { SITES } from './sites.ts'

const DIMENSIONS = {
  kind: ({ step }) => step.kind,
  guarantee: ({ step }) => ROWS[step.kind],
  mode: ({ site }) => site.spec.mode,
  site: ({ site }) => site.name,
  target: ({ target }) => target,
  duration: ({ step }) => step.durationMs,
} satisfies Record<string, (one: SingleFault) => string | number>
type Dimension = keyof typeof DIMENSIONS

function pairs(runs: readonly SingleFault[], a: Dimension, b: Dimension): Set<string> {
  return new Set(runs.map((one) => `${DIMENSIONS[a](one)} ${DIMENSIONS[b](one)}`))
}

it('every kind of step runs on every site where it applies, and on at least one', () => {
  const wanted = SITES.flatMap(({ name, spec }) =>
    STEP_KINDS.filter((kind) => appliesTo(kind, spec)).map((kind) => `${kind} ${name}`),
  )
  expect(pairs(SINGLE_FAULTS, 'kind', 'site')).toEqual(new Set(wanted))
  expect(new Set(SINGLE_FAULTS.map(DIMENSIONS.kind))).toEqual(new Set(STEP_KINDS))
})

it('every name selects its own plan', () => {
  const runs = [...SINGLE_FAULTS, ...allOverlaps()]
  expect(new Set(runs.map(({ name }) => name)).size).toBe(runs.length)
  expect(planOf({ scenario: 'vip-2/power-loss/h1/35s' })).toMatchObject({
    site: { mode: 'floating-vip', nodes: 2 },
    steps: [{ kind: 'power-loss', node: 'h1', durationMs: 35_000 }],
  })
})

it.each<[Dimension, Dimension]>([
  ['kind', 'guarantee'],
  ['guarantee', 'mode'],
  ['site', 'target'],
  ['site', 'duration'],
  ['target', 'duration'],
])("CI's sample of the single faults has every pair of %s and %s", (a, b) => {
  const all = SINGLE_FAULTS.filter(({ step }) => step.durationMs < 60_000)
  expect(pairs(sampleOfSingleFaults(), a, b)).toEqual(pairs(all, a, b))
})

it('the overlaps have every pair of steps in every address mode', () => {
  const triples = (runs: Overlap[]) =>
    new Set(runs.map(({ fault, inner, site }) => `${fault.kind} ${inner.kind} ${site.spec.mode}`))
  expect(triples(chosenOverlaps())).toEqual(triples(allOverlaps()))
})
