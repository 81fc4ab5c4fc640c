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

/** @param preference higher values come first */
export function inCandidateOrder(
  address: string,
  members: readonly Member[],
  rendezvous: (address: string, id: string) => number,
  preference: (member: Member) => number = () => 0,
): Member[] {
  return members
    .map((member) => {
      const { id, draining } = member.record
      const ability = 2 * fitnessOf(member.record, address) - Number(draining)
      return { member, id, ability, preference: preference(member), hash: rendezvous(address, id) }
    })
    .toSorted(
      (a, b) => b.ability - a.ability || b.preference - a.preference || b.hash - a.hash || (a.id < b.id ? 1 : -1),
    )
    .map(({ member }) => member)
}
