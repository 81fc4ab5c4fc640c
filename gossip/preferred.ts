/** Chooses between members that advertise the same node IP. One of their records is wrong or outdated. */
import type { Member, MemberStatus } from './types.ts'

/** Rank by status. A reinstalled host has a new id, and the live member takes precedence. */
const RANK: Readonly<Record<MemberStatus, number>> = { alive: 3, suspect: 2, dead: 1, left: 0 }

/**
 * Whether `a` takes precedence over `b`. A member whose address was verified by a connection wins first, then the
 * better status, then the member that has had its status longer.
 */
export function isPreferred(a: Member, b: Member): boolean {
  if (certainty(a) !== certainty(b)) return certainty(a) > certainty(b)
  return RANK[a.status] === RANK[b.status] ? a.statusSinceMs < b.statusSinceMs : RANK[a.status] > RANK[b.status]
}

function certainty(member: Member): number {
  return member.metAt === undefined ? 1 : isMetElsewhere(member) ? 0 : 2
}

/**
 * Whether the member connected from a different address than it advertises. The advertised address is then unverified
 * and could belong to any host, such as a client.
 */
export function isMetElsewhere({ metAt, record }: Member): boolean {
  return metAt !== undefined && metAt !== record.gossipAddress
}
