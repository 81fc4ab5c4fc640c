/** Measures the control plane's CPU time per event with 1,000 services, divided by that with 10 (scale-cluster.ts). */
import { ScaleCluster, type ScaleSpec } from './scale-cluster.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { fixed } from '../format.ts'
import { type BenchResult, LIMIT_COLUMNS, RATIO_COLUMNS, ratioRow, tableOf } from '../tables.ts'
import { threadCpuMs } from '../../../system/linux/libc.ts'

const [MANY, FEW, NODES] = [1_000, 10, 100]
/** Rounds for each of `--pairs`, and events in each round. One more round comes first, for the JIT compiler. */
const ROUNDS = 3
const EVENTS = 200
const BLOCKED_MS_MAX = 100
const CPU_TIME = { figure: ({ ms }: { ms: number }) => ms, show: fixed(3, 'ms') }

type Event = (cluster: ScaleCluster) => void
const FREQUENT: readonly (readonly [string, ScaleSpec['source'], Event])[] = [
  ['one endpoint changes', 'Local', (cluster) => cluster.moveEndpoint()],
  ['nothing changes, Kubernetes', 'Local', ({ control }) => control.runRound()],
  ['nothing changes, file', 'file', ({ control }) => control.runRound()],
]
const RARE: Readonly<Record<string, (cluster: ScaleCluster, node: number) => void>> = {
  dies: (cluster, node) => cluster.changeMember(node, () => ({ status: 'dead' })),
  drains: (cluster, node) => cluster.changeMember(node, ({ record }) => ({ record: { ...record, draining: true } })),
  'is cordoned': (cluster, node) => cluster.cordon(node, true),
}

/** Returns a clock that skips the other clusters' turns, which the control plane would take for stalls. */
function busyClock(): () => number {
  let [nowMs, readMs] = [0, performance.now()]
  return () => {
    const before = readMs
    readMs = performance.now()
    return (nowMs += Math.min(readMs - before, BLOCKED_MS_MAX))
  }
}

function cpuMs(action: () => void): number {
  const before = threadCpuMs()
  action()
  return threadCpuMs() - before
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const rounds = context.options.pairs * ROUNDS
  const ratios = []
  for (const [name, source, event] of FREQUENT) {
    const clusters = [MANY, FEW].map((services) => new ScaleCluster({ services, nodes: NODES, source }, busyClock()))
    const runs = clusters.map((): { ms: number; problems: string[] }[] => [])
    for (let round = -1; round < rounds; round++) {
      for (const [i, cluster] of clusters.entries()) {
        await pauseRun(context, 1)
        const ms = cpuMs(() => Array.from({ length: EVENTS }, () => event(cluster))) / EVENTS
        if (round >= 0) runs[i]!.push({ ms, problems: [] })
      }
    }
    ratios.push(ratioRow({ name, target: { atMost: 2 } }, CPU_TIME, runs[0]!, runs[1]!))
  }
  const blocked = []
  for (const source of ['Local', 'Cluster', 'file'] as const) {
    const cluster = new ScaleCluster({ services: MANY, nodes: NODES, source }, busyClock())
    let node = 0
    for (const [what, event] of Object.entries(RARE).slice(0, source === 'file' ? -1 : undefined)) {
      let value = 0
      for (let round = 0; round < Math.min(rounds, NODES / 10); round++) {
        await pauseRun(context, 1)
        node++
        value = Math.max(
          value,
          cpuMs(() => event(cluster, node)),
          ...cluster.settle(cpuMs),
        )
      }
      blocked.push({ name: `${source}: a node ${what}`, value, atMost: BLOCKED_MS_MAX, show: fixed(0, 'ms') })
    }
  }
  const how = `${NODES} nodes. The times include the worker's part of a snapshot.`
  const sections = [
    tableOf({ title: 'CPU time of a round, 1,000 services ÷ 10 services', how, rows: ratios, columns: RATIO_COLUMNS }),
    tableOf({ title: 'Longest round with 1,000 services', how, rows: blocked, columns: LIMIT_COLUMNS }),
  ]
  return { sections, raw: { ratios, blocked } }
}
