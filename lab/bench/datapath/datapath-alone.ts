/**
 * One standalone datapath run, with a fresh datapath, a sender, a forwarding mode and a flow count. The datapath and
 * the sender are processes in separate network namespaces. Frames are counted at every exit point, and the run is
 * rejected if the counts do not add up.
 *
 *   blaster ──▶ peer0 ═ eth0 ──tc──▶ dpr0 ──▶ worker ──┬─ mac, ipip ──▶ eth0 ═ peer0: unused MAC, ignored
 *      │ send failed                   │ queue full    ├─ local ──▶ dpr0 ──▶ network stack, dropped by nft, counted
 *      ▼                               ▼               └─ dropped by the datapath, counted by reason
 */
import { existsSync, writeFileSync } from 'node:fs'
import type { Blaster } from './blaster-main.ts'
import type { DatapathAlone } from './datapath-alone-main.ts'
import { Child } from '../child.ts'
import { pauseRun, type Scope, scoped } from '../context.ts'
import type { SendCount } from '../frames.ts'
import { atRest } from '../labs.ts'
import { sum } from '../statistics.ts'
import { failedChecks } from '../tables.ts'
import { untilTrue } from '../../waiting.ts'

export type PacketMode = 'mac' | 'ipip' | 'local'
export type DatapathSample = ReturnType<DatapathAlone['sample']> & { links?: ReturnType<DatapathAlone['links']> }

export const VIP = '10.1.0.101'
export const SERVICE_PORT = 80

/** The sender starts before the window, to warm up caches and the JIT compiler, and stops after it. */
const RAMP_MS = 500
const TAIL_MS = 200
/** Tolerance for other frames on an interface, such as ARP requests. None is expected. */
const STRAYS_MAX = 16
const DRAIN_MS = 30_000

export interface AloneSpec {
  mode: PacketMode
  flows: number
  /** Number of client addresses, 1 by default. One worker handles all flows of an address. */
  clients?: number
  /** Number of workers, 1 by default. */
  workers?: number
  windowMs: number
  /** C program that replaces the datapath, for `local`. */
  program?: string
}

/** Samples at rest before and after the blast, and at both ends of the measurement window. */
export type AloneRun = Record<'before' | 'windowStart' | 'windowEnd' | 'after', DatapathSample> & { blast: SendCount }

/** Sets a network sysctl in the namespace of this thread, if the kernel has it. */
export function setSysctl(key: string, value: string): void {
  if (existsSync(`/proc/sys/net/${key}`)) writeFileSync(`/proc/sys/net/${key}`, value)
}

/** Starts the datapath and the sender, and opens the flows. @param blastMsMax limit for one call of the sender */
export async function startAlone(scope: Scope, spec: AloneSpec, blastMsMax?: number) {
  const blaster = new Child<Blaster>(scope, 'datapath/blaster-main', { timeoutMs: blastMsMax })
  const datapath = new Child<DatapathAlone>(scope, 'datapath/datapath-alone-main')
  const mac = await datapath.call('start', spec, await blaster.call('pid'))
  await blaster.call('open', mac, spec.flows, spec.clients ?? 1)
  const sampleAll = async () => ({ ...(await datapath.call('sample')), links: await datapath.call('links') })
  return { blaster, datapath, sampleAll }
}

export function runAlone(spec: AloneSpec, signal: AbortSignal): Promise<AloneRun> {
  return scoped({ signal }, async (scope) => {
    const { blaster, datapath, sampleAll } = await startAlone(scope, spec)
    const sampleAfter = (ms: number) => pauseRun(scope, ms).then(() => datapath.call('sample'))
    const sampleAtRest = async (frames: number): Promise<DatapathSample> => {
      // A worker that waits for a core also has constant counters. Frames that never arrive are reported by the checks.
      const isDrained = async () => seenFrames(await sampleAll()) >= frames
      await untilTrue('the queue is empty', isDrained, DRAIN_MS, signal).catch(() => signal.throwIfAborted())
      return atRest(scope, () => datapath.call('sample').then(decidedPackets)).then(sampleAll)
    }
    const before = await sampleAtRest(2 * spec.flows)
    if (spec.program === undefined && before.flowEntries !== spec.flows) {
      throw new Error(`the flow table has ${before.flowEntries} entries after ${spec.flows} flows were opened`)
    }
    const sampleWindow = async () => ({
      windowStart: await sampleAfter(RAMP_MS),
      windowEnd: await sampleAfter(spec.windowMs),
    })
    const [blast, window] = await Promise.all([
      blaster.call('blast', RAMP_MS + spec.windowMs + TAIL_MS),
      sampleWindow(),
    ])
    return { before, ...window, after: await sampleAtRest(seenFrames(before) + blast.sent), blast }
  })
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
  return sum([...SENDING_DROPS], (reason) => drops[reason] ?? 0)
}

/** Number of packets that the core refused, by its verdict. */
function refusedPackets({ drops }: DatapathSample): number {
  return sum(Object.entries(drops), ([reason, n]) => (SENDING_DROPS.has(reason) || reason === DEVICE_DROP ? 0 : n))
}

/** Packets that the worker has read. */
function decidedPackets(sample: DatapathSample): number {
  const { packetsLocal, packetsMac, packetsIpip, packetsHeld } = sample
  return packetsLocal + packetsMac + packetsIpip + packetsHeld + refusedPackets(sample)
}

const seenFrames = (sample: DatapathSample): number => decidedPackets(sample) + sample.links!.device.txDropped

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
  const lostOnLeaving = grown(sendingDrops)
  /** Packets that were handed to eth0: a raw socket reports success although the interface had no room. */
  const leftOnEth0 = grown(({ links }) => links!.eth0.txPackets + (mode === 'ipip' ? links!.eth0.txDropped : 0))
  const arrived = mode === 'local' ? grown(({ links }) => links!.deliveredPackets) : leftOnEth0
  const differ = (what: string, a: number, b: number) => Math.abs(a - b) > STRAYS_MAX && `${what}: ${a} vs. ${b}`
  return failedChecks(
    differ('sent vs. read or dropped at the device', blast.sent, grown(seenFrames)),
    differ('read vs. forwarded', read, forwarded + lostOnLeaving),
    differ(mode === 'local' ? 'forwarded vs. delivered' : 'forwarded vs. transmitted on eth0', forwarded, arrived),
    refused > 0 && `the datapath rejected ${refused} packets of known flows`,
    forwarded <= 0 && 'nothing was forwarded',
  )
}

/** @throws RangeError from a run in which nothing was forwarded */
export function aloneFigures({ mode, workers = 1 }: Pick<AloneSpec, 'mode' | 'workers'>, run: AloneRun) {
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
    // Shares of the window that a worker spent on a core, and in the run queue.
    workerShare: cpuMs / windowMs / workers,
    waitShare: (windowEnd.workerWaitMs - windowStart.workerWaitMs) / windowMs / workers,
    cpuNsPerPacket: (cpuMs * 1e6) / forwarded,
  }
}
