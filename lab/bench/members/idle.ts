/**
 * Measures an idle daemon in clusters of 4, 16 and 100 nodes with IPv4 and IPv6 VIPs: CPU time including child
 * processes, network traffic and memory. The measurement starts two minutes after startup and lasts several seconds.
 */
import { startGossipOnlyMembers, withGossipOnlyMembers } from './gossip-only-members.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { count, percentOfCore } from '../format.ts'
import { processSeconds, programSeconds, residentMiB } from '../kernel-counts.ts'
import { benchLab, daemonPid, interfaceCounts, metricValue, readPage, untilConverged } from '../labs.ts'
import { difference, median } from '../statistics.ts'
import { type BenchResult, LIMIT_COLUMNS, type ResultTable, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'

/** Length of a run as a multiple of `--seconds`: 20 s by default. */
const RUNS = 4
/** Time for the work that follows startup: dials, first reports, garbage collection and JIT compilation. */
const SETTLE_MS = 120_000
/** Time for each daemon to join, on a busy machine. */
const READY_MS = 240_000
const SEGMENTS = 2

interface Cluster {
  members: number
  /** Number of gossip-only members among them. */
  far?: number
  /** Target share of a core, including child processes. */
  cpuShareMax: number
  /** Target for each direction. */
  bytesPerSecondMax?: number
}

const CLUSTERS: readonly Cluster[] = [
  { members: 4, cpuShareMax: 0.015, bytesPerSecondMax: 3_000 },
  { members: 16, cpuShareMax: 0.02 },
  // Starting more daemons would saturate two cores for so long that nodes declare each other dead.
  { members: 100, far: 96, cpuShareMax: 0.04 },
]

type IdleCost = Awaited<ReturnType<typeof readUsage>> & { host: string; rssMiB: number }

export async function bench(context: RunContext): Promise<BenchResult> {
  const raw = []
  for (const cluster of CLUSTERS.filter(({ members }) => members <= context.options.members)) {
    raw.push({ cluster, costs: await scoped(context, (scope) => measure(scope, cluster)) })
  }
  return { sections: raw.map(({ cluster, costs }) => idleTable(cluster, costs)), raw }
}

async function measure(context: RunContext, { members, far = 0 }: Cluster): Promise<IdleCost[]> {
  const spec = {
    segments: SEGMENTS,
    hostsPerSegment: (members - far) / SEGMENTS,
    family: 'both',
    daemons: false,
  } as const
  const lab = await benchLab(context, far === 0 ? spec : withGossipOnlyMembers(spec))
  const hosts = lab.hosts.map(({ name }) => name)
  const untilOthersConverged = far === 0 ? undefined : await startGossipOnlyMembers(context, lab, far)
  // Daemons that start at the same time would compete for the CPU, and some would give up.
  for (const [i, host] of hosts.entries()) {
    await lab.startDaemon(host)
    await untilConverged(lab, [host], READY_MS, context.signal, far + i + 1)
    context.say(`  ${far + i + 1} of ${members} nodes have joined`)
  }
  await untilConverged(lab, hosts, READY_MS, context.signal, members)
  await untilOthersConverged?.(members)
  await pauseRun(context, SETTLE_MS)
  const measureHost = async (host: string): Promise<IdleCost> => {
    const before = await readUsage(lab, host)
    await pauseRun(context, context.options.seconds * RUNS * 1_000)
    return { host, ...difference(before, await readUsage(lab, host)), rssMiB: residentMiB(daemonPid(lab, host)) }
  }
  const costs = await Promise.all(hosts.map(measureHost))
  // A daemon that lost some peers would have had less work.
  await untilConverged(lab, hosts, READY_MS, context.signal, members)
  context.say(`  one daemon of ${members}: ${percentOfCore(median(costs.map(cpuShare)))} of a core`)
  return costs
}

async function readUsage(lab: Lab, host: string) {
  const pid = daemonPid(lab, host)
  const { rxBytes, txBytes } = await interfaceCounts(lab, host)
  const times = {
    seconds: performance.now() / 1_000,
    cpuSeconds: processSeconds(pid),
    programSeconds: programSeconds(pid),
  }
  const metrics = await readPage(lab, host, '/metrics')
  // Payload only, without libp2p, TCP and IP.
  const gossipSentBytes = metricValue(metrics, 'dpr_gossip_bytes_total{direction="out"}')
  const gossipReceivedBytes = metricValue(metrics, 'dpr_gossip_bytes_total{direction="in"}')
  return { ...times, rxBytes, txBytes, gossipSentBytes, gossipReceivedBytes }
}

/** Returns the share of a core that a daemon and its child processes use. */
function cpuShare(cost: IdleCost): number {
  return (cost.cpuSeconds + cost.programSeconds) / cost.seconds
}

export function idleTable(
  { members, cpuShareMax, bytesPerSecondMax }: Cluster,
  costs: readonly IdleCost[],
): ResultTable {
  const rates = (field: Exclude<keyof IdleCost, 'host'>): number[] => costs.map((cost) => cost[field] / cost.seconds)
  const bytes = (value: number): string => `${count(value)} B/s`
  const rows = [
    { name: 'CPU, % of a core', values: costs.map(cpuShare), show: percentOfCore, atMost: cpuShareMax, serf: '0.3 %' },
    { name: 'of which child processes', values: rates('programSeconds'), show: percentOfCore },
    { name: 'bytes received', values: rates('rxBytes'), show: bytes, atMost: bytesPerSecondMax, serf: '345 B/s' },
    { name: 'bytes sent', values: rates('txBytes'), show: bytes, atMost: bytesPerSecondMax, serf: '345 B/s' },
    { name: 'gossip only, received', values: rates('gossipReceivedBytes'), show: bytes },
    { name: 'gossip only, sent', values: rates('gossipSentBytes'), show: bytes },
    { name: 'resident memory', values: costs.map(({ rssMiB }) => rssMiB), show: (mib: number) => `${count(mib)} MiB` },
  ]
  return tableOf({
    title: `One idle daemon in a cluster of ${members} nodes`,
    how:
      `Measured for ${costs[0]!.seconds.toFixed(0)} s, two minutes after startup, with IPv4 and IPv6 VIPs. ` +
      'Covers the whole process and all traffic on the interface, including VIP announcements and headers.',
    rows: rows.map((row) => ({ ...row, value: median(row.values) })),
    columns: {
      target: LIMIT_COLUMNS.target,
      median: LIMIT_COLUMNS.measured,
      verdict: LIMIT_COLUMNS.verdict,
      max: ({ values, show }) => show(Math.max(...values)),
      serf: ({ serf = '–' }) => serf,
    },
    remarks: [
      'A daemon run from a checkout uses about 35 MiB more than an installed daemon, because Node has to strip types.',
    ],
  })
}
