/**
 * Weighted rendezvous hashing, precomputed as a lookup table. Each slot goes to the node with the highest score for that
 * slot. A score depends only on the slot and the node, so when a node leaves, only its own slots change. Maglev hashing
 * balances more evenly, but also remaps some slots of the other nodes.
 *
 * C. Schindelhauer, G. Schomaker, "Weighted Distributed Hash Tables" (SPAA 2005), the logarithmic method: the score is
 * weight ÷ −ln(u), where u is a uniform hash in (0, 1).
 */
import type { Reading } from './readings.ts'
import { mix32 } from './weighted-ring.ts'

/**
 * Returns the member index for each slot.
 * @param members at least one, sorted by id
 */
export function rendezvousTable(members: readonly Reading[], slots: number): number[] {
  const best = new Float64Array(slots).fill(-Infinity)
  const owners = new Uint16Array(slots)
  for (const { member, capacity } of members) {
    const [first, second] = member.hash
    for (let slot = 0; slot < slots; slot++) {
      const score = capacity / -Math.log((mix32(mix32(slot ^ first) + second) + 0.5) / 2 ** 32)
      if (score <= best[slot]!) continue
      best[slot] = score
      owners[slot] = member.index
    }
  }
  return Array.from(owners)
}
