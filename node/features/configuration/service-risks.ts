/**
 * Compares the services in force on this node with those of a planned change. It finds the working services that the
 * change could take down, and what is known about this node's server for each. Pure.
 */
import { isDeepStrictEqual } from 'node:util'
import { hasGate } from '../../base/config/gates.ts'
import { overlaps } from '../../base/config/ports.ts'
import { someOf } from '../../base/format.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { groupAt, type ServiceState } from '../../state/service-state.ts'
import { runsOn, type Selectable, type Service } from '../../state/services/service.ts'
import { counterparts } from '../../state/services/staged.ts'
import { ServiceTable } from '../../state/services/table.ts'
import type { ServerVerdict } from '../health/checks/health-watch.ts'

export interface Risk {
  /** As the change defines it. */
  readonly service: Service
  /** Whether it gets the clients of a working service, with other nodes, addresses or checks. */
  readonly isAtRisk: boolean
  /** The ids of the nodes that serve those clients now. */
  readonly servers: readonly string[]
  /** The services in force that have those clients. */
  readonly predecessors: readonly Service[]
  /** Undefined if only a trial can tell. */
  readonly verdict: ServerVerdict | undefined
}

export type RiskState = Pick<ClusterState, 'services' | 'addresses' | 'known' | 'self' | 'config'>

export const NOT_SELECTED = 'the node is no longer selected'

/**
 * @param node this node's name and labels after the change
 * @param serves whether neither this node nor the service on it is drained
 */
export function risksOf(
  state: RiskState,
  next: ServiceTable,
  node: Selectable,
  serves: (service: string) => boolean,
): Risk[] {
  const published = new Set(state.addresses.map(({ address }) => address))
  const isReachable = ({ vips }: Service): boolean => vips?.some((vip) => published.has(vip)) ?? true
  const states = new Map(state.services.states.map((one) => [one.service, one]))
  const current = new ServiceTable(
    states
      .keys()
      .filter((one) => !one.isWithdrawn && isReachable(one))
      .toArray(),
  )
  const predecessorsOf = predecessorLookup(current, next, isReachable)
  const usable = state.known.filter(({ member, drains }) => member.status === 'alive' && !drains)
  return next.all.map((service): Risk => {
    const predecessors = predecessorsOf(service)
    const healthy = new Set(predecessors.flatMap((one) => healthyIndices(states.get(one)!, service)))
    const servers = usable.flatMap(({ index, id }) => (healthy.has(index) ? id : []))
    const same = predecessors.find((one) => isDeepStrictEqual(serverKeysOf(one), serverKeysOf(service)))
    const [ran, runs] = [same !== undefined && runsOn(same, state.config), runsOn(service, node)]
    const isKept = ran === runs && isDeepStrictEqual([same?.nodes, same?.backups], [service.nodes, service.backups])
    const isAtRisk = servers.length > 0 && (same === undefined || !isKept)
    const verdict = (): ServerVerdict | undefined => {
      if (!runs) return failed(NOT_SELECTED)
      if (!isReachable(service)) return failed(`no node publishes ${someOf(service.vips!)}`)
      if (![service, ...predecessors].every(({ name }) => serves(name))) return failed('the node is drained')
      if (!ran) return isAtRisk ? undefined : { outcome: 'unknown' }
      const isHealthy = healthyIndices(states.get(same!)!, service).includes(state.self.index)
      return isHealthy ? { outcome: 'passed' } : failed('the server is unhealthy')
    }
    return { service, isAtRisk, servers, predecessors, verdict: verdict() }
  })
}

function failed(why: string): ServerVerdict {
  return { outcome: 'failed', why }
}

/** The keys that decide whether a node's server counts as healthy. */
function serverKeysOf(service: Service): unknown[] {
  const { protocol, ports, vips, targetPort, check, containers } = service
  return [protocol, ports, vips, targetPort, check, containers, hasGate(service)]
}

/**
 * A service follows the one with its name, and those whose connections it gets. It also follows a service on its port
 * that would otherwise vanish, because a mistyped VIP changes the default name too.
 */
function predecessorLookup(current: ServiceTable, next: ServiceTable, isReachable: (service: Service) => boolean) {
  const byConnections = counterparts(new ServiceTable(next.all.filter(isReachable)), current)
  const namesake = ({ name }: Service): Service | undefined => current.all[current.placeOf(name)]
  // An unchanged service may inherit the clients of one that is removed on purpose.
  const isUnchanged = (service: Service): boolean => isDeepStrictEqual(service, namesake(service))
  const found = new Map(
    next.all.map((service) => {
      const others = isReachable(service) && !isUnchanged(service) ? byConnections(service) : []
      return [service, [...new Set([namesake(service) ?? [], others].flat())]]
    }),
  )
  const followed = new Set([...found.values()].flat())
  const vanishing = current.all.filter((one) => !followed.has(one))
  const sharesPort = (a: Service, b: Service): boolean =>
    a.protocol === b.protocol && a.ports.some((range) => b.ports.some((other) => overlaps(range, other)))
  return (service: Service): Service[] =>
    namesake(service)
      ? found.get(service)!
      : [...found.get(service)!, ...vanishing.filter((one) => sharesPort(one, service))]
}

/** Returns the members on which a service is healthy for the clients that its successor gets. */
function healthyIndices(state: ServiceState, successor: Service): number[] {
  const { service, group, ipv6Group = group, byVip } = state
  const vips = service.vips ?? (service.name === successor.name ? undefined : successor.vips)
  const groups = vips?.map((vip) => groupAt(state, vip)) ?? [group, ipv6Group, ...byVip.values()]
  return [...new Set(groups)].flatMap(({ backends }) =>
    [...backends].flatMap(([index, { health }]) => (health === 'healthy' ? index : [])),
  )
}
