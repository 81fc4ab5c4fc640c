/** Tests the summary of the web client models. */
import { expect, test } from 'vitest'
import { WorkReport } from '../../../lab/load/work.ts'

test('counts responses and failures, and measures latency from both the send time and the scheduled time', () => {
  const report = new WorkReport()
  for (let i = 1; i <= 1_000; i++) {
    const host = i % 4 === 0 ? 'h2' : 'h1'
    report.add({ outcome: { ok: true, host }, bytes: 10, dueMs: 0, sentMs: 500, endMs: 500 + i })
  }
  const refused = { ok: false, kind: 'status-503', host: 'h1' } as const
  report.add({ outcome: refused, bytes: 10, dueMs: 0, sentMs: 500, endMs: 90_000 })
  const summary = report.summary('open', 300, 4_000, 1_000)
  expect(summary).toMatchObject({
    type: 'work-summary',
    seconds: 4,
    requestedPerS: 300,
    achievedPerS: 250,
    answered: 1_000,
    failed: 1,
    errors: { 'status-503': 1 },
    byHost: { h1: 750, h2: 250 },
    bytes: 10_000,
    processors: 0.25,
  })
  const near = (spread: object | null, expected: readonly number[]) =>
    Object.values(spread!).forEach((ms, i) => expect(ms / expected[i]!).toBeCloseTo(1, 2))
  near(summary.getMs, [500, 500, 900, 990, 999, 1_000])
  near(summary.dueMs, [1_000, 1_000, 1_400, 1_490, 1_499, 1_500])
})

test('reports zeros without responses, and no scheduled times for a closed-loop model', () => {
  const nothing = { mean: 0, p50: 0, p90: 0, p99: 0, p999: 0, max: 0 }
  expect(new WorkReport().summary('closed', 1, 0, 0)).toMatchObject({ achievedPerS: 0, getMs: nothing, dueMs: null })
})
