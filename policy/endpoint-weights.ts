/**
 * The policy for services whose nodes have different numbers of endpoints, such as pods: round robin over the endpoints.
 * A node's load covers all of its services, and a node with more endpoints is meant to be busier. The load therefore
 * reduces a node's weight only if it is both above the average and close to saturation. Slow start does not
 * apply, because endpoints do not start together with their node's daemon.
 */
import { eligibilityOf } from './eligibility.ts'
import { maglevTables } from './hash-table.ts'
import { averageLoad, readView, type Reading } from './readings.ts'
import type { Policy } from './types.ts'
import { weightedRing } from './weighted-ring.ts'

/** Utilization above which queues start to grow. */
export const BUSY_LOAD = 0.7
/** The load changes a weight in this many steps, so that noise does not change the ring. */
const STEPS = 16
/** Ring slots per node. A cluster may have a thousand such rings. */
const SLOTS_PER_NODE = 32

export const byEndpoints: Policy = (view, settings) => {
  const service = eligibilityOf(readView(view, settings))
  const tolerated = Math.max(BUSY_LOAD, averageLoad(service.inService) * (1 + settings.tolerance))
  const weightOf = ({ member, capacity, load, freshness }: Reading): number => {
    // A higher power would shed more, but the delay of load reports would make the weights oscillate.
    const relief = freshness > 0 && load > tolerated ? (tolerated / load) ** 2 : 1
    return ((member.endpoints ?? 0) * capacity * Math.max(1, Math.round(relief * STEPS))) / STEPS
  }
  const weights = service.eligible.map((node) => ({ index: node.member.index, weight: weightOf(node) }))
  return {
    localLimit: 0,
    // The order does not depend on the seed, so that unchanged weights give an unchanged table.
    ring: weightedRing(weights, Math.min(settings.ringSlotsMax, SLOTS_PER_NODE * weights.length), 0),
    stateless: false,
    // These tables ignore the endpoints, so services with the same nodes share them.
    ...maglevTables(service, settings),
  }
}
