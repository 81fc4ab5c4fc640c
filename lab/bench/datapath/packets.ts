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
import { aloneFigures, aloneProblems, type AloneRun, type AloneSpec, runAlone } from './datapath-alone.ts'
import { interleave } from '../compare.ts'
import type { RunContext, Scope } from '../context.ts'
import { count, percent, perSecond } from '../format.ts'
import { type BenchResult, failedChecks, type Metric, RATIO_COLUMNS, ratioRow, tableOf } from '../tables.ts'
import { describeError } from '../../errors.ts'

const COMPILER = 'cc'
const FLOWS = 1_000
const SPECS: readonly Omit<AloneSpec, 'windowMs'>[] = [
  ...(['mac', 'ipip', 'local'] as const).flatMap((mode) => [1, FLOWS].map((flows) => ({ mode, flows }))),
  // With the maximum number of clients, each of two workers gets half of the flows.
  ...[1, 2].map((workers) => ({ mode: 'mac' as const, flows: FLOWS, clients: 256, workers })),
]
/** If a worker runs for a smaller share of the window, something else was the bottleneck. */
const SATURATED_SHARE = 0.9
/** If the device drops a smaller share of the frames, the reader may be faster than its figure. */
const OVERRUN_SHARE_MIN = 0.01

type Measured = ReturnType<typeof evaluate>

/** Validates a run. @param mustOverrun whether the run is invalid unless the sender was faster than the reader */
export function evaluate(spec: AloneSpec, run: AloneRun, mustOverrun: boolean) {
  const problems = aloneProblems(spec, run)
  const figures = problems.length === 0 ? aloneFigures(spec, run) : undefined
  if (mustOverrun && figures !== undefined && figures.deviceDropShare < OVERRUN_SHARE_MIN) {
    problems.push(`the device dropped only ${percent(figures.deviceDropShare)}: the sender was the bottleneck`)
  }
  return { spec, run, problems, figures }
}

const showRate = ({ figures }: Measured): string => (figures ? perSecond(figures.forwardedPerSecond) : 'no result')

export async function bench(context: RunContext): Promise<BenchResult> {
  const measure = async (what: (typeof SPECS)[number], mustOverrun = true): Promise<Measured> => {
    const spec = { ...what, windowMs: context.options.seconds * 1_000 }
    return evaluate(spec, await runAlone(spec, context.signal), mustOverrun)
  }
  const cells: Measured[] = []
  for (const spec of SPECS) {
    cells.push(await measure(spec, false))
    context.say(`  ${nameOf(spec)}: ${showRate(cells.at(-1)!)}`)
  }
  const { program, problems } = compileProgram(context, 'reference')
  const runners = {
    local: () => measure({ mode: 'local', flows: FLOWS }),
    mac: () => measure({ mode: 'mac', flows: FLOWS }),
    C: () => measure({ mode: 'local', flows: FLOWS, program: program! }),
  }
  const rounds = program === undefined ? 0 : context.options.pairs
  const pairs = await interleave(context, runners, { name: 'datapath and C program', show: showRate, rounds })
  return { sections: [ratesTable(cells), pairsTable(pairs, problems)], raw: { cells, pairs } }
}

/** Compiles NAME.c of this folder into a directory that is removed when the scope ends, or returns the problem. */
export function compileProgram(
  { defer }: Pick<Scope, 'defer'>,
  name: string,
): { program?: string; problems?: string[] } {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-bench-'))
  const [program, source] = [join(directory, name), join(import.meta.dirname, `${name}.c`)]
  defer(() => rmSync(directory, { recursive: true, force: true }))
  try {
    execFileSync(COMPILER, ['-O2', '-Wall', '-Wextra', '-Werror', '-o', program, source], { stdio: 'pipe' })
    return { program }
  } catch (error) {
    return { problems: [`${describeError(error)}; on Debian, install the packages gcc and libc6-dev`] }
  }
}

function nameOf({ mode, flows, clients, workers = 1 }: (typeof SPECS)[number]): string {
  const from = clients === undefined ? '' : ` from ${clients} clients, ${workers} worker${workers === 1 ? '' : 's'}`
  return `${mode}, ${count(flows)} flow${flows === 1 ? '' : 's'}${from}`
}

function saturationRemarks(name: string, runs: readonly Measured[]): string[] {
  const share = Math.min(...runs.map(({ figures }) => figures?.workerShare ?? 1))
  return failedChecks(
    share < SATURATED_SHARE && `${name}: not the maximum rate: a worker ran ${percent(share)} of the time`,
  )
}

function ratesTable(cells: readonly Measured[]) {
  return tableOf({
    title: 'Packets per second through the TUN datapath alone',
    how:
      'A packet socket overloads the datapath with ACKs of established flows in minimum-size Ethernet frames.\n' +
      'The sender runs on the other core, which it shares with the second worker, if any. CPU time covers all workers.',
    rows: cells.map(({ spec, problems, figures }) => ({ name: nameOf(spec), problems, ...figures! })),
    columns: {
      'forwarded/s': (row) => count(row.forwardedPerSecond),
      'offered/s': (row) => count(row.offeredPerSecond),
      'dropped at the device': (row) => percent(row.deviceDropShare),
      'CPU per packet': (row) => `${count(row.cpuNsPerPacket)} ns`,
      'worker running': (row) => percent(row.workerShare),
      'waiting for CPU': (row) => percent(row.waitShare),
    },
    remarks: cells.flatMap((cell) => saturationRemarks(nameOf(cell.spec), [cell])),
  })
}

const PER_SECOND: Metric<Measured> = { figure: ({ figures }) => figures!.forwardedPerSecond, show: perSecond }
const PER_CPU_SECOND: Metric<Measured> = {
  figure: ({ figures }) => 1e9 / figures!.cpuNsPerPacket,
  show: (rate) => `${count(1e9 / rate)} ns`,
}

export function pairsTable({ local, mac, C }: Record<'local' | 'mac' | 'C', Measured[]>, problems?: string[]) {
  const rows = [
    ratioRow({ name: 'local ÷ C program, packets/s', target: { atLeast: 0.8 } }, PER_SECOND, local, C),
    ratioRow({ name: 'mac ÷ C program, packets/s' }, PER_SECOND, mac, C),
    ratioRow({ name: 'local ÷ C program, packets per CPU second' }, PER_CPU_SECOND, local, C),
    ratioRow({ name: 'mac ÷ C program, packets per CPU second' }, PER_CPU_SECOND, mac, C),
  ]
  return tableOf({
    title: 'TUN datapath ÷ a C program that only calls read() and write()',
    how:
      `${count(FLOWS)} flows, minimum-size Ethernet frames, interleaved runs under overload. The C ` +
      'program writes every\nframe back to the same device without parsing it. The datapath uses the same path ' +
      'in `local`.',
    rows: rows.map((row) => ({ ...row, problems: problems ?? row.problems })),
    columns: RATIO_COLUMNS,
    remarks: Object.entries({ local, mac, C }).flatMap(([name, runs]) => saturationRemarks(name, runs)),
  })
}
