/** Finds the Services whose VIPs clients cannot reach, although they are in the status. Pure. */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { segmentFinder } from '../../host/links/pool-subnets.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { Notice } from './decision.ts'
import type { KubeService } from './objects.ts'

/** Time for which a problem must last. It covers the first claim, a failover, and the detection of a conflict. */
const GRACE_MS = 10_000
/** Time for which one conflicting ARP or NDP packet counts. */
const CONFLICT_MS = 300_000

export type AnnouncementState = Pick<ClusterState, 'nowMs' | 'members' | 'addresses'> & {
  own: Pick<ClusterState['own'], 'withheld'>
  engine: Pick<ClusterState['engine'], 'conflict'>
}

export class Announcements {
  /** The time since which each problem has lasted, by message. */
  #sinceMs = new Map<string, number>()

  /**
   * Only a VIP's owner notices a conflict, so every daemon reports those. The Lease holder reports the other problems.
   * @param services DPR's Services in floating-VIP mode
   */
  problems(
    services: readonly KubeService[],
    state: AnnouncementState,
    isLeader: boolean,
  ): (Notice & { service: KubeService })[] {
    const vips = [...new Set(services.flatMap(({ assigned }) => assigned.addresses))]
    const persistent = this.#persistent(isLeader ? unreachable(vips, state) : [], state.nowMs)
    const byVip = new Map([...persistent, ...conflicts(vips, state)])
    return services.flatMap((service) =>
      service.assigned.addresses.flatMap((vip) => (byVip.has(vip) ? { ...byVip.get(vip)!, service } : [])),
    )
  }

  #persistent(found: readonly Finding[], nowMs: number): Finding[] {
    this.#sinceMs = new Map(found.map(([, { message }]) => [message, this.#sinceMs.get(message) ?? nowMs]))
    return found.filter(([, { message }]) => nowMs - this.#sinceMs.get(message)! >= GRACE_MS)
  }
}

type Finding = readonly [vip: string, notice: Notice]

function conflicts(
  vips: readonly string[],
  { own, engine: { conflict }, members, nowMs }: AnnouncementState,
): Finding[] {
  const isForeign =
    conflict !== undefined &&
    nowMs - conflict.atMs < CONFLICT_MS &&
    !members.some(({ record }) => record.attachments.some(({ mac }) => mac === conflict.mac))
  return vips.flatMap((vip): Finding[] => {
    const inUse = (what: string): Finding[] => [
      [vip, { reason: 'AddressInUse', message: `${vip} ${what}; remove it from the pool` }],
    ]
    if (own.withheld.has(vip)) return inUse('is not announced, because another host uses it')
    return isForeign && conflict.address === ipNumber(vip) ? inUse(`is also used by the host ${conflict.mac}`) : []
  })
}

function unreachable(vips: readonly string[], { members, addresses }: AnnouncementState): Finding[] {
  const owned = new Set(addresses.flatMap(({ address, vipOwners }) => (vipOwners.length > 0 ? address : [])))
  const segmentsOf = segmentFinder(
    members.flatMap(({ status, record }) => (status === 'left' ? [] : record.attachments)),
  )
  return vips.flatMap((vip): Finding[] => {
    if (!owned.has(vip)) {
      const message =
        `no node announces ${vip}; check that no other host uses it, and that a node in its subnet runs DPR, ` +
        'has a link and is not excluded'
      return [[vip, { reason: 'AddressNotAnnounced', message }]]
    }
    if (segmentsOf(vip).size > 0) return []
    const message =
      `${vip} is in no subnet of any node, so it works only if a router has a route for it to the nodes; ` +
      "otherwise use a pool in a subnet of the nodes' interfaces"
    return [[vip, { reason: 'AddressNotOnLink', message }]]
  })
}
