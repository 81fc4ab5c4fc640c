/**
 * The `ring` policy, which the DPR paper measured (section 3): weighted round-robin over all nodes. Each entry node
 * serves 1/N of its new flows locally and redirects the rest. It needs no load reports, but (N − 1)/N of the flows take
 * an extra hop.
 */
import { eligibilityOf } from './eligibility.ts'
import { maglevTables } from './hash-table.ts'
import { byCapacity, ownRamp, readView } from './readings.ts'
import { weightedRing } from './weighted-ring.ts'
import type { Policy } from './types.ts'

export const ring: Policy = (view, settings, seed) => {
  const service = eligibilityOf(readView(view, settings))
  return {
    localLimit: 0,
    ring: weightedRing(byCapacity(service.eligible), settings.ringSlotsMax, seed),
    stateless: false,
    ...ownRamp(service.eligible),
    ...maglevTables(service, settings),
  }
}
