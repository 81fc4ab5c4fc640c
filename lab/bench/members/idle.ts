/**
 * Measures an idle daemon's CPU time, traffic and memory in clusters of 4 and 16 nodes with the configuration of
 * `dpr init`, and of 100 nodes. If DPR_BENCH_BASELINE names another release's `dpr`, it runs beside the 4 nodes.
 * The last table is that of node-cost.ts, and the only one with `--members 3`.
 */
import { startGossipOnlyMembers, withGossipOnlyMembers } from './gossip-only-members.ts'
import { nodeCostTable } from './node-cost.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { count, percentOfCore, ratio } from '../format.ts'
import { processSeconds, programSeconds, residentMiB } from '../kernel-counts.ts'
import { benchLab, daemonPid, interfaceCounts, metricValue, readPage, untilConverged } from '../labs.ts'
import { difference, median } from '../statistics.ts'
import { type BenchResult, LIMIT_COLUMNS, type ResultTable, tableOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { startOtherRelease } from '../../other-release.ts'

/** Length of a run as a multiple of `--seconds`: by default a minute, the period of the rarest task. */
const RUNS = 12
/** Time for the work that follows startup: dials, first reports, garbage collection and JIT compilation. */
const SETTLE_MS = 120_000
/** Time for each daemon to join, on a busy machine. */
const READY_MS = 240_000

interface Cluster {
  members: number
  /** Number of gossip-only members among them. */
  far?: number
  /** Design budget: a share of a fast core, including child processes. It is printed without a verdict. */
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
  const release = process.env['DPR_BENCH_BASELINE']
  const raw = []
  for (const cluster of CLUSTERS.filter(({ members }) => members <= context.options.members)) {
    const other = cluster === CLUSTERS[0] ? release : undefined
    const [costs, baseline] = await scoped(context, async (scope) => {
      const labs = [await start(scope, cluster), ...(other ? [await start(scope, cluster, other)] : [])]
      await pauseRun(scope, SETTLE_MS)
      return Promise.all(
        labs.map((lab) => Promise.all(lab.hosts.map(({ name }) => measure(scope, lab, name, cluster)))),
      )
    })
    raw.push({ cluster, costs: costs!, baseline })
  }
  const plan = { settleMs: SETTLE_MS, seconds: context.options.seconds * RUNS, baseline: release }
  const nodeCost = await scoped(context, (scope) => nodeCostTable(scope, plan))
  return {
    sections: [...raw.map(({ cluster, costs, baseline }) => idleTable(cluster, costs, baseline)), nodeCost],
    raw,
  }
}

async function start(context: RunContext, { members, far = 0 }: Cluster, other?: string): Promise<Lab> {
  const shape = { segments: 2, hostsPerSegment: (members - far) / 2, family: 'both', daemons: false } as const
  const spec = { ...shape, name: context.options.lab + (other ? 'b' : '') }
  const lab = await benchLab(context, far === 0 ? spec : withGossipOnlyMembers(spec))
  const untilOthersConverged = far === 0 ? undefined : await startGossipOnlyMembers(context, lab, far)
  // Daemons that start at the same time would compete for the CPU, and some would give up.
  for (const [i, { name }] of lab.hosts.entries()) {
    await (other ? startOtherRelease(lab, name, other) : lab.startDaemon(name))
    await untilConverged(lab, [name], READY_MS, context.signal, far + i + 1)
    context.say(`  ${far + i + 1} of ${members} nodes have joined`)
  }
  await untilOthersConverged?.(members)
  return lab
}

async function measure(context: RunContext, lab: Lab, host: string, { members }: Cluster): Promise<IdleCost> {
  const before = await readUsage(lab, host)
  await pauseRun(context, context.options.seconds * RUNS * 1_000)
  const cost = { host, ...difference(before, await readUsage(lab, host)), rssMiB: residentMiB(daemonPid(lab, host)) }
  // A daemon that lost some peers would have had less work.
  await untilConverged(lab, [host], READY_MS, context.signal, members)
  return cost
}

async function readUsage(lab: Lab, host: string) {
  const pid = daemonPid(lab, host)
  const { rxBytes, txBytes } = await interfaceCounts(lab, host)
  const seconds = performance.now() / 1_000
  const times = { seconds, cpuSeconds: processSeconds(pid), programSeconds: programSeconds(pid) }
  const metrics = await readPage(lab, host, '/metrics')
  // Payload only, without libp2p, TCP and IP.
  const gossipSentBytes = metricValue(metrics, 'dpr_gossip_bytes_total{direction="out"}')
  const gossipReceivedBytes = metricValue(metrics, 'dpr_gossip_bytes_total{direction="in"}')
  return { ...times, rxBytes, txBytes, gossipSentBytes, gossipReceivedBytes }
}

const cpuShare = (cost: IdleCost): number => (cost.cpuSeconds + cost.programSeconds) / cost.seconds

export function idleTable(cluster: Cluster, costs: readonly IdleCost[], baseline?: readonly IdleCost[]): ResultTable {
  const { members, cpuShareMax, bytesPerSecondMax } = cluster
  const ratios = baseline && costs.map((cost) => cpuShare(cost) / median(baseline.map(cpuShare)))
  const rates = (field: Exclude<keyof IdleCost, 'host'>): number[] => costs.map((cost) => cost[field] / cost.seconds)
  const bytes = (value: number): string => `${count(value)} B/s`
  const rows = [
    { name: 'CPU, % of a core', values: costs.map(cpuShare), show: percentOfCore, serf: '0.3 %' },
    { name: 'of which child processes', values: rates('programSeconds'), show: percentOfCore },
    { name: 'bytes received', values: rates('rxBytes'), show: bytes, atMost: bytesPerSecondMax, serf: '345 B/s' },
    { name: 'bytes sent', values: rates('txBytes'), show: bytes, atMost: bytesPerSecondMax, serf: '345 B/s' },
    { name: 'gossip only, received', values: rates('gossipReceivedBytes'), show: bytes },
    { name: 'gossip only, sent', values: rates('gossipSentBytes'), show: bytes },
    { name: 'resident memory', values: costs.map(({ rssMiB }) => rssMiB), show: (mib: number) => `${count(mib)} MiB` },
    ...(ratios ? [{ name: 'CPU, ratio to the baseline release', values: ratios, show: ratio }] : []),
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
      `The CPU budget on a fast core is ${percentOfCore(cpuShareMax)}.`,
      'A daemon run from a checkout uses about 35 MiB more than an installed one, because Node strips types.',
    ],
  })
}
