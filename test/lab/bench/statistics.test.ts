import { expect, test } from 'vitest'
import { judge, median, medianInterval, pairedRatios } from '../../../lab/bench/statistics.ts'

const oneTo = (n: number): number[] => Array.from({ length: n }, (_, i) => i + 1)

test('the median sorts a copy, as numbers', () => {
  expect([[7], [100, 9, 10, 11, 2], Object.freeze([10, 9, 1, 2])].map(median)).toEqual([7, 10, 5.5])
})

test('missing, unpaired and infinite values are rejected', () => {
  for (const values of [[], [1, NaN], pairedRatios([1], [0])]) expect(() => median(values)).toThrow(RangeError)
  expect(() => pairedRatios([1], [])).toThrow(RangeError)
})

/** Counts all the ways in which n values can lie below or above the median. This is slow but obviously right. */
function coverageByCounting(n: number, k: number): number {
  const below = oneTo(2 ** n).map((sides) => (sides - 1).toString(2).replaceAll('0', '').length)
  return below.filter((count) => count >= k && n - count >= k).length / 2 ** n
}

test.each(oneTo(12))('the interval of %i values is the narrowest with enough coverage', (n) => {
  const k = oneTo(n).findLast((rank) => coverageByCounting(n, rank) >= 0.95)
  const expected = k && { low: k, high: n + 1 - k, coverage: expect.closeTo(coverageByCounting(n, k), 12) as unknown }
  expect(medianInterval(oneTo(n).toReversed())).toEqual(expected)
})

test('an upper limit is met by the median, and missed by the whole interval', () => {
  expect([3.5, 3.4, 1, 0.9].map((atMost) => judge({ atMost }, oneTo(6)))).toEqual(['met', 'open', 'open', 'missed'])
})
