import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { QUICK, SCENARIOS } from '../../../../lab/bench/balance/plan.ts'
import type { RealRun } from '../../../../lab/bench/balance/real.ts'
import { balanceReport, type Simulated } from '../../../../lab/bench/balance/report.ts'
import { observeRun, type Report } from '../../../../lab/bench/report.ts'
import { writeReport } from '../../../../lab/bench/write-report.ts'
import { summaryOf } from '../../load/summaries.ts'
import { scratchDirectory } from '../../../scratch.ts'

const TIMED_OUT = summaryOf({ p99Ms: 5_000, failed: 240 })
const RUN: RealRun = {
  scenario: SCENARIOS[0]!,
  dpr: summaryOf({ p99Ms: 110 }),
  haproxy: summaryOf({ p99Ms: 100 }),
  dns: TIMED_OUT,
  redirected: 0.18,
  loadSources: ['requests', 'requests'],
}
const SIMULATED: Simulated = {
  requests: [
    { scenario: 'Even', size: 4, p99Ms: 140, leastconnP99Ms: 100, redirected: 0.2 },
    { scenario: 'Even', size: 1_000, p99Ms: 141, leastconnP99Ms: 100, redirected: 0.2 },
  ],
  flows: { redirected: 0.005, ringRedirected: 0.8, maxToMean: 1.2 },
}

function reportOf(...changes: Partial<RealRun>[]): Report {
  return balanceReport({ extent: QUICK, simulated: SIMULATED, real: changes.map((change) => ({ ...RUN, ...change })) })
}

function rowsOf(report: Report, section: number): readonly (readonly string[])[] {
  return report.sections[section]!.table!.rows
}

describe('real hosts', () => {
  test('each scenario has its own target', () => {
    const rows = rowsOf(reportOf(...SCENARIOS.map((scenario) => ({ scenario }))), 0)
    expect(rows.map((row) => row.slice(-2).join(' '))).toEqual([
      ...Array.from({ length: 3 }, () => '≤ 1.25 met'),
      '≤ 1.00 missed',
      '≤ 0.80 missed',
      '≤ 0.30 missed',
      ...Array.from({ length: 2 }, () => '≤ 1.25 met'),
    ])
  })

  test.each<[string, Partial<RealRun>, string, string]>([
    ['a ratio at the target', { dpr: summaryOf({ p99Ms: 125 }) }, '1.25', 'met'],
    ['a ratio above the target', { dpr: summaryOf({ p99Ms: 126 }) }, '1.26', 'missed'],
    ['HAProxy leaves requests unanswered', { haproxy: TIMED_OUT }, '0.02', 'met'],
    ['both leave requests unanswered', { dpr: TIMED_OUT, haproxy: TIMED_OUT }, '1.00', 'missed'],
  ])('%s', (_name, change, ratio, verdict) => {
    expect(rowsOf(reportOf(change), 0)[0]!.slice(-3)).toEqual([ratio, '≤ 1.25', verdict])
  })

  test('without HAProxy the report says so, and keeps the other columns and bars', () => {
    const report = reportOf({ haproxy: undefined })
    expect(report.summary[0]).toContain('HAProxy is not installed')
    expect(rowsOf(report, 0)).toEqual([
      ['Even arrivals', '110 ms', '–', '≥ 5,000 ms, 24 % failed', '–', '≤ 1.25', 'not measured'],
    ])
    expect(report.sections[0]!.figures).toMatchObject([
      { bars: { series: ['DPR', 'DNS round robin'], groups: [{ bars: [{ value: 110 }, { value: 5_000 }] }] } },
    ])
  })

  test('a fallback to another load source is reported', () => {
    expect(reportOf({ loadSources: ['requests', 'flows'] }).summary[0]).toContain('load source flows instead')
    expect(reportOf({}).summary[0]).toMatch(/^Even arrivals/u)
  })

  test('the chart is written with the report', async () => {
    const directory = scratchDirectory('balance')
    const facts = observeRun({ bench: 'balance', command: 'dpr bench balance', options: {}, seed: 1, quick: true })()
    await writeReport(directory, reportOf({}), facts)
    expect(readFileSync(join(directory, 'figures/balance.svg'), 'utf8')).toContain('>≥ 5,000 ms, 24 % failed<')
  })
})

test('simulations alone: one size above the target misses it, and HAProxy is not mentioned', () => {
  const report = reportOf()
  expect(rowsOf(report, 0).map((row) => row.at(-1))).toEqual(['met', 'missed'])
  expect(report.summary.map((line) => line.split(': ').at(-1))).toEqual(['missed', 'met', 'missed'])
  expect(report.summary.join('\n')).not.toContain('HAProxy')
})
