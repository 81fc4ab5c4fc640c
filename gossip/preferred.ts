/** Chooses between members that advertise the same node IP. One of their records is wrong or outdated. */
import type { Member, MemberStatus } from './types.ts'

/**
 * Rank by status. A reinstalled host appears twice, under its old and its new id, so the live member must take
 * precedence.
 */
const RANK: Readonly<Record<MemberStatus, number>> = { alive: 3, suspect: 2, dead: 1, left: 0 }

/**
 * Whether `a` takes precedence over `b`. The criteria, in order: an advertised address that a connection has verified,
 * a better status, and a longer time in the current status.
 */
export function isPreferred(a: Member, b: Member): boolean {
  if (certainty(a) !== certainty(b)) return certainty(a) > certainty(b)
  return RANK[a.status] === RANK[b.status] ? a.statusSinceMs < b.statusSinceMs : RANK[a.status] > RANK[b.status]
}

function certainty(member: Member): number {
  return member.metAt === undefined ? 1 : hasAddressMismatch(member) ? 0 : 2
}

/**
 * Whether the member connected from a different address than it advertises. The advertised address is then unverified
 * and could belong to any host, such as a client.
 */
export function hasAddressMismatch({ metAt, record }: Member): boolean {
  return metAt !== undefined && metAt !== record.gossipAddress
}
