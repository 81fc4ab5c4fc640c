/** Synthetic data points for tests of the derived results. */
import type { Point } from '../../../../lab/bench/paper/measure.ts'
import { type Cell, HOST_CAPACITY } from '../../../../lab/bench/paper/plan.ts'

/** Point of servers that keep up until they are full; `factor` is what a configuration makes of their capacity. */
export function pointOf(cell: Cell, factor = 1, problems: string[] = []): Point {
  const { load, configuration } = cell
  const full = HOST_CAPACITY.getsPerSecond * configuration.servers * factor
  const asked = load.kind === 'get' ? load.rate : load.users * configuration.servers * 2.4
  return {
    cell,
    requestedPerS: load.kind === 'get' ? load.rate : null,
    achievedPerS: Math.min(asked, full),
    getMs: 40,
    redirected: 0.5,
    daemonMsPerGet: 0.2,
    problems,
    clients: [],
  }
}
