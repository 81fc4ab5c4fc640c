/**
 * Builds the input of `conditionsOfNode`: the cluster as this node sees it without asking its peers. It omits the states
 * of services that cannot affect a condition, because 1,024 services on 100 nodes would take a quarter of a second. Pure.
 */
import type { ConditionJson } from '../../base/conditions/condition.ts'
import type { StatusJson } from '../../base/schema/control-api.ts'
import type { ClusterState, KnownMember } from '../../state/cluster-state.ts'
import { stateOn, type ServiceGroup } from '../../state/service-state.ts'
import { hostJson } from './responder.ts'
import type { ConditionSources } from '../status/cluster-conditions.ts'
import { peersJson } from '../status/status.ts'

/** @param conditions all that this node has raised */
export function ownView(clusterState: ClusterState, status: StatusJson, conditions: ConditionJson[]): ConditionSources {
  const { states } = clusterState.services
  const mayBeDown = outageCandidates(clusterState, status)
  // The state of a node depends on its unhealthy services, and on whether it has a healthy one.
  const peers = peersJson(clusterState, (node) => {
    const healthy = states.find((state, place) => !mayBeDown[place] && isHealthyOn(state.group, node))
    return states.filter((state, place) =>
      mayBeDown[place]! || !isHealthyOn(state.group, node) ? stateOn(state, node)?.runs !== false : state === healthy,
    )
  })
  const own = { ...hostJson(status, peers, { packets: 0, lastEvent: 0 }), conditions, evidence: undefined }
  return {
    hosts: peers.map((peer) => (peer.self ? { ...peer, own } : peer)),
    addresses: status.addresses,
    services: status.serviceSettings.filter((_, place) => mayBeDown[place]),
  }
}

/** Returns false for each service that a live node certainly serves at all its VIPs. */
function outageCandidates({ known, services }: ClusterState, status: StatusJson): boolean[] {
  const live = known.filter((node) => node.status === 'alive')
  const isServed = (group: ServiceGroup): boolean => live.some((node) => isHealthyOn(group, node))
  const ejected = new Set(status.ejections.map(({ service }) => service))
  const owned = new Set(status.addresses.flatMap(({ address, announcer }) => (announcer === null ? [] : address)))
  // One Kubernetes Service selects the remedies for Kubernetes.
  const sample = status.serviceSettings.findIndex(({ kubernetes }) => kubernetes)
  return services.states.map(({ service, group, ipv6Group = group, isPartial }, place) => {
    const isPlain = !isPartial && group.selection === undefined && !ejected.has(service.name) && place !== sample
    return !isPlain || !isServed(group) || !isServed(ipv6Group) || service.vips?.some((vip) => !owned.has(vip)) === true
  })
}

function isHealthyOn({ backends }: ServiceGroup, { index }: KnownMember): boolean {
  return backends.get(index)?.health === 'healthy'
}
