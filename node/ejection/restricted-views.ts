/**
 * Applies ejections to the load balancing policy's view of the cluster. A service with restricted nodes gets its own
 * routing table. Does no I/O.
 */
import type { PolicyView } from '../../policy/types.ts'
import type { ServiceGroup, ServiceGroups } from '../health/service-groups.ts'
import type { Restriction } from './outlier-detector.ts'

/** Restrictions by `poolKey`, then by node id. Services without restrictions are absent. */
export type Restrictions = ReadonlyMap<string, ReadonlyMap<string, Restriction>>

/** The groups of services that share a routing table, with the policy's view for each group. */
export interface Placement {
  readonly services: ServiceGroups
  readonly policyViews: readonly PolicyView[]
  /**
   * For each service group, the member indices of the ejected nodes whose unanswered flows must move to another node.
   * Absent if there are none.
   */
  readonly ejected?: readonly (readonly number[])[]
}

/** Identifies a service and address family. */
export function poolKey(protocol: 'tcp' | 'udp', port: number, isIpv6: boolean): string {
  return `${protocol}/${port} ${isIpv6 ? 6 : 4}`
}

/** @param configured this node's services, in the order of `groupOf` */
export function restrictViews(
  base: Placement,
  configured: readonly { protocol: 'tcp' | 'udp'; port: number }[],
  restrictions: Restrictions,
): Placement {
  if (restrictions.size === 0) return base
  const groups: ServiceGroup[] = []
  const policyViews: PolicyView[] = []
  const ejected: number[][] = []
  const regroup = (groupOf: readonly number[], isIpv6: boolean): number[] =>
    configured.map(({ protocol, port }, service) => {
      const group = base.services.groups[groupOf[service]!]!
      const byId = restrictions.get(poolKey(protocol, port, isIpv6))
      const key = byId === undefined ? group.key : `${group.key} ${JSON.stringify([...byId])}`
      const known = groups.findIndex((one) => one.key === key)
      if (known !== -1) return known
      const { members } = base.policyViews[groupOf[service]!]!
      policyViews.push({
        members: members.map((member) => {
          const restriction = byId?.get(member.id)
          return restriction === undefined ? member : { ...member, share: restriction.share }
        }),
      })
      ejected.push(members.filter(({ id }) => byId?.get(id)?.isRefusing).map(({ index }) => index))
      return groups.push({ ...group, key }) - 1
    })
  const { groupOf, ipv6GroupOf, staleMs } = base.services
  const services = {
    groups,
    groupOf: regroup(groupOf, false),
    ...(ipv6GroupOf !== undefined && { ipv6GroupOf: regroup(ipv6GroupOf, true) }),
    staleMs,
  }
  return { services, policyViews, ejected }
}
