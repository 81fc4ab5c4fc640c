/** Tests the closed-loop web client model: its file set and user behavior. */
import { describe, expect, test } from 'vitest'
import {
  checkSurgePlan,
  surgeFiles,
  demandOfUser,
  meanObjects,
  meanRequestBytes,
  surgeSession,
  type SurgePlan,
  type SurgeStep,
} from '../../../lab/load/surge.ts'
import { zipfShares } from '../../../lab/simulate/random.ts'

const plan: SurgePlan = {
  urls: ['http://10.1.0.101'],
  weights: [],
  users: 3_000,
  timeScale: 1,
  workMs: 0,
  workMsPerKb: 0,
  workSpread: 'constant',
  warmUpMs: 0,
  durationMs: 1_000,
  timeoutMs: 1_000,
  seed: 1,
}

describe('files', () => {
  const files = surgeFiles()

  test('93 % come from the body of the size distribution', () => {
    expect(files.filter(({ bytes }) => bytes < 133_000).length / files.length).toBeCloseTo(0.93, 3)
  })

  test('have Zipf-distributed popularity', () => {
    expect(files.map(({ share }) => share)).toEqual(zipfShares(files.length, 1))
  })

  test.each([2_000, 10_000, 100_000, 1_000_000])('1,000 ÷ n of the requests are for n = %d bytes or more', (least) => {
    const share = files.reduce((sum, file) => (file.bytes >= least ? sum + file.share : sum), 0)
    expect((share * least) / 1_000).toBeGreaterThan(0.85)
    expect((share * least) / 1_000).toBeLessThan(1.15)
  })
})

/** Steps of the users within so many seconds if every answer comes at once. */
function stepsWithin(seconds: number, users = plan.users): SurgeStep[] {
  return Array.from({ length: users }, (_, user) => {
    const steps: SurgeStep[] = []
    let atMs = 0
    for (const step of surgeSession(plan, user, 0)) {
      atMs += step.offMs
      if (atMs > seconds * 1_000) break
      steps.push(step)
    }
    return steps
  }).flat()
}

describe('users', () => {
  const steps = stepsWithin(60)

  test('send requests at the computed rate, starting in the first minute', () => {
    expect(steps.length / (60 * plan.users * demandOfUser(plan))).toBeCloseTo(1, 1)
  })

  test('request the computed number of objects per page', () => {
    // Nobody reads for less than a second, and 98 % of the other pauses are shorter.
    const pages = steps.filter(({ offMs }) => offMs >= 1_000).length
    expect(steps.length / pages / meanObjects()).toBeCloseTo(1, 1)
  })

  test('request files with the computed mean size', () => {
    const mean = steps.reduce((sum, { get }) => sum + get.bytes, 0) / steps.length
    expect(mean / meanRequestBytes()).toBeGreaterThan(0.8)
    expect(mean / meanRequestBytes()).toBeLessThan(1.2)
  })

  test('differ from each other and are deterministic for a given seed', () => {
    const some = (change: Partial<SurgePlan>, user: number) => {
      const session = surgeSession({ ...plan, ...change }, user, 0)
      return Array.from({ length: 20 }, () => session.next().value)
    }
    expect(some({}, 5)).toEqual(some({}, 5))
    expect(some({}, 5)).not.toEqual(some({}, 6))
    expect(some({}, 5)).not.toEqual(some({ seed: 2 }, 5))
    const faster = some({ timeScale: 10 }, 5).map(({ offMs }) => offMs * 10)
    expect(faster[0]! / some({}, 5)[0]!.offMs).toBeCloseTo(1, 9)
  })
})

test.each<[string, Partial<SurgePlan>, string]>([
  ['nobody', { users: 0 }, 'users'],
  ['a time scale of zero', { timeScale: 0 }, 'time-scale'],
  ['no url', { urls: [] }, '--url'],
])('refuses %s', (_, change, word) => {
  expect(checkSurgePlan(plan)).toBe(plan)
  expect(() => checkSurgePlan({ ...plan, ...change })).toThrow(
    expect.objectContaining({ code: 'E_LAB_LOAD', message: expect.stringContaining(word) as string }),
  )
})
