/** Finds the plan that `--scenario` and `--seed` select. */
import { type Plan, randomPlan } from '../../lab/world/plan.ts'
import { allOverlaps } from './overlaps.ts'
import { SCENARIOS } from './scenarios.ts'
import { SINGLE_FAULTS } from './single-faults.ts'

/** A seed alone selects a random plan. With a scenario, it changes only the timing. */
export type Selection = { scenario: string; seed?: number } | { scenario?: undefined; seed: number }

let named: ReadonlyMap<string, Plan> | undefined

/** @throws Error for an unknown scenario */
export function planOf({ scenario, seed }: Selection): Plan {
  if (scenario === undefined) return randomPlan(seed)
  named ??= new Map([
    ...Object.entries(SCENARIOS),
    ...[...SINGLE_FAULTS, ...allOverlaps()].map(({ name, plan }) => [name, plan] as const),
  ])
  const plan = named.get(scenario)
  if (plan === undefined) throw new Error(`there is no scenario ${JSON.stringify(scenario)}`)
  return { ...plan, seed: seed ?? plan.seed }
}

/** Returns the arguments of `npm run simulate` that replay a run. */
export function selectorOf({ scenario, seed }: Selection): string {
  return [
    ...(scenario === undefined ? [] : ['--scenario', scenario]),
    ...(seed === undefined ? [] : ['--seed', seed]),
  ].join(' ')
}
