/**
 * Measures the cost of the membership protocol for a node with 50 peers. The measured member has its own process, and
 * the peers run in five more. All use real libp2p on 127.0.0.1 in a full mesh, and their loads change constantly.
 */
import { join } from 'node:path'
import { generateClusterKey } from '../../../gossip/links/cluster-key.ts'
import { Child } from '../child.ts'
import { processSeconds, residentMiB } from '../kernel-counts.ts'
import { type BenchResult, count, pauseRun, percent, type Row, type RunContext } from '../tables.ts'

const PEERS = 50
const PROCESSES = 5
/** Length of a run as a multiple of `--seconds`: 20 s by default. */
const RUNS = 4
const CPU_SHARE_MAX = 0.05
const RSS_MIB_MAX = 200
/** Time for every pair to be linked: 1,275 handshakes of 20 ms and more at both ends, on few cores. */
const SETTLE_DEADLINE_MS = 240_000
const POLL_MS = 1_000
const STEP_MS = 50
/** Time to rest after that: there is garbage of the handshakes, and what has become hot is compiled. */
const REST_MS = 20_000
const ANSWER_MS = 30_000

type Host = Child<ToHost, FromHost>
type Report = Extract<FromHost, { type: 'report' }>

interface PeersCost {
  seconds: number
  cpuSeconds: number
  rssMiB: number
  settledAfterMs: number
  before: Report
  after: Report
}

export async function benchLinks(context: RunContext): Promise<BenchResult> {
  const hosts: Host[] = []
  const startHost = (): Host => {
    const host: Host = new Child(join(import.meta.dirname, 'links-main'), context.signal)
    hosts.push(host)
    return host
  }
  try {
    const cost = await measure(context, startHost)
    return { sections: [sectionOf(cost)], raw: cost }
  } finally {
    await Promise.all(hosts.map((host) => host.end()))
  }
}

async function measure(context: RunContext, startHost: () => Host): Promise<PeersCost> {
  const clusterKey = generateClusterKey()
  const startedMs = performance.now()
  const hub = startHost()
  const first = { type: 'start', firstIndex: 0, count: 1, clusterKey, seed: undefined } as const
  const { ports } = await hub.ask(first, 'started', ANSWER_MS)
  const others = Array.from({ length: PROCESSES }, startHost)
  // Peers start one after the other, each when the one before is linked to all: 1,275 handshakes at once would take too long.
  for (let i = 1; i <= PEERS; i++) {
    const host = others[i % PROCESSES]!
    await host.ask({ ...first, firstIndex: i, seed: ports[0] }, 'started', ANSWER_MS)
    await linked(context, host, i, startedMs)
    if (i % 10 === 0) context.say(`  ${i} peers are connected`)
  }
  await settled(context, [hub, ...others], startedMs)
  const settledAfterMs = performance.now() - startedMs
  context.say(`  full mesh after ${(settledAfterMs / 1_000).toFixed(0)} s`)
  await pauseRun(context, REST_MS)
  const seconds = context.options.seconds * RUNS
  context.say(`  measuring for ${seconds} s`)
  const before = await reportOf(hub)
  const cpuBefore = processSeconds(hub.pid)
  const fromMs = performance.now()
  await pauseRun(context, seconds * 1_000)
  const cpuSeconds = processSeconds(hub.pid) - cpuBefore
  const took = (performance.now() - fromMs) / 1_000
  const rssMiB = residentMiB(hub.pid)
  return { seconds: took, cpuSeconds, rssMiB, settledAfterMs, before, after: await reportOf(hub) }
}

/** Waits until every member of this process has so many links. */
async function linked(context: RunContext, host: Host, links: number, startedMs: number): Promise<void> {
  for (;;) {
    const report = await reportOf(host)
    if (report.fewestLinks >= links) return
    if (performance.now() - startedMs > SETTLE_DEADLINE_MS) throw new Error(`not connected: ${JSON.stringify(report)}`)
    await pauseRun(context, STEP_MS)
  }
}

async function settled(context: RunContext, hosts: readonly Host[], startedMs: number): Promise<void> {
  for (;;) {
    const reports = await Promise.all(hosts.map(reportOf))
    const done = reports.every((r) => r.fewestLinks === PEERS && r.connections === PEERS && r.notAlive === 0)
    if (done) return
    if (performance.now() - startedMs > SETTLE_DEADLINE_MS) {
      throw new Error(`the mesh is incomplete: ${JSON.stringify(reports)}`)
    }
    await pauseRun(context, POLL_MS)
  }
}

function reportOf(host: Host): Promise<Report> {
  return host.ask({ type: 'report' }, 'report', ANSWER_MS)
}

function sectionOf(cost: PeersCost): BenchResult['sections'][0] {
  const { before, after, seconds } = cost
  const cpuShare = cost.cpuSeconds / seconds
  const rate = (of: (report: Report) => number): string => count((of(after) - of(before)) / seconds)
  const rows: Row[] = [
    {
      name: 'CPU, % of a core',
      cells: [`≤ ${percent(CPU_SHARE_MAX)}`, percent(cpuShare), met(cpuShare <= CPU_SHARE_MAX)],
    },
    {
      name: 'resident memory',
      cells: [`≤ ${RSS_MIB_MAX} MiB`, `${count(cost.rssMiB)} MiB`, met(cost.rssMiB <= RSS_MIB_MAX)],
    },
    {
      name: 'messages sent, received',
      cells: ['–', `${rate((r) => r.framesSent)}/s, ${rate((r) => r.framesReceived)}/s`, '–'],
    },
    {
      name: 'message bytes sent, received',
      cells: ['–', `${rate((r) => r.bytesSent)}/s, ${rate((r) => r.bytesReceived)}/s`, '–'],
    },
  ]
  const remarks = after.notAlive > 0 ? [`the measured node saw ${after.notAlive} peers as not alive at the end`] : []
  return {
    title: `One node with ${PEERS} peers`,
    how:
      `Real libp2p on 127.0.0.1, full mesh, measured for ${seconds.toFixed(0)} s. The process runs only the ` +
      'membership protocol.',
    columns: ['target', 'measured', 'verdict'],
    rows,
    remarks,
  }
}

function met(is: boolean): string {
  return is ? 'met' : 'missed'
}

/** Messages to the processes, and from them. */
export type ToHost =
  | { type: 'start'; firstIndex: number; count: number; clusterKey: string; seed: number | undefined }
  | { type: 'report' }

export type FromHost =
  | { type: 'started'; ports: number[] }
  | {
      type: 'report'
      /** Links of that member of the process that has the fewest. */
      fewestLinks: number
      /** Connections of that member of the process that has the most. */
      connections: number
      framesSent: number
      framesReceived: number
      bytesSent: number
      bytesReceived: number
      /** Members that are not alive in the views of the process's members, added up. */
      notAlive: number
    }
