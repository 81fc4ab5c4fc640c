/**
 * Finds the peers that can take over a draining or stopping node's connections and VIPs, based on the cluster state.
 * Pure.
 */
import { announcingMs } from '../../datapath/datapath.ts'
import type { Member } from '../../gossip/types.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { relieves } from './candidates.ts'
import { floatingVips, segmentsFor, sharedAddresses, successors, type Vip } from './claims.ts'
import { enforcedServices, Enforcement } from './enforcement.ts'
import { isFitter } from './fitness.ts'
import type { Config } from '../base/config/keys.ts'
import { GARP_SCHEDULE_MS } from '../base/constants.ts'
import { someOf } from '../base/format.ts'
import { rendezvous } from './name-hashes.ts'
import { mayServe, type ClusterState } from './cluster-state.ts'
import { groupAt, type Backend, type ServiceGroup } from './service-state.ts'

/** Returns the names of the peers to which this node may redirect new flows. */
export function takersOf({ known, self }: ClusterState): string[] {
  return known
    .filter((one) => one !== self && one.status === 'alive' && one.hasServer && one.policy.reachable)
    .flatMap(({ member: { record } }) => (relieves(record, self.member.record) ? record.name : []))
}

/** Whether a peer, which has this fixed share of a service, stays in service. */
export type Stays = (id: string, share: number | undefined) => boolean

/** Returns the services of which this node is the last healthy backend node, as `servicesWhere` names them. */
export function lastServicesOf(state: ClusterState, among?: readonly string[], stays: Stays = () => true): string[] {
  const takers = state.known.filter((one) => !one.member.self && mayServe(one))
  const isHealthy = (backend: Backend | undefined): backend is Backend =>
    backend?.health === 'healthy' && !backend.lacksVip
  const isLast = ({ backends }: ServiceGroup): boolean =>
    isHealthy(backends.get(state.self.index)) &&
    !takers.some(({ id, index }) => {
      const backend = backends.get(index)
      return isHealthy(backend) && !backend.isStopping && stays(id, backend.share)
    })
  return servicesWhere(state, isLast, among)
}

/**
 * Returns this node's services whose group passes a test, for display. If that is true only for some of a service's
 * addresses, the text names them: `web over IPv6`, `web at 10.1.0.101`.
 */
export function servicesWhere(
  { addresses, services }: ClusterState,
  test: (group: ServiceGroup) => boolean,
  among?: readonly string[],
): string[] {
  const results = new Map<ServiceGroup, boolean>()
  const passes = (group: ServiceGroup): boolean => results.getOrInsertComputed(group, test)
  // Clients cannot reach this node at a peer's alias address.
  const shown = new Map(
    addresses
      .filter(({ own, preferredOwners }) => own === undefined || preferredOwners.some(({ self }) => self))
      .map(({ address, own }) => [address, own ?? address]),
  )
  return services.states.flatMap((state) => {
    const { name, vips } = state.service
    if (state.group.isRemote || among?.includes(name) === false) return []
    const all = vips?.filter((vip) => shown.has(vip)) ?? [...shown.keys()]
    // A cluster without addresses yet has only the default group.
    if (all.length === 0) return passes(state.group) ? name : []
    const last = all.filter((address) => passes(groupAt(state, address)))
    if (last.length === 0) return []
    if (last.length === all.length) return name
    const isIpv6 = isIpv6Text(last[0]!)
    const isFamily = all.filter((address) => isIpv6Text(address) === isIpv6).join() === last.join()
    if (isFamily) return `${name} over ${isIpv6 ? 'IPv6' : 'IPv4'}`
    return `${name} at ${someOf(last.map((address) => shown.get(address)!))}`
  })
}

/** Returns the names of the peers in a planned restart, which can accept new flows once they are back. */
export function returningOf({ known }: ClusterState): string[] {
  return known.filter(({ isReturning }) => isReturning).map(({ member }) => member.record.name)
}

/**
 * Returns the VIPs that this node still claims although a peer on the same L2 segment could take them over, now or
 * once that peer has restarted.
 */
export function untakenOf({ addresses, claims, known, members, self, stored }: ClusterState): string[] {
  const ours = new Set(claims.claims.map(({ address }) => address))
  const back = known.filter(({ isReturning }) => isReturning).map(({ member }) => member)
  const enforcement = new Enforcement(enforcedServices(stored.table), members)
  const hasHeir = (one: Vip): boolean => {
    const mayOwn = (member: Member): boolean =>
      !member.self &&
      !enforcement.excludes(one.address, member) &&
      !isFitter(self.member.record, member.record, one.address)
    return (
      sharedAddresses([one], [self.member, ...back.filter(mayOwn)]).length > 0 ||
      successors(one, segmentsFor(one, self.member), members, rendezvous, true).some(
        (member) => mayOwn(member) && relieves(member.record, self.member.record),
      )
    )
  }
  return floatingVips(addresses)
    .filter((one) => ours.has(one.address) && hasHeir(one))
    .map(({ address }) => address)
}

/** Returns the time until which routers may still send to this node, because the new owners pace their announcements. */
export function announcedByMs({ addresses, claims: { formers } }: ClusterState): number {
  const movedMs = addresses.filter(({ address }) => formers.has(address)).map(({ sinceMs }) => sinceMs)
  return Math.max(...movedMs) + announcingMs(movedMs.length, GARP_SCHEDULE_MS)
}

/** Returns the number of flows that this node redirects to peers. */
export function redirectedFlows({ known, engine: datapath }: ClusterState): number {
  return known.reduce((sum, { member, index }) => sum + (member.self ? 0 : (datapath.flowsByMember[index] ?? 0)), 0)
}

/** Whether a peer owns this address, in which case this node does not track its connections. */
export function isAnnouncedElsewhere({ addresses }: Pick<ClusterState, 'addresses'>, address: string): boolean {
  const row = addresses.find((one) => one.address === address)
  return row?.isAnycast !== true && row?.vipOwners[0]?.self === false
}

/** Whether a live peer also has this address configured. */
export function isListedElsewhere({ members }: Pick<ClusterState, 'members'>, address: string): boolean {
  return members.some(({ self, status, record }) => !self && status === 'alive' && record.homes.includes(address))
}

/** Returns the VIPs that this node removes from its configuration, and that no peer lists, alive or not. */
export function retiredVips({ members }: Pick<ClusterState, 'members'>, before: Config, next: Config): string[] {
  const listed = new Set([
    ...next.published,
    ...next.anycast,
    ...members.flatMap(({ self, record }) => (self ? [] : record.homes)),
  ])
  return [...before.published, ...before.anycast].filter((vip) => !listed.has(vip))
}
