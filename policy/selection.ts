/**
 * Restricts a service to some of its nodes: the primary, the active node, or the regular nodes before the backups. The
 * result depends only on what the nodes advertise, and not on paths or ejections, so that all entry nodes agree on it.
 */
import { bestOf, tierOf } from './preference.ts'
import type { PolicyMember, PolicyView, Selection } from './types.ts'

/** Returns the nodes that get new flows. It is empty if no node can serve, or none may. */
export function selectedNodes(
  members: readonly PolicyMember[],
  { failsClosed, isSingle, isSticky, needsTerm }: Selection,
): PolicyMember[] {
  const able = members.filter(({ health }) => (failsClosed ? health === 'healthy' : health !== 'refused'))
  const up = able.filter(isUp)
  const claimants = needsTerm ? bestOf(up, healthTier).filter(({ role }) => role?.term) : []
  // The last verdict of a node without gossip is safe to use, because its gate enforces the current one.
  const lost = failsClosed ? able.filter(({ lacksOnlyGossip }) => lacksOnlyGossip) : []
  const candidates = [claimants, up].find((some) => some.length > 0) ?? lost
  const pool = bestOf(candidates, (member) => tierOf(member, isDrained(member))).toSorted(byRank)
  const claimant = isSticky
    ? pool.filter(({ role }) => role?.term).toSorted((a, b) => b.role!.term - a.role!.term)[0]
    : undefined
  const leader = claimant ?? pool[0]
  if (leader === undefined) return []
  return isSingle ? [leader] : pool.filter(({ role }) => role?.isBackup === leader.role?.isBackup)
}

/** Returns the view in which only the selected nodes run the service. */
export function withSelection(view: PolicyView, selection: Selection): PolicyView {
  const selected = new Set(selectedNodes(view.members, selection))
  if (selected.size === 0 && !selection.failsClosed) return view
  const members = view.members.map((member): PolicyMember => {
    if (!selected.has(member)) return { ...member, health: 'refused' }
    const isServing = member.status === 'alive' && !member.draining
    const reachable = member.reachable || member.forwarding !== undefined
    return isServing ? member : { ...member, status: 'alive', draining: false, reachable }
  })
  const accepts = selection.isChanging === true || [...selected].some(({ self }) => self)
  return { ...view, members, ...(!accepts && { isRemote: true }) }
}

/** A node without a daemon keeps its last verdict for the restart lease. */
function isUp({ status, forwarding, isLeased }: PolicyMember): boolean {
  return status === 'alive' || status === 'suspect' || (forwarding !== undefined && isLeased === true)
}

/** A primary keeps its claim until its check fails, even if it is drained or about to stop. */
function healthTier({ health, isHung }: PolicyMember): number {
  return tierOf({ health, ...(isHung && { isHung }) }, false)
}

/** A starting daemon also advertises that it is draining. */
function isDrained({ draining, forwarding, fixedShare }: PolicyMember): boolean {
  return (draining && forwarding !== 'starting' && forwarding !== 'joining') || fixedShare === 0
}

function byRank(a: PolicyMember, b: PolicyMember): number {
  return (a.role?.rank ?? 0) - (b.role?.rank ?? 0) || (a.id < b.id ? -1 : 1)
}
