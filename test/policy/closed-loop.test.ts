/**
 * The `above-average` policy with default settings in a closed loop. It must balance a cluster without herding, using
 * load reports that are 200 to 500 ms old, and must leave a balanced cluster alone.
 *
 * The metric is the time average of max ÷ mean active flows per capacity. It cannot reach 1. The entry node stays at
 * its limit, (1 + tolerance) + z ÷ √(A·C) times the mean, which is 1.11 at 250 flows per node. Flows that end while a
 * report is in transit add a disturbance that grows as flows get shorter.
 */
import { describe, expect, it } from 'vitest'
import { policies } from '../../policy/policies.ts'
import type { PolicyName } from '../../policy/types.ts'
import { runLoop, type LoopResult, type LoopSpec } from './cluster-loop.ts'
import { settingsWith } from './views.ts'

const IMBALANCE_MAX = 1.2

function run(title: string, name: PolicyName, spec: Partial<LoopSpec> & Pick<LoopSpec, 'capacities' | 'arrivals'>) {
  const result = runLoop({
    policy: policies[name],
    // The hash table plays no part in these runs, so its table is small.
    settings: settingsWith({ name, maglevSlots: 101 }),
    seed: 20_261,
    flowsPerCapacity: 1_000,
    load: 0.25,
    shortestFlowMs: 1_000,
    warmUpMs: 60_000,
    measuredMs: 120_000,
    ...spec,
  })
  print(title, result)
  return result
}

function print(title: string, { imbalance, worstImbalance, redirected, flows }: LoopResult): void {
  const hosts = flows.map((count) => count.toFixed(0)).join(' ')
  console.log(
    `${title}: largest/mean ${imbalance.toFixed(3)} (at worst ${worstImbalance.toFixed(3)}), ` +
      `redirected ${(100 * redirected).toFixed(2)} %, mean flows ${hosts}`,
  )
}

const all = (hosts: number) => Array.from({ length: hosts }, (_, host) => (host === 0 ? 1 : 0))
const even = (capacities: readonly number[]) => {
  const whole = capacities.reduce((sum, capacity) => sum + capacity, 0)
  return capacities.map((capacity) => capacity / whole)
}

describe('balances the cluster when', () => {
  it.each([
    { when: 'all flows arrive at one of 2 hosts', capacities: [1, 1], arrivals: all(2) },
    { when: 'all flows arrive at one of 4 hosts', capacities: [1, 1, 1, 1], arrivals: all(4) },
    { when: 'all flows arrive at the smallest of 4 unequal hosts', capacities: [1, 2, 1, 4], arrivals: all(4) },
  ])('$when', ({ when, ...spec }) => {
    expect(run(when, 'above-average', spec).imbalance).toBeLessThanOrEqual(IMBALANCE_MAX)
  })

  it.each([
    { when: 'all flows arrive at the largest of 4 unequal hosts', capacities: [4, 2, 1, 1], arrivals: all(4) },
    { when: 'flows arrive at two of 4 hosts', capacities: [1, 1, 1, 1], arrivals: [0.5, 0.5, 0, 0] },
    {
      when: 'all flows arrive at one of 4 hosts that are nearly full',
      capacities: [1, 1, 1, 1],
      arrivals: all(4),
      load: 0.8,
    },
  ])('$when', { tags: 'long' }, ({ when, ...spec }) => {
    expect(run(when, 'above-average', spec).imbalance).toBeLessThanOrEqual(IMBALANCE_MAX)
  })

  it('all flows arrive at one of 16 hosts', { tags: 'long' }, () => {
    const spec = { capacities: Array.from({ length: 16 }, () => 1), arrivals: all(16) }
    expect(run('all flows arrive at one of 16 hosts', 'above-average', spec).imbalance).toBeLessThanOrEqual(
      IMBALANCE_MAX,
    )
  })
})

/**
 * Reports are half a second old when they are used. In that time a quarter of flows of 1.8 s has been replaced, and all flows of
 * 0.2 s, several times: a ring that sent everything to whoever was below the average then would swap members for ever.
 */
describe('also balances when flows are short and', { tags: 'long' }, () => {
  it.each([
    { when: 'all arrive at one of 4 hosts', capacities: [1, 1, 1, 1], arrivals: all(4), shortestFlowMs: 500 },
    {
      when: 'all arrive at the smallest of 4 unequal hosts',
      capacities: [1, 2, 1, 4],
      arrivals: all(4),
      shortestFlowMs: 500,
    },
    {
      when: 'very short, and all arrive at one of 4 hosts',
      capacities: [1, 1, 1, 1],
      arrivals: all(4),
      shortestFlowMs: 50,
    },
    {
      when: 'very short, and all arrive at one of 16 hosts',
      capacities: Array.from({ length: 16 }, () => 1),
      arrivals: all(16),
      shortestFlowMs: 50,
      warmUpMs: 20_000,
      measuredMs: 20_000,
    },
  ])('$when', ({ when, ...spec }) => {
    expect(run(`short flows, ${when}`, 'above-average', spec).imbalance).toBeLessThanOrEqual(IMBALANCE_MAX)
  })
})

describe('leaves a balanced cluster alone:', () => {
  it.each([
    { when: 'flows arrive evenly at 4 hosts', capacities: [1, 1, 1, 1] },
    { when: 'flows arrive at 4 unequal hosts by capacity', capacities: [1, 2, 1, 4] },
  ])('$when', ({ when, capacities }) => {
    const result = run(when, 'above-average', { capacities, arrivals: even(capacities) })
    expect(result.redirected).toBeLessThanOrEqual(0.02)
    expect(result.imbalance).toBeLessThanOrEqual(IMBALANCE_MAX)
  })
})

it('control: the local policy is unbalanced when all flows arrive at one of 4 hosts', () => {
  const result = run('no redirecting', 'local', { capacities: [1, 1, 1, 1], arrivals: all(4) })
  expect(result.imbalance).toBeCloseTo(4, 6)
  expect(result.redirected).toBe(0)
})
