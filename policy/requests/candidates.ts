/**
 * Builds the ring of candidate nodes for least-requests balancing. The ring does not depend on load, so it rarely
 * changes.
 */
import { withRelativeRamps, type Reading } from '../readings.ts'
import type { WeightedMember } from '../weighted-ring.ts'

/**
 * Peers in other regions get at most one ring slot per two slots of nearby peers. The datapath compares a few
 * consecutive slots for each connection, and this ratio ensures that one of them is a nearby peer.
 */
const DISTANT_PER_NEAR = 0.5
/** Each slot is compared for this many connections. */
const COMPARED = 3

/** @param eligible includes this node */
export function candidates(eligible: readonly Reading[], isRefusing: boolean): WeightedMember[] {
  const nodes = withRelativeRamps(eligible)
  const self = nodes.find(({ member }) => member.self)!
  const peers = nodes.filter((reading) => reading !== self)
  // During admission control, never return an empty ring. With an empty ring, the datapath accepts every connection
  // locally without checking the admission limit.
  if (peers.length === 0 && isRefusing) return [{ index: self.member.index, weight: 1 }]
  const weights = peers.map(weightOf)
  const totalOf = (isDistant: boolean): number =>
    weights.reduce(
      (sum, { weight }, i) => ((peers[i]!.member.isDistant ?? false) === isDistant ? sum + weight : sum),
      0,
    )
  const [near, distant] = [totalOf(false), totalOf(true)]
  const scale = near > 0 ? Math.min(1, (near * DISTANT_PER_NEAR) / distant) : 1
  for (const [i, { member }] of peers.entries()) if (member.isDistant === true) weights[i]!.weight *= scale
  // If a peer is in slow start or on trial after ejection, give this node ring slots too. Weights are relative, so
  // otherwise a sole peer would get the whole ring despite its reduced weight. In its own slow start, this node's score
  // is raised except in these slots, which warm its server up at any load.
  const isDiluted = self.ramp < 1 || peers.some(({ ramp, member }) => ramp < 1 || member.share !== undefined)
  return isDiluted ? [...weights, weightOf(self)] : weights
}

/** A node at the beginning of its slow start is idle, and so wins every comparison that it takes part in. */
function weightOf({ member, capacity, ramp }: Reading): WeightedMember {
  return { index: member.index, weight: (capacity * ramp) / (COMPARED - (COMPARED - 1) * ramp) }
}
