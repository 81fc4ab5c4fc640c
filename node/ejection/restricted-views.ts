/**
 * Applies ejections to the load balancing policy's view of the cluster. A service with restricted nodes gets its own
 * routing table. Does no I/O.
 */
import type { PolicyView } from '../../policy/types.ts'
import type { ServiceGroup, ServiceGroups } from '../services/groups.ts'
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
export function poolKey(service: string, isIpv6: boolean): string {
  return `${service} ${isIpv6 ? 6 : 4}`
}

/** @param configured this node's services, in the order of `groupOf` */
export function restrictViews(
  base: Placement,
  configured: readonly { name: string }[],
  restrictions: Restrictions,
): Placement {
  if (restrictions.size === 0) return base
  const groups: ServiceGroup[] = []
  const policyViews: PolicyView[] = []
  const ejected: number[][] = []
  const indices = new Map<string, number>()
  const regroup = (index: number, service: number, isIpv6: boolean): number => {
    const group = base.services.groups[index]!
    const byId = restrictions.get(poolKey(configured[service]!.name, isIpv6))
    const key = byId === undefined ? group.key : `${group.key} ${JSON.stringify([...byId])}`
    const known = indices.get(key)
    if (known !== undefined) return known
    const view = base.policyViews[index]!
    const members = view.members.map((member) => {
      const restriction = byId?.get(member.id)
      return restriction === undefined ? member : { ...member, share: restriction.share }
    })
    policyViews.push({ ...view, members })
    ejected.push(members.filter(({ id }) => byId?.get(id)?.isRefusing).map((member) => member.index))
    indices.set(key, groups.length)
    return groups.push({ ...group, key }) - 1
  }
  const { groupOf, ipv6GroupOf, byVip, staleMs } = base.services
  // The first group stays first, because status output reads it.
  regroup(0, groupOf.indexOf(0), false)
  const services = {
    groups,
    groupOf: groupOf.map((group, service) => regroup(group, service, false)),
    ...(ipv6GroupOf && { ipv6GroupOf: ipv6GroupOf.map((group, service) => regroup(group, service, true)) }),
    byVip: byVip.map((one) => ({ ...one, group: regroup(one.group, one.service, one.address.includes(':')) })),
    staleMs,
  }
  return { services, policyViews, ejected }
}
