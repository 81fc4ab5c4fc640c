/**
 * The runner for "A against B" benchmarks. A benchmark declares labs, and cases for each lab. A case has one workload and
 * several contenders, and each contender names the packet path that the datapath counters must prove.
 *
 *   for each lab    create it, and wait until it has settled
 *     each case     discard the warm-up rounds, then measure `--pairs` rounds
 *       each round  one run per contender, in reverse order in every other round
 *         each run  read the counters, run the workload, read the counters, validate
 *
 * Figures are compared round by round, so that a disturbance that affects a whole round cancels out.
 */
import { pauseRun, type RunContext, scoped } from './context.ts'
import { benchLab, countsAtRest } from './labs.ts'
import { type BothCounts, bpfProblems, NO_COUNTS, type PacketPath } from './packet-path.ts'
import { difference, type Target } from './statistics.ts'
import { type BenchResult, type Metric, type Pair, RATIO_COLUMNS, ratioRow, tableOf, type TableSpec } from './tables.ts'
import type { Lab } from '../lab.ts'
import { NGINX_SERVER } from '../server/nginx.ts'
import type { LabSpecOptions } from '../spec.ts'

export interface Workload<Result> extends Metric<Result> {
  /** Sends traffic from the lab's client to an address. */
  run(context: RunContext, lab: Lab, address: string, seconds: number): Promise<Result>
  /** Returns the client's errors, and the counters that contradict the path. */
  problems(run: Result & BothCounts, path: PacketPath): string[]
  /** Whether the eBPF datapath may punt a part of this traffic to user space. Otherwise that invalidates a run. */
  readonly mayPunt?: boolean
}

export interface Contender {
  readonly path: PacketPath
  /** Host part of the client's URL, with a port unless the workload's default applies. */
  readonly address: (lab: Lab) => string
  /** Another lab in which this contender runs. */
  readonly lab?: Lab
  /** Wraps each run, to install something that only this contender may use. */
  readonly during?: <T>(run: () => Promise<T>) => Promise<T>
}

export interface Case {
  readonly name: string
  readonly workload: Workload<object>
  readonly contenders: Readonly<Record<string, Contender>>
  /** Target for the first contender ÷ the second. */
  readonly target?: Target | undefined
  /** Number of discarded rounds. The default is 1. */
  readonly warmUps?: number
}

export interface LabPlan<C extends Case> {
  /** Differences from `TWO_NODES`. */
  readonly spec: LabSpecOptions
  /** Pause before the first case. */
  readonly settleMs?: number
  /** Prepares the lab and returns its cases. The context's scope ends with the lab. */
  readonly cases: (lab: Lab, context: RunContext) => readonly C[] | Promise<readonly C[]>
}

/** The entry node h1 redirects every connection to the backend node h2. */
export const TWO_NODES = { segments: 1, hostsPerSegment: 2, policy: 'router', server: NGINX_SERVER } as const
export const MODES = ['mac', 'ipip'] as const

/** Connects to h2's node IP, which no datapath sees. */
export const DIRECT: Contender = { path: 'direct', address: (lab) => lab.host('h2').address }

/** Connects to h1's VIP. */
export function viaVip(path: PacketPath): Contender {
  return { path, address: (lab) => lab.host('h1').published[0]! }
}

export type Run<Result> = Result & BothCounts & { problems: string[] }
type ResultOf<C extends Case> = Awaited<ReturnType<C['workload']['run']>>
type RunsOf<Contenders, Result> = { [Name in keyof Contenders]: Run<Result>[] }
export type Measured<C extends Case> = C & { runs: RunsOf<C['contenders'], ResultOf<C>> }

export async function compare<C extends Case>(
  context: RunContext,
  labs: readonly LabPlan<C>[],
): Promise<Measured<C>[]> {
  const measured: Measured<C>[] = []
  for (const { spec, settleMs = 0, cases } of labs) {
    await scoped(context, async (context) => {
      const lab = await benchLab(context, { ...TWO_NODES, ...spec })
      const planned = await cases(lab, context)
      await pauseRun(context, settleMs)
      for (const one of planned) measured.push({ ...one, runs: await measureCase(context, lab, one) } as Measured<C>)
    })
  }
  return measured
}

function measureCase(context: RunContext, lab: Lab, { name, workload, contenders, warmUps = 1 }: Case) {
  const runners = Object.entries(contenders).map(
    ([key, contender]) => [key, (seconds: number) => measureRun(context, lab, workload, contender, seconds)] as const,
  )
  const show = (run: object): string => workload.show(workload.figure(run))
  return interleave(context, Object.fromEntries(runners), { name, warmUps, show })
}

/** Runs a workload once, and validates the run against the datapath counters. */
export function measureRun<Result>(
  context: RunContext,
  usualLab: Lab,
  workload: Workload<Result>,
  { path, address, lab = usualLab, during = (run) => run() }: Contender,
  seconds: number,
): Promise<Run<Result>> {
  const hasDaemons = lab.spec.daemons || lab.daemonRunning('h1')
  const readCounts = async () => (hasDaemons ? countsAtRest(context, lab) : { h1: NO_COUNTS, h2: NO_COUNTS })
  return during(async () => {
    const before = await readCounts()
    const result = await workload.run(context, lab, address(lab), seconds)
    const after = await readCounts()
    const run = { ...result, h1: difference(before.h1, after.h1), h2: difference(before.h2, after.h2) }
    const mustStayInKernel = context.options.datapath === 'bpf' && workload.mayPunt !== true
    return { ...run, problems: [...workload.problems(run, path), ...(mustStayInKernel ? bpfProblems(run) : [])] }
  })
}

const WARM_UP_SECONDS_MAX = 2

interface Rounds<Result> {
  /** Label and format of the progress lines. */
  readonly name: string
  readonly show: (run: Result) => string
  readonly warmUps?: number
  /** Number of measured rounds. The default is `--pairs`. */
  readonly rounds?: number
}

/** Reverses the order in every other round, so that no contender benefits from its position. Rounds count from 1. */
export function inRoundOrder<T>(contenders: readonly T[], round: number): readonly T[] {
  return round % 2 === 0 ? contenders.toReversed() : contenders
}

/** Measures interleaved rounds of functions that each perform one run of the given length. */
export async function interleave<Name extends string, Result>(
  { options, say }: Pick<RunContext, 'options' | 'say'>,
  runners: Readonly<Record<Name, (seconds: number) => Promise<Result>>>,
  { name, show, warmUps = 0, rounds = options.pairs }: Rounds<Result>,
): Promise<Record<Name, Result[]>> {
  const names = Object.keys(runners) as Name[]
  const runs = Object.fromEntries(names.map((key) => [key, [] as Result[]])) as Record<Name, Result[]>
  for (let round = 1; round <= warmUps; round++) {
    for (const key of inRoundOrder(names, round)) await runners[key](Math.min(options.seconds, WARM_UP_SECONDS_MAX))
  }
  for (let round = 1; round <= rounds; round++) {
    for (const key of inRoundOrder(names, round)) runs[key].push(await runners[key](options.seconds))
    say(`  ${name}: pair ${round} of ${rounds}: ${names.map((key) => `${key} ${show(runs[key].at(-1)!)}`).join(', ')}`)
  }
  return runs
}

/** End of a table's method description. */
export function describeRounds({ options }: RunContext): string {
  return `interleaved pairs: ${options.pairs}, after a warm-up.`
}

/** Returns the ratio of a case's first two contenders. */
export function caseRatio(measured: Measured<Case>): Pair {
  const [ours, reference] = Object.values(measured.runs)
  return ratioRow<Run<object>>(measured, measured.workload, ours!, reference!)
}

export function rawOf({ name, runs }: Measured<Case>): object {
  return { name, ...runs }
}

/** Returns a result with one table of ratios. By default, each case has one row. */
export function ratioResult(
  measured: readonly Measured<Case>[],
  table: Omit<TableSpec<Pair>, 'rows' | 'columns'> & { rows?: readonly Pair[] },
): BenchResult {
  const { rows = measured.map(caseRatio) } = table
  return { sections: [tableOf({ ...table, rows, columns: RATIO_COLUMNS })], raw: measured.map(rawOf) }
}
