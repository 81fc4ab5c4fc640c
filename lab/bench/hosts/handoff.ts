/**
 * Measures flow handoff time with 10,000 and 100,000 established connections to h1's VIP, served by h2 and h3. h1's
 * daemon is killed, and the new VIP owner syncs the flows. Then h1's daemon restarts, syncs the flows and takes its VIP
 * back. The time runs from the first sync request until the last flow is in the table, according to the daemon logs.
 * Every connection must still work afterwards. The benchmark also measures the packet delay while a worker imports
 * flows, which is the worker's longest time slice.
 */
import { readFileSync } from 'node:fs'
import { COUNTER } from '../../../datapath/counters.ts'
import { threadCpuMs } from '../../../datapath/linux/libc.ts'
import { parseIpv4 } from '../../../datapath/packet/bytes.ts'
import { schedulerTimes, workerTimes } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { summarize } from '../statistics.ts'
import { type BenchResult, count, type ResultTable, type Row, type RunContext, summaryCells } from '../tables.ts'
import { B, Harness, P1 } from '../../harness/core-harness.ts'
import type { Lab } from '../../lab.ts'
import type { LabSpecOptions } from '../../spec.ts'
import { DEFAULTS } from '../../../node/config/keys.ts'
import { createHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'
import { WorkerFlowTransfer } from '../../../datapath/tun/flow-transfer.ts'
import { untilTrue } from '../../waiting.ts'
import { Crowd, CROWD_SERVER, type Proof } from './crowd.ts'

/** Numbers of flows, and the ms within which they are to be handed over. */
const SIZES = [
  { flows: 10_000, targetMs: 500 },
  { flows: 100_000, targetMs: 3_000 },
] as const
/** Number of connections that are asked at the worst moment, when the daemon has just died. */
const SAMPLE = 1_000
const DEADLINE_MS = 60_000
/** Longest time that packets may wait while a worker takes flows. */
const SLICE_MS_MAX = 5

type Kind = 'daemon killed' | 'home returns'

/** CPU time of a daemon's threads while it pulls, and how long its main thread stood in the queue for a core, ms. */
interface Threads {
  mainMs: number
  enginesMs: number
  mainWaitedMs: number
}

interface Round {
  kind: Kind
  flows: number
  /** Time from `handoff-begun` to `handoff-ended` of whoever announces the address then. */
  pulledMs: number
  /** Proof of connections that spoke when the daemon had just died. */
  sample: Proof | undefined
  /** Times of a daemon that did not start meanwhile. */
  threads: Threads | undefined
  /** Proof of all connections, afterwards. */
  proof: Proof
}

export async function benchHandoff(context: RunContext): Promise<BenchResult> {
  const slices = [measureForget(), ...SIZES.map(({ flows }) => measureTake(flows))]
  const rounds: Round[] = []
  for (const { flows } of SIZES) {
    rounds.push(...(await inLab(context, HANDOFF_LAB, (lab) => runRounds(context, lab, flows))))
  }
  return { sections: [handoffSection(rounds), sliceSection(slices)], raw: { rounds, slices } }
}

async function runRounds(context: RunContext, lab: Lab, flows: number): Promise<Round[]> {
  const address = lab.host('h1').published[0]!
  context.say(`  ${count(flows)} connections`)
  const crowd = await Crowd.open(lab, address, flows, context.signal)
  try {
    const rounds: Round[] = []
    for (let i = 0; i < context.options.pairs; i++) {
      rounds.push(await killed(context, lab, address, crowd), await returned(context, lab, address, crowd))
      for (const { kind, pulledMs } of rounds.slice(-2)) context.say(`  ${labelOf(kind)}: ${Math.round(pulledMs)} ms`)
    }
    return rounds
  } finally {
    crowd.end()
  }
}

async function killed(context: RunContext, lab: Lab, address: string, crowd: Crowd): Promise<Round> {
  const others = ['h2', 'h3']
  const before = new Map(await Promise.all(others.map(async (host) => [host, await threadsOf(lab, host)] as const)))
  const sinceMs = Date.now()
  await lab.killDaemon('h1', 'SIGKILL')
  const sample = await crowd.prove(SAMPLE)
  const { host, begunMs, endedMs } = await handoff(context, lab, others, address, sinceMs)
  const threads = difference(before.get(host)!, await threadsOf(lab, host))
  const proof = await crowd.prove(crowd.count)
  const pulledMs = endedMs - begunMs
  return { kind: 'daemon killed', flows: crowd.count, pulledMs, sample, threads, proof }
}

async function returned(context: RunContext, lab: Lab, address: string, crowd: Crowd): Promise<Round> {
  const sinceMs = Date.now()
  await lab.startDaemon('h1')
  const { begunMs, endedMs } = await handoff(context, lab, ['h1'], address, sinceMs)
  const isBack = async (): Promise<boolean> => (await lab.status('h1')).announces.includes(address)
  await untilTrue('h1 owns its VIP', isBack, DEADLINE_MS, context.signal)
  const proof = await crowd.prove(crowd.count)
  const pulledMs = endedMs - begunMs
  return { kind: 'home returns', flows: crowd.count, pulledMs, sample: undefined, threads: undefined, proof }
}

/** The first handoff of an address that ends on one of these hosts from now on. */
async function handoff(context: RunContext, lab: Lab, hosts: readonly string[], address: string, sinceMs: number) {
  let found: { host: string; begunMs: number; endedMs: number } | undefined
  const hasEnded = async (): Promise<boolean> => {
    for (const host of hosts) {
      const lines = handoffLines(lab, host, address).filter(({ atMs }) => atMs >= sinceMs)
      const at = (event: string): HandoffLine | undefined => lines.findLast((line) => line.event === event)
      const [begun, ended] = [at('handoff-begun'), at('handoff-ended')]
      if (begun !== undefined && ended !== undefined && ended.atMs >= begun.atMs) {
        found = { host, begunMs: begun.atMs, endedMs: ended.atMs }
      }
    }
    return found !== undefined
  }
  await untilTrue('the flow handoff completes', hasEnded, DEADLINE_MS, context.signal)
  return found!
}

/** Times of a host's daemon since its start. */
async function threadsOf(lab: Lab, host: string): Promise<Threads> {
  const { pid } = await lab.status(host)
  const main = schedulerTimes(`/proc/${pid}/task/${pid}`)
  return { mainMs: main.ranMs, enginesMs: workerTimes(pid).ranMs, mainWaitedMs: main.waitedMs }
}

function difference(from: Threads, to: Threads): Threads {
  return {
    mainMs: to.mainMs - from.mainMs,
    enginesMs: to.enginesMs - from.enginesMs,
    mainWaitedMs: to.mainWaitedMs - from.mainWaitedMs,
  }
}

function handoffSection(rounds: readonly Round[]): ResultTable {
  return {
    title: 'Flow handoff to the new VIP owner, 3 nodes',
    how:
      'Time from the first sync request until the last flow is in the table, according to the log of the new VIP ' +
      'owner. Every connection must then pass an echo test.',
    columns: [
      'target',
      'median',
      '95 % interval',
      'verdict',
      'max',
      'sample',
      'CPU main / datapath',
      'CPU wait',
      'alive',
    ],
    rows: SIZES.flatMap((size) =>
      (['daemon killed', 'home returns'] as const).map((kind) => rowOf(size, kind, rounds)),
    ),
    remarks: [
      'sample: time until 1,000 connections that send right after the daemon is killed all have a response, ' +
        'including failure detection',
      'CPU wait: time that the main thread spent in the run queue; more than a few ms means that the machine was busy',
    ],
  }
}

function labelOf(kind: Kind): string {
  return kind === 'home returns' ? 'failback' : kind
}

function rowOf({ flows, targetMs }: (typeof SIZES)[number], kind: Kind, rounds: readonly Round[]): Row {
  const name = `${labelOf(kind)}, ${count(flows)}`
  const own = rounds.filter((round) => round.kind === kind && round.flows === flows)
  const proofs = own.flatMap(({ sample, proof }) => (sample === undefined ? [proof] : [sample, proof]))
  const lost = proofs.flatMap((proof) => (proof.alive === proof.asked ? [] : [JSON.stringify(proof)]))
  if (own.length === 0) return { name, refused: ['no rounds were measured'] }
  if (lost.length > 0) return { name, refused: lost }
  const summary = summarize(own.map(({ pulledMs }) => pulledMs))
  const most = (of: (round: Round) => number | undefined): string => {
    const values = own.flatMap((round) => of(round) ?? [])
    return values.length === 0 ? '–' : `${Math.round(Math.max(...values))} ms`
  }
  return {
    name,
    cells: [
      ...summaryCells(summary, { atMost: targetMs }, (ms) => `${Math.round(ms)} ms`),
      `${Math.round(summary.max)} ms`,
      most(({ sample }) => sample?.slowestMs),
      `${most(({ threads }) => threads?.mainMs)} / ${most(({ threads }) => threads?.enginesMs)}`,
      most(({ threads }) => threads?.mainWaitedMs),
      `${count(own.reduce((sum, { proof }) => sum + proof.alive, 0))} of ${count(flows * own.length)}`,
    ],
  }
}

interface Slices {
  name: string
  slices: number
  /** CPU time of the longest slice, and of all together, ms. */
  longestMs: number
  sumMs: number
}

/** Measures how flows are taken into a table of the default size, whose memory nobody has touched. */
function measureTake(flows: number): Slices {
  const { core, desk, values } = newDesk()
  const handed = createHandoffFlows(flows, 'destination', 0)
  handed.protocol.fill(6)
  handed.published.fill(parseIpv4(P1))
  handed.state.fill(1)
  handed.destination.fill(B)
  handed.generation.fill(1)
  for (let i = 0; i < flows; i++) {
    handed.client[i] = parseIpv4('11.0.0.1') + (i >>> 8)
    handed.ports[i] = (((1_024 + (i & 0xff)) << 16) | 80) >>> 0
  }
  desk.take(handed, () => undefined)
  const slices = work(`importing ${count(flows)} flows`, desk)
  if (values[COUNTER.flowsTaken] !== flows) throw new Error(`${core.flows.entries} of ${flows} flows were imported`)
  return slices
}

function measureForget(): Slices {
  const { core, desk } = newDesk()
  core.flows.insert(1, 1, parseIpv4(P1), 1, 6, 3, B, 1, 0)
  desk.forget({ published: parseIpv4(P1), destinations: [{ index: B, generation: 2 }] }, () => undefined)
  return work('scanning for stale flows', desk)
}

function newDesk() {
  const { core, shared } = new Harness({}, DEFAULTS.datapath.flowTableEntries)
  return { core, values: shared.values, desk: new WorkerFlowTransfer(core, shared.values, () => performance.now()) }
}

function work(name: string, desk: WorkerFlowTransfer): Slices {
  const result: Slices = { name, slices: 0, longestMs: 0, sumMs: 0 }
  for (; desk.pending; result.slices++) {
    const before = threadCpuMs()
    desk.step(1_000)
    const tookMs = threadCpuMs() - before
    result.longestMs = Math.max(result.longestMs, tookMs)
    result.sumMs += tookMs
  }
  return result
}

function sliceSection(all: readonly Slices[]): ResultTable {
  return {
    title: 'Packet delay while a worker imports flows',
    how: 'CPU time of one thread, with cold code and an untouched flow table of the default size.',
    columns: ['longest slice', 'target', 'slices', 'total'],
    rows: all.map(({ name, slices, longestMs, sumMs }) => ({
      name,
      cells: [
        `${longestMs.toFixed(2)} ms`,
        `≤ ${SLICE_MS_MAX} ms: ${longestMs <= SLICE_MS_MAX ? 'met' : 'missed'}`,
        count(slices),
        `${sumMs.toFixed(1)} ms`,
      ],
    })),
    remarks: [],
  }
}

/** Near-zero capacity for the preferred owner, so that its peers serve the flows of its VIP. */
const HOME_CAPACITY = 0.001
const POLICY = { name: 'ring', slowStartMs: 0 }

/** Lab in which h2 and h3 serve all but a few of the connections to h1's address. */
const HANDOFF_LAB = {
  segments: 1,
  hostsPerSegment: 3,
  policy: 'ring',
  fullAt: 1_000_000,
  server: CROWD_SERVER,
  overrides: { h1: { policy: POLICY, capacity: HOME_CAPACITY }, h2: { policy: POLICY }, h3: { policy: POLICY } },
} as const satisfies LabSpecOptions

/** A line of a daemon's log that tells of a handoff. */
interface HandoffLine {
  event: string
  atMs: number
  address: string
  member?: string
  flows?: number
}

/** Lines of a host's daemon about handoffs of an address, in order. */
function handoffLines(lab: Lab, host: string, address: string): HandoffLine[] {
  const lines = readFileSync(lab.paths(host).daemonLog, 'utf8').split('\n')
  return lines.flatMap((line) => {
    if (!/"event":"(handoff-|pulled|claimed)/.test(line)) return []
    const { time, ...said } = JSON.parse(line) as Omit<HandoffLine, 'atMs'> & { time: string }
    return said.address === address ? [{ ...said, atMs: Date.parse(time) }] : []
  })
}
