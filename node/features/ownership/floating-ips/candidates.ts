/** Decides which nodes may claim a floating IP, and when, so that they act one after another. Pure. */
import type { Member, MemberRecord } from '../../../../gossip/types.ts'
import { inCandidateOrder, isCandidate, relieves } from '../../../state/candidates.ts'
import { isDraining } from '../../../state/cluster-state.ts'
import { isFitter } from '../../../state/fitness.ts'
import { floatingIpOf } from '../../../state/floating-ips.ts'
import { rendezvous } from '../../../state/name-hashes.ts'

/** How long each candidate waits for the one ahead of it, which must read the assignment and gossip its claim. */
export const TURN_MS = 2_000

/** Returns the candidates in order. Among equals, the receiver is first because it needs no move, then ready nodes. */
export function candidatesFor(address: string, members: readonly Member[], receiver?: string): Member[] {
  const listing = members.filter((one) => isCandidate(one, address) && floatingIpOf(one.record, address) !== undefined)
  const preference = ({ record }: Member): number =>
    2 * Number(record.id === receiver) + Number(floatingIpOf(record, address)!.isReady)
  return inCandidateOrder(address, listing, rendezvous, preference)
}

/** Whether a live node hands an address over to another one. */
export function yieldsTo(holder: MemberRecord, other: MemberRecord, address: string): boolean {
  if (isFitter(other, holder, address)) return true
  return isDraining(holder) && relieves(other, holder) && !isFitter(holder, other, address)
}
