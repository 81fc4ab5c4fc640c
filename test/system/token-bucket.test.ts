import { expect, test } from 'vitest'
import { TokenBucket, TokenBuckets } from '../../system/token-bucket.ts'

test('a token bucket allows a burst, then the rate', () => {
  const bucket = new TokenBucket(10, 3)
  expect([1, 2, 3, 4].map(() => bucket.take(0))).toEqual([true, true, true, false])
  expect([bucket.readyAtMs(0), bucket.take(99), bucket.take(100)]).toEqual([100, false, true])
  expect([bucket.take(10_000, 4), bucket.take(10_000, 3)]).toEqual([false, true])
})

test('a token is available at the predicted time despite rounding errors', () => {
  // The bucket must keep its word: a timer that was set for that moment would else be set for it again and again.
  const late: string[] = []
  for (let i = 1; i <= 20_000; i++) {
    const nowMs = i * 8_101.230451542884
    const bucket = new TokenBucket(1 + (i % 17), 1)
    bucket.take(nowMs)
    const readyMs = bucket.readyAtMs(nowMs + (i % 5) * 7.3)
    if (!bucket.take(readyMs)) late.push(`${i} at ${readyMs}`)
  }
  expect(late).toEqual([])
})

test('an overdrawn bucket refuses until the debt is repaid', () => {
  const bucket = new TokenBucket(100, 50)
  bucket.charge(0, 50)
  expect(bucket.has(0, 0)).toBe(true)
  bucket.charge(0, 30)
  expect([bucket.has(299, 0), bucket.has(300, 0)]).toEqual([false, true])
})

test('each key has its own bucket, and the least recently used one is evicted', () => {
  const buckets = new TokenBuckets(1, 1, 2)
  const taken = ['a', 'b', 'a', 'c', 'a', 'b'].map((key) => buckets.take(key, 0))
  expect(taken).toEqual([true, true, false, true, false, true])
})

test('a new rate applies to existing buckets', () => {
  const buckets = new TokenBuckets(100, 100)
  buckets.take('a', 0)
  buckets.setRate(10, 10)
  expect([buckets.take('a', 0, 11), buckets.take('a', 0, 10), buckets.take('a', 500, 6)]).toEqual([false, true, false])
})
