/**
 * Peers of release 0.3.0 or older, which this version does not support. A node does not begin to serve next to one. If
 * it serves already, the peer stays a member, because otherwise each side would take the other's VIPs. The node then
 * raises a critical condition, leaves the peer its VIPs, and ends no session for the peer's claim to a role. Pure.
 */
import type { Member, MemberRecord } from '../../gossip/types.ts'
import { someOf } from '../base/format.ts'

export function isTooOld({ document }: MemberRecord): boolean {
  return document === undefined
}

/** Names the live peers that are too old; undefined if there are none. */
export function oldPeersText(members: readonly Member[]): string | undefined {
  const names = members.flatMap(({ self, status, record }) =>
    !self && status === 'alive' && isTooOld(record) ? record.name : [],
  )
  if (names.length === 0) return undefined
  return `${someOf(names)} ${names.length === 1 ? 'runs' : 'run'} DPR 0.3.0 or older, which cannot share a cluster with this version`
}
