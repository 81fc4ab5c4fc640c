/**
 * The order in which nodes take an address, for VIPs and floating IPs. All nodes with the same membership view compute the
 * same order. Pure.
 *
 *   can serve it (fitness.ts) ─▶ is not draining ─▶ the caller's preference ─▶ rendezvous hash ─▶ id
 */
import type { Member } from '../../gossip/types.ts'
import { fitnessOf } from './fitness.ts'

/** Whether a node may take an address at all. A suspect may not. */
export function isCandidate({ status, record }: Member, address: string): boolean {
  return status === 'alive' && record.accepts.includes(address)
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
  const { id, draining } = member.record
  const ability = 2 * fitnessOf(member.record, address) - Number(draining)
  return { member, id, ability, preference: preference(member), hash: rendezvous(address, id) }
}

function compare(a: ReturnType<typeof rankOf>, b: typeof a): number {
  return b.ability - a.ability || b.preference - a.preference || b.hash - a.hash || (a.id < b.id ? 1 : -1)
}
