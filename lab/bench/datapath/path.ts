/**
 * Measures the cost of the whole packet path, divided by that of an earlier release. Real daemons run with the settings
 * of `dpr init` and policy `router`, so the packets meet every eBPF program, tc filter and nftables chain of both nodes.
 *
 * Three labs take turns with short batches (path-client.c): this checkout, the release, and a reference without DPR in
 * which the packets take the same hops. The cost of DPR is its time minus the reference's time in the same round.
 */
import { compileProgram } from './packets.ts'
import { BATCH, OWN_DPR, type PathLab, pathLab, unpack } from './path-labs.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { fixed, ratio } from '../format.ts'
import { ADDRESS_MODES, type AddressMode } from '../hosts/init-labs.ts'
import { countsAtRest, daemonPid } from '../labs.ts'
import { processSeconds } from '../kernel-counts.ts'
import { bpfProblems, pathProblems } from '../packet-path.ts'
import { difference, median, pairedRatios, sum, type Target } from '../statistics.ts'
import { type BenchResult, failedChecks, SERIES_COLUMNS, tableOf } from '../tables.ts'

const RELEASE = 'e8f4c2e5'
const LABS = ['now', 'release', 'reference'] as const
type Each<T> = Record<(typeof LABS)[number], T>

/** Rounds per block. A block yields one ratio, and uses each of the six orders of the labs equally often. */
const BLOCK_ROUNDS = 90
/** Blocks for each of `--pairs`. The default gives 6, which a confidence interval needs. */
const BLOCKS = 2
/** Pause before each batch, in which the daemons process the events of the previous batch. */
const PAUSE_MS = 1
/** The known flows are this many batches. */
const KEPT_BATCHES = 25
/** Time after which a flow's next packet confirms it, and after which the daemons have finished starting. */
const SETTLE_MS = 2_500

export async function bench(context: RunContext): Promise<BenchResult> {
  const { program: client, problems } = compileProgram(context, 'path-client')
  if (client === undefined) throw new Error(problems?.join('; '))
  const release = unpack(context, RELEASE)
  const raw: PathRaw[] = []
  for (const mode of ADDRESS_MODES) {
    await scoped(context, async (scope) => {
      const labs = {
        reference: await pathLab(scope, { name: 'ref', mode, client, dpr: undefined }),
        release: await pathLab(scope, { name: 'old', mode, client, dpr: release }),
        now: await pathLab(scope, { name: 'new', mode, client, dpr: OWN_DPR }),
      }
      raw.push(...(await measureMode(scope, labs, mode)))
    })
  }
  return { sections: [pathTable(raw)], raw }
}

export interface PathRaw {
  name: string
  target?: Target
  /** Time per connection in each round. */
  ns: Each<number[]>
  /** CPU time of both daemons per connection, including their idle usage. */
  daemonNs: Omit<Each<number>, 'reference'>
  problems: string[]
}

async function measureMode(context: RunContext, labs: Each<PathLab>, mode: AddressMode): Promise<PathRaw[]> {
  const label = mode === 'node-ip' ? 'node-IP mode' : 'MAC rewriting'
  await pauseRun(context, SETTLE_MS)
  await runRounds(context, labs, 'k', KEPT_BATCHES)
  await pauseRun(context, SETTLE_MS)
  context.say(`  ${label}: known flows`)
  const known = await measure(context, labs, mode, 'r')
  context.say(`  ${label}: new connections`)
  const opened = await measure(context, labs, mode, 'c')
  return [
    { name: `${label}, new connection`, target: { atMost: 0.7 }, ...opened(0) },
    { name: `${label}, request and reply`, target: { atMost: 0.9 }, ...known(0) },
    { name: `${label}, connection with one request`, ...opened(1) },
  ]
}

/** Measures one command after a warm-up. @returns a function that selects one of the command's times */
async function measure(context: RunContext, labs: Each<PathLab>, mode: AddressMode, command: 'c' | 'r') {
  const rounds = context.options.pairs * BLOCKS * BLOCK_ROUNDS
  const batched = rounds * BATCH
  const watch = async (name: 'now' | 'release') => {
    const { lab } = labs[name]
    const cpuNs = (): number => 1e9 * sum(lab.hosts, (host) => processSeconds(daemonPid(lab, host.name)))
    const [before, beforeNs] = [await countsAtRest(context, lab), cpuNs()]
    return async () => {
      const after = await countsAtRest(context, lab)
      const counts = { h1: difference(before.h1, after.h1), h2: difference(before.h2, after.h2) }
      const dropped = counts.h1.dropped + counts.h2.dropped
      const problems = [
        ...pathProblems(mode === 'node-ip' ? 'ipip' : 'mac', counts, command === 'c' ? batched : 0, batched),
        ...bpfProblems(counts),
        ...failedChecks(dropped > 0 && `${dropped} packets were dropped`),
      ]
      return { daemonNs: (cpuNs() - beforeNs) / batched, problems: problems.map((problem) => `${name}: ${problem}`) }
    }
  }
  await runRounds(context, labs, command, BLOCK_ROUNDS)
  const [endNow, endRelease] = await Promise.all([watch('now'), watch('release')])
  const times = await runRounds(context, labs, command, rounds)
  const [now, release] = await Promise.all([endNow(), endRelease()])
  return (index: number) => ({
    ns: each((name) => times[name].map((batch) => batch[index]!)),
    daemonNs: { now: now.daemonNs, release: release.daemonNs },
    problems: [...now.problems, ...release.problems],
  })
}

/** Returns the order of the labs in a round. Swapping `now` and `release` gives the order three rounds later. */
export function labOrder(round: number): (keyof Each<unknown>)[] {
  const pair = round % 6 < 3 ? (['now', 'release'] as const) : (['release', 'now'] as const)
  const order = [...pair, 'reference' as const]
  return order.map((_, i) => order[(i + round) % 3]!)
}

async function runRounds(context: RunContext, labs: Each<PathLab>, command: 'c' | 'k' | 'r', rounds: number) {
  const times = each((): number[][] => [])
  for (let round = 0; round < rounds; round++) {
    for (const name of labOrder(round)) {
      await pauseRun(context, PAUSE_MS)
      times[name].push(await labs[name].run(command))
    }
  }
  return times
}

function each<T>(of: (name: keyof Each<T>) => T): Each<T> {
  return { now: of('now'), release: of('release'), reference: of('reference') }
}

function blockMedians(values: readonly number[]): number[] {
  const length = values.length / BLOCK_ROUNDS
  return Array.from({ length }, (_, i) => median(values.slice(i * BLOCK_ROUNDS, (i + 1) * BLOCK_ROUNDS)))
}

export function pathTable(raw: readonly PathRaw[]) {
  const show = fixed(0, 'ns')
  return tableOf({
    title: `Cost of the whole packet path ÷ release ${RELEASE}`,
    how:
      `${raw[0]!.ns.now.length} interleaved rounds of ${BATCH} connections; one ratio per ${BLOCK_ROUNDS} rounds. ` +
      'The cost is the time minus that of a bare hop without DPR.\n' +
      'A new connection is SYN, SYN-ACK and ACK. A connection with one request also includes the close.',
    rows: raw.map((row) => {
      const costs = each((name) => blockMedians(row.ns[name].map((ns, round) => ns - row.ns.reference[round]!)))
      const isTooNoisy = Math.min(...costs.now, ...costs.release) <= 0
      const problems = [...row.problems, ...failedChecks(isTooNoisy && 'DPR was faster than the bare hop')]
      return { ...row, problems, costs, values: pairedRatios(costs.now, costs.release), show: ratio }
    }),
    columns: {
      ...SERIES_COLUMNS,
      cost: ({ costs }) => show(median(costs.now)),
      'release cost': ({ costs }) => show(median(costs.release)),
      'bare hop': ({ ns }) => show(median(ns.reference)),
      unsubtracted: ({ ns }) => ratio(median(pairedRatios(ns.now, ns.release))),
      'daemon CPU': ({ daemonNs }) => ratio(daemonNs.now / daemonNs.release),
    },
    remarks: ["the cost excludes the daemons' CPU time; that column divides it by the release's, including idle usage"],
  })
}
