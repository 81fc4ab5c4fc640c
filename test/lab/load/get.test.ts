/** Tests the open-loop web client model: the generated GETs and parameter validation. */
import { describe, expect, test } from 'vitest'
import { checkGetPlan, getsOf, type GetPlan } from '../../../lab/load/get.ts'
import { turnsOf } from '../../../lab/load/work.ts'

const plan: GetPlan = {
  urls: ['http://10.1.0.101', 'http://10.1.0.102'],
  weights: [],
  rate: 100,
  inFlightMax: 64,
  bytes: 2_000,
  workMs: 20,
  workMsPerKb: 0,
  workSpread: 'constant',
  warmUpMs: 0,
  durationMs: 1_000,
  timeoutMs: 1_000,
  seed: 1,
}

function some<T>(count: number, next: () => T): T[] {
  return Array.from({ length: count }, next)
}

describe('URL selection', () => {
  test.each([
    ['round robin without weights', [], '0 1 0 1 0 1 0 1'],
    ['round robin with equal weights', [5, 5], '0 1 0 1 0 1 0 1'],
    ['three to one, spread evenly', [3, 1], '0 0 1 0 0 0 1 0'],
    ['no requests for a weight of zero', [0, 1], '1 1 1 1 1 1 1 1'],
  ])('%s', (_, weights, turns) => {
    expect(some(8, turnsOf({ ...plan, weights })).join(' ')).toBe(turns)
  })
})

describe('generated requests', () => {
  const mixed: GetPlan = { ...plan, bytes: 'specweb96', workMsPerKb: 0.5, workSpread: 'exponential' }

  test('are deterministic for a given seed', () => {
    expect(some(100, getsOf(mixed))).toEqual(some(100, getsOf(mixed)))
    expect(some(100, getsOf(mixed))).not.toEqual(some(100, getsOf({ ...mixed, seed: 2 })))
  })

  test('have the SPECweb96 size classes and mean size', () => {
    const sizes = some(200_000, getsOf(mixed)).map(({ bytes }) => bytes)
    const ends = [0, 1_000, 10_000, 100_000, 1_000_000]
    const shares = ends
      .slice(1)
      .map((end, i) => sizes.filter((size) => size > ends[i]! && size <= end).length / 200_000)
    for (const [i, share] of [0.35, 0.5, 0.14, 0.01].entries()) expect(shares[i]).toBeCloseTo(share, 2)
    // The mean is 5 × (0.35 × 102.4 + 0.5 × 1,024 + 0.14 × 10,240 + 0.01 × 102,400).
    expect(sizes.reduce((sum, size) => sum + size, 0) / 200_000 / 15_027).toBeCloseTo(1, 1)
  })

  test('have a fixed cost plus a cost per kilobyte', () => {
    const [get] = some(1, getsOf({ ...plan, workMsPerKb: 0.5 }))
    expect(get).toEqual({ url: 0, bytes: 2_000, serviceMs: 21 })
    const times = some(50_000, getsOf({ ...plan, workSpread: 'exponential' })).map(({ serviceMs }) => serviceMs)
    expect(times.reduce((sum, ms) => sum + ms, 0) / times.length / plan.workMs).toBeCloseTo(1, 1)
    expect(times.filter((ms) => ms > plan.workMs).length / times.length).toBeCloseTo(Math.exp(-1), 1)
  })
})

test.each<[string, Partial<GetPlan>, string]>([
  ['no url', { urls: [] }, '--url'],
  ['too few weights', { weights: [1] }, 'weights'],
  ['only weights of zero', { weights: [0, 0] }, 'weights'],
  ['a non-numeric weight', { weights: [1, Number.NaN] }, 'weights'],
  ['no rate', { rate: 0 }, 'rate'],
  ['no connection', { inFlightMax: 0 }, 'in-flight-max'],
  ['a non-numeric size', { bytes: Number.NaN }, 'bytes'],
  ['an excessive service time', { workMs: Infinity }, 'work-ms'],
  ['an unknown service time distribution', { workSpread: 'uniform' as 'constant' }, 'work'],
  ['a negative warm-up', { warmUpMs: -1 }, 'warm-up-s'],
])('refuses %s', (_, change, word) => {
  expect(checkGetPlan(plan)).toBe(plan)
  expect(() => checkGetPlan({ ...plan, ...change })).toThrow(
    expect.objectContaining({ code: 'E_LAB_LOAD', message: expect.stringContaining(word) as string }),
  )
})
