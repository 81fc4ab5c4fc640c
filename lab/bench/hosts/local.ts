/**
 * Measures the CPU overhead of the eBPF datapath on a node that redirects nothing, at 10,000 GET/s. The overhead has
 * two parts. The daemon's CPU time above idle comes from the scheduler, in alternating runs with and without clients.
 * The eBPF program runs during packet reception, so the scheduler charges its time to arbitrary processes. That part is
 * therefore computed as the packet count times the per-packet time of a test run (datapath/program-runs.ts).
 *
 * A second table divides the GET/s of local traffic with the settings of `dpr init` by those of hosts without DPR.
 */
import { type AddressMode, initSettings, startDaemons } from './init-labs.ts'
import { CONNECTION_PER_GET, describeGets, type Gets, gets, KEEP_ALIVE } from './workloads.ts'
import {
  compare,
  type Contender,
  interleave,
  measureRun,
  ratioResult,
  TWO_NODES,
  viaVip,
  type Workload,
} from '../compare.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { ProgramRuns } from '../datapath/program-runs.ts'
import { count, percentOfCore } from '../format.ts'
import { cpuDuring } from '../kernel-counts.ts'
import { benchLab, daemonPid } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, ratioRow, SERIES_COLUMNS, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { pacedArguments, type WrkResult } from '../../load/tools.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'

/** The figures are scaled to this rate. The measured rate may differ from it by `RATE_TOLERANCE`. */
const RATE = 10_000
const RATE_TOLERANCE = 0.5
/** Time for the daemon's startup work and the following garbage collections. */
const SETTLE_MS = 15_000
/** A new flow costs the daemon half as much after the JIT compiler has optimized its code. */
const WARM_UPS = 3
const TEST_RUNS = 21
const TEST_RUN_PACKETS = 200_000

/** Shares of a core: that of the daemon at the measured rate, and that of the eBPF program at `RATE`. */
interface LocalRun {
  getsPerSecond: number
  daemonShare: number
  programShare: number
  problems: string[]
}

interface LocalRaw {
  name: string
  ours: LocalRun[]
  /** The daemon's share of a core without clients. */
  reference: number[]
}

const NODE_IP: Contender = { path: 'direct', address: (lab) => lab.host('h1').address }

export async function bench(context: RunContext): Promise<BenchResult> {
  const { table, raw } = await scoped(context, overhead)
  const rates = await throughput(context)
  return { sections: [table, ...rates.sections], raw: { ...raw, throughput: rates.raw } }
}

async function overhead(context: RunContext) {
  const packetNs = costOfPacket()
  const lab = await benchLab(context, { ...TWO_NODES, policy: 'local' })
  await pauseRun(context, SETTLE_MS)
  const paced = pacedArguments(lab)
  const raw = [
    await measure(context, lab, gets(false, '/', paced), packetNs),
    // Connecting takes time, so the same rate needs more connections.
    await measure(context, lab, gets(true, '/', [...paced, '-c80']), packetNs),
  ]
  const table = tableOf({
    title: `Datapath CPU overhead on a node that serves ${count(RATE)} GET/s and redirects nothing`,
    how:
      'Share of a core: CPU time of the daemon above its idle usage, plus the packet count ×\n' +
      `${packetNs} ns (the eBPF program's time per packet in a test run). Scaled to ${count(RATE)} GET/s.\n` +
      `${context.options.seconds} s per run; interleaved pairs: ${context.options.pairs}.`,
    rows: raw.map(localRow),
    columns: {
      ...SERIES_COLUMNS,
      'each pair': ({ values }) => values.map(percentOfCore).join(' '),
      daemon: ({ daemon }) => percentOfCore(median(daemon)),
      program: ({ ours }) => percentOfCore(median(ours.map((run) => run.programShare))),
      'measured at': ({ ours }) => `${count(median(ours.map((run) => run.getsPerSecond)))} GET/s`,
    },
  })
  return { table, raw: { packetNs, rows: raw } }
}

/** h2 is drained, so that the default policy keeps all traffic on h1. */
async function throughput(context: RunContext): Promise<BenchResult> {
  const cases = async (plain: Lab, scope: RunContext) => {
    const local = async (mode: AddressMode, name: string): Promise<Contender> => {
      const spec = { ...TWO_NODES, name: `${plain.name}-${name}`, overrides: initSettings(mode), daemons: false }
      const lab = await benchLab(scope, spec)
      const contender = mode === 'node-ip' ? NODE_IP : viaVip('local')
      await startDaemons(scope, lab, contender.address(lab))
      await controlPost(lab.paths('h2').socket, '/v1/drain', {})
      return { ...contender, path: 'local', lab }
    }
    const contenders = { vip: await local('floating-vip', 'vip'), plain: NODE_IP, nodeIp: await local('node-ip', 'ip') }
    return [CONNECTION_PER_GET, KEEP_ALIVE].map((workload) => ({ name: workload.name, workload, contenders }))
  }
  const measured = await compare(context, [{ spec: { daemons: false }, cases }])
  const target = { atLeast: 0.95 }
  return ratioResult(measured, {
    title: 'GET/s of local traffic ÷ hosts without DPR',
    how: `Settings of dpr init, with the other node drained; ${describeGets(context)}`,
    rows: measured.flatMap(({ name, workload, runs }) => [
      ratioRow({ name: `floating-VIP mode, ${name}`, target }, workload, runs.vip, runs.plain),
      ratioRow({ name: `node-IP mode, ${name}`, target }, workload, runs.nodeIp, runs.plain),
    ]),
  })
}

/** Returns the ns per packet of a known local flow. */
function costOfPacket(): number {
  const runs = new ProgramRuns(1_024, { hook: 'tc' })
  const measureOnce = (): number => runs.runLocal(4, TEST_RUN_PACKETS) - runs.runLocal('nothing', TEST_RUN_PACKETS)
  try {
    return median(Array.from({ length: TEST_RUNS }, measureOnce))
  } finally {
    runs.close()
  }
}

async function measure(context: RunContext, lab: Lab, workload: Gets, packetNs: number): Promise<LocalRaw> {
  const pid = daemonPid(lab, 'h1')
  const timed: Workload<{ wrk: WrkResult; share: number }> = {
    ...workload,
    run: (...args) => cpuDuring(pid, () => workload.run(...args)).then(({ result, share }) => ({ ...result, share })),
  }
  const busy = async (seconds: number): Promise<LocalRun> => {
    const { wrk, share, h1, problems } = await measureRun(context, lab, timed, viaVip('local'), seconds)
    const getsPerSecond = wrk.requestsPerSecond
    if (Math.abs(getsPerSecond / RATE - 1) > RATE_TOLERANCE) problems.push(`only ${count(getsPerSecond)} GET/s`)
    const packetsPerSecond = (RATE * h1.packetsLocal) / wrk.requests
    return { getsPerSecond, daemonShare: share, programShare: (packetsPerSecond * packetNs) / 1e9, problems }
  }
  const idle = async (seconds: number): Promise<LocalRun> => {
    const { share } = await cpuDuring(pid, () => pauseRun(context, seconds * 1_000))
    return { getsPerSecond: 0, daemonShare: share, programShare: 0, problems: [] }
  }
  for (let i = 0; i < WARM_UPS; i++) await busy(context.options.seconds)
  const { name } = workload
  const runs = await interleave(context, { busy, idle }, { name, show: (one) => percentOfCore(one.daemonShare) })
  return { name, ours: runs.busy, reference: runs.idle.map(({ daemonShare }) => daemonShare) }
}

export function localRow({ name, ours, reference }: LocalRaw) {
  const daemon = ours.map((run, i) => ((run.daemonShare - reference[i]!) * RATE) / run.getsPerSecond)
  const values = daemon.map((share, i) => share + ours[i]!.programShare)
  const problems = ours.flatMap((run) => run.problems)
  return { name, problems, values, show: percentOfCore, daemon, ours }
}
