/** Orders the nodes that may claim a floating IP, so that they act one after another. Pure. */
import type { Member } from '../../../../gossip/types.ts'
import { floatingIpOf } from '../../../state/floating-ips.ts'
import { rendezvous } from '../../../state/name-hashes.ts'

/** How long each candidate waits for the one ahead of it, which must read the assignment and gossip its claim. */
const TURN_MS = 2_000
/** A node that has just lost contact with most of its peers is probably the one that is cut off, so it waits longer. */
const MINORITY_MS = 10_000
const JUST_LOST_MS = 30_000

/**
 * Returns the live nodes that serve the address, in order: the nodes that are not draining, and among equals the
 * receiver, which needs no move, then those that are ready, by rendezvous hash.
 */
export function candidatesFor(address: string, members: readonly Member[], receiver?: string): Member[] {
  return members
    .flatMap((member) => {
      const { status, record } = member
      const entry = floatingIpOf(record, address)
      if (status !== 'alive' || entry === undefined || !record.accepts.includes(address)) return []
      const rank = 4 * Number(!record.draining) + 2 * Number(record.id === receiver) + Number(entry.isReady)
      return [{ member, rank, hash: rendezvous(address, record.id) }]
    })
    .toSorted((a, b) => b.rank - a.rank || b.hash - a.hash || (a.member.record.id < b.member.record.id ? 1 : -1))
    .map(({ member }) => member)
}

/** Returns how long the candidate in this place waits before it acts. */
export function turnMs(place: number, members: readonly Member[], nowMs: number): number {
  const lost = members.filter(({ status, statusSinceMs }) => status === 'dead' && nowMs - statusSinceMs < JUST_LOST_MS)
  const alive = members.filter(({ status }) => status === 'alive')
  return place * TURN_MS + (alive.length < lost.length ? MINORITY_MS : 0)
}
