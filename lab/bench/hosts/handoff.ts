/**
 * Measures flow handoff time with 10,000 and 100,000 established connections to h1's VIP, served by h2 and h3. h1's
 * daemon is killed, and the new VIP owner syncs the flows. Then h1's daemon restarts, syncs the flows and takes its VIP
 * back. The time runs from the first sync request until the last flow is in the table, according to the daemon logs.
 * Every connection must still work afterwards. The benchmark also measures the packet delay while a worker imports
 * flows, which is the worker's longest time slice.
 */
import { readFileSync } from 'node:fs'
import { COUNTER } from '../../../datapath/counters.ts'
import { createHandoffFlows } from '../../../datapath/flows/transfer.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { B, Harness, P1 } from '../../harness/core-harness.ts'
import { WorkerFlowTransfer } from '../../../datapath/tun/flow-transfer.ts'
import { Crowd, CROWD_LAB, type Proof } from './crowd.ts'
import { type RunContext, scoped } from '../context.ts'
import { count, fixed } from '../format.ts'
import { schedulerTimes, timeSlices, workerTimes } from '../kernel-counts.ts'
import { benchLab, daemonPid, logEvents } from '../labs.ts'
import { difference, sum } from '../statistics.ts'
import { type BenchResult, type ResultTable, SERIES_COLUMNS, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { untilTrue } from '../../waiting.ts'
import { FLOW_ENTRIES_MAX } from '../../../datapath/flows/table-size.ts'

const SIZES = [10_000, 100_000]
/** Number of connections that send at the worst moment, right after the daemon is killed. */
const SAMPLE = 1_000
const DEADLINE_MS = 60_000
/** Row labels by the `kind` of the JSON output. */
const LABELS = { 'daemon killed': 'daemon killed', 'home returns': 'failback' } as const

const policy = { name: 'ring', slowStartMs: 0 }
/** h1 has almost no capacity, so h2 and h3 serve nearly all connections to its VIP. */
const OVERRIDES = { h1: { policy, capacity: 0.001 }, h2: { policy }, h3: { policy } }

interface Round {
  kind: keyof typeof LABELS
  flows: number
  /** Time from `handoff-begun` to `handoff-ended` on the new VIP owner. */
  pulledMs: number
  /** Only after a kill: the connections that sent right afterwards, and the new VIP owner's threads during the sync. */
  sample?: Proof
  threads?: ReturnType<typeof threadsOf>
  /** All connections, after the handoff. */
  proof: Proof
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const slices = [measureForget(), ...SIZES.map(measureTake)]
  const rounds: Round[] = []
  for (const flows of SIZES) rounds.push(...(await scoped(context, (scope) => runRounds(scope, flows))))
  const sliceTable = tableOf({
    title: 'Packet delay while a worker imports flows',
    how: 'CPU time of one thread, with cold code and an untouched flow table of the default size.',
    rows: slices,
    columns: {
      'longest slice': ({ longestMs }) => `${longestMs.toFixed(2)} ms`,
      target: () => '–',
      slices: (row) => count(row.slices),
      total: ({ sumMs }) => `${sumMs.toFixed(1)} ms`,
    },
  })
  return { sections: [handoffTable(rounds), sliceTable], raw: { rounds, slices } }
}

async function runRounds(context: RunContext, flows: number): Promise<Round[]> {
  const lab = await benchLab(context, { ...CROWD_LAB, hostsPerSegment: 3, overrides: OVERRIDES })
  const vip = lab.host('h1').published[0]!
  context.say(`  ${count(flows)} connections`)
  const crowd = await Crowd.open(context, lab, vip, flows)
  const failover = async (): Promise<Round> => {
    const before = { h2: threadsOf(lab, 'h2'), h3: threadsOf(lab, 'h3') }
    const sinceMs = Date.now()
    await lab.killDaemon('h1', 'SIGKILL')
    const sample = await crowd.prove(SAMPLE)
    const { host, pulledMs } = await nextHandoff(context, lab, ['h2', 'h3'], sinceMs)
    const threads = difference(before[host], threadsOf(lab, host))
    return { kind: 'daemon killed', flows, pulledMs, sample, threads, proof: await crowd.prove(flows) }
  }
  const failback = async (): Promise<Round> => {
    const sinceMs = Date.now()
    await lab.startDaemon('h1')
    const { pulledMs } = await nextHandoff(context, lab, ['h1'], sinceMs)
    const isBack = async (): Promise<boolean> => (await lab.status('h1')).announces.includes(vip)
    await untilTrue('h1 owns its VIP', isBack, DEADLINE_MS, context.signal)
    return { kind: 'home returns', flows, pulledMs, proof: await crowd.prove(flows) }
  }
  const rounds: Round[] = []
  for (let i = 0; i < context.options.pairs; i++) {
    rounds.push(await failover(), await failback())
    for (const { kind, pulledMs } of rounds.slice(-2)) context.say(`  ${LABELS[kind]}: ${milliseconds(pulledMs)}`)
  }
  return rounds
}

/** Waits until one of these hosts logs a complete handoff of h1's VIP. */
async function nextHandoff<Host extends string>({ signal }: RunContext, lab: Lab, hosts: Host[], sinceMs: number) {
  const vip = lab.host('h1').published[0]
  const lastMs = (host: string, event: string): number => {
    const lines = logEvents(readFileSync(lab.paths(host).daemonLog, 'utf8'), event)
    return lines.findLast(({ address, atMs }) => address === vip && atMs >= sinceMs)?.atMs ?? NaN
  }
  const find = () =>
    hosts
      .map((host) => ({ host, pulledMs: lastMs(host, 'handoff-ended') - lastMs(host, 'handoff-begun') }))
      .find(({ pulledMs }) => pulledMs >= 0)
  let found: ReturnType<typeof find>
  await untilTrue('the flow handoff completes', async () => (found = find()) !== undefined, DEADLINE_MS, signal)
  return found!
}

/** Returns the CPU times of a daemon's main thread and datapath workers, and the main thread's time in the run queue. */
function threadsOf(lab: Lab, host: string) {
  const pid = daemonPid(lab, host)
  const main = schedulerTimes(`/proc/${pid}/task/${pid}`)
  return { mainMs: main.ranMs, enginesMs: workerTimes(pid).ranMs, mainWaitedMs: main.waitedMs }
}

const milliseconds = fixed(0, 'ms')

function handoffTable(all: readonly Round[]): ResultTable {
  const rows = SIZES.flatMap((flows) =>
    Object.entries(LABELS).map(([kind, label]) => {
      const rounds = all.filter((round) => round.kind === kind && round.flows === flows)
      const proofs = rounds.flatMap(({ sample, proof }) => (sample === undefined ? [proof] : [sample, proof]))
      return {
        name: `${label}, ${count(flows)}`,
        problems: proofs.filter(({ alive, asked }) => alive < asked).map((proof) => JSON.stringify(proof)),
        values: rounds.map(({ pulledMs }) => pulledMs),
        show: milliseconds,
        rounds,
      }
    }),
  )
  const max = (rounds: readonly Round[], of: (round: Round) => number | undefined): string => {
    const values = rounds.flatMap((round) => of(round) ?? [])
    return values.length === 0 ? '–' : milliseconds(Math.max(...values))
  }
  return tableOf({
    title: 'Flow handoff to the new VIP owner, 3 nodes',
    how:
      'Time from the first sync request until the last flow is in the table, according to the log of the new VIP ' +
      'owner. Every connection must then pass an echo test.',
    rows,
    columns: {
      ...SERIES_COLUMNS,
      max: ({ rounds }) => max(rounds, (r) => r.pulledMs),
      sample: ({ rounds }) => max(rounds, (r) => r.sample?.slowestMs),
      'CPU main / datapath': ({ rounds }) =>
        `${max(rounds, (r) => r.threads?.mainMs)} / ${max(rounds, (r) => r.threads?.enginesMs)}`,
      'CPU wait': ({ rounds }) => max(rounds, (r) => r.threads?.mainWaitedMs),
      alive: ({ rounds }) => `${count(sum(rounds, (r) => r.proof.alive))} of ${count(sum(rounds, (r) => r.flows))}`,
    },
    remarks: [
      'sample: time until 1,000 connections that send right after the daemon is killed all have a response, ' +
        'including failure detection',
      'CPU wait: time that the main thread spent in the run queue; more than a few ms means that the machine was busy',
    ],
  })
}

/** Measures an import into an untouched flow table of the default size. */
function measureTake(flows: number) {
  const { core, transfer, values } = newTransfer()
  const handed = createHandoffFlows(flows, 'destination', 0)
  handed.protocol.fill(6)
  handed.vip.fill(parseIpv4(P1))
  handed.state.fill(1)
  handed.destination.fill(B)
  handed.generation.fill(1)
  for (let i = 0; i < flows; i++) {
    handed.client[i] = parseIpv4('11.0.0.1') + (i >>> 8)
    handed.ports[i] = (((1_024 + (i & 0xff)) << 16) | 80) >>> 0
  }
  transfer.take(handed, () => undefined)
  const slices = timeSlices(transfer, 1_000)
  if (values[COUNTER.flowsTaken] !== flows) throw new Error(`${core.flows.entries} of ${flows} flows were imported`)
  return { name: `importing ${count(flows)} flows`, ...slices }
}

function measureForget() {
  const { core, transfer } = newTransfer()
  core.flows.insert(1, 1, parseIpv4(P1), 1, 6, 3, B, 1, 0)
  transfer.forget({ vip: parseIpv4(P1), destinations: [{ index: B, generation: 2 }] }, () => undefined)
  return { name: 'scanning for stale flows', ...timeSlices(transfer, 1_000) }
}

function newTransfer() {
  const { core, shared } = new Harness({}, FLOW_ENTRIES_MAX)
  return { core, values: shared.values, transfer: new WorkerFlowTransfer(core, shared.values, () => performance.now()) }
}
