/** Token buckets, and the rate limit on reports about unauthenticated peers. */
import { expect, test } from 'vitest'
import { ReportLimiter, TokenBucket } from '../../gossip/rate-limit.ts'

test('a token bucket allows a burst, then the rate', () => {
  const bucket = new TokenBucket(10, 3, 0)
  expect([1, 2, 3, 4].map(() => bucket.take(0))).toEqual([true, true, true, false])
  expect([bucket.readyAtMs(0), bucket.take(99), bucket.take(100)]).toEqual([100, false, true])
  expect([bucket.take(10_000, 4), bucket.take(10_000, 3)]).toEqual([false, true])
})

test('a token is available at the predicted time despite rounding errors', () => {
  // The bucket must keep its word: a timer that was set for that moment would else be set for it again and again.
  const late: string[] = []
  for (let i = 1; i <= 20_000; i++) {
    const nowMs = i * 8_101.230451542884
    const bucket = new TokenBucket(1 + (i % 17), 1, nowMs)
    bucket.take(nowMs)
    const readyMs = bucket.readyAtMs(nowMs + (i % 5) * 7.3)
    if (!bucket.take(readyMs)) late.push(`${i} at ${readyMs}`)
  }
  expect(late).toEqual([])
})

test('unauthenticated peers are reported once per address and minute', () => {
  const unknownPeers = new ReportLimiter(60_000)
  expect(unknownPeers.shouldReport('10.0.0.9', 0)).toBe(true)
  expect(unknownPeers.shouldReport('10.0.0.9', 59_999)).toBe(false)
  expect(unknownPeers.shouldReport('10.0.0.8', 59_999)).toBe(true)
  expect(unknownPeers.shouldReport('10.0.0.9', 60_000)).toBe(true)
})

test('reports about many addresses are rate-limited in total', () => {
  const unknownPeers = new ReportLimiter(60_000)
  const reported = (nowMs: number) =>
    Array.from({ length: 254 }, (_, i) => unknownPeers.shouldReport(`10.0.0.${i + 1}`, nowMs)).filter(Boolean).length
  expect([reported(0), reported(1_000), reported(1_001)]).toEqual([64, 1, 0])
  expect(unknownPeers.shouldReport('10.0.1.1', 2_000)).toBe(true)
})
