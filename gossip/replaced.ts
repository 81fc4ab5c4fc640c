/**
 * Recognizes the old id of a reinstalled host. The host joins with a new id, while its old id stays in the member list
 * with the same node IP. Only one daemon can listen on a gossip endpoint, so the member that was authenticated there
 * last has replaced the others. A member that only advertises the endpoint replaces no one. Pure.
 */
import { hasAddressMismatch } from './preferred.ts'
import type { Member, MemberRecord, MemberStatus } from './types.ts'

const RANK: Readonly<Record<MemberStatus, number>> = { alive: 2, suspect: 1, dead: 0, left: 0 }

/** Returns the successor of each replaced member, by the replaced member's id. An alive member is never replaced. */
export function successorsOf(members: readonly Member[]): Map<string, Member> {
  const successors = new Map<string, Member>()
  for (const old of members) {
    if (old.self || old.status === 'alive' || hasAddressMismatch(old)) continue
    for (const member of members) {
      if (!hasEndpointOf(member, old.record) || !isNewer(member, successors.get(old.record.id) ?? old)) continue
      successors.set(old.record.id, member)
    }
  }
  return successors
}

/** Removes the members that another listed member has replaced. */
export function withoutReplaced(members: readonly Member[]): Member[] {
  const successors = successorsOf(members)
  return members.filter(({ record }) => !successors.has(record.id))
}

/**
 * Returns the successors that justify irreversible steps: those of dead or departed members, and only peers. This node
 * cannot authenticate its own node IP, which may be misconfigured.
 */
export function confirmedSuccessorsOf(members: readonly Member[]): Map<string, Member> {
  const gone = new Set(members.filter(({ status }) => RANK[status] === 0).map(({ record }) => record.id))
  return new Map([...successorsOf(members)].filter(([id, successor]) => gone.has(id) && !successor.self))
}

function hasEndpointOf({ self, metAt, record }: Member, old: MemberRecord): boolean {
  if (record.gossipAddress !== old.gossipAddress) return false
  // A connection from the advertised IPv6 address also sets `metAt` to the advertised IPv4 address, so it is evidence
  // only if the old member had that IPv6 address too.
  const isAuthenticated = metAt === old.gossipAddress && [undefined, old.gossipIpv6].includes(record.gossipIpv6)
  // Hosts behind one NAT share an IP address and differ by port, but only one host can publish that IP to clients.
  const isSameHost = record.gossipPort === old.gossipPort || (publishesNodeIp(record) && publishesNodeIp(old))
  return (self || isAuthenticated) && isSameHost
}

function publishesNodeIp({ own = [], gossipAddress }: MemberRecord): boolean {
  return own.some(({ address }) => address === gossipAddress)
}

/** Whether `a` was alive more recently than `b`. A successor thus keeps its place while its daemon restarts. */
function isNewer(a: Member, b: Member): boolean {
  if (RANK[a.status] !== RANK[b.status]) return RANK[a.status] > RANK[b.status]
  return a.status !== 'alive' && a.statusSinceMs > b.statusSinceMs
}
