/**
 * Measures the latency that redirecting adds to one GET (through DPR − direct), with sequential requests on one
 * keep-alive connection. The client and nodes share this machine's cores, but a request uses only one core at a time.
 *
 *   through   client ─▶ router ─▶ h1 (policy router) ─▶ h2 ─▶ client   −   client ─▶ router ─▶ h2
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { bpfProblems } from './gets.ts'
import { type BothCounts, counting, inLab } from '../labs.ts'
import { median, summarize } from '../statistics.ts'
import { type BenchResult, count, interleave, type Row, type RunContext, summaryCells } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import type { DatapathName } from '../../spec.ts'
import { type AbResult, runAb } from '../../load/tools.ts'

const MODES = ['mac', 'ipip'] as const
type Mode = (typeof MODES)[number]
const WARM_UP_SECONDS_MAX = 2
/** Percentiles with their targets by engine, added µs. */
const PERCENTILES = [
  { name: 'p50', of: (run: LatencyRun): number => run.ab.p50Us, atMost: { tun: 100, bpf: 20 } },
  { name: 'p99', of: (run: LatencyRun): number => run.ab.p99Us, atMost: { tun: 1_000, bpf: 80 } },
]

interface LatencyRaw {
  datapath: DatapathName
  mode: Mode
  through: LatencyRun[]
  direct: LatencyRun[]
}

export async function benchLatency(context: RunContext): Promise<BenchResult> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-bench-'))
  try {
    const raw: LatencyRaw[] = []
    for (const mode of MODES) {
      const spec = {
        segments: 1,
        hostsPerSegment: 2,
        policy: 'router',
        addressing: mode,
        server: NGINX_SERVER,
      } as const
      raw.push(await inLab(context, spec, (lab) => measure(context, lab, mode, join(directory, 'ab.csv'))))
    }
    const { pairs, seconds } = context.options
    const section = {
      title: 'Latency that redirecting adds to one GET',
      how:
        `Through DPR − direct; ab -k -c 1 -t ${seconds}, nginx with one worker; interleaved pairs: ${pairs}, ` +
        'after a warm-up.',
      columns: ['target', 'median', '95 % interval', 'verdict', 'each pair', 'through', 'direct'],
      rows: raw.flatMap(latencyRows),
      remarks: [],
    }
    return { sections: [section], raw }
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

async function measure(context: RunContext, lab: Lab, mode: Mode, csvFile: string): Promise<LatencyRaw> {
  const { pairs, seconds, datapath } = context.options
  const runOne = async (address: string, duration: number): Promise<LatencyRun> => {
    const { result: ab, ...counts } = await counting(context, lab, () =>
      runAb(lab, `http://${address}/`, duration, csvFile, context.signal),
    )
    return { ab, ...counts }
  }
  const lasting = (duration: number) => ({
    through: () => runOne(lab.host('h1').published[0]!, duration),
    direct: () => runOne(lab.host('h2').address, duration),
  })
  await interleave(1, lasting(Math.min(seconds, WARM_UP_SECONDS_MAX)))
  const runs = await interleave(pairs, lasting(seconds), (pair, { through, direct }) => {
    const [a, b] = [through, direct].map(({ ab }) => `${count(ab.p50Us)} / ${count(ab.p99Us)}`)
    context.say(`  ${mode}: pair ${pair} of ${pairs}: p50 / p99 ${a} µs vs. ${b} µs`)
  })
  return { datapath, mode, ...runs }
}

export function latencyRows({ datapath, mode, through, direct }: LatencyRaw): Row[] {
  const problems = [
    ...(datapath === 'bpf' ? [...through, ...direct].flatMap(bpfProblems) : []),
    ...through.flatMap((run) => latencyProblems(mode, run)),
    ...direct.flatMap((run) => latencyProblems('direct', run)),
  ]
  const show = (us: number): string => `${count(us)} µs`
  return PERCENTILES.map(({ name: percentile, of, atMost }) => {
    const name = `${percentile}, redirected via ${mode}`
    if (problems.length > 0) return { name, refused: [...new Set(problems)] }
    const added = through.map((run, i) => of(run) - of(direct[i]!))
    const sides = [through, direct].map((runs) => show(median(runs.map(of))))
    return {
      name,
      cells: [
        ...summaryCells(summarize(added), { atMost: atMost[datapath] }, show),
        added.map(count).join(' '),
        ...sides,
      ],
    }
  })
}

/** Smallest number of requests in a run: then ten are beyond the 99th percentile. */
const REQUESTS_MIN = 1_000

export interface LatencyRun extends BothCounts {
  ab: AbResult
}

/** Reasons why a run is no measurement; empty if it is one. */
export function latencyProblems(way: 'mac' | 'ipip' | 'direct', { ab, h1, h2 }: LatencyRun): string[] {
  const problems: string[] = []
  const must = (holds: boolean, otherwise: string): void => {
    if (!holds) problems.push(otherwise)
  }
  must(ab.requests >= REQUESTS_MIN, `${ab.requests} requests are too few for a 99th percentile`)
  must(ab.failed === 0, `${ab.failed} requests failed`)
  must(ab.badAnswers === 0, `${ab.badAnswers} responses were not 2xx`)
  must(ab.kept >= ab.requests, `${ab.requests - ab.kept} responses closed the connection`)
  if (way === 'direct') {
    const packets = h1.packetsLocal + h1.packetsMac + h1.packetsIpip + h2.packetsLocal
    must(packets === 0, `${packets} packets of a direct run went through a datapath`)
    return problems
  }
  const [packets, others] = way === 'mac' ? [h1.packetsMac, h1.packetsIpip] : [h1.packetsIpip, h1.packetsMac]
  must(h1.flowsRedirected === 1, `${h1.flowsRedirected} flows were redirected, not 1`)
  must(h2.flowsReceived === 1, `h2 received ${h2.flowsReceived} flows, not 1`)
  must(packets >= ab.requests, `${packets} packets were forwarded via ${way} for ${ab.requests} requests`)
  must(others === 0, `${others} packets used the wrong forwarding mode`)
  return problems
}
