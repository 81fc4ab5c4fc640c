/** Report of `dpr bench balance`: verdicts, tables and the chart. */
import { type Extent, SIMULATED_RATIO_MAX, TIMEOUT_MS, WORK_MS, WORKERS } from './plan.ts'
import type { RealRun } from './real.ts'
import type { BenchTable, Figure, Report, Section } from '../report.ts'
import { fixed, percent } from '../format.ts'
import { failedChecks, LIMIT_COLUMNS, reportTable, verdictOf } from '../tables.ts'
import { IDLE_MS, percentileText, POOL_GAP_MS, type PoissonSummary, THINK_MS } from '../../load/poisson.ts'

interface SimulatedRun {
  readonly scenario: string
  readonly size: number
  readonly p99Ms: number
  readonly leastconnP99Ms: number
  readonly redirected: number
}

export interface Simulated {
  readonly requests: readonly SimulatedRun[]
  /** Load source `flows`: shares redirected with even arrivals, and busiest host ÷ mean with all arrivals at one host. */
  readonly flows: { readonly redirected: number; readonly ringRedirected: number; readonly maxToMean: number }
}

interface BalanceResults {
  readonly extent: Extent
  readonly simulated: Simulated
  /** Empty if only the simulations ran. */
  readonly real: readonly RealRun[]
}

/** DPR misses a target, whatever the ratio, if more than this share of its requests fails. */
const FAILED_SHARE_MAX = 0.01
const FLOWS_REDIRECTED_MAX = 0.1
const FLOWS_MAX_TO_MEAN_MAX = 1.15
/** End of the chart's scale. Overloaded hosts take many times longer, and would flatten all other bars. */
const CHART_MS_MAX = 1_000

const FLOWS_METHOD = 'Five simulated hosts with over 200 connections each, balanced by connection count.'

const BALANCERS = [
  ['dpr', 'DPR'],
  ['haproxy', 'HAProxy leastconn'],
  ['dns', 'DNS round robin'],
] as const

export function balanceReport(results: BalanceResults): Report {
  const { extent, simulated, real } = results
  const flows = flowsTable(simulated)
  return {
    title: 'Response times with DPR, HAProxy and DNS round robin',
    summary: [
      ...warningsOf(real),
      ...real.map(realSummary),
      ...[...Map.groupBy(simulated.requests, ({ scenario }) => scenario)].map(simulatedSummary),
      ...flows.rows.map((row) => `Simulated, load source flows. ${row[0]}: ${row[1]} (${row[2]}): ${row[3]}`),
    ],
    sections: [
      ...(real.length === 0 ? [] : [realSection(real, extent), detailSection(real)]),
      simulatedSection(simulated),
      { title: 'Load source flows', text: [FLOWS_METHOD], table: flows },
    ],
    raw: results,
  }
}

function warningsOf(real: readonly RealRun[]): string[] {
  const fallback = real.flatMap(({ loadSources }) => loadSources).find((source) => source !== 'requests')
  return failedChecks(
    real.some(({ haproxy }) => haproxy === undefined) &&
      'HAProxy is not installed (apt-get install haproxy), so its results and the ratios are missing.',
    fallback !== undefined &&
      `A node used load source ${fallback} instead of requests, so these are not the results of the defaults.`,
  )
}

function failedShare({ failed, requests }: PoissonSummary): number {
  return requests === 0 ? 1 : failed / requests
}

function p99Text(result: PoissonSummary | undefined): string {
  if (result === undefined) return '–'
  const failed = result.failed === 0 ? '' : `, ${percent(failedShare(result))} failed`
  return percentileText(result.p99Ms, result) + failed
}

function compare({ scenario, dpr, haproxy }: RealRun): { ratio: string; target: string; verdict: string } {
  const target = `≤ ${scenario.ratioMax.toFixed(2)}`
  if (haproxy === undefined) return { ratio: '–', target, verdict: 'not measured' }
  const ratio = dpr.p99Ms / haproxy.p99Ms
  const isMet = ratio <= scenario.ratioMax && failedShare(dpr) <= FAILED_SHARE_MAX
  return { ratio: ratio.toFixed(2), target, verdict: verdictOf(isMet) }
}

function realSummary(run: RealRun): string {
  const { ratio, target, verdict } = compare(run)
  const times = balancersIn(run).map(([key, name]) => `${name} ${p99Text(run[key])}`)
  const comparison = run.haproxy === undefined ? '' : `. DPR ÷ HAProxy ${ratio} (${target}): ${verdict}`
  return `${run.scenario.name}, p99: ${times.join('; ')}${comparison}`
}

function balancersIn(run: RealRun): (typeof BALANCERS)[number][] {
  return BALANCERS.filter(([key]) => run[key] !== undefined)
}

function realSection(real: readonly RealRun[], { measuredMs }: Extent): Section {
  return {
    title: 'Four real hosts: p99 response time',
    text: [
      'DPR runs in floating-VIP mode without encryption, with the default settings. ' +
        'HAProxy runs in TCP mode with balance leastconn and equal weights, in the client’s network namespace. ' +
        'With DNS round robin, each host serves the clients that arrive at its address.',
      `All balancers get the same Poisson arrivals at the same time, for ${measuredMs / 1_000} s after a warm-up, and each has ` +
        `its own servers. A server has ${WORKERS} workers, which wait for ${WORK_MS} ms ± 33 % per request instead of ` +
        `computing. Health checks need no worker. Keep-alive clients pause for ${THINK_MS} ms on average after each response, ` +
        `and close ${IDLE_MS / 1_000} s after the last one. A pool opens its connections ${POOL_GAP_MS} ms apart ` +
        'before the first request, and uses them in turn. With HTTP/2, requests overlap on each connection. Other clients send ' +
        'one request per connection.',
      `Clients give up after ${TIMEOUT_MS / 1_000} s, and every failed request counts as that long in the percentiles. ` +
        `DPR also misses a target if more than ${FAILED_SHARE_MAX * 100} % of its requests fail.`,
    ],
    table: {
      columns: ['scenario', ...BALANCERS.map(([, name]) => name), 'DPR ÷ HAProxy', 'target', 'verdict'],
      rows: real.map((run) => {
        const { ratio, target, verdict } = compare(run)
        return [run.scenario.name, ...BALANCERS.map(([key]) => p99Text(run[key])), ratio, target, verdict]
      }),
    },
    figures: [chartOf(real)],
  }
}

function chartOf(real: readonly RealRun[]): Figure {
  const balancers = balancersIn(real[0]!)
  return {
    file: 'balance',
    caption: `p99 response time by scenario. Bars with an arrowhead are cut off at ${CHART_MS_MAX / 1_000} s.`,
    bars: {
      title: 'p99 response time (shorter is better)',
      detail: `Four hosts with ${WORKERS} workers, requests of ${WORK_MS} ms on average, DPR’s default configuration. Bars are cut off at ${CHART_MS_MAX / 1_000} s.`,
      series: balancers.map(([, name]) => name),
      max: CHART_MS_MAX,
      groups: real.map((run) => ({
        name: run.scenario.name,
        bars: balancers.map(([key]) => ({ value: run[key]!.p99Ms, label: p99Text(run[key]) })),
      })),
    },
  }
}

function detailSection(real: readonly RealRun[]): Section {
  const rows = real.flatMap((run) => balancersIn(run).map(([key, name]) => ({ ...run[key]!, run, key, name })))
  return {
    title: 'Four real hosts: details',
    text: ['The share of redirected connections includes the warm-up.'],
    table: reportTable(rows, {
      scenario: ({ run }) => run.scenario.name,
      balancer: ({ name }) => name,
      requests: ({ requests }) => String(requests),
      p50: (row) => percentileText(row.p50Ms, row),
      p99: (row) => percentileText(row.p99Ms, row),
      failed: (row) => `${row.failed} (${percent(failedShare(row))})`,
      redirected: ({ key, run }) => (key === 'dpr' ? percent(run.redirected) : '–'),
    }),
  }
}

function ratioOf({ p99Ms, leastconnP99Ms }: SimulatedRun): number {
  return p99Ms / leastconnP99Ms
}

function simulatedSummary([scenario, runs]: [string, SimulatedRun[]]): string {
  const ratios = runs.map((run) => `${ratioOf(run).toFixed(2)} at ${run.size} hosts`).join(', ')
  const verdict = verdictOf(runs.every((run) => ratioOf(run) <= SIMULATED_RATIO_MAX))
  return `Simulated. ${scenario}, p99 ÷ central leastconn: ${ratios} (≤ ${SIMULATED_RATIO_MAX}): ${verdict}`
}

function simulatedSection({ requests }: Simulated): Section {
  return {
    title: 'Simulated clusters',
    text: [
      'The simulation runs the daemon’s placement code for load source requests, with load reports as old as gossip makes ' +
        'them. The reference is a central leastconn balancer with exact counts. Hosts have the same workers and service ' +
        'times as the real ones, at 75 to 80 % utilisation, and each connection carries one request.',
    ],
    table: reportTable(requests, {
      scenario: ({ scenario }) => scenario,
      hosts: ({ size }) => String(size),
      'DPR p99': ({ p99Ms }) => `${p99Ms.toFixed(0)} ms`,
      'leastconn p99': ({ leastconnP99Ms }) => `${leastconnP99Ms.toFixed(0)} ms`,
      redirected: ({ redirected }) => percent(redirected),
      'DPR ÷ leastconn': (run) => ratioOf(run).toFixed(2),
      target: () => `≤ ${SIMULATED_RATIO_MAX}`,
      verdict: (run) => verdictOf(ratioOf(run) <= SIMULATED_RATIO_MAX),
    }),
  }
}

function flowsTable({ flows: { redirected, ringRedirected, maxToMean } }: Simulated): BenchTable {
  const even = `Redirected with even arrivals (policy ring: ${percent(ringRedirected)})`
  const skewed = 'Busiest host ÷ mean with all arrivals at one host'
  const rows = [
    { name: even, value: redirected, atMost: FLOWS_REDIRECTED_MAX, show: percent },
    { name: skewed, value: maxToMean, atMost: FLOWS_MAX_TO_MEAN_MAX, show: fixed(2) },
  ]
  const { measured, target, verdict } = LIMIT_COLUMNS
  return reportTable(rows, { figure: ({ name }) => name, measured, target, verdict })
}
