/**
 * Measures packets per second through the TUN datapath alone, under overload. Packets that the datapath does not read
 * or cannot send do not count as throughput.
 *
 * The datapath then alternates with a C program (reference.c) that only reads and writes the same type of device.
 * `local` is the like-for-like comparison. `mac` reads from the device and sends through a packet socket. CPU time is
 * also compared, because it stays valid when other processes compete for a core.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  aloneFigures,
  type AloneFigures,
  aloneProblems,
  type AloneRun,
  type AloneSpec,
  runAlone,
  SATURATED_SHARE,
} from './datapath-alone.ts'
import { median, pairedRatios, type Target } from '../statistics.ts'
import {
  type BenchResult,
  count,
  interleave,
  percent,
  RATIO_COLUMNS,
  ratioCells,
  type ResultTable,
  type Row,
  type RunContext,
} from '../tables.ts'
import { describeError } from '../../errors.ts'

const MODES = ['mac', 'ipip', 'local'] as const
const FLOWS = [1, 1_000] as const
/** Runs with one worker and with two, of as many clients as there can be, so that both workers have half of them. */
const DIVIDED = [1, 2].map((workers) => ({ mode: 'mac' as const, flows: 1_000, clients: 256, workers }))

/** A run with its figures, or with what speaks against it. */
interface Measured {
  spec: AloneSpec
  run: AloneRun
  problems: string[]
  figures: AloneFigures | undefined
}

export async function benchPackets(context: RunContext): Promise<BenchResult> {
  const cells: Measured[] = []
  const windowMs = context.options.seconds * 1_000
  const undivided = MODES.flatMap((mode) => FLOWS.map((flows) => ({ mode, flows })))
  for (const what of [...undivided, ...DIVIDED]) {
    const spec: AloneSpec = { ...what, windowMs }
    const run = await runAlone(spec, context.signal)
    const problems = aloneProblems(spec, run)
    const figures = problems.length === 0 ? aloneFigures(spec, run) : undefined
    cells.push({ spec, run, problems, figures })
    context.say(`  ${nameOf(spec)}: ${figures === undefined ? 'no result' : count(figures.forwardedPerSecond)}/s`)
  }
  const pairs = await benchPairs(context)
  return { sections: [sectionOf(cells), pairs.section], raw: { cells, pairs: pairs.raw } }
}

function nameOf({ mode, flows, clients, workers = 1 }: AloneSpec): string {
  const from = clients === undefined ? '' : ` from ${clients} clients, ${workers} worker${workers === 1 ? '' : 's'}`
  return `${mode}, ${count(flows)} flow${flows === 1 ? '' : 's'}${from}`
}

function sectionOf(cells: readonly Measured[]): ResultTable {
  return {
    title: 'Packets per second through the TUN datapath alone',
    how:
      'A packet socket overloads the datapath with ACKs of established flows in minimum-size Ethernet frames.\n' +
      'The sender runs on the other core, which it shares with the second worker, if any. CPU time covers all workers.',
    columns: [
      'forwarded/s',
      'offered/s',
      'dropped at the device',
      'CPU per packet',
      'worker running',
      'waiting for CPU',
    ],
    rows: cells.map(rowOf),
    remarks: cells.flatMap(remarksOf),
  }
}

function rowOf({ spec, figures, problems }: Measured): Row {
  if (figures === undefined) return { name: nameOf(spec), refused: problems }
  return {
    name: nameOf(spec),
    cells: [
      count(figures.forwardedPerSecond),
      count(figures.offeredPerSecond),
      percent(figures.deviceDropShare),
      `${count(figures.cpuNsPerPacket)} ns`,
      percent(figures.workerShare),
      percent(figures.waitShare),
    ],
  }
}

function remarksOf({ spec, figures }: Measured): string[] {
  if (figures === undefined || figures.workerShare >= SATURATED_SHARE) return []
  return [
    `${nameOf(spec)}: not the maximum rate, because a worker ran only ${percent(figures.workerShare)} of the time`,
  ]
}

const PAIR_FLOWS = 1_000
const TARGET: Target = { atLeast: 0.8 }
/** Smallest share of frames that find no room: a side that the sender never overran may be faster than its figure. */
const OVERRUN_SHARE_MIN = 0.01

const SIDES = ['local', 'mac', 'C'] as const
type Side = (typeof SIDES)[number]

interface PairRun {
  run: AloneRun
  figures: AloneFigures | undefined
  problems: string[]
}

export type PairsRaw = Record<Side, PairRun[]>

async function benchPairs(context: RunContext): Promise<{ section: ResultTable; raw: PairsRaw }> {
  const reference = compileReference()
  try {
    const raw = await measure(context, reference)
    return { section: pairsSection(raw, reference.refusal), raw }
  } finally {
    reference.remove()
  }
}

async function measure(context: RunContext, { program }: Reference): Promise<PairsRaw> {
  if (program === undefined) return { local: [], mac: [], C: [] }
  const { pairs, seconds } = context.options
  const common = { flows: PAIR_FLOWS, windowMs: seconds * 1_000 }
  const specs: Record<Side, AloneSpec> = {
    local: { ...common, mode: 'local' },
    mac: { ...common, mode: 'mac' },
    C: { ...common, mode: 'local', program },
  }
  const run = async (side: Side): Promise<PairRun> => pairRun(specs[side], await runAlone(specs[side], context.signal))
  return interleave(pairs, { local: () => run('local'), mac: () => run('mac'), C: () => run('C') }, (pair, latest) => {
    const rates = SIDES.map((side) => `${side} ${count(latest[side].figures?.forwardedPerSecond ?? 0)}/s`)
    context.say(`  datapath and C program: pair ${pair} of ${pairs}: ${rates.join(', ')}`)
  })
}

export function pairRun(spec: AloneSpec, run: AloneRun): PairRun {
  const problems = aloneProblems(spec, run)
  if (problems.length > 0) return { run, figures: undefined, problems }
  const figures = aloneFigures(spec, run)
  if (figures.deviceDropShare < OVERRUN_SHARE_MIN) {
    problems.push(
      `the device dropped only ${percent(figures.deviceDropShare)}: the bottleneck was the sender, not the reader`,
    )
  }
  return { run, figures, problems }
}

export function pairsSection(raw: PairsRaw, refusal: string): ResultTable {
  const row = (side: 'local' | 'mac', perCpu: boolean, target?: Target): Row => {
    const name = `${side} ÷ C program, ${perCpu ? 'packets per CPU second' : 'packets/s'}`
    const runs = [...raw[side], ...raw.C]
    const problems = refusal === '' ? [...new Set(runs.flatMap((run) => run.problems))] : [refusal]
    if (problems.length > 0) return { name, refused: problems }
    const rates = ({ figures }: PairRun): number =>
      perCpu ? 1e9 / figures!.cpuNsPerPacket : figures!.forwardedPerSecond
    const [ours, reference] = [raw[side].map(rates), raw.C.map(rates)]
    const show = (values: readonly number[]): string =>
      perCpu ? `${count(1e9 / median(values))} ns` : `${count(median(values))}/s`
    return { name, cells: ratioCells(pairedRatios(ours, reference), target, show(ours), show(reference)) }
  }
  return {
    title: 'TUN datapath ÷ a C program that only calls read() and write()',
    how:
      `${count(PAIR_FLOWS)} flows, minimum-size Ethernet frames, interleaved runs under overload. The C ` +
      'program writes every\nframe back to the same device without parsing it. The datapath uses the same path ' +
      'in `local`.',
    columns: RATIO_COLUMNS,
    rows: [row('local', false, TARGET), row('mac', false), row('local', true), row('mac', true)],
    remarks: (['local', 'mac', 'C'] as const).flatMap((side) => waitRemark(side, raw[side])),
  }
}

function waitRemark(side: Side, runs: readonly PairRun[]): string[] {
  const shares = runs.flatMap(({ figures }) => (figures === undefined ? [] : [figures.workerShare]))
  if (shares.every((share) => share >= SATURATED_SHARE)) return []
  return [
    `${side}: not the maximum rate, because the thread ran only ${percent(Math.min(...shares))} of the time in one run`,
  ]
}

const SOURCE = join(import.meta.dirname, 'reference.c')

interface Reference {
  /** Path of the program; undefined if there is none, and `refusal` says why. */
  program: string | undefined
  refusal: string
  remove: () => void
}

/**
 * The C program that the engine is compared with, compiled into a folder that `remove` takes away.
 * Never throws: without a compiler everything else can still be measured.
 */
export function compileReference(compiler = 'cc'): Reference {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-bench-'))
  const program = join(directory, 'reference')
  const remove = (): void => rmSync(directory, { recursive: true, force: true })
  try {
    execFileSync(compiler, ['-O2', '-Wall', '-Wextra', '-Werror', '-o', program, SOURCE], { stdio: 'pipe' })
    return { program, refusal: '', remove }
  } catch (error) {
    const missing = (error as NodeJS.ErrnoException).code === 'ENOENT'
    const refusal = missing
      ? `C compiler ${compiler} not found; on Debian, install the packages gcc and libc6-dev`
      : describeError(error)
    return { program: undefined, refusal, remove }
  }
}
