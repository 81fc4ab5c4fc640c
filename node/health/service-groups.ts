/**
 * Groups services that can share a routing table. Services need separate tables when their health differs, because a
 * dead server on port 8443 must not affect port 80. Normally everything is healthy, and all services share one group
 * and one table.
 *
 *     group = services that have the same health and the same recovery time on every node
 *
 * In a dual-stack cluster each service is grouped separately for IPv4 and IPv6. If a node cannot serve an address
 * family, its health for that family is `refused`. Pure.
 */
import type { MemberStatus, ServiceRecord } from '../../gossip/types.ts'
import type { MemberHistory } from '../control/member-history.ts'

export type Health = ServiceRecord['health']
const WORST: readonly Health[] = ['refused', 'failing', 'healthy']
export type OwnService = Pick<ServiceRecord, 'protocol' | 'port'>

export interface ServiceGroup {
  /** Key that is equal for groups with the same health and recovery times. */
  readonly key: string
  /**
   * Health on each node, in member order. `sinceMs` is each node's last recovery time; -Infinity if long ago or never.
   */
  readonly health: readonly Health[]
  readonly sinceMs: readonly number[]
}

export interface ServiceGroups {
  /** Never empty. */
  readonly groups: readonly ServiceGroup[]
  /** Group index of each configured service. */
  readonly groupOf: readonly number[]
  /** Group index of each service for IPv6 flows; absent if the cluster has no IPv6 service address. */
  readonly ipv6GroupOf?: readonly number[]
  /** Time at which a slow start ends and the groups must be recomputed; Infinity if there is none. */
  readonly staleMs: number
}

interface Grouped {
  readonly id: string
  readonly status: MemberStatus
  readonly health: readonly Health[]
  readonly hasIpv4?: boolean
  /** IPv6 health; absent if the node does not serve IPv6 clients. */
  readonly ipv6Health?: readonly Health[] | undefined
}

export function worstOf(some: readonly Health[]): Health {
  return WORST.find((one) => some.includes(one)) ?? 'healthy'
}

/** Formats a service name: `tcp/80` */
export function serviceName({ protocol, port }: OwnService): string {
  return `${protocol}/${port}`
}

/**
 * @param services this node's services, at least one; each entry of `members` lists its health in this order
 * @param published which address families have service addresses
 */
export function groupServices(
  services: readonly OwnService[],
  members: readonly Grouped[],
  history: Pick<MemberHistory, 'serviceSinceMs' | 'rampedMs'>,
  nowMs: number,
  { isIpv4, isIpv6 } = { isIpv4: true, isIpv6: false },
): ServiceGroups {
  const groups: ServiceGroup[] = []
  let staleMs = Infinity
  const groupFor = (name: string, health: readonly Health[]): number => {
    const sinceMs = members.map(({ id }, m) => {
      const since = history.serviceSinceMs(id, name, health[m]!, nowMs)
      return health[m] === 'healthy' ? since : -Infinity
    })
    for (const since of sinceMs) {
      const rampedMs = history.rampedMs(since)
      if (rampedMs > nowMs) staleMs = Math.min(staleMs, rampedMs)
    }
    // Nodes that are dead or have left get no traffic, so their health must not split a group.
    const key = members.map(({ status }, m) => (isGone(status) ? 'gone' : `${health[m]} ${sinceMs[m]}`)).join(' ')
    const known = groups.findIndex((group) => group.key === key)
    if (known !== -1) return known
    return groups.push({ key, health, sinceMs }) - 1
  }
  const groupOf = services.map((service, place) =>
    groupFor(
      serviceName(service),
      members.map(({ health, hasIpv4 }) => (isIpv4 && hasIpv4 === false ? 'refused' : health[place]!)),
    ),
  )
  if (!isIpv6) return { groups, groupOf, staleMs }
  const ipv6GroupOf = services.map((service, place) =>
    groupFor(
      `${serviceName(service)} (IPv6)`,
      members.map(({ ipv6Health }) => ipv6Health?.[place] ?? 'refused'),
    ),
  )
  return { groups, groupOf, ipv6GroupOf, staleMs }
}

function isGone(status: MemberStatus): boolean {
  return status === 'dead' || status === 'left'
}
