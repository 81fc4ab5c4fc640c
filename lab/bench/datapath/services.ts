/** Measures how the eBPF program's time per new connection depends on the number of services (program-runs.ts). */
import { MANY_FLOWS, openRuns } from './program-runs.ts'
import { interleave } from '../compare.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { fixed } from '../format.ts'
import { type BenchResult, RATIO_COLUMNS, ratioRow, tableOf } from '../tables.ts'
import { withAllFeatures } from '../../harness/service-features.ts'

/** Rounds for each of `--pairs`. The default gives 9 rounds, and a confidence interval needs 6. */
const ROUNDS = 3
const OWN_TIME = { figure: ({ ns }: { ns: number }) => ns, show: fixed(0, 'ns') }

export async function bench(context: RunContext): Promise<BenchResult> {
  const rounds = context.options.pairs * ROUNDS
  const connections = (services: number) => {
    const runs = openRuns(context, { hook: 'tc', change: withAllFeatures(services) })
    // Test runs block the event loop. The pause lets signal handlers run.
    return () => pauseRun(context, 1).then(() => ({ ns: runs.connect(Math.floor(MANY_FLOWS / rounds)), problems: [] }))
  }
  const name = 'new connection (tc), 1,024 services ÷ one service'
  const runners = { many: connections(1_024), one: connections(1) }
  const raw = await interleave(context, runners, { name, rounds, show: ({ ns }) => OWN_TIME.show(ns) })
  const table = tableOf({
    title: 'Cost of services',
    how: 'Ratios of own times, computed per round. The services use client affinity, an access list and bans.',
    rows: [ratioRow({ name, target: { atMost: 1.1 } }, OWN_TIME, raw.many, raw.one)],
    columns: RATIO_COLUMNS,
  })
  return { sections: [table], raw }
}
