/** Decides which nodes may claim a floating IP, and when, so that they act one after another. Pure. */
import type { Member, MemberRecord } from '../../../../gossip/types.ts'
import { inCandidateOrder, isCandidate } from '../../../state/candidates.ts'
import { isDraining } from '../../../state/cluster-state.ts'
import { isFitter } from '../../../state/fitness.ts'
import { floatingIpOf } from '../../../state/floating-ips.ts'
import { rendezvous } from '../../../state/name-hashes.ts'
import { shareOf, votersOf } from '../../../state/quorum.ts'

/** How long each candidate waits for the one ahead of it, which must read the assignment and gossip its claim. */
export const TURN_MS = 2_000
/**
 * A node that has just lost contact with most of its peers is probably the one that is cut off, so it waits longer. A
 * last survivor needs about 6 s to declare its peers dead, and must still call the API within 15 s.
 */
const MINORITY_MS = 8_000
const JUST_LOST_MS = 30_000

/** Returns the candidates in order. Among equals, the receiver is first because it needs no move, then ready nodes. */
export function candidatesFor(address: string, members: readonly Member[], receiver?: string): Member[] {
  const listing = members.filter((one) => isCandidate(one, address) && floatingIpOf(one.record, address) !== undefined)
  const preference = ({ record }: Member): number =>
    2 * Number(record.id === receiver) + Number(floatingIpOf(record, address)!.isReady)
  return inCandidateOrder(address, listing, rendezvous, preference)
}

/** Returns how long this node's side of the cluster waits before the first candidate's turn. */
export function minorityDelayMs(members: readonly Member[], nowMs: number): number {
  // Suspects count as lost, because the owner may be the first of many peers to be declared dead.
  const counts = ({ status, statusSinceMs }: Member): boolean =>
    status !== 'dead' || nowMs - statusSinceMs < JUST_LOST_MS
  return shareOf(votersOf(members, counts)) === 'minority' ? MINORITY_MS : 0
}

/** Whether a live node hands an address over to another one. */
export function yieldsTo(holder: MemberRecord, other: MemberRecord, address: string): boolean {
  if (isFitter(other, holder, address)) return true
  return isDraining(holder) && !other.draining && !isFitter(holder, other, address)
}
