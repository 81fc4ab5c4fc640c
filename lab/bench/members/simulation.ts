/**
 * Simulates the membership protocol in virtual time, at cluster sizes too large for one machine. Measures false
 * positives, detection time, traffic and the age of load reports. Each is measured in both network models, because TCP
 * turns loss into delay and hides effects that datagrams expose. Runs are distributed over one process per core, which
 * does not affect virtual time. The largest runs start first to keep all cores busy.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { simulateAll } from '../child.ts'
import type { RunContext, TableOptions } from '../context.ts'
import { count, fixed, percent } from '../format.ts'
import { sum } from '../statistics.ts'
import { type BenchResult, type ResultTable, tableOf, verdictOf } from '../tables.ts'
import { plot } from '../../simulate/plot.ts'
import type { SimulationReport } from '../../simulate/report.ts'
import { MODELS, type SimulationSpec } from '../../simulate/spec.ts'

const PROCESSES_MAX = 2
/** Names of series, which are for plots; in the raw results they would take megabytes. */
const SERIES: ReadonlySet<string> = new Set(['distribution', 'series', 'redirectedSeries'])

const FILE_WORDS_MAX = 7
const inSeconds = fixed(2, 's', 1e-3)

interface Job {
  question: Question
  spec: Partial<SimulationSpec>
  report?: SimulationReport
  failure?: string
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const { options } = context
  const jobs = EXPERIMENTS.flatMap((question): Job[] => {
    const spec = question.spec(options)
    const length = spec.members! > options.members ? 0 : Math.min(options.seeds, question.seedsMax ?? Infinity)
    const seeds = Array.from({ length }, (_, i) => i + 1)
    return seeds.flatMap((seed) => MODELS.map((network) => ({ question, spec: { ...spec, seed, network } })))
  })
  let done = 0
  const run: Parameters<typeof simulateAll<Job>>[2] = async (simulator, job) => {
    const { question, spec } = job
    const startedMs = performance.now()
    job.report = await simulator.call('membership', spec)
    if (job.report.formedAfterMs === null) job.failure = `seed ${spec.seed}: the cluster never formed`
    const took = inSeconds(performance.now() - startedMs)
    context.say(`  ${++done} of ${jobs.length} (${took}): ${question.name}, ${spec.network}, seed ${spec.seed}`)
  }
  await simulateAll(context, jobs, run, PROCESSES_MAX)
  if (options.plots !== undefined) writePlots(options.plots, jobs)
  const raw = jobs.map(({ question, report, failure }) => ({ question: question.name, report, failure }))
  const withoutSeries = JSON.stringify(raw, (key, value: unknown) => (SERIES.has(key) ? undefined : value))
  return { sections: [simulationTable(jobs, options)], raw: JSON.parse(withoutSeries) as unknown }
}

export function simulationTable(jobs: readonly Job[], effort: Effort): ResultTable {
  const rows = EXPERIMENTS.toReversed().flatMap((question) =>
    MODELS.map((model) => {
      const own = jobs.filter((job) => job.question === question && job.spec.network === model)
      const reports = own.flatMap(({ report }) => report ?? [])
      const { seeds = 0, minutes = 0 } = question.wanted ?? {}
      return {
        name: `${question.name} [${model}]`,
        problems: own.flatMap(({ failure }) => failure ?? []),
        target: question.target,
        runs: reports.length,
        isConclusive: reports.length > 0 && effort.seeds >= seeds && effort.minutes >= minutes,
        ...(reports.length === 0 ? { shown: 'not simulated', isMet: true, more: '' } : question.answer(reports)),
      }
    }),
  )
  return tableOf({
    title: 'Simulated clusters, in virtual time',
    how:
      'The real membership code runs over a simulated network, with either TCP-like streams or datagrams with ' +
      'independent loss.',
    rows,
    columns: {
      target: ({ target }) => target,
      measured: ({ shown }) => shown,
      verdict: ({ isMet, isConclusive }) => verdictOf(isMet, isConclusive),
      runs: ({ runs }) => String(runs),
      details: ({ more }) => more,
    },
    remarks: [
      'verdicts need 100 seeds for stalls and 10 minutes for false positives per node-hour; this run used ' +
        `${effort.seeds} and ${effort.minutes}`,
    ],
  })
}

/** Plots the first run of each experiment in each network model. */
function writePlots(directory: string, jobs: readonly Job[]): void {
  mkdirSync(directory, { recursive: true })
  for (const { question, spec, report } of jobs) {
    if (spec.seed === 1) writeFileSync(join(directory, `${fileName(question.name)}-${spec.network}.svg`), plot(report!))
  }
}

export function fileName(text: string): string {
  const words = text.toLowerCase().replaceAll(/(\d),(\d)/g, '$1$2')
  return (words.match(/[a-z0-9]+/g) ?? []).slice(0, FILE_WORDS_MAX).join('-')
}

type Effort = Pick<TableOptions, 'seeds' | 'minutes'>

/** Question that only a simulation answers: what is simulated for it, and how the answer is read from the reports. */
interface Question {
  name: string
  target: string
  /** Returns what is simulated. The seed and the network model are added. */
  spec: (effort: Effort) => Partial<SimulationSpec>
  seedsMax?: number
  answer(reports: readonly SimulationReport[]): { shown: string; isMet: boolean; more: string }
  /** Effort that a verdict needs: with less the target may be missed, but not met. */
  wanted?: Partial<Effort>
}

const SEEDS_WANTED = 100
const MINUTES_WANTED = 10
/** Largest number of seeds for the largest clusters: one run of them is as much work as a hundred of five members. */
const LARGE_SEEDS_MAX = 3
const MS_PER_MINUTE = 60_000
const KILOBYTE = 1_000

const FORMED_ONLY = { arrivals: 'none' } as const

function stalls(members: number, shareMax: number): Question {
  return {
    name: `${members} nodes, one stalled for 500 ms every 2 s for 2 minutes: declared dead`,
    target: shareMax === 0 ? 'none' : `≤ ${percent(shareMax)}`,
    wanted: { seeds: SEEDS_WANTED },
    spec: () => ({ ...FORMED_ONLY, members, durationMs: 2 * MS_PER_MINUTE, stallMs: 500, stallEveryMs: 2_000 }),
    answer: (reports) => {
      const dead = sum(reports, ({ falseAlarms }) => falseAlarms.membersDeclaredDead)
      const all = sum(reports, ({ spec }) => spec.members)
      const suspicions = sum(reports, ({ falseAlarms }) => falseAlarms.suspicions)
      return {
        shown: `${dead} of ${count(all)} (${((100 * dead) / all).toFixed(2)} %)`,
        isMet: dead / all <= shareMax,
        more: `${count(suspicions)} suspicions of responsive nodes`,
      }
    },
  }
}

function traffic(members: number, kilobytesMax: number): Question {
  return {
    name: `${count(members)} nodes, gossip traffic per direction`,
    target: `≤ ${kilobytesMax} KB/s`,
    seedsMax: members >= 1_000 ? 1 : LARGE_SEEDS_MAX,
    spec: () => ({ ...FORMED_ONLY, members, durationMs: 20_000 }),
    answer: (reports) => {
      const mean = (of: (report: SimulationReport) => number): number => sum(reports, of) / reports.length / KILOBYTE
      const sent = mean((report) => report.traffic.mean.wireSent)
      const received = mean((report) => report.traffic.mean.wireReceived)
      const most = Math.max(...reports.map((report) => report.traffic.wireMost)) / KILOBYTE
      const payload = mean((report) => report.traffic.mean.payloadSent)
      return {
        shown: `${Math.max(sent, received).toFixed(1)} KB/s`,
        isMet: Math.max(sent, received) <= kilobytesMax,
        more: `payload ${payload.toFixed(1)}, busiest node ${most.toFixed(1)} KB/s`,
      }
    },
  }
}

const AGE_MEDIAN_MS_MAX = 800
const AGE_P99_MS_MAX = 2_000
const NOTICED_P99_MS_MAX = 4_000
const AWAKE_DEATHS_MAX = 0.01

export const EXPERIMENTS: readonly Question[] = [
  {
    name: '1,000 nodes, 2 % loss, 1 % of nodes in a 5 s stall at any time: responsive nodes declared dead',
    target: `≤ ${AWAKE_DEATHS_MAX} per node-hour`,
    wanted: { minutes: MINUTES_WANTED },
    seedsMax: 1,
    spec: ({ minutes }) => ({
      ...FORMED_ONLY,
      members: 1_000,
      loss: 0.02,
      durationMs: minutes * MS_PER_MINUTE,
      stallMs: 5_000,
      // A stall begins every half second, so ten nodes are stalled at any time.
      stallEveryMs: 500,
    }),
    answer: (reports) => {
      const deaths = sum(reports, ({ falseAlarms }) => falseAlarms.deaths.awake)
      const hours = sum(reports, ({ falseAlarms }) => falseAlarms.memberHours)
      const stalled = sum(reports, ({ falseAlarms }) => falseAlarms.deaths.stalled)
      const allStalls = sum(reports, ({ falseAlarms }) => falseAlarms.stalls)
      return {
        shown: `${(deaths / hours).toFixed(3)} (${deaths} in ${hours.toFixed(1)} h)`,
        isMet: deaths / hours <= AWAKE_DEATHS_MAX,
        more: `${count(stalled)} stalled nodes declared dead in ${count(allStalls)} stalls`,
      }
    },
  },
  {
    name: '1,000 nodes, 1 % loss, 10 simultaneous failures: detected by all, 99th percentile',
    target: '≤ 4 s',
    seedsMax: LARGE_SEEDS_MAX,
    spec: () => ({ ...FORMED_ONLY, members: 1_000, loss: 0.01, crash: 10, durationMs: 16_000 }),
    answer: (reports) => {
      const hosts = reports.map(({ detection }) => detection.hosts)
      const p99Ms = Math.max(...hosts.map((kind) => kind?.noticed.p99 ?? Infinity))
      const unaware = sum(reports, ({ detection }) => detection.deaths.reduce((all, death) => all + death.unaware, 0))
      const slowest = Math.max(...hosts.map((kind) => kind?.noticed.max ?? Infinity))
      return {
        shown: inSeconds(p99Ms),
        isMet: p99Ms <= NOTICED_P99_MS_MAX && unaware === 0,
        more: `slowest ${inSeconds(slowest)}; ${unaware} never detected`,
      }
    },
  },
  traffic(1_000, 60),
  {
    name: '100 nodes, age of load reports, median / 99th percentile',
    target: '≤ 0.8 s / 2 s',
    seedsMax: LARGE_SEEDS_MAX,
    spec: () => ({ members: 100, durationMs: 30_000, arrivals: 'uniform' }),
    answer: (reports) => {
      const median = Math.max(...reports.map(({ reportAge }) => reportAge.median))
      const p99 = Math.max(...reports.map(({ reportAge }) => reportAge.p99))
      return {
        shown: `${inSeconds(median)} / ${inSeconds(p99)}`,
        isMet: median <= AGE_MEDIAN_MS_MAX && p99 <= AGE_P99_MS_MAX,
        more: `at most ${inSeconds(Math.max(...reports.map(({ reportAge }) => reportAge.max)))}`,
      }
    },
  },
  traffic(100, 15),
  stalls(50, 0.01),
  stalls(5, 0),
  traffic(5, 3),
]
