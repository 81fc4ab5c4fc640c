/**
 * Floods a VIP owner from spoofed source addresses for `--seconds` (a verdict needs 30). Measures the effect on active
 * flows, new connections and memory. Three nodes share one L2 segment, and h1 is flooded from the client network
 * through the router. The sender runs on the same machine, so packet rates reflect the whole lab. CPU time per packet
 * reflects the datapath alone.
 */
import { execFileSync } from 'node:child_process'
import { extname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { collectedHeapMiB, INSPECTED } from '../collected-heap.ts'
import { FLOOD_KINDS, type FloodKind } from '../frames.ts'
import type { LoadOrder, LoadOutcome } from './flood-client-main.ts'
import type { FloodOrder, FloodSent } from './flood-sender-main.ts'
import { residentMiB, workerTimes } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, count, percent, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { CLIENT_GATEWAY, type LabSpecOptions } from '../../spec.ts'

/** Frames a second that are asked for: more than the machine can send, so "as fast as it goes". */
const FRAMES_PER_SECOND = 400_000
const FLOWS = 24
/** Memory by which a daemon may grow beyond the first second, in which the table's pages are touched for the first time. */
const GROWN_MIB_MAX = 16
const GROWN_HEAP_MIB_MAX = 1
const WARM_UP_SECONDS = 5

interface Measured extends FloodRun {
  workerCpuMs: number
  heapMiB: { before: number; after: number }
}

export async function benchFlood(context: RunContext): Promise<BenchResult> {
  const runs: Measured[] = []
  await inLab(context, FLOOD_LAB, async (lab) => {
    await prepareFloods(lab)
    await lab.restartDaemon('h1', INSPECTED)
    const missing = await lab.waitReady(READY_MS, context.signal)
    if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
    await measure(context, lab, 'syn', WARM_UP_SECONDS)
    for (const kind of FLOOD_KINDS) {
      runs.push(await measure(context, lab, kind, context.options.seconds))
      context.say(`  ${kind}: ${count(perSecond(runs.at(-1)!))} frames/s`)
    }
  })
  const section = {
    title: 'Floods with spoofed source addresses',
    how:
      `${context.options.seconds} s per flood, while ${FLOWS} flows to three nodes transfer data and a new ` +
      'connection opens every 100 ms.',
    columns: [
      'frames/s',
      'read',
      'dropped at the device',
      'dropped by overload protection',
      'worker CPU per frame read',
      'flows intact',
      'new connections',
      'median, max',
      'resident memory',
      'heap after GC',
    ],
    rows: runs.map(rowOf),
    remarks: [],
  }
  return { sections: [section], raw: runs }
}

async function measure(context: RunContext, lab: Lab, kind: FloodKind, seconds: number): Promise<Measured> {
  const { pid } = await lab.status('h1')
  const before = await collectedHeapMiB(lab, 'h1')
  const cpuMs = workerTimes(pid).ranMs
  const run = await runFlood(lab, { kind, framesPerSecond: FRAMES_PER_SECOND, seconds, flows: FLOWS }, context.signal)
  const workerMs = workerTimes(pid).ranMs - cpuMs
  return { ...run, workerCpuMs: workerMs, heapMiB: { before, after: await collectedHeapMiB(lab, 'h1') } }
}

function perSecond({ sent }: FloodRun): number {
  return (sent!.sent / sent!.tookMs) * 1_000
}

/** Harm that the flood has done, in words; empty if it has done none. */
function harm({ load, rssMiB, heapMiB }: Measured): string[] {
  const problems: string[] = []
  const broken = load.flows.filter(({ intact }) => !intact)
  if (broken.length > 0) problems.push(`${broken.length} flows broke: ${broken.map(({ error }) => error).join(' ')}`)
  if (load.failures.length > 0)
    problems.push(`${load.failures.length} new connections failed: ${load.failures.join(' ')}`)
  if (load.openedMs.length === 0) problems.push('no new connection was attempted')
  const grown = rssMiB.at(-1)! - rssMiB[Math.min(2, rssMiB.length - 1)]!
  if (grown > GROWN_MIB_MAX) problems.push(`resident memory grew by ${grown.toFixed(0)} MiB`)
  const heap = heapMiB.after - heapMiB.before
  if (heap > GROWN_HEAP_MIB_MAX) problems.push(`the heap grew by ${heap.toFixed(1)} MiB`)
  return problems
}

function rowOf(run: Measured): Row {
  const name = `${run.spec.kind} flood`
  const problems = harm(run)
  if (problems.length > 0) return { name, refused: problems }
  const { counted, load, sent, rssMiB, heapMiB } = run
  const offered = counted['deviceRead']! + counted['deviceDropped']!
  return {
    name,
    cells: [
      count(perSecond(run)),
      count((counted['deviceRead']! / sent!.tookMs) * 1_000),
      percent(counted['deviceDropped']! / offered),
      percent((counted['overload'] ?? 0) / offered),
      `${((run.workerCpuMs * 1e3) / counted['deviceRead']!).toFixed(1)} µs`,
      `${load.flows.length} of ${load.flows.length}`,
      `${load.openedMs.length} of ${load.openedMs.length}`,
      `${median(load.openedMs).toFixed(0)} ms, ${Math.max(...load.openedMs).toFixed(0)} ms`,
      `${rssMiB[0]!.toFixed(0)} → ${rssMiB.at(-1)!.toFixed(0)} MiB`,
      `${heapMiB.before.toFixed(1)} → ${heapMiB.after.toFixed(1)} MiB`,
    ],
  }
}

/** Path of a program: from a checkout the source, from a package the compiled file. */
function entry(name: string): string {
  return join(import.meta.dirname, name + extname(import.meta.filename))
}

const PORTS = { syn: 80, ack: 80, pairs: 80, udp: 53 } as const
export const FLOOD_LAB = {
  segments: 1,
  hostsPerSegment: 3,
  policy: 'ring',
  server: `exec ${process.execPath} ${entry('flood-server-main')}`,
  overrides: Object.fromEntries(
    ['h1', 'h2', 'h3'].map((host) => [
      host,
      {
        services: [
          { protocol: 'tcp', port: 80 },
          { protocol: 'udp', port: 53 },
        ],
      },
    ]),
  ),
} as const satisfies LabSpecOptions
const READY_MS = 30_000
const SAMPLE_MS = 500
/** Frames between two looks below which the device is at rest: gossip's probes go on. */
const REST_FRAMES = 50
const REST_LOOK_MS = 100
const REST_LOOKS_MAX = 50
/** Number of the next flood's first sender: no run repeats the flows of another. */
let nextSender = 0

interface FloodSpec {
  kind: FloodKind | 'none'
  framesPerSecond: number
  seconds: number
  flows: number
}

export interface FloodRun {
  spec: FloodSpec
  sent: FloodSent | undefined
  load: LoadOutcome
  /** Resident memory of h1's daemon while the flood lasts, MiB. */
  rssMiB: number[]
  /** Growth of h1's counters meanwhile. */
  counted: Readonly<Record<string, number>>
}

/** Has the router drop the answers, which go to addresses that nobody has: it must not complain about each. */
export async function prepareFloods(lab: Lab): Promise<void> {
  await lab.exec('router', ['ip', 'route', 'replace', 'blackhole', '198.18.0.0/15'])
}

export async function runFlood(lab: Lab, spec: FloodSpec, signal?: AbortSignal): Promise<FloodRun> {
  const address = lab.host('h1').published[0]!
  const load = startLoad(lab, {
    address,
    port: 80,
    flows: spec.flows,
    chunkBytes: 16_384,
    chunkEveryMs: 50,
    openEveryMs: 100,
    seconds: spec.seconds + 2,
  })
  await load.ready
  const before = await countsOf(lab)
  const rssMiB: number[] = []
  const pid = (await lab.status('h1')).pid
  const flooding = spec.kind === 'none' ? undefined : flood(lab, address, spec, spec.kind)
  const untilMs = performance.now() + spec.seconds * 1_000
  while (performance.now() < untilMs) {
    rssMiB.push(residentMiB(pid))
    await sleep(SAMPLE_MS, undefined, signal === undefined ? {} : { signal })
  }
  const sent = await flooding
  const after = await restingCounts(lab)
  const counted = Object.fromEntries(Object.entries(after).map(([name, value]) => [name, value - (before[name] ?? 0)]))
  return { spec, sent, load: await load.outcome, rssMiB, counted }
}

export async function flood(lab: Lab, address: string, spec: FloodSpec, kind: FloodKind): Promise<FloodSent> {
  const link = (await lab.exec('client', ['ip', '-o', 'link', 'show', 'eth0'])).stdout
  const neighbour = (await lab.exec('client', ['ip', 'neigh', 'show', CLIENT_GATEWAY])).stdout
  const order: FloodOrder = {
    kind,
    address,
    port: PORTS[kind],
    ifindex: Number(/^(\d+)/.exec(link)![1]),
    from: /link\/ether (\S+)/.exec(link)![1]!,
    to: /lladdr (\S+)/.exec(neighbour)![1]!,
    framesPerSecond: spec.framesPerSecond,
    seconds: spec.seconds,
    firstSender: nextSender,
  }
  nextSender = (nextSender + spec.framesPerSecond * spec.seconds) >>> 0
  const program = entry('flood-sender-main')
  const argv = [process.execPath, program, JSON.stringify(order)]
  const { code, stdout, stderr } = await lab.exec('client', argv, { timeoutMs: spec.seconds * 1_000 + READY_MS })
  if (code !== 0) throw new Error(`the sender failed: ${stderr}`)
  return JSON.parse(stdout) as FloodSent
}

/** Counts of h1 once what still waited on its way to the device has come. */
async function restingCounts(lab: Lab): Promise<Record<string, number>> {
  const come = (counts: Record<string, number>): number => counts['deviceRead']! + counts['deviceDropped']!
  let counts = await countsOf(lab)
  for (let looks = 0; looks < REST_LOOKS_MAX; looks++) {
    await sleep(REST_LOOK_MS)
    const before = come(counts)
    counts = await countsOf(lab)
    if (come(counts) - before < REST_FRAMES) break
  }
  return counts
}

/** All that h1's engine counts, drops by reason and the device's own among them. */
async function countsOf(lab: Lab): Promise<Record<string, number>> {
  const { packets, counters, drops, events } = (await lab.status('h1')) as unknown as Record<
    'packets' | 'counters' | 'drops' | 'events',
    Record<string, number>
  >
  const device = JSON.parse(
    execFileSync('ip', ['-n', lab.namespace('h1'), '-j', '-s', 'link', 'show', 'dpr0'], { encoding: 'utf8' }),
  ) as { stats64: { tx: { packets: number; dropped: number } } }[]
  const { tx } = device[0]!.stats64
  return { ...packets, ...counters, ...drops, ...events, deviceRead: tx.packets, deviceDropped: tx.dropped }
}

function startLoad(lab: Lab, order: LoadOrder): { ready: Promise<void>; outcome: Promise<LoadOutcome> } {
  const program = entry('flood-client-main')
  const child = lab.spawn('client', [process.execPath, program, JSON.stringify(order)], ['ignore', 'pipe', 'pipe'])
  let words = ''
  child.stderr!.on('data', (chunk: Buffer) => (words += chunk.toString()))
  const ready = Promise.withResolvers<void>()
  const outcome = Promise.withResolvers<LoadOutcome>()
  const timer = setTimeout(() => {
    child.kill('SIGKILL')
    ready.reject(new Error('the flows were not established'))
  }, READY_MS)
  createInterface({ input: child.stdout! }).on('line', (line) => {
    clearTimeout(timer)
    if (line === 'ready') ready.resolve()
    else outcome.resolve(JSON.parse(line) as LoadOutcome)
  })
  child.on('close', (code) => {
    clearTimeout(timer)
    const error = new Error(`the client exited with ${code}: ${words}`)
    ready.reject(error)
    outcome.reject(error)
  })
  outcome.promise.catch(() => undefined)
  return { ready: ready.promise, outcome: outcome.promise }
}
