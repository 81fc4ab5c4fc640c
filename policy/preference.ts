/**
 * The order of preference among the servers of a service: healthy, healthy but drained, failing. Routing, roles, address
 * ownership, anycast routes and DNS failover all use this order, and a tier is used only if no better one is available.
 */
import { avoidsSuspects } from './eligibility.ts'
import type { PolicyMember, PolicyView } from './types.ts'

/** Lower values come first. */
export const TIER = {
  healthy: 0,
  /** Healthy, while its daemon or this node's daemon restarts. */
  restarting: 1,
  drained: 2,
  failing: 3,
  failingDrained: 4,
  /** Healthy at its last report, but this node has lost its gossip or its path. */
  unconfirmed: 5,
  hung: 6,
  hungDrained: 7,
  /** Stopping, in a deploy or without a daemon. It gets only the clients that DPR itself would otherwise refuse. */
  unlikely: 8,
  none: Infinity,
} as const

export type Server = Pick<PolicyMember, 'health' | 'isHung' | 'isStopping'>

/** Returns the tier of a server, regardless of whether this node reaches it. */
export function tierOf({ health, isHung, isStopping }: Server, isDrained: boolean): number {
  if (health === 'refused') return TIER.none
  if (isStopping) return TIER.unlikely
  if (isHung) return isDrained ? TIER.hungDrained : TIER.hung
  if (health === 'failing') return isDrained ? TIER.failingDrained : TIER.failing
  return isDrained ? TIER.drained : TIER.healthy
}

/** Returns the items of the best tier, if any has one. */
export function bestOf<Item>(items: readonly Item[], tier: (item: Item) => number): Item[] {
  const tiers = items.map(tier)
  const best = Math.min(...tiers)
  return best === TIER.none ? [] : items.filter((_, place) => tiers[place] === best)
}

/**
 * Returns the view in which the best tier that this node can reach is in service. The policies then know only
 * eligibility.ts, in which a draining or unreachable node gets nothing.
 */
export function withBestTier(view: PolicyView): PolicyView {
  const skipsSuspects = avoidsSuspects(view.members)
  const isLive = ({ self, status, reachable }: PolicyMember): boolean =>
    self || (reachable && (status === 'alive' || (status === 'suspect' && !skipsSuspects)))
  const reachedTier = (member: PolicyMember): number => {
    const { forwarding, draining, status, isLeased, lacksOnlyGossip, share } = member
    const tier = tierOf(member, draining && forwarding !== 'starting')
    if (tier < TIER.unlikely && share !== 0) {
      if (isLive(member) && !(draining && forwarding === 'starting')) return tier
      if (forwarding === 'starting') return Math.max(tier, TIER.restarting)
      const isRecent = status !== 'dead' || isLeased || lacksOnlyGossip
      if (forwarding === 'yes' && isRecent && tier <= TIER.drained) return TIER.unconfirmed
    }
    return view.isRemote && (forwarding || isLive(member)) ? Math.max(tier, TIER.unlikely) : TIER.none
  }
  const best = new Set(bestOf(view.members, reachedTier))
  const members = view.members.map((member) => {
    if (!best.has(member)) return member.isStopping ? { ...member, draining: true } : member
    if (member.share === 0) return asInService({ ...member, share: 1 })
    return isLive(member) && !member.draining ? member : asInService(member)
  })
  return { ...view, members }
}

export function asInService(member: PolicyMember): PolicyMember {
  return { ...member, status: 'alive', draining: false, reachable: true, eligibleForMs: Infinity }
}
