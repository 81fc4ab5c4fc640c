/**
 * The `router` policy, the DPR paper's baseline of a central connection router. This node redirects all new flows to
 * its peers by capacity, and serves locally only if no peer is eligible. Useful for comparisons and for a dedicated
 * load balancer node.
 */
import { eligibilityOf } from './eligibility.ts'
import { maglevTables } from './hash-table.ts'
import { byCapacity, ownRamp, readView } from './readings.ts'
import { weightedRing } from './weighted-ring.ts'
import type { Policy } from './types.ts'

export const router: Policy = (view, settings, seed) => {
  const service = eligibilityOf(readView(view, settings))
  const weights = byCapacity(service.eligible.filter((reading) => reading !== service.self))
  return {
    localLimit: 0,
    ring: weightedRing(weights, settings.ringSlotsMax, seed),
    stateless: false,
    ...ownRamp(service.eligible),
    ...maglevTables(service, settings),
  }
}
