/** Tests the load generator's request schedule, hold times and output lines. */
import { describe, expect, test } from 'vitest'
import { LabError } from '../../../lab/errors.ts'
import { checkLoadPlan, dueBy, exponentialMs, mulberry32, type LoadPlan } from '../../../lab/load/load.ts'
import { RequestReport, add } from '../../../lab/load/report.ts'

describe('the open-loop model', () => {
  test.each([
    ['the first request is due immediately', 100, 0, 1],
    ['no later request is due early', 100, 9.9, 1],
    ['rate + 1 requests are due after one second', 100, 1_000, 101],
    ['a rate below one per second', 0.5, 1_999, 1],
    ['a late generator catches up on all due requests', 1_000, 5_000, 5_001],
  ])('%s', (_, rate, elapsedMs, due) => {
    expect(dueBy(rate, elapsedMs)).toBe(due)
  })

  test('hold times are exponential: mean, share above the mean, upper limit', () => {
    const random = mulberry32(7)
    const holds = Array.from({ length: 20_000 }, () => exponentialMs(random(), 500))
    const mean = holds.reduce((sum, hold) => sum + hold, 0) / holds.length
    expect(mean).toBeGreaterThan(485)
    expect(mean).toBeLessThan(515)
    const above = holds.filter((hold) => hold > 500).length / holds.length
    expect(Math.abs(above - Math.exp(-1))).toBeLessThan(0.02)
    expect(Math.max(...holds)).toBeLessThanOrEqual(4_000)
    expect(exponentialMs(1 - Number.EPSILON / 2, 500)).toBe(4_000)
  })
})

describe('output lines', () => {
  test('a per-second line counts that second, and the summary counts the whole run', () => {
    const report = new RequestReport(1_000)
    for (let i = 0; i < 4; i++) report.start()
    report.answered('h1', 2)
    report.answered('h2', 4)
    const failure = { startedMs: 5, failedMs: 6, kind: 'ECONNRESET', host: 'h2' }
    expect(report.failed(failure)).toEqual({ type: 'failure', ...failure })
    expect(report.second()).toMatchObject({
      type: 'second',
      second: 1,
      started: 4,
      answered: 2,
      failed: 1,
      inFlight: 1,
      byHost: { h1: 1, h2: 1 },
      errors: { ECONNRESET: 1 },
      latencyMs: { count: 2 },
    })
    report.answered('h1', 6)
    expect(report.second()).toMatchObject({ second: 2, started: 0, answered: 1, failed: 0, inFlight: 0, errors: {} })
    expect(report.summary(3_500)).toMatchObject({
      type: 'summary',
      durationMs: 2_500,
      started: 4,
      answered: 3,
      failed: 1,
      byHost: { h1: 2, h2: 1 },
      errors: { ECONNRESET: 1 },
    })
  })

  test('percentiles are accurate to 0.1 %', () => {
    const report = new RequestReport(0)
    for (let ms = 1; ms <= 1_000; ms++) {
      report.start()
      report.answered('h1', ms)
    }
    const { count, p50, p90, p99, max } = report.summary(0).latencyMs
    expect(count).toBe(1_000)
    for (const [got, expected] of [
      [p50, 500],
      [p90, 900],
      [p99, 990],
      [max, 1_000],
    ] as const) {
      expect(Math.abs(got - expected)).toBeLessThanOrEqual(expected / 1_000 + 0.001)
    }
  })

  test('an empty second reports zeros', () => {
    expect(new RequestReport(0).second().latencyMs).toEqual({ count: 0, p50: 0, p90: 0, p99: 0, max: 0 })
  })

  test('labels received from the network are limited', () => {
    const counts: Record<string, number> = {}
    for (let i = 0; i < 1_000; i++) add(counts, `host-${i}`, 1)
    expect(Object.keys(counts).length).toBeLessThanOrEqual(65)
    expect(Object.values(counts).reduce((sum, count) => sum + count, 0)).toBe(1_000)
  })
})

describe('invalid load parameters', () => {
  const good: LoadPlan = {
    model: { kind: 'open', rate: 1 },
    urls: ['http://10.1.0.101/'],
    holdMs: 0,
    durationMs: 1_000,
    count: 1,
    timeoutMs: 1_000,
    seed: 1,
  }
  test.each<[string, Partial<LoadPlan>]>([
    ['no url', { urls: [] }],
    ['a URL with another scheme', { urls: ['https://10.1.0.101/'] }],
    ['a non-numeric value', { model: { kind: 'open', rate: Number.NaN } }],
    ['too many clients', { model: { kind: 'closed', concurrency: 1e6 } }],
    ['an excessive duration', { durationMs: Infinity }],
  ])('%s', (_, change) => {
    expect(checkLoadPlan(good)).toBe(good)
    expect(() => checkLoadPlan({ ...good, ...change })).toThrow(LabError)
  })
})
