import { expect, it } from 'vitest'
import { PathHealth } from '../../../datapath/paths/path-health.ts'

function leastAfter(roundTripsMs: readonly number[]): number {
  const health = new PathHealth(0)
  roundTripsMs.forEach((rttMs, i) => health.answered(health.sent(i * 1_000, 1_000), i * 1_000 + rttMs))
  return health.leastRttMs
}

const times = (count: number, rttMs: number) => Array.from({ length: count }, () => rttMs)

it('the minimum RTT falls immediately, ignores 30 s of congestion, and adapts to a longer route', () => {
  expect(leastAfter([30, 0.25])).toBeCloseTo(0.25)
  expect(leastAfter([0.25, ...times(30, 20)])).toBeLessThan(0.7)
  expect(leastAfter([0.25, ...times(400, 80)])).toBeGreaterThan(79)
})

it('a timeout ends a series of replies', () => {
  const health = new PathHealth(0)
  for (const atMs of [1_000, 2_000]) health.answered(health.sent(atMs, 1_000), atMs)
  expect(health.answeringSinceMs).toBe(1_000)
  health.sent(3_000, 1_000)
  health.giveUp(3_500)
  health.answered(health.sent(3_500, 1_000), 3_500)
  expect(health.answeringSinceMs).toBe(3_500)
})
