/**
 * Measures load report delays in a simulated cluster and prints a table row for sampled-reports.ts. Usage: `node
 * lab/bench/balance/gossip-delays-main.ts MEMBERS SECONDS`. A run with 1,000 nodes takes minutes.
 */
import { SimulatedCluster } from '../../simulate/cluster.ts'
import { ascending, rank } from '../../simulate/quantiles.ts'
import { LARGE_MEMBERS } from '../../simulate/spec.ts'
import { LOAD_SAMPLE_MS } from '../../../node/base/constants.ts'
import { SHARES } from './sampled-reports.ts'

const FORMING_MS = 10_000
/** Interval at which views are looked at: arrivals are known to that. */
const LOOK_MS = 10
/** Number of members whose views are looked at. */
const VIEWERS = 20

const members = Number(process.argv[2] ?? 5)
const durationMs = Number(process.argv[3] ?? 20) * 1_000
const cluster = await SimulatedCluster.create({ seed: 1, members, recordEvents: false })
if (members >= LARGE_MEMBERS) cluster.startIntroduced()
else cluster.startAll()

let samples = 0
/** Samples a host's load for ever. Every load is another one, so that every report is news. */
function sampleLoad(host: number): void {
  cluster.setLoad(host, (samples++ % 1_000) / 1_000)
  cluster.at(cluster.nowMs + LOAD_SAMPLE_MS, () => sampleLoad(host))
}
for (let host = 0; host < members; host++) {
  cluster.at(FORMING_MS / 2 + (host * LOAD_SAMPLE_MS) / members, () => sampleLoad(host))
}
cluster.run(FORMING_MS)

const count = Math.min(VIEWERS, members)
const viewers = Array.from({ length: count }, (_, i) => Math.floor((i * members) / count))
const heard = new Map<string, { version: number; atMs: number }>()
const gaps: number[] = []
const ages: number[] = []
for (const endMs = cluster.nowMs + durationMs; cluster.nowMs < endMs; cluster.run(LOOK_MS)) {
  for (const viewer of viewers) {
    cluster.eachMember(viewer, ({ self, record, report, reportVersion }) => {
      const pair = `${viewer} ${record.id}`
      const before = heard.get(pair)
      if (self || before?.version === reportVersion) return
      heard.set(pair, { version: reportVersion, atMs: cluster.nowMs })
      if (before === undefined) return
      gaps.push(cluster.nowMs - before.atMs)
      ages.push(report.ageMs)
    })
  }
}
console.log(JSON.stringify({ members, gapMs: quantilesOf(gaps), ageMs: quantilesOf(ages) }))

function quantilesOf(values: readonly number[]): number[] {
  const sorted = ascending(values)
  return SHARES.map((share) => Math.round(rank(sorted, share)))
}
