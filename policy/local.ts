/**
 * The `local` policy, the paper's baseline without DPR: every node serves its own clients, regardless of its state. The
 * hash table also contains only this node, so nothing is redirected even under flow table pressure.
 */
import { eligibilityOf } from './eligibility.ts'
import { readView } from './readings.ts'
import type { Policy } from './types.ts'

export const local: Policy = (view, settings) => {
  const { self } = eligibilityOf(readView(view, settings))
  return { localLimit: Infinity, ring: [], stateless: false, hashTable: [self.member.index] }
}
