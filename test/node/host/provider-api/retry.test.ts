/** The pauses before a failed request to a provider is repeated. */
import { expect, it } from 'vitest'
import { AddressLocked, RateLimited } from '../../../../node/host/provider-api/errors.ts'
import { backOffMs, demandedPauseMs } from '../../../../node/host/provider-api/retry.ts'

it('doubles the back-off up to its limit', () => {
  expect([1, 2, 3, 4, 5_000].map((failures) => backOffMs(failures, 5_000))).toEqual([1_000, 2_000, 4_000, 5_000, 5_000])
})

it.each([
  ['a rate limit', new RateLimited('AWS', 1_500), 1_500],
  ['a rate limit of a day', new RateLimited('AWS', 86_400_000), 3_600_000],
  ['another error', new AddressLocked('AWS', '203.0.113.10'), 0],
])('derives the demanded pause from %s', (_name, error, pauseMs) => {
  expect(demandedPauseMs(error)).toBe(pauseMs)
})
