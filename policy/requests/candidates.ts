/** The ring of candidates for placement by live counts. It depends on no load, so it rarely changes. */
import type { Service } from '../eligibility.ts'
import type { WeightedMember } from '../weighted-ring.ts'

/** Distant peers get at most one slot for two of the near ones, so that every choice has a near candidate. */
const DISTANT_PER_NEAR = 0.5

export function candidates({ self, eligible }: Service, isRefusing: boolean): WeightedMember[] {
  const peers = eligible.filter((reading) => reading !== self)
  // With an empty ring the datapath would keep every connection without looking at the limit.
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
  // Slots of this node dilute a peer that is in slow start or on trial, even if it is the only peer.
  const isDiluted = eligible.includes(self) && peers.some(({ ramp, member }) => ramp < 1 || member.share !== undefined)
  return isDiluted ? [...weights, { index: self.member.index, weight: self.capacity }] : weights
}
