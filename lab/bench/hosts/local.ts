/**
 * Measures the CPU overhead of the eBPF datapath on a node that redirects nothing, at 10,000 GET/s. The overhead has
 * two parts. The daemon's CPU time above idle comes from the scheduler, in alternating runs with and without clients.
 * The eBPF program runs during packet reception, so the scheduler charges its time to arbitrary processes. That part is
 * therefore computed as the packet count times the per-packet time of a test run (datapath/program-runs.ts).
 */
import { ProgramRuns } from '../datapath/program-runs.ts'
import { bpfProblems, runProblems } from './gets.ts'
import { cpuBetween, readCpu } from '../kernel-counts.ts'
import { counting, inLab } from '../labs.ts'
import { median, summarize } from '../statistics.ts'
import { type BenchResult, count, interleave, pauseRun, type Row, type RunContext, summaryCells } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { pacedArguments, runWrk } from '../../load/tools.ts'

const RATE = 10_000
/** Largest share by which the measured rate may differ from RATE, to which the figures are scaled. */
const RATE_TOLERANCE = 0.5
/** Largest share of a core. */
const SHARE_MAX = 0.01
/** Time to settle after a start: there is work left to do, and garbage. */
const SETTLE_MS = 15_000
/** Number of discarded runs: a flow costs the daemon half as much once its code has been compiled for the purpose. */
const WARM_UPS = 3
const TEST_RUNS = 21
const TEST_RUN_PACKETS = 200_000

/** Run with clients. Shares are of a core: that of the daemon at the measured rate, that of the program at 10,000 GET/s. */
interface LocalRun {
  getsPerSecond: number
  daemonShare: number
  programShare: number
  problems: string[]
}

export interface LocalRaw {
  name: string
  ours: LocalRun[]
  /** Share of a core that the daemon takes when nobody asks. */
  reference: number[]
}

export async function benchLocal(context: RunContext): Promise<BenchResult> {
  const packetNs = costOfPacket()
  const spec = { segments: 1, hostsPerSegment: 2, policy: 'local', server: NGINX_SERVER } as const
  const raw = await inLab(context, spec, async (lab) => {
    await pauseRun(context, SETTLE_MS)
    const keepAlive = await measure(context, lab, packetNs, false)
    return [keepAlive, await measure(context, lab, packetNs, true)]
  })
  const section = {
    title: `Datapath CPU overhead on a node that serves ${count(RATE)} GET/s and redirects nothing`,
    how:
      'Share of a core: CPU time of the daemon above its idle usage, plus the packet count ×\n' +
      `${packetNs} ns (the eBPF program's time per packet in a test run). Scaled to ${count(RATE)} GET/s.\n` +
      `${context.options.seconds} s per run; interleaved pairs: ${context.options.pairs}.`,
    columns: ['target', 'median', '95 % interval', 'verdict', 'each pair', 'daemon', 'program', 'measured at'],
    rows: raw.map(localRow),
    remarks: [],
  }
  return { sections: [section], raw: { packetNs, rows: raw } }
}

/** Cost of a packet of a known flow that stays, ns. */
function costOfPacket(): number {
  const runs = new ProgramRuns(1_024)
  try {
    const own = Array.from(
      { length: TEST_RUNS },
      () => runs.runLocal(4, TEST_RUN_PACKETS) - runs.runLocal('nothing', TEST_RUN_PACKETS),
    )
    return median(own)
  } finally {
    runs.close()
  }
}

async function measure(context: RunContext, lab: Lab, packetNs: number, perGet: boolean): Promise<LocalRaw> {
  const { pairs, seconds } = context.options
  const pid = lab.toJSON().hosts.find(({ name }) => name === 'h1')!.daemonPid!
  const name = perGet ? 'a connection per GET' : 'keep-alive'
  // A new connection takes its time: it takes more of them to ask as often.
  const args = [...pacedArguments(lab), ...(perGet ? ['-c80', '-H', 'Connection: close'] : [])]
  const shareDuring = async <T>(act: () => Promise<T>): Promise<[share: number, result: T]> => {
    const [before, startedMs] = [readCpu(pid), performance.now()]
    const result = await act()
    const cpuSeconds = cpuBetween(before, readCpu(pid)).process
    return [(cpuSeconds * 1_000) / (performance.now() - startedMs), result]
  }
  const busy = async (): Promise<LocalRun> => {
    const url = `http://${lab.host('h1').published[0]}/`
    const { result, ...counts } = await counting(context, lab, () =>
      shareDuring(() => runWrk(lab, url, seconds, args, context.signal)),
    )
    const [share, wrk] = result
    const { requests, requestsPerSecond: getsPerSecond } = wrk
    const problems = [...runProblems('local', perGet, { wrk, ...counts }), ...bpfProblems(counts)]
    if (Math.abs(getsPerSecond / RATE - 1) > RATE_TOLERANCE) problems.push(`only ${count(getsPerSecond)} GET/s`)
    const packetsPerSecond = (RATE * counts.h1.packetsLocal) / requests
    return { getsPerSecond, daemonShare: share, programShare: (packetsPerSecond * packetNs) / 1e9, problems }
  }
  const idle = async (): Promise<number> => (await shareDuring(() => pauseRun(context, seconds * 1_000)))[0]
  for (let i = 0; i < WARM_UPS; i++) await busy()
  const runs = await interleave(pairs, { ours: busy, reference: idle }, (pair, { ours, reference: idleShare }) => {
    const { daemonShare, getsPerSecond } = ours
    const shares = `${percentOfCore(daemonShare)} at ${count(getsPerSecond)} GET/s, ${percentOfCore(idleShare)} idle`
    context.say(`  ${name}: pair ${pair} of ${pairs}: ${shares}`)
  })
  return { name, ...runs }
}

export function localRow({ name, ours, reference }: LocalRaw): Row {
  const problems = [...new Set(ours.flatMap((run) => run.problems))]
  if (problems.length > 0) return { name, refused: problems }
  const daemon = ours.map((run, i) => ((run.daemonShare - reference[i]!) * RATE) / run.getsPerSecond)
  const program = ours.map((run) => run.programShare)
  const both = daemon.map((share, i) => share + program[i]!)
  const cells = summaryCells(summarize(both), { atMost: SHARE_MAX }, percentOfCore)
  const parts = [daemon, program].map((shares) => percentOfCore(median(shares)))
  const rate = `${count(median(ours.map((run) => run.getsPerSecond)))} GET/s`
  return { name, cells: [...cells, both.map(percentOfCore).join(' '), ...parts, rate] }
}

function percentOfCore(share: number): string {
  return `${(share * 100).toFixed(2)} %`
}
