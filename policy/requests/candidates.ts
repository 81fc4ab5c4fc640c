/**
 * Builds the ring of candidate nodes for least-requests balancing. The ring does not depend on load, so it rarely
 * changes.
 */
import type { Eligibility } from '../eligibility.ts'
import type { WeightedMember } from '../weighted-ring.ts'

/**
 * Peers in other regions get at most one ring slot per two slots of nearby peers. The datapath compares a few
 * consecutive slots for each connection, and this ratio ensures that one of them is a nearby peer.
 */
const DISTANT_PER_NEAR = 0.5

export function candidates({ self, eligible }: Eligibility, isRefusing: boolean): WeightedMember[] {
  const peers = eligible.filter((reading) => reading !== self)
  // During admission control, never return an empty ring. With an empty ring, the datapath accepts every connection
  // locally without checking the admission limit.
  if (peers.length === 0 && isRefusing) return [{ index: self.member.index, weight: 1 }]
  const weights = peers.map(({ member, capacity, ramp }) => ({ index: member.index, weight: capacity * ramp }))
  const totalOf = (isDistant: boolean): number =>
    weights.reduce(
      (sum, { weight }, i) => ((peers[i]!.member.isDistant ?? false) === isDistant ? sum + weight : sum),
      0,
    )
  const [near, distant] = [totalOf(false), totalOf(true)]
  const scale = near > 0 ? Math.min(1, (near * DISTANT_PER_NEAR) / distant) : 1
  for (const [i, { member }] of peers.entries()) if (member.isDistant === true) weights[i]!.weight *= scale
  // If a peer is in slow start or on trial after ejection, give this node ring slots too. Weights are relative, so
  // otherwise a sole peer would get the whole ring despite its reduced weight.
  const isDiluted = eligible.includes(self) && peers.some(({ ramp, member }) => ramp < 1 || member.share !== undefined)
  return isDiluted ? [...weights, { index: self.member.index, weight: self.capacity }] : weights
}
