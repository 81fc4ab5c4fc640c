/**
 * Restricts a service to some of its nodes: the primary, the active node, or the regular nodes before the backups. The
 * result depends only on what the nodes advertise, and not on paths or ejections, so that all entry nodes agree on it.
 */
import type { PolicyMember, PolicyView, Selection } from './types.ts'

/** Returns the nodes that get new flows. It is empty if no node can serve, or none may. */
export function selectedNodes(
  members: readonly PolicyMember[],
  { failsClosed, isSingle, isSticky, needsTerm }: Selection,
): PolicyMember[] {
  const up = members.filter(isUp)
  const tiers = (failsClosed ? ['healthy'] : ['healthy', 'failing', 'hung']).flatMap((health) => {
    const alike = up.filter((member) => (member.isHung ? 'hung' : member.health) === health)
    const claimants = needsTerm ? alike.filter(({ role }) => role?.term) : []
    return [claimants, alike].flatMap((some) => [some.filter(wantsFlows), some])
  })
  // The last verdict of a node without gossip is safe to use, because its gate enforces the current one.
  if (failsClosed) tiers.push(members.filter(({ health, lacksOnlyGossip }) => lacksOnlyGossip && health === 'healthy'))
  const pool = (tiers.find((tier) => tier.length > 0) ?? []).toSorted(byRank)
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

/** A starting daemon advertises that it is draining. */
function wantsFlows({ draining, forwarding, fixedShare }: PolicyMember): boolean {
  return (!draining || forwarding === 'starting' || forwarding === 'joining') && fixedShare !== 0
}

function byRank(a: PolicyMember, b: PolicyMember): number {
  return (a.role?.rank ?? 0) - (b.role?.rank ?? 0) || (a.id < b.id ? -1 : 1)
}
