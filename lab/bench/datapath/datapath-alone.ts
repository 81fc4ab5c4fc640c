/**
 * One standalone datapath run, with a fresh datapath, a sender, a forwarding mode and a flow count. The datapath and
 * the sender are processes in separate network namespaces. Frames are counted at every exit point, and the run is
 * rejected if the counts do not add up.
 *
 *   blaster ──▶ peer0 ═ eth0 ──tc──▶ dpr0 ──▶ worker ──┬─ mac, ipip ──▶ eth0 ═ peer0: unused MAC, ignored
 *      │ send failed                   │ queue full    ├─ local ──▶ dpr0 ──▶ network stack, dropped by nft, counted
 *      ▼                               ▼               └─ dropped by the datapath, counted by reason
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Child } from '../child.ts'
import type { IsolateHeap } from '../collected-heap.ts'
import type { LinkCounts } from '../kernel-counts.ts'

export type PacketMode = 'mac' | 'ipip' | 'local'

/** Requests to the engine's child, which answers each with one message. */
export type ToDatapath =
  /** `program` is started instead of an engine. */
  | { type: 'setup'; mode: PacketMode; workers: number; blasterPid: number; program?: string }
  | { type: 'sample'; links: boolean }
  /** From now on the engine is governed as a daemon does it; heaps may be asked for. */
  | { type: 'govern' }
  | { type: 'heap' }

export type FromDatapath =
  | { type: 'ready'; mac: string }
  | { type: 'sample'; sample: DatapathSample }
  | { type: 'governed' }
  | { type: 'heap'; heap: HeapSample }

/** Counters at one moment; they only grow. */
export interface DatapathSample {
  /** Time by performance.now() of the child. */
  atMs: number
  flowEntries: number
  packetsLocal: number
  packetsMac: number
  packetsIpip: number
  packetsHeld: number
  /** Packets dropped by decision or because sending failed, by reason. */
  drops: Record<string, number>
  /** Times of the engine's worker threads together: on a core, and able to run but without one, ms. */
  workerCpuMs: number
  workerWaitMs: number
  /** Counts of interfaces, only if asked for: reading them costs processes, which would disturb a run. */
  links?: { eth0: LinkCounts; device: LinkCounts; deliveredPackets: number }
}

/** Everything about memory, after a forced collection; `events` as the engine names them. */
export interface HeapSample {
  atMs: number
  main: IsolateHeap
  worker: IsolateHeap
  rssBytes: number
  flowEntries: number
  flowsRedirected: number
  events: Record<string, number>
}

/** Requests to the blaster's child, which answers each with one message; it says `born` by itself. */
export type ToBlaster =
  | { type: 'open'; mac: string; flows: number; clients: number }
  | { type: 'blast'; forMs: number }
  /** Every other frame is of clients that come and go. */
  | { type: 'churn'; forMs: number }

export type FromBlaster = { type: 'born' } | { type: 'opened' } | { type: 'blasted'; count: BlastCount }

export interface BlastCount {
  /** Frames that the kernel took. */
  sent: number
  /** Frames that the kernel refused: the receiving side had no room. */
  refused: number
  tookMs: number
}

export const DATAPATH_DEVICE = 'dpr0'
export const DATAPATH_ADDRESS = '10.1.0.1'
export const VIP = '10.1.0.101'
export const SERVICE_PORT = 80

/** Times before the window, for caches and the compiler, and after it, so that the blaster outlasts the window. */
const RAMP_MS = 500
const TAIL_MS = 200
const ANSWER_MS = 10_000
const QUIET_MS = 50
const QUIET_DEADLINE_MS = 5_000
/** Largest number of strays that may be counted on an interface besides our packets, such as an ARP request: none is expected. */
const STRAYS_MAX = 16

/** Smallest share of the window for a worker on a core: below it something else was the limit, and the figure is no maximum. */
export const SATURATED_SHARE = 0.9

export interface AloneSpec {
  mode: PacketMode
  flows: number
  /** Number of addresses that the flows come from: those of one belong to one worker. 1 if it is not said. */
  clients?: number
  /** Number of workers, 1 if it is not said. */
  workers?: number
  windowMs: number
  /** C program in the engine's place, for `local`. */
  program?: string
}

/** Samples of a run, from the quiet before the blast to the quiet after it, with the two ends of the window between them. */
export interface AloneRun {
  before: DatapathSample
  windowStart: DatapathSample
  windowEnd: DatapathSample
  after: DatapathSample
  blast: BlastCount
}

export interface AloneFigures {
  offeredPerSecond: number
  forwardedPerSecond: number
  /** Share of what the blaster sent that found the device's queue full. */
  deviceDropShare: number
  /** Shares of the window in which a worker was on a core, and in which it wanted one and had none. */
  workerShare: number
  waitShare: number
  cpuNsPerPacket: number
}

type DatapathChild = Child<ToDatapath, FromDatapath>

export function startDatapath(signal: AbortSignal): DatapathChild {
  return new Child(join(import.meta.dirname, 'datapath-alone-main'), signal)
}

export function startBlaster(signal: AbortSignal): Child<ToBlaster, FromBlaster> {
  return new Child(join(import.meta.dirname, 'blaster-main'), signal)
}

export async function runAlone(spec: AloneSpec, signal: AbortSignal): Promise<AloneRun> {
  const blaster = startBlaster(signal)
  const { program } = spec
  const datapath = startDatapath(signal)
  try {
    await blaster.receive('born', ANSWER_MS)
    const { mode, flows, workers = 1, clients = 1 } = spec
    const chosen = program === undefined ? {} : { program }
    const setup = { type: 'setup', mode, workers, blasterPid: blaster.pid, ...chosen } as const
    const { mac } = await datapath.ask(setup, 'ready', ANSWER_MS)
    await blaster.ask({ type: 'open', mac, flows, clients }, 'opened', ANSWER_MS)
    const before = await quiet(datapath, signal)
    if (program === undefined && before.flowEntries !== flows) {
      throw new Error(`the flow table has ${before.flowEntries} entries after ${flows} flows were opened`)
    }
    const blasted = blaster.ask(
      { type: 'blast', forMs: RAMP_MS + spec.windowMs + TAIL_MS },
      'blasted',
      spec.windowMs + ANSWER_MS,
    )
    // The answer is awaited below; until then a failure must not end the process.
    blasted.catch(() => undefined)
    await sleep(RAMP_MS, undefined, { signal })
    const windowStart = await sampleOf(datapath, false)
    await sleep(spec.windowMs, undefined, { signal })
    const windowEnd = await sampleOf(datapath, false)
    const { count: blast } = await blasted
    return { before, windowStart, windowEnd, after: await quiet(datapath, signal), blast }
  } finally {
    await Promise.all([blaster.end(), datapath.end()])
  }
}

async function sampleOf(datapath: DatapathChild, links: boolean): Promise<DatapathSample> {
  return (await datapath.ask({ type: 'sample', links }, 'sample', ANSWER_MS)).sample
}

/** Waits until no packet moves any more, and counts everything then. */
async function quiet(datapath: DatapathChild, signal: AbortSignal): Promise<DatapathSample> {
  const deadline = performance.now() + QUIET_DEADLINE_MS
  for (let last = -1; ;) {
    const decided = decidedPackets(await sampleOf(datapath, false))
    if (decided === last) return sampleOf(datapath, true)
    if (performance.now() > deadline) throw new Error('packets still arrive after the sender stopped')
    last = decided
    await sleep(QUIET_MS, undefined, { signal })
  }
}

/** Reason that is counted once a second from the device's own statistics, which are read here without that delay. */
const DEVICE_DROP = 'device-queue-full'

/** Reasons for losses after the verdict: the packet is counted as local, mac or ipip as well. */
const SENDING_DROPS: ReadonlySet<string> = new Set([
  'send-queue-full',
  'send-failed',
  'local-write-failed',
  'mtu-exceeded',
  'vnet-header',
])

function sendingDrops({ drops }: DatapathSample): number {
  return sum(drops, (reason) => SENDING_DROPS.has(reason))
}

/** Number of packets that the core refused, by its verdict. */
function refusedPackets({ drops }: DatapathSample): number {
  return sum(drops, (reason) => !SENDING_DROPS.has(reason) && reason !== DEVICE_DROP)
}

function sum(drops: Readonly<Record<string, number>>, which: (reason: string) => boolean): number {
  return Object.entries(drops).reduce((total, [reason, count]) => total + (which(reason) ? count : 0), 0)
}

/** Packets that the worker has read. */
function decidedPackets(sample: DatapathSample): number {
  const { packetsLocal, packetsMac, packetsIpip, packetsHeld } = sample
  return packetsLocal + packetsMac + packetsIpip + packetsHeld + refusedPackets(sample)
}

/** Packets that went the way they should and were not lost on leaving. */
function forwardedPackets(mode: PacketMode, sample: DatapathSample): number {
  const packets = { mac: sample.packetsMac, ipip: sample.packetsIpip, local: sample.packetsLocal }[mode]
  return packets - sendingDrops(sample)
}

/** Reasons why this run is no measurement; empty if every frame is accounted for. */
export function aloneProblems({ mode }: Pick<AloneSpec, 'mode'>, { before, after, blast }: AloneRun): string[] {
  const grown = (value: (sample: DatapathSample) => number): number => value(after) - value(before)
  const read = grown(decidedPackets)
  const forwarded = grown((sample) => forwardedPackets(mode, sample))
  const refused = grown(refusedPackets)
  const deviceDropped = grown(({ links }) => links!.device.txDropped)
  const lostOnLeaving = grown(sendingDrops)
  /** Packets that were handed to eth0: a raw socket reports success although the interface had no room. */
  const leftOnEth0 = grown(({ links }) => links!.eth0.txPackets + (mode === 'ipip' ? links!.eth0.txDropped : 0))
  const arrived = mode === 'local' ? grown(({ links }) => links!.deliveredPackets) : leftOnEth0
  const problems: string[] = []
  const equal = (what: string, a: number, b: number): void => {
    if (Math.abs(a - b) > STRAYS_MAX) problems.push(`${what}: ${a} vs. ${b}`)
  }
  equal('sent vs. read or dropped at the device', blast.sent, read + deviceDropped)
  equal('read vs. forwarded', read, forwarded + lostOnLeaving)
  equal(mode === 'local' ? 'forwarded vs. delivered' : 'forwarded vs. transmitted on eth0', forwarded, arrived)
  if (refused > 0) problems.push(`the datapath rejected ${refused} packets of known flows`)
  if (forwarded <= 0) problems.push('nothing was forwarded')
  return problems
}

/** @throws RangeError from a run in which nothing was forwarded */
export function aloneFigures({ mode, workers = 1 }: Pick<AloneSpec, 'mode' | 'workers'>, run: AloneRun): AloneFigures {
  const { windowStart, windowEnd, before, after, blast } = run
  const windowMs = windowEnd.atMs - windowStart.atMs
  const forwarded = forwardedPackets(mode, windowEnd) - forwardedPackets(mode, windowStart)
  if (forwarded <= 0) throw new RangeError('nothing was forwarded')
  const lost = mode === 'ipip' ? after.links!.eth0.txDropped - before.links!.eth0.txDropped : 0
  const left = forwardedPackets(mode, after) - forwardedPackets(mode, before)
  const cpuMs = windowEnd.workerCpuMs - windowStart.workerCpuMs
  return {
    offeredPerSecond: ((blast.sent + blast.refused) / blast.tookMs) * 1_000,
    forwardedPerSecond: (forwarded / windowMs) * 1_000 * (1 - lost / left),
    deviceDropShare: (after.links!.device.txDropped - before.links!.device.txDropped) / blast.sent,
    workerShare: cpuMs / windowMs / workers,
    waitShare: (windowEnd.workerWaitMs - windowStart.workerWaitMs) / windowMs / workers,
    cpuNsPerPacket: (cpuMs * 1e6) / forwarded,
  }
}
