/**
 * Pure functions that build the results table: each metric with its target, measured value, sample count and command.
 */
import type { Row, ScenarioResult } from './scenario.ts'
import { total } from './accounts.ts'

/** The default of `resetAfterMs`. */
const RESET_AFTER_MS = 5_000

export interface TableRow {
  what: string
  target: string
  measured: string
  met: boolean
  /** Scenarios that the row comes from; `n`: how many figures went into it. */
  from: string[]
  n: number
}

interface RowPlan {
  row: Row
  what: string
  target: string
  judge: (results: readonly ScenarioResult[]) => { measured: string; met: boolean; n: number } | undefined
}

const ms = (value: number) => `${(value / 1_000).toFixed(2)} s`

function figures(results: readonly ScenarioResult[], name: string): number[] {
  return results.flatMap(({ measured }) => measured[name] ?? [])
}

export function median(values: readonly number[]): number {
  const sorted = values.toSorted((a, b) => a - b)
  const middle = sorted.length >> 1
  return sorted.length % 2 === 1 ? sorted[middle]! : (sorted[middle - 1]! + sorted[middle]!) / 2
}

function sum(results: readonly ScenarioResult[], of: (result: ScenarioResult) => number): number {
  return results.reduce((all, result) => all + of(result), 0)
}

const lost: RowPlan['judge'] = (results) => {
  const count = sum(results, ({ losses }) => total(losses.lost))
  const connections = sum(results, ({ losses }) => losses.connections - total(losses.lostWithHost))
  return { measured: `${count} of ${connections}`, met: count === 0, n: results.length }
}

/** Judges the median of repetitions against one bound. */
function atMost(name: string, boundMs: number): RowPlan['judge'] {
  return (results) => {
    const values = figures(results, name)
    if (values.length === 0) return undefined
    const [mid, max] = [median(values), Math.max(...values)]
    return { measured: `${ms(mid)} median, ${ms(max)} max`, met: mid <= boundMs, n: values.length }
  }
}

const PLANS: readonly RowPlan[] = [
  {
    row: 'rewriter-dies',
    what: 'established connections to live backends lost when the entry node fails',
    target: '0',
    judge: lost,
  },
  {
    row: 'planned',
    what: 'connections lost on drain, failback, daemon restart, rolling restart or join',
    target: '0',
    judge: lost,
  },
  {
    row: 'stall',
    what: 'stall of a redirected connection when its entry node is silently disconnected, median / max',
    target: '≤ 2.3 s / 3.3 s',
    judge: (results) => {
      const [medians, maxima] = [figures(results, 'stallMedianMs'), figures(results, 'stallMaxMs')]
      if (medians.length === 0) return undefined
      const [mid, max] = [median(medians), Math.max(...maxima)]
      const n = figures(results, 'rewritten').reduce((all, one) => all + one, 0)
      return { measured: `${ms(mid)} / ${ms(max)}`, met: mid <= 2_300 && max <= 3_300, n }
    },
  },
  {
    row: 'new-killed',
    what: 'time until new connections to the VIP succeed, client in another subnet: daemon killed',
    target: '≤ 0.5 s median',
    judge: atMost('newConnectionsMs', 500),
  },
  {
    row: 'new-cut',
    what: 'time until new connections to the VIP succeed: host silently disconnected (keepalived: 3.5 s)',
    target: '≤ 2.3 s median',
    judge: atMost('newConnectionsMs', 2_300),
  },
  {
    row: 'announcers',
    what: 'ARP requests answered by two VIP owners, excluding partitions and their recovery',
    target: '0',
    judge: (results) => {
      const count = sum(results, ({ overlaps }) => overlaps)
      return { measured: String(count), met: count === 0, n: results.length }
    },
  },
  {
    row: 'announcers-healed',
    what: 'duration of duplicate VIP ownership after a partition heals',
    target: '≤ 3 s',
    judge: (results) => {
      const longest = Math.max(0, ...results.map(({ overlapAfterHealMs }) => overlapAfterHealMs))
      return {
        measured: ms(longest),
        met: longest <= 3_000 && sum(results, ({ overlaps }) => overlaps) === 0,
        n: results.length,
      }
    },
  },
  {
    row: 'reset',
    what: 'time from the failure of a backend host until its clients get a RST',
    target: `≤ ${ms(RESET_AFTER_MS + 1_000)}`,
    judge: (results) => {
      const values = figures(results, 'resetLastMs')
      if (values.length === 0) return undefined
      const last = Math.max(...values)
      return { measured: `${ms(last)} max`, met: last <= RESET_AFTER_MS + 1_000, n: values.length }
    },
  },
  {
    row: 'bytes',
    what: 'lost bytes, corrupted connections, over the whole suite',
    target: '0',
    judge: (results) => {
      const [missing, corrupted, verified] = [
        sum(results, ({ losses }) => losses.missingBytes),
        sum(results, ({ losses }) => losses.corrupted),
        sum(results, ({ losses }) => losses.verifiedBytes),
      ]
      const measured = `${missing}, ${corrupted} of ${(verified / 1e6).toFixed(0)} MB verified`
      return { measured, met: missing === 0 && corrupted === 0, n: results.length }
    },
  },
]

/** Makes a row for each question of which something was measured. */
export function tableOf(results: readonly ScenarioResult[]): TableRow[] {
  return PLANS.flatMap(({ row, what, target, judge }) => {
    const those = results.filter(({ rows }) => rows.includes(row))
    if (those.length === 0) return []
    const verdict = judge(those) ?? { measured: 'no data', met: false, n: 0 }
    return [{ what, target, ...verdict, from: those.map(({ name }) => name) }]
  })
}

export function markdownOf(results: readonly ScenarioResult[], command: string): string {
  const rows = tableOf(results).map(
    ({ what, target, measured, met, from, n }) =>
      `| ${what} | ${target} | ${measured} | ${met ? 'met' : '**missed**'} | ${n} | ${from.length > 4 ? `${from.length} scenarios` : from.join(', ')} |`,
  )
  const lines = results.map((result) => `| ${cells(result).join(' | ')} |`)
  return [
    `Measured by \`${command}\`.`,
    '',
    '| metric | target | measured | result | n | scenarios |',
    '| --- | --- | --- | --- | --- | --- |',
    ...rows,
    '',
    '| scenario | connections | lost | lost with their host | stalled: median / max | duplicate VIP owners after healing | measurements | result |',
    '| --- | --- | --- | --- | --- | --- | --- | --- |',
    ...lines,
    '',
  ].join('\n')
}

function cells(result: ScenarioResult): string[] {
  const { name, losses, stalls, overlapAfterHealMs, measured, problems } = result
  const figuresText = Object.entries(measured).map(
    ([key, values]) => `${key} ${values.length > 1 ? `${median(values)} (median of ${values.length})` : values[0]}`,
  )
  return [
    name,
    String(losses.connections),
    String(total(losses.lost)),
    String(total(losses.lostWithHost)),
    stalls.stalled === 0 ? 'none' : `${stalls.stalled}: ${ms(stalls.medianMs)} / ${ms(stalls.maxMs)}`,
    ms(overlapAfterHealMs),
    figuresText.join(', ') || '–',
    problems.length === 0 ? 'passed' : problems.map((text) => text.replaceAll('|', '/')).join('; '),
  ]
}
