/** Finds the backend nodes of an address's services, and whether this node reaches them. Pure. */
import type { ClusterState, KnownMember } from '../state/cluster-state.ts'
import { groupAt, type ServiceGroup, type ServiceState } from '../state/service-state.ts'
import { selectedOf } from './group-table.ts'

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
  const selected = group.selection && selectedOf(view, group)
  return healthyNodesOf(view, group).filter(
    (one) => selected?.includes(one) ?? (one.member.self || (one.status !== 'dead' && !one.drains)),
  )
}

/** Returns the services at an address for which this node reaches a healthy backend node, which may be itself. */
export function servableAt(view: View, address: string): ServiceState[] {
  return servicesAt(view, address).filter((state) =>
    backendsOf(view, groupAt(state, address)).some(({ policy }) => policy.reachable),
  )
}
