/**
 * Measures an idle daemon in clusters of 4, 16 and 100 nodes with IPv4 and IPv6 VIPs: CPU time including child
 * processes, network traffic and memory. The measurement starts two minutes after startup and lasts several seconds.
 */
import { processSeconds, programSeconds, residentMiB } from '../kernel-counts.ts'
import { inLab, interfaceCounts } from '../labs.ts'
import { GossipOnlyMembers, withGossipOnlyMembers } from './gossip-only-members.ts'
import { MemberPoll } from './five-members.ts'
import { median } from '../statistics.ts'
import { type BenchResult, count, pauseRun, type ResultTable, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { waitForMembers, type Watched } from '../../ready.ts'

/** Length of a run as a multiple of `--seconds`: 20 s by default. */
const RUNS = 4
/** Time for what starting leaves to do: dials, first reports, garbage, and code that is still being compiled. */
const SETTLE_MS = 120_000
/** Time for each start and for all members to agree, on a machine that does much else. */
const READY_MS = 240_000
const SEGMENTS = 2
/** Number of daemons between two words about their start. */
const TOLD_EVERY = 10

interface Cluster {
  members: number
  /** Number of members without a daemon, where there is no room for so many: gossip-only-members.ts. */
  far?: number
  /** Largest share of a core, with the programs that the daemon starts. */
  cpuShareMax: number
  /** Largest number of bytes a second, each way. */
  bytesPerSecondMax?: number
}

const CLUSTERS: readonly Cluster[] = [
  { members: 4, cpuShareMax: 0.015, bytesPerSecondMax: 3_000 },
  { members: 16, cpuShareMax: 0.02 },
  // Where more daemons start, two cores are full for so long that members take each other for dead.
  { members: 100, far: 96, cpuShareMax: 0.04 },
]

export interface IdleCost {
  host: string
  /** CPU time of the daemon itself. */
  cpuSeconds: number
  /** CPU time of the programs that the daemon has started, and that have ended. */
  programSeconds: number
  seconds: number
  rxBytes: number
  txBytes: number
  /** Bytes that gossip itself wrote and read, without libp2p, TCP and IP. */
  gossipSentBytes: number
  gossipReceivedBytes: number
  rssMiB: number
}

/** Reads `dpr_gossip_bytes_total` from metrics in Prometheus' text format. */
export function parseGossipBytes(metrics: string, direction: 'in' | 'out'): number {
  const value = new RegExp(`^dpr_gossip_bytes_total\\{direction="${direction}"\\} (\\S+)$`, 'm').exec(metrics)?.[1]
  if (value === undefined) throw new Error(`no dpr_gossip_bytes_total (${direction}) in the metrics`)
  return Number(value)
}

export async function benchIdle(context: RunContext): Promise<BenchResult> {
  const clusters = CLUSTERS.filter(({ members }) => members <= context.options.members)
  const measured: { cluster: Cluster; costs: IdleCost[] }[] = []
  for (const cluster of clusters) {
    const costs = await costsOf(context, cluster)
    measured.push({ cluster, costs })
    context.say(`  one daemon of ${cluster.members}: ${(100 * median(costs.map(cpuShare))).toFixed(2)} % of a core`)
  }
  return { sections: measured.map(({ cluster, costs }) => idleSection(cluster, costs)), raw: measured }
}

function costsOf(context: RunContext, { members, far = 0 }: Cluster): Promise<IdleCost[]> {
  const near = members - far
  const plain = { segments: SEGMENTS, hostsPerSegment: near / SEGMENTS, family: 'both', daemons: false } as const
  return inLab(context, far === 0 ? plain : withGossipOnlyMembers(plain), async (lab) => {
    const others = new GossipOnlyMembers(context, lab, far)
    try {
      await others.start()
      // Daemons start one after the other: all at once would take each other's time, and some would give up.
      for (const [i, { name }] of lab.hosts.entries()) {
        await lab.startDaemon(name)
        await untilAgreed(context, lab, [name], far + i + 1)
        if ((i + 1) % TOLD_EVERY === 0) context.say(`  ${i + 1} daemons have started`)
      }
      const all = lab.hosts.map(({ name }) => name)
      await untilAgreed(context, lab, all, members)
      await others.agree(members)
      context.say(`  ${members} nodes have joined`)
      await pauseRun(context, SETTLE_MS)
      const costs = await measureIdle(context, lab)
      // A daemon that had lost some members meanwhile would have had less to do.
      await untilAgreed(context, lab, all, members)
      return costs
    } finally {
      await others.end()
    }
  })
}

/**
 * Waits until these hosts see so many members, all of them alive, and may send flows to each. @throws Error naming one that
 * does not
 */
async function untilAgreed(context: RunContext, lab: Lab, hosts: readonly string[], members: number): Promise<void> {
  const watched = hosts.map((name): Watched => {
    return {
      name,
      running: () => lab.daemonRunning(name),
      peers: () => lab.peers(name),
      status: () => lab.status(name),
    }
  })
  const missing = await waitForMembers(watched, members, READY_MS, context.signal)
  if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
}

async function measureIdle(context: RunContext, lab: Lab): Promise<IdleCost[]> {
  const seconds = context.options.seconds * RUNS
  context.say(`  idle for ${seconds} s`)
  const before = await readAll(lab)
  const startedMs = performance.now()
  await pauseRun(context, seconds * 1_000)
  const after = await readAll(lab)
  const took = (performance.now() - startedMs) / 1_000
  return after.map((now, i) => {
    const then = before[i]!
    return {
      ...now,
      seconds: took,
      cpuSeconds: now.cpuSeconds - then.cpuSeconds,
      programSeconds: now.programSeconds - then.programSeconds,
      rxBytes: now.rxBytes - then.rxBytes,
      txBytes: now.txBytes - then.txBytes,
      gossipSentBytes: now.gossipSentBytes - then.gossipSentBytes,
      gossipReceivedBytes: now.gossipReceivedBytes - then.gossipReceivedBytes,
    }
  })
}

async function readAll(lab: Lab): Promise<Omit<IdleCost, 'seconds'>[]> {
  const pids = new Map(lab.toJSON().hosts.map(({ name, daemonPid }) => [name, daemonPid]))
  const readOne = async (host: string): Promise<Omit<IdleCost, 'seconds'>> => {
    const { rxBytes, txBytes } = await interfaceCounts(lab, host)
    const pid = pids.get(host)!
    const cpuSeconds = processSeconds(pid)
    const metrics = await metricsOf(lab, host)
    return {
      host,
      cpuSeconds,
      programSeconds: programSeconds(pid),
      rxBytes,
      txBytes,
      gossipSentBytes: parseGossipBytes(metrics, 'out'),
      gossipReceivedBytes: parseGossipBytes(metrics, 'in'),
      rssMiB: residentMiB(pid),
    }
  }
  return Promise.all(lab.hosts.map(({ name }) => readOne(name)))
}

async function metricsOf(lab: Lab, host: string): Promise<string> {
  const poll = new MemberPoll(lab.paths(host).socket)
  try {
    return await poll.metrics()
  } finally {
    poll.close()
  }
}

/** Share of a core that a daemon takes, with the programs that it has started. */
function cpuShare({ cpuSeconds, programSeconds, seconds }: IdleCost): number {
  return (cpuSeconds + programSeconds) / seconds
}

export function idleSection(cluster: Cluster, costs: readonly IdleCost[]): ResultTable {
  const share = (value: number): string => `${(value * 100).toFixed(2)} %`
  const rate = (value: number): string => `${count(value)} B/s`
  const row = (name: string, serf: string, of: (cost: IdleCost) => number, show: typeof rate, target?: number): Row => {
    const values = costs.map(of)
    const middle = median(values)
    const verdict = target === undefined ? ['–', '–'] : [`≤ ${show(target)}`, middle <= target ? 'met' : 'missed']
    return { name, cells: [verdict[0]!, show(middle), verdict[1]!, show(Math.max(...values)), serf] }
  }
  return {
    title: `One idle daemon in a cluster of ${cluster.members} nodes`,
    how:
      `Measured for ${costs[0]!.seconds.toFixed(0)} s, two minutes after startup, with IPv4 and IPv6 VIPs. ` +
      'Covers the whole process and all traffic on the interface, including VIP announcements and headers.',
    columns: ['target', 'median', 'verdict', 'max', 'serf'],
    rows: [
      row('CPU, % of a core', '0.3 %', cpuShare, share, cluster.cpuShareMax),
      row('of which child processes', '–', (c) => c.programSeconds / c.seconds, share),
      row('bytes received', '345 B/s', (c) => c.rxBytes / c.seconds, rate, cluster.bytesPerSecondMax),
      row('bytes sent', '345 B/s', (c) => c.txBytes / c.seconds, rate, cluster.bytesPerSecondMax),
      row('gossip only, received', '–', (c) => c.gossipReceivedBytes / c.seconds, rate),
      row('gossip only, sent', '–', (c) => c.gossipSentBytes / c.seconds, rate),
      row(
        'resident memory',
        '–',
        (c) => c.rssMiB,
        (mib) => `${count(mib)} MiB`,
      ),
    ],
    remarks: [
      'A daemon run from a checkout uses about 35 MiB more than an installed daemon, because Node has to strip types.',
    ],
  }
}
