/**
 * Floods a VIP owner from spoofed source addresses for `--seconds` (a verdict needs 30). Measures the effect on active
 * flows, new connections and memory. Three nodes share one L2 segment, and h1 is flooded from the client network
 * through the router. The sender runs on the same machine, so packet rates reflect the whole lab. CPU time per packet
 * reflects the datapath alone.
 */
import type { FloodSender } from './flood-sender-main.ts'
import { onEveryHost } from '../../overrides.ts'
import { Child } from '../child.ts'
import { collectedHeapMiB, INSPECTED } from '../collected-heap.ts'
import { pauseRun, type RunContext, type Scope, scoped } from '../context.ts'
import { count, fixed, percent } from '../format.ts'
import { FLOOD_KINDS, type FloodKind, type SendCount } from '../frames.ts'
import { residentMiB, workerTimes } from '../kernel-counts.ts'
import { benchLab, daemonPid, interfaceCounts, runOn } from '../labs.ts'
import { difference, median } from '../statistics.ts'
import { type BenchResult, failedChecks, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { ProbeClient, SteadyClient } from '../../load/clients.ts'
import { raiseSession } from '../../processes.ts'
import { CLIENT_GATEWAY } from '../../spec.ts'
import { unlessEnded } from '../../waiting.ts'

/** More than the machine can send. */
const FRAMES_PER_SECOND = 400_000
const FLOWS = 24
const OPEN_EVERY_MS = 100
const OPEN_TIMEOUT_MS = 15_000
/** Time in which an established flow must deliver its remaining data after the flood. */
const FINISH_MS = 60_000
/** Values of `error` in the JSON output, where they differ from the load generator's terms. */
const ERRORS: Readonly<Record<string, string>> = { closed: '', rst: 'ECONNRESET', missing: 'timeout' }
/** Limits for the daemon's growth after the first second, in which the flow table's pages are first touched. */
const GROWN_MIB_MAX = 16
const GROWN_HEAP_MIB_MAX = 1
const WARM_UP_SECONDS = 5
const READY_MS = 30_000
const SAMPLE_MS = 500
/** The device is at rest with fewer frames than this between two polls. Path probes continue. */
const REST_FRAMES = 50
const REST_POLL_MS = 100
const REST_POLLS_MAX = 50

const SHAPE = { segments: 1, hostsPerSegment: 3, policy: 'ring' } as const
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
]
export const FLOOD_LAB = { ...SHAPE, overrides: onEveryHost(SHAPE, { services: SERVICES }) }

interface FloodSpec {
  kind: FloodKind | 'none'
  framesPerSecond: number
  seconds: number
  flows: number
  /** See `raiseSession`. Only for rates that the machine can reach. */
  mustKeepRate?: boolean
}

export interface FloodRun {
  spec: FloodSpec
  sent: SendCount | undefined
  load: Awaited<ReturnType<Awaited<ReturnType<typeof startClients>>>>
  /** Resident memory of h1's daemon during the flood. */
  rssMiB: number[]
  /** Growth of h1's counters. */
  counted: Readonly<Record<string, number>>
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const { seconds } = context.options
  const lab = await benchLab(context, FLOOD_LAB)
  await prepareFloods(lab)
  await lab.restartDaemon('h1', INSPECTED)
  const missing = await lab.waitReady(READY_MS, context.signal)
  if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
  await measure(context, lab, 'syn', WARM_UP_SECONDS)
  const runs: Measured[] = []
  for (const kind of FLOOD_KINDS) runs.push(await measure(context, lab, kind, seconds))
  const table = tableOf({
    title: 'Floods with spoofed source addresses',
    how: `${seconds} s per flood, while ${FLOWS} flows to three nodes transfer data and a new connection opens every ${OPEN_EVERY_MS} ms.`,
    rows: runs.map((run) => ({ ...run, name: `${run.spec.kind} flood`, problems: harmOf(run) })),
    columns: {
      'frames/s': ({ sent }) => rate(sent!.sent, sent!),
      read: ({ counted, sent }) => rate(counted['deviceRead']!, sent!),
      'dropped at the device': ({ counted }) => percent(counted['deviceDropped']! / offered(counted)),
      'dropped by overload protection': ({ counted }) => percent((counted['overload'] ?? 0) / offered(counted)),
      'worker CPU per frame read': ({ workerCpuMs, counted }) =>
        fixed(1, 'µs', 1e3)(workerCpuMs / counted['deviceRead']!),
      'flows intact': ({ load: { flows } }) => `${flows.length} of ${flows.length}`,
      'new connections': ({ load: { openedMs } }) => `${openedMs.length} of ${openedMs.length}`,
      'median, max': ({ load: { openedMs } }) =>
        [median(openedMs), Math.max(...openedMs)].map(fixed(0, 'ms')).join(', '),
      'resident memory': ({ rssMiB }) => `${rssMiB[0]!.toFixed(0)} → ${rssMiB.at(-1)!.toFixed(0)} MiB`,
      'heap after GC': ({ heapMiB }) => `${heapMiB.before.toFixed(1)} → ${heapMiB.after.toFixed(1)} MiB`,
    },
  })
  return { sections: [table], raw: runs }
}

type Measured = Awaited<ReturnType<typeof measure>>

async function measure(context: RunContext, lab: Lab, kind: FloodKind, seconds: number) {
  const pid = daemonPid(lab, 'h1')
  const [before, cpuMs] = [await collectedHeapMiB(lab, 'h1'), workerTimes(pid).ranMs]
  const run = await runFlood(lab, { kind, framesPerSecond: FRAMES_PER_SECOND, seconds, flows: FLOWS }, context.signal)
  const workerCpuMs = workerTimes(pid).ranMs - cpuMs
  context.say(`  ${kind}: ${rate(run.sent!.sent, run.sent!)} frames/s`)
  return { ...run, workerCpuMs, heapMiB: { before, after: await collectedHeapMiB(lab, 'h1') } }
}

const rate = (frames: number, { tookMs }: SendCount): string => count((frames / tookMs) * 1_000)
const offered = (counts: FloodRun['counted']): number => counts['deviceRead']! + counts['deviceDropped']!

function harmOf({ load: { flows, failures, openedMs }, rssMiB, heapMiB }: Measured): string[] {
  const errors = flows.filter(({ intact }) => !intact).map(({ error }) => error)
  const grownMiB = rssMiB.at(-1)! - rssMiB[Math.min(2, rssMiB.length - 1)]!
  const grownHeapMiB = heapMiB.after - heapMiB.before
  return failedChecks(
    errors.length > 0 && `${errors.length} flows broke: ${errors.join(' ')}`,
    failures.length > 0 && `${failures.length} new connections failed: ${failures.join(' ')}`,
    openedMs.length === 0 && 'no new connection was attempted',
    grownMiB > GROWN_MIB_MAX && `resident memory grew by ${grownMiB.toFixed(0)} MiB`,
    grownHeapMiB > GROWN_HEAP_MIB_MAX && `the heap grew by ${grownHeapMiB.toFixed(1)} MiB`,
  )
}

/** Makes the router drop replies to the spoofed addresses, instead of sending an ICMP error for each. */
export async function prepareFloods(lab: Lab): Promise<void> {
  await runOn(lab, 'router', ['ip', 'route', 'replace', 'blackhole', '198.18.0.0/15'])
}

/** Floods h1's VIP while a legitimate client uses it. */
export function runFlood(lab: Lab, spec: FloodSpec, signal = new AbortController().signal): Promise<FloodRun> {
  return scoped({ signal }, async (scope) => {
    const address = lab.host('h1').published[0]!
    const finishClients = await startClients(scope, lab, address, spec.flows)
    const before = await countsOf(lab)
    const sampleMemory = async (): Promise<number[]> => {
      const [pid, samples, untilMs] = [daemonPid(lab, 'h1'), [] as number[], performance.now() + spec.seconds * 1_000]
      for (; performance.now() < untilMs; await pauseRun(scope, SAMPLE_MS)) samples.push(residentMiB(pid))
      return samples
    }
    const flooding = spec.kind === 'none' ? undefined : flood(lab, address, spec, spec.kind, signal)
    const [sent, rssMiB] = await Promise.all([flooding, sampleMemory()])
    let [last, after] = [before, await countsOf(lab)]
    // Frames may still be on their way to the device.
    for (let poll = 0; poll < REST_POLLS_MAX && offered(after) - offered(last) >= REST_FRAMES; poll++) {
      await pauseRun(scope, REST_POLL_MS)
      last = after
      after = await countsOf(lab)
    }
    return { spec, sent, load: await finishClients(), rssMiB, counted: difference(before, after) }
  })
}

/** Uploads on established flows, and keeps opening new connections. @returns a function that ends both */
async function startClients({ defer, signal }: Scope, lab: Lab, address: string, upload: number) {
  const load = { counts: { upload }, bulkBytes: 16_384, intervalMs: 50, finishMs: FINISH_MS }
  const steady = new SteadyClient(lab, [address], load, 1)
  const probe = new ProbeClient(lab, address, OPEN_EVERY_MS, OPEN_TIMEOUT_MS)
  defer(() => Promise.all([steady.kill(), probe.end(0)]))
  await unlessEnded(signal, Promise.all([steady.untilOpen(), probe.untilSucceeding(0, 1)]))
  return async () => {
    await unlessEnded(signal, Promise.all([steady.end(FINISH_MS), probe.end(OPEN_TIMEOUT_MS)]))
    return {
      flows: [...steady.opened.values()].map(({ id, host }) => {
        const { how = 'unreported', verifiedBytes: bytes = 0 } = steady.ended.get(id) ?? {}
        return { host, intact: how === 'closed', bytes, error: ERRORS[how] ?? how }
      }),
      // Response times of the new connections that succeeded, and errors of the others.
      openedMs: probe.attempts.filter(({ ok }) => ok).map(({ startedMs, atMs }) => atMs - startedMs),
      failures: probe.attempts.flatMap(({ kind }) => kind ?? []),
    }
  }
}

/** Number of the next flood's first sender, so that no flood repeats the flows of another. */
let nextSender = 0

export async function flood(
  lab: Lab,
  address: string,
  { framesPerSecond, seconds, mustKeepRate = false }: Omit<FloodSpec, 'kind' | 'flows'>,
  kind: FloodKind,
  signal = new AbortController().signal,
): Promise<SendCount> {
  const gatewayMac = /lladdr (\S+)/.exec(await runOn(lab, 'client', ['ip', 'neigh', 'show', CLIENT_GATEWAY]))![1]!
  const order = { kind, address, gatewayMac, framesPerSecond, seconds, firstSender: nextSender }
  nextSender = (nextSender + framesPerSecond * seconds) >>> 0
  const options = { namespace: lab.namespace('client'), isService: mustKeepRate }
  return scoped({ signal }, (scope) => {
    const sender = new Child<FloodSender>(scope, 'hosts/flood-sender-main', options)
    if (mustKeepRate) raiseSession(sender.pid)
    return sender.call('send', order)
  })
}

/** Returns all counters of h1's datapath and of its TUN device. */
async function countsOf(lab: Lab): Promise<Record<string, number>> {
  const { packets, counters, drops, events } = await lab.status('h1')
  const { txPackets, txDropped } = await interfaceCounts(lab, 'h1', 'dpr0')
  return { ...packets, ...counters, ...drops, ...events, deviceRead: txPackets, deviceDropped: txDropped }
}
