/** Finds the backend nodes of an address's services, and whether this node reaches them. Pure. */
import type { Member } from '../../gossip/types.ts'
import { bestOf, TIER } from '../../policy/preference.ts'
import { present } from '../state/claims.ts'
import type { ClusterState, KnownMember } from '../state/cluster-state.ts'
import { groupAt, tierIn, type ServiceGroup, type ServiceState } from '../state/service-state.ts'
import { servicesWhere } from '../state/successors.ts'
import { selectedOf, viewOf } from './group-table.ts'

type View = Pick<ClusterState, 'known' | 'services' | 'nowMs'>

export function servicesAt({ services }: Pick<View, 'services'>, address: string): ServiceState[] {
  return services.states.filter(({ service }) => service.vips?.includes(address) !== false)
}

/** Returns the nodes with a healthy server. For a dead node, that is its last report. */
export function healthyNodesOf({ known }: Pick<View, 'known'>, { backends }: ServiceGroup): KnownMember[] {
  return known.filter(({ index, status }) => status !== 'left' && backends.get(index)?.health === 'healthy')
}

/** Returns the nodes to which an entry node with working paths could send a group's new connections. */
export function backendsOf(view: View, group: ServiceGroup): KnownMember[] {
  const healthy = healthyNodesOf(view, group)
  if (group.selection) return selectedOf(view, group).filter((one) => healthy.includes(one))
  const usable = healthy.filter((one) => one.status !== 'dead' && tierIn(group, one) <= TIER.drained)
  const best = new Set(bestOf(usable, (one) => tierIn(group, one)))
  return healthy.filter((one) => one.member.self || best.has(one))
}

/** Returns the services whose new connections this node gets because it is healthy, although it is drained. */
export function lastResortsOf(state: ClusterState): string[] {
  if (!state.own.drained) return []
  const view = { members: state.known.map(({ policy }) => policy) }
  return servicesWhere(state, (group) =>
    viewOf({ group, restrictions: undefined }, view, state.nowMs).members.some(
      ({ self, draining, health }) => self && !draining && health === 'healthy',
    ),
  )
}

/** Returns the services at an address for which this node reaches a healthy backend node, which may be itself. */
export function servableAt(view: View, address: string): ServiceState[] {
  return servicesAt(view, address).filter((state) =>
    backendsOf(view, groupAt(state, address)).some((one) => one.policy.reachable && !one.missingVips.includes(address)),
  )
}

/**
 * The services that the reachable nodes can serve, compared with those that the unreachable ones last reported.
 * `failing` is `none` with a server that gets clients as a last resort.
 */
export type Coverage = 'none' | 'failing' | 'fewer' | 'comparable' | 'more' | 'only'

/** @param counts whether a healthy node on this side counts, given the service's healthy nodes on the other side */
export function coverageOf(
  view: View,
  address: string,
  counts: (node: Member, others: readonly Member[], state: ServiceState) => boolean = () => true,
): Coverage {
  const sides = servicesAt(view, address).map((state) => {
    const healthy = healthyNodesOf(view, groupAt(state, address)).map(({ member }) => member)
    const others = healthy.filter((one) => !present(one))
    return { here: healthy.some((one) => present(one) && counts(one, others, state)), there: others.length > 0 }
  })
  const gains = sides.some(({ here, there }) => here && !there)
  const loses = sides.some(({ here, there }) => there && !here)
  if (gains === loses) return 'comparable'
  if (gains) return sides.some(({ there }) => there) ? 'more' : 'only'
  if (sides.some(({ here }) => here)) return 'fewer'
  return servicesAt(view, address).some((state) => hasFailingServer(view, groupAt(state, address))) ? 'failing' : 'none'
}

/** Whether a reachable node has a server that fails its check, but may still get clients. */
function hasFailingServer({ known }: View, group: ServiceGroup): boolean {
  if (group.selection?.failsClosed) return false
  return known.some((one) => {
    const tier = tierIn(group, one)
    return present(one.member) && tier >= TIER.failing && tier < TIER.unlikely
  })
}
