/**
 * The `hash` policy, the DPR paper's stateless variant (section 3). The client's address and port alone select the
 * backend node, so no flow state is needed and all entry nodes make the same choice. The paper does not specify the
 * function ("a simple hash function"). Maglev hashing remaps few flows when a node joins or leaves, but the remapped
 * flows break. The ring is the Maglev table, with `maglevSlots` slots. It is not rotated, because it must be identical
 * on all nodes.
 */
import { eligibilityOf } from './eligibility.ts'
import { hashTableOf } from './hash-table.ts'
import { readView } from './readings.ts'
import type { Policy } from './types.ts'

export const hash: Policy = (view, settings) => {
  const service = eligibilityOf(readView(view, settings))
  const table = hashTableOf(service, settings)
  return { localLimit: 0, ring: service.hashTargets.length > 0 ? table : [], stateless: true, hashTable: table }
}
