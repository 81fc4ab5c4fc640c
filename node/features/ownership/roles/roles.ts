/** Derives the role that each node has in a service. The routing decides; this file only names it. Pure. */
import type { Member } from '../../../../gossip/types.ts'
import { byAnyId } from '../../../state/services/advertised.ts'
import { selectedDeadOf, selectedOf } from '../../../routing/group-table.ts'
import type { ActiveNodeJson, ServiceJson, ServiceRole } from '../../../base/schema/control-api.ts'
import { sharesServer } from '../../../state/services/role-checks.ts'
import { rankOf, type Service } from '../../../state/services/service.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import { shownHealth, stateOn, type ServiceGroup, type ServiceState } from '../../../state/service-state.ts'

interface Selections {
  readonly selected: ReadonlyMap<ServiceState, readonly KnownMember[]>
  readonly singlePrimaries: readonly ServiceState[]
  /** Filled on demand. */
  readonly lastResorts: Map<ServiceGroup, readonly KnownMember[]>
}

const known = new WeakMap<ClusterState, Selections>()

function selectionsOf(cluster: ClusterState): Selections {
  const cached = known.get(cluster)
  if (cached !== undefined) return cached
  const states = cluster.services.states.filter(({ group }) => group.selection !== undefined)
  const nodesOf = ({ group, ipv6Group = group }: ServiceState) =>
    selectedOf(cluster, group.backends.size > 0 ? group : ipv6Group)
  const made = {
    selected: new Map(states.map((state) => [state, nodesOf(state)])),
    singlePrimaries: states.filter(({ service }) => service.mode === 'single-primary'),
    lastResorts: new Map<ServiceGroup, readonly KnownMember[]>(),
  }
  known.set(cluster, made)
  return made
}

/** Returns the nodes that get a service's new connections; undefined if the service does not select among its nodes. */
export function activeNodesOf(cluster: ClusterState, state: ServiceState): readonly KnownMember[] | undefined {
  return selectionsOf(cluster).selected.get(state)
}

export function activeNodesJson(cluster: ClusterState, state: ServiceState): ActiveNodeJson[] | undefined {
  return activeNodesOf(cluster, state)?.map(({ record }) => ({
    name: record.name,
    ...(rankOf(state.service, record).isBackup && { backup: true }),
  }))
}

/** Whether a dead peer runs the service, so that it may serve beyond a partition. */
export function mayServeUnseen({ known: nodes }: ClusterState, state: ServiceState): boolean {
  return nodes.some((node) => node.status === 'dead' && stateOn(state, node)?.runs === true)
}

/** Returns the role fields of a node that runs the service. */
export function roleOn(
  cluster: ClusterState,
  state: ServiceState,
  node: KnownMember,
): Pick<ServiceJson, 'role' | 'selected' | 'backup'> {
  if (isLastResort(cluster, state, node)) return { selected: true }
  if (!cluster.services.table.hasGates) return {}
  const isSelected = activeNodesOf(cluster, state)?.includes(node) === true
  const { isBackup } = rankOf(state.service, node.record)
  const role = isSelected ? activeRole(state) : passiveRole(cluster, state, node, isBackup)
  return { ...(role && { role }), ...(isSelected && { selected: true }), ...(isBackup && { backup: true }) }
}

/** Whether a dead node gets the connections of a service that does not select among its nodes. */
function isLastResort(cluster: ClusterState, { group }: ServiceState, node: KnownMember): boolean {
  if (node.policy.lacksOnlyGossip !== true || group.selection !== undefined) return false
  const { lastResorts } = selectionsOf(cluster)
  return lastResorts.getOrInsertComputed(group, () => selectedDeadOf(cluster, group)).includes(node)
}

/** Returns the term of a member's claim (terms.ts), or 0. */
export function termOf({ record }: Member, service: Service): number {
  return byAnyId(service, (wanted) => record.roles?.find(([id]) => id === wanted)?.[1]) ?? 0
}

/** Returns the addresses at which this node can have sessions of a service. */
export function addressesOf(service: Service, { services, own }: ClusterState): string[] {
  return services.table.addressesOf(service, own.accepts)
}

export function hasRoles({ service }: ServiceState): boolean {
  return service.mode !== undefined || service.backups !== undefined
}

function activeRole(state: ServiceState): ServiceRole | undefined {
  if (state.service.mode === 'single-primary') return 'primary'
  return hasRoles(state) ? 'active' : undefined
}

/** Returns undefined for a node that is down or has a fault, because it cannot take over. */
function passiveRole(
  cluster: ClusterState,
  state: ServiceState,
  node: KnownMember,
  isBackup: boolean,
): ServiceRole | undefined {
  const { health } = shownHealth(state, node)
  if (health === 'refused' || node.status === 'dead' || node.status === 'left') return undefined
  if (health === 'healthy' ? hasRoles(state) : state.service.mode === 'single-primary')
    return isBackup ? 'backup' : 'standby'
  const isPrimaryOf = (other: ServiceState): boolean =>
    sharesServer(other.service, state.service) && shownHealth(other, node).health === 'healthy'
  return health === 'failing' && selectionsOf(cluster).singlePrimaries.some(isPrimaryOf) ? 'idle' : undefined
}

/**
 * Returns the nodes that pass a service's check now. A node without a running daemon is left out, because its verdict
 * may be stale, and so is a restarting node, which repeats the verdict of its previous daemon.
 */
export function passingNodesOf({ known: nodes }: ClusterState, state: ServiceState): KnownMember[] {
  return nodes.filter(
    (node) =>
      node.status === 'alive' &&
      node.member.record.restartLeaseMs === 0 &&
      stateOn(state, node)?.runs === true &&
      shownHealth(state, node).health === 'healthy',
  )
}
