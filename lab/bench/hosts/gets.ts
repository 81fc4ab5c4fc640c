/**
 * Runs wrk against a two-node lab and validates each run. The datapath counters must show that traffic took the
 * expected path, and wrk must report no errors. The checks are pure functions with unit tests.
 */
import { type BothCounts, counting, type DatapathCounts } from '../labs.ts'
import { count, interleave, ratioRow, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { CONNECTIONS, runWrk, type WrkResult } from '../../load/tools.ts'

/** Ways of a GET. `direct` uses a node address, which no engine sees; `hop` the bare hop, of which only h2 sees packets. */
export type GetWay = 'mac' | 'ipip' | 'local' | 'direct' | 'hop'

/**
 * Minimum share of flows that must be counted. For a few seconds, h2 reports its local flows to a new VIP owner,
 * including bare hop flows. If the client reuses such a port, h1 does not count a new flow.
 */
const COUNTED_SHARE_MIN = 0.99
/** Largest number of connections of a proxy that ran before whose ends h2 may still see. */
const LATE_MAX = 5

export interface CheckedRun extends BothCounts {
  wrk: WrkResult
}

/** Result of wrk, with what speaks against it. */
export interface WrkRun {
  wrk: WrkResult
  problems: string[]
}

export interface GetRun extends CheckedRun, WrkRun {}

interface GetOrder {
  way: GetWay
  /** Address and path that the client asks for; the page of a few bytes unless it is said. */
  address: string
  path?: string
  seconds: number
  connectionPerGet: boolean
}

export async function runGets(context: RunContext, lab: Lab, order: GetOrder): Promise<GetRun> {
  const { way, connectionPerGet } = order
  const { result: wrk, ...counts } = await counting(context, lab, () => wrkOf(context, lab, order))
  const ofProgram = context.options.datapath === 'bpf' ? bpfProblems(counts) : []
  return { wrk, ...counts, problems: [...runProblems(way, connectionPerGet, { wrk, ...counts }), ...ofProgram] }
}

/** Makes GETs in a lab without DPR, where only wrk can tell of trouble. */
export async function runPlainGets(context: RunContext, lab: Lab, order: Omit<GetOrder, 'way'>): Promise<WrkRun> {
  const wrk = await wrkOf(context, lab, order)
  return { wrk, problems: wrkProblems(wrk) }
}

function wrkOf(context: RunContext, lab: Lab, order: Omit<GetOrder, 'way'>): Promise<WrkResult> {
  const { address, path = '/', seconds, connectionPerGet } = order
  const args = connectionPerGet ? ['-H', 'Connection: close'] : []
  return runWrk(lab, `http://${address}${path}`, seconds, args, context.signal)
}

const WARM_UP_SECONDS_MAX = 2

/**
 * Makes runs of several ways in turns, as often as `--pairs` says, after discarded turns that warm them up.
 * @param ways each makes a run of so many seconds
 */
export async function getsInTurns<Name extends string, Run extends WrkRun>(
  context: RunContext,
  name: string,
  ways: Readonly<Record<Name, (seconds: number) => Promise<Run>>>,
  warmUps = 1,
): Promise<Record<Name, Run[]>> {
  const { pairs, seconds } = context.options
  const names = Object.keys(ways) as Name[]
  const lasting = (time: number): Record<Name, () => Promise<Run>> =>
    Object.fromEntries(names.map((way) => [way, () => ways[way](time)])) as Record<Name, () => Promise<Run>>
  await interleave(warmUps, lasting(Math.min(seconds, WARM_UP_SECONDS_MAX)))
  return interleave(pairs, lasting(seconds), (pair, latest) => {
    const rates = names.map((way) => count(latest[way].wrk.requestsPerSecond))
    context.say(`  ${name}: pair ${pair} of ${pairs}: ${rates.join(' ÷ ')} GET/s`)
  })
}

/** Row that compares two such ways. */
export function getsRow(name: string, atLeast: number | undefined, ours: WrkRun[], reference: WrkRun[]): Row {
  const target = atLeast === undefined ? undefined : { atLeast }
  const rate = ({ wrk }: WrkRun): number => wrk.requestsPerSecond
  return ratioRow(name, target, [ours, reference], rate, (value) => `${count(value)}/s`)
}

/** Reasons why a run is no measurement, in words; empty if it is one. */
export function runProblems(way: GetWay, connectionPerGet: boolean, run: CheckedRun): string[] {
  const { wrk, h1, h2 } = run
  const problems = wrkProblems(wrk)
  const must = (holds: boolean, otherwise: string): void => {
    if (!holds) problems.push(otherwise)
  }
  if (way === 'direct') {
    const packets = datapathPackets(h1) + datapathPackets(h2)
    must(packets === 0, `${packets} packets of a direct run went through a datapath`)
    return problems
  }
  const flows = connectionPerGet ? wrk.requests : CONNECTIONS
  if (way === 'local') {
    must(h1.flowsLocal >= flows, `${h1.flowsLocal} flows stayed on h1, not ${flows}`)
    must(h1.packetsLocal >= wrk.requests, `${h1.packetsLocal} packets stayed on h1 for ${wrk.requests} requests`)
    must(h1.flowsRedirected === 0, `${h1.flowsRedirected} flows were redirected`)
    must(datapathPackets(h2) === 0, `${datapathPackets(h2)} packets reached h2's datapath`)
    return problems
  }
  if (way === 'hop') {
    must(datapathPackets(h1) === 0, `h1's datapath saw ${datapathPackets(h1)} packets meant for the bare hop`)
    must(h2.flowsReceived >= flows, `h2 received ${h2.flowsReceived} flows via the bare hop, not ${flows}`)
    must(h2.packetsLocal >= wrk.requests, `${h2.packetsLocal} packets arrived at h2 for ${wrk.requests} requests`)
    return problems
  }
  const [packets, others] = way === 'mac' ? [h1.packetsMac, h1.packetsIpip] : [h1.packetsIpip, h1.packetsMac]
  must(h1.flowsRedirected >= flows * COUNTED_SHARE_MIN, `${h1.flowsRedirected} flows were redirected, not ${flows}`)
  must(h1.flowsLocal === 0, `${h1.flowsLocal} flows stayed on h1`)
  const late = h2.flowsReceived - h1.flowsRedirected
  const uncounted = flows * (1 - COUNTED_SHARE_MIN)
  const isRight = late >= -uncounted && late <= Math.max(LATE_MAX, uncounted)
  must(isRight, `h2 received ${h2.flowsReceived} of ${h1.flowsRedirected} flows`)
  must(packets >= wrk.requests, `${packets} packets were forwarded via ${way} for ${wrk.requests} requests`)
  must(others === 0, `${others} packets used the wrong forwarding mode`)
  return problems
}

function wrkProblems({ requests, socketErrors, badAnswers }: WrkResult): string[] {
  return [
    ...(requests > 0 ? [] : ['no request got a response']),
    ...(socketErrors === 0 ? [] : [`wrk had ${socketErrors} socket errors`]),
    ...(badAnswers === 0 ? [] : [`${badAnswers} responses were neither 2xx nor 3xx`]),
  ]
}

/** Packets that may meet the engine's worker, as a number or as a share of all: path probes, and news that had to wait. */
const PASSED_MAX = 100
const PASSED_SHARE_MAX = 0.001

/** Reasons why a run with the bpf engine says nothing about its programs in the kernel; empty if they decided. */
export function bpfProblems(counts: BothCounts): string[] {
  return (['h1', 'h2'] as const).flatMap((host) => {
    const one = counts[host]
    const packets = datapathPackets(one)
    const most = Math.max(PASSED_MAX, packets * PASSED_SHARE_MAX)
    const slow = packets - one.packetsBypassed
    return [
      ...(slow > most ? [`${host} handled ${slow} of ${packets} packets in user space`] : []),
      ...(one.packetsPassed > most ? [`${host} punted ${one.packetsPassed} packets to user space`] : []),
    ]
  })
}

function datapathPackets({ packetsLocal, packetsMac, packetsIpip }: DatapathCounts): number {
  return packetsLocal + packetsMac + packetsIpip
}
