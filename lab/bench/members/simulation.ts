/**
 * Simulates the membership protocol in virtual time, at cluster sizes too large for one machine. Measures false
 * positives, detection time, traffic and the age of load reports. Each is measured in both network models, because TCP
 * turns loss into delay and hides effects that datagrams expose. Runs are distributed over one process per core, which
 * does not affect virtual time. The largest runs start first to keep all cores busy.
 */
import { mkdirSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { Child } from '../child.ts'
import { type BenchResult, count, percent, type ResultTable, type Row, type RunContext } from '../tables.ts'
import { describeError } from '../../errors.ts'
import { plot } from '../../simulate/plot.ts'
import type { SimulationReport } from '../../simulate/report.ts'
import { MODELS, type SimulationSpec } from '../../simulate/spec.ts'

/** Time for one run; a thousand members for ten virtual minutes take a good part of it. */
const RUN_TIMEOUT_MS = 4 * 3_600_000
const PROCESSES_MAX = 2
/** Names of series, which are for plots; in the raw results they would take megabytes. */
const SERIES: ReadonlySet<string> = new Set(['distribution', 'series', 'redirectedSeries'])

type Model = (typeof MODELS)[number]

interface Job {
  question: Question
  model: Model
  spec: Partial<SimulationSpec>
  report?: SimulationReport
  failure?: string
}

export async function benchSimulation(context: RunContext): Promise<BenchResult> {
  const effort = context.options
  const jobs = EXPERIMENTS.flatMap((question) =>
    question
      .specs(effort)
      .filter(({ members = 0 }) => members <= effort.members)
      .flatMap((spec) => MODELS.map((model): Job => ({ question, model, spec: { ...spec, network: model } }))),
  )
  await runAll(context, jobs)
  if (context.options.plots !== undefined) writePlots(context.options.plots, jobs)
  const raw = jobs.map(({ question, report, failure }) => ({ question: question.name, report, failure }))
  return { sections: [simulationSection(jobs, effort)], raw: JSON.parse(JSON.stringify(raw, withoutSeries)) as unknown }
}

async function runAll(context: RunContext, jobs: readonly Job[]): Promise<void> {
  let next = 0
  let done = 0
  const work = async (): Promise<void> => {
    const child = new Child<ToSimulator, FromSimulator>(join(import.meta.dirname, 'simulation-main'), context.signal)
    try {
      for (let job = jobs[next++]; job !== undefined; job = jobs[next++]) {
        const startedMs = performance.now()
        await runOne(child, job)
        const took = ((performance.now() - startedMs) / 1_000).toFixed(1)
        context.say(
          `  ${++done} of ${jobs.length} (${took} s): ${job.question.name}, ${job.model}, seed ${job.spec.seed}`,
        )
      }
    } finally {
      await child.end()
    }
  }
  await Promise.all(Array.from({ length: Math.min(PROCESSES_MAX, availableParallelism()) }, work))
}

async function runOne(child: Child<ToSimulator, FromSimulator>, job: Job): Promise<void> {
  child.send({ type: 'simulate', spec: job.spec })
  try {
    const { report } = await child.receive('report', RUN_TIMEOUT_MS)
    if (report.formedAfterMs === null) job.failure = `seed ${report.spec.seed}: the cluster never formed`
    job.report = report
  } catch (error) {
    job.failure = describeError(error)
    // A child that failed once is not to be trusted with the rest.
    throw error
  }
}

export function simulationSection(jobs: readonly Job[], effort: { seeds: number; minutes: number }): ResultTable {
  const rows = EXPERIMENTS.toReversed().flatMap((question) =>
    MODELS.map((model): Row => {
      const name = `${question.name} [${model}]`
      const own = jobs.filter((job) => job.question === question && job.model === model)
      const problems = own.flatMap(({ failure }) => failure ?? [])
      if (problems.length > 0) return { name, refused: problems }
      if (own.length === 0) return { name, cells: [question.target, 'not simulated', 'open', '0', ''] }
      const reports = own.flatMap(({ report }) => report ?? [])
      const { shown, isMet, more } = question.answer(reports)
      return { name, cells: [question.target, shown, verdictOf(question, effort, isMet), `${reports.length}`, more] }
    }),
  )
  return {
    title: 'Simulated clusters, in virtual time',
    how:
      'The real membership code runs over a simulated network, with either TCP-like streams or datagrams with ' +
      'independent loss.',
    columns: ['target', 'measured', 'verdict', 'runs', 'details'],
    rows,
    remarks: [
      'verdicts need 100 seeds for stalls and 10 minutes for false positives per node-hour; this run used ' +
        `${effort.seeds} and ${effort.minutes}`,
    ],
  }
}

/** Draws the first run of each question, in each model. */
function writePlots(directory: string, jobs: readonly Job[]): void {
  mkdirSync(directory, { recursive: true })
  for (const question of EXPERIMENTS) {
    for (const model of MODELS) {
      const first = jobs.find((job) => job.question === question && job.model === model)?.report
      if (first === undefined) continue
      writeFileSync(join(directory, `${fileName(question.name)}-${model}.svg`), plot(first))
    }
  }
}

export function fileName(text: string): string {
  const words =
    text
      .toLowerCase()
      .replaceAll(/(\d),(\d)/g, '$1$2')
      .match(/[a-z0-9]+/g) ?? []
  return words.slice(0, FILE_WORDS_MAX).join('-')
}

const FILE_WORDS_MAX = 7

function withoutSeries(key: string, value: unknown): unknown {
  return SERIES.has(key) ? undefined : value
}

/** Numbers of seeds and of virtual minutes that are simulated. */
interface Effort {
  seeds: number
  minutes: number
}

/** Question that only a simulation answers: what is simulated for it, and how the answer is read from the reports. */
interface Question {
  name: string
  target: string
  /** Returns what is to be simulated, once for each seed; the network's model is added. */
  specs(effort: Effort): Partial<SimulationSpec>[]
  answer(reports: readonly SimulationReport[]): { shown: string; isMet: boolean; more: string }
  /** Effort that a verdict needs: with less the target may be missed, but not met. */
  wanted: Partial<Effort>
}

const SEEDS_WANTED = 100
const MINUTES_WANTED = 10
/** Largest number of seeds for the largest clusters: one run of them is as much work as a hundred of five members. */
const LARGE_SEEDS_MAX = 3
const MS_PER_MINUTE = 60_000
const KILOBYTE = 1_000

const FORMED_ONLY = { arrivals: 'none' } as const

function seeds(effort: Effort, max = Infinity): number[] {
  return Array.from({ length: Math.min(effort.seeds, max) }, (_, i) => i + 1)
}

function stalls(members: number, shareMax: number): Question {
  return {
    name: `${members} nodes, one stalled for 500 ms every 2 s for 2 minutes: declared dead`,
    target: shareMax === 0 ? 'none' : `≤ ${percent(shareMax)}`,
    wanted: { seeds: SEEDS_WANTED },
    specs: (effort) =>
      seeds(effort).map((seed) => ({
        ...FORMED_ONLY,
        members,
        seed,
        durationMs: 2 * MS_PER_MINUTE,
        stallMs: 500,
        stallEveryMs: 2_000,
      })),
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
    wanted: {},
    specs: (effort) =>
      seeds(effort, members >= 1_000 ? 1 : 3).map((seed) => ({ ...FORMED_ONLY, members, seed, durationMs: 20_000 })),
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
    specs: ({ minutes }) => [
      {
        ...FORMED_ONLY,
        members: 1_000,
        seed: 1,
        loss: 0.02,
        durationMs: minutes * MS_PER_MINUTE,
        stallMs: 5_000,
        // Ten members stand still at a time: one begins every half second.
        stallEveryMs: 500,
      },
    ],
    answer: (reports) => {
      const deaths = sum(reports, ({ falseAlarms }) => falseAlarms.deaths.awake)
      const hours = sum(reports, ({ falseAlarms }) => falseAlarms.memberHours)
      const stalled = sum(reports, ({ falseAlarms }) => falseAlarms.deaths.stalled)
      return {
        shown: `${(deaths / hours).toFixed(3)} (${deaths} in ${hours.toFixed(1)} h)`,
        isMet: deaths / hours <= AWAKE_DEATHS_MAX,
        more:
          `${count(stalled)} stalled nodes declared dead in ` +
          `${count(sum(reports, ({ falseAlarms }) => falseAlarms.stalls))} stalls`,
      }
    },
  },
  {
    name: '1,000 nodes, 1 % loss, 10 simultaneous failures: detected by all, 99th percentile',
    target: '≤ 4 s',
    wanted: {},
    specs: (effort) =>
      seeds(effort, LARGE_SEEDS_MAX).map((seed) => ({
        ...FORMED_ONLY,
        members: 1_000,
        seed,
        loss: 0.01,
        crash: 10,
        durationMs: 16_000,
      })),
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
    wanted: {},
    specs: (effort) =>
      seeds(effort, LARGE_SEEDS_MAX).map((seed) => ({ members: 100, seed, durationMs: 30_000, arrivals: 'uniform' })),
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

/** Verdict on a question; `open`: too little was simulated to say that its target is met. */
export function verdictOf(question: Question, effort: Effort, isMet: boolean): 'met' | 'missed' | 'open' {
  if (!isMet) return 'missed'
  const { seeds: seedsWanted = 0, minutes = 0 } = question.wanted
  return effort.seeds >= seedsWanted && effort.minutes >= minutes ? 'met' : 'open'
}

function sum<T>(list: readonly T[], of: (item: T) => number): number {
  return list.reduce((total, item) => total + of(item), 0)
}

function inSeconds(ms: number): string {
  return `${(ms / 1_000).toFixed(2)} s`
}

export interface ToSimulator {
  type: 'simulate'
  spec: Partial<SimulationSpec>
}

export type FromSimulator = { type: 'report'; report: SimulationReport } | { type: 'failed'; message: string }
