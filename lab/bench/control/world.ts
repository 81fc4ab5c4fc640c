/** Measures the speed of the simulator (lab/world) with four nodes, clients, and a power loss of the first node. */
import { runPlan } from '../../world/run.ts'
import { DEFAULT_SITE } from '../../world/spec.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { type BenchResult, tableOf } from '../tables.ts'

const MODES = ['floating-vip', 'node-ip', 'anycast', 'floating-ip'] as const
const STEPS = [{ kind: 'power-loss', node: 'h1', atMs: 20_000, durationMs: 10_000 }] as const

export async function bench(context: RunContext): Promise<BenchResult> {
  const { datapath, pairs } = context.options
  const rows = MODES.map((name) => ({ name, virtualMs: 0, cpuMs: 0 }))
  // The first round only warms up the JIT compiler.
  for (let seed = 0; seed <= pairs; seed++) {
    for (const row of rows) {
      await pauseRun(context, 1)
      const before = process.cpuUsage()
      const { world } = await runPlan({ seed, site: { ...DEFAULT_SITE, mode: row.name, datapath }, steps: STEPS })
      const { user, system } = process.cpuUsage(before)
      if (world.errors.length > 0) throw new Error(world.errors[0])
      if (seed === 0) continue
      row.virtualMs += world.scheduler.now()
      row.cpuMs += (user + system) / 1_000
    }
  }
  const table = tableOf({
    title: 'Speed of the simulator',
    how: 'Four nodes with the configuration of dpr init. The CPU time is that of all threads.',
    rows,
    columns: { 'virtual s per CPU s': ({ virtualMs, cpuMs }) => (virtualMs / cpuMs).toFixed(1) },
  })
  return { sections: [table], raw: { rows } }
}
