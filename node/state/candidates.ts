/**
 * The order in which nodes take an address, for VIPs and floating IPs. All nodes with the same membership view compute the
 * same order. Pure.
 *
 *   can serve it (fitness.ts) ─▶ undrained, drained, stopping ─▶ the caller's preference ─▶ rendezvous hash ─▶ id
 *
 * The health of its own servers does not matter, because the owner redirects by policy/preference.ts.
 */
import { areAllStopping } from '../../gossip/offers.ts'
import type { Member, MemberRecord } from '../../gossip/types.ts'
import { tierOf } from '../../policy/preference.ts'
import { fitnessOf } from './fitness.ts'

/** Whether a node may take an address at all. A suspect may not. */
export function isCandidate({ status, record }: Member, address: string): boolean {
  return status === 'alive' && record.accepts.includes(address)
}

/** Whether a node relieves a draining one. A drained node relieves only a node that is about to stop. */
export function relieves(record: MemberRecord, draining: MemberRecord): boolean {
  return !record.draining || (record.accepts.length > 0 && tierOfNode(record) < tierOfNode(draining))
}

function tierOfNode({ draining, offers }: MemberRecord): number {
  return tierOf({ health: 'healthy', ...(draining && areAllStopping(offers) && { isStopping: true }) }, draining)
}

type Hash = (address: string, id: string) => number
/** Higher values come first. */
type Preference = (member: Member) => number

export function inCandidateOrder(
  address: string,
  members: readonly Member[],
  rendezvous: Hash,
  preference: Preference = () => 0,
): Member[] {
  const ranks = members.map((member) => rankOf(address, member, rendezvous, preference))
  return ranks.toSorted(compare).map(({ member }) => member)
}

/** Yields the members that come before this node, in any order. A caller that stops early saves most of the hashes. */
export function* aheadOfSelf(
  address: string,
  members: readonly Member[],
  rendezvous: Hash,
  preference: Preference,
): Generator<Member> {
  const own = rankOf(
    address,
    members.find(({ self }) => self)!,
    rendezvous,
    preference,
  )
  for (const member of members)
    if (!member.self && compare(rankOf(address, member, rendezvous, preference), own) < 0) yield member
}

function rankOf(address: string, member: Member, rendezvous: Hash, preference: Preference) {
  const { id } = member.record
  const [fitness, tier] = [fitnessOf(member.record, address), tierOfNode(member.record)]
  return { member, id, fitness, tier, preference: preference(member), hash: rendezvous(address, id) }
}

function compare(a: ReturnType<typeof rankOf>, b: typeof a): number {
  return (
    b.fitness - a.fitness || a.tier - b.tier || b.preference - a.preference || b.hash - a.hash || (a.id < b.id ? 1 : -1)
  )
}
