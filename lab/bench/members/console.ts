/**
 * Measures the CPU and memory usage of a daemon that serves the web console, alternating between ten browsers and none.
 */
import { processSeconds, residentMiB } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, pauseRun, type ResultTable, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'

const HOST = 'h1'
const LISTEN = '127.0.0.1:9601'
const VIEWERS = 10
/** Length of a run as a multiple of `--seconds`: 25 s by default. */
const RUNS = 5
/** Times to settle after a start, and after each change. */
const SETTLE_MS = 30_000
const CHANGED_MS = 3_000
/** Limits of what ten viewers may cost: share of a core, and MiB. */
const CPU_SHARE_MAX = 0.02
const MEMORY_MIB_MAX = 20

export interface ConsoleCost {
  viewers: number
  /** Share of a core. */
  cpu: number
  rssMiB: number
}

export async function benchConsole(context: RunContext): Promise<BenchResult> {
  const spec = { segments: 1, hostsPerSegment: 4, overrides: { [HOST]: { console: { listen: LISTEN } } } }
  return inLab(context, spec, async (lab) => {
    const { stdout } = await lab.exec(HOST, ['dpr', 'console'])
    const token = /#token=(\S+)/u.exec(stdout)![1]!
    await pauseRun(context, SETTLE_MS)
    const costs: ConsoleCost[] = []
    for (let pair = 0; pair < context.options.pairs; pair++) {
      costs.push(await measure(context, lab, []), await measure(context, lab, viewersOf(lab, token)))
    }
    return { sections: [consoleSection(costs)], raw: costs }
  })
}

/** Starts viewers, which read what a page reads, and do nothing with it. */
function viewersOf(lab: Lab, token: string): ReturnType<Lab['spawn']>[] {
  const command = ['curl', '-sN', '-o', '/dev/null', '-H', `Authorization: Bearer ${token}`, `http://${LISTEN}/live`]
  return Array.from({ length: VIEWERS }, () => lab.spawn(HOST, command, 'ignore'))
}

async function measure(context: RunContext, lab: Lab, viewers: ReturnType<Lab['spawn']>[]): Promise<ConsoleCost> {
  const pid = lab.toJSON().hosts.find(({ name }) => name === HOST)!.daemonPid!
  try {
    await pauseRun(context, CHANGED_MS)
    const [before, startedMs] = [processSeconds(pid), performance.now()]
    await pauseRun(context, context.options.seconds * RUNS * 1_000)
    const cpu = (processSeconds(pid) - before) / ((performance.now() - startedMs) / 1_000)
    if (viewers.some(({ exitCode }) => exitCode !== null)) throw new Error('the console rejected a viewer')
    return { viewers: viewers.length, cpu, rssMiB: residentMiB(pid) }
  } finally {
    for (const viewer of viewers) viewer.kill()
  }
}

export function consoleSection(costs: readonly ConsoleCost[]): ResultTable {
  const pairs = costs.flatMap((none, i) => (i % 2 === 0 ? [[none, costs[i + 1]!] as const] : []))
  const share = (value: number): string => `${(value * 100).toFixed(2)} %`
  const mib = (value: number): string => `${value.toFixed(0)} MiB`
  const row = (name: string, of: (cost: ConsoleCost) => number, show: typeof share, most: number) => {
    const more = median(pairs.map(([none, ten]) => of(ten) - of(none)))
    const [without, looked] = [0, 1].map((place) => show(median(pairs.map((pair) => of(pair[place]!)))))
    return { name, cells: [`≤ ${show(most)}`, show(more), more <= most ? 'met' : 'missed', without!, looked!] }
  }
  return {
    title: `Web console with ${VIEWERS} viewers and without viewers`,
    how: 'Resource usage of the daemon that serves the console in a four-node cluster; medians of paired runs.',
    columns: ['target', 'added', 'verdict', 'no viewers', 'ten viewers'],
    rows: [
      row('CPU, % of a core', ({ cpu }) => cpu, share, CPU_SHARE_MAX),
      row('resident memory', ({ rssMiB }) => rssMiB, mib, MEMORY_MIB_MAX),
    ],
    remarks: [],
  }
}
