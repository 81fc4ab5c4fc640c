/** The rate limit on reports about unauthenticated peers. */
import { expect, test } from 'vitest'
import { ReportLimiter } from '../../gossip/rate-limit.ts'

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
