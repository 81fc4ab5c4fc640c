/**
 * Finds the peers that can take over a draining or stopping node's connections and VIPs, based on the cluster state.
 * Pure.
 */
import { ipNumber, isIpv6Text } from '../../datapath/addresses.ts'
import { floatingVips, segmentsFor, sharedAddresses, successors, type Vip } from '../addresses/claims.ts'
import { eachPort } from '../config/ports.ts'
import { someOf } from '../format.ts'
import type { ServiceGroup } from '../services/groups.ts'
import { serviceTableOf, servicesOf } from '../services/table.ts'
import type { DrainParts } from '../daemon/drain.ts'
import type { Served } from '../daemon/graceful-stop.ts'
import type { ControlPlane } from './control-plane.ts'
import type { OwnSockets } from './own-sockets.ts'
import { mayServe, type ClusterState, type KnownMember } from './cluster-state.ts'
import { rendezvous } from './cluster-state-builder.ts'

/** Returns the names of the peers to which this node may redirect new flows. */
export function takersOf({ known }: ClusterState): string[] {
  return known.filter((one) => !one.member.self && mayServe(one)).map(({ member }) => member.record.name)
}

/**
 * Returns the services of which this node is the last healthy backend node, for display. If that is true only for some
 * of a service's addresses, the text names them: `web over IPv6`, `web at 10.1.0.101`.
 */
export function lastServicesOf({ addresses, config, known, services }: ClusterState): string[] {
  const { groups, groupOf, ipv6GroupOf = groupOf, byVip } = services
  const isLast = groups.map((group) => isLastOf(group, known))
  if (!isLast.includes(true)) return []
  // Clients cannot reach this node at a peer's alias address.
  const shown = new Map(
    addresses
      .filter(({ own, homes }) => own === undefined || homes.some(({ self }) => self))
      .map(({ address, own }) => [address, own ?? address]),
  )
  const vipGroups = new Map(byVip.map(({ service, address, group }) => [`${service} ${address}`, group]))
  return servicesOf(config).flatMap(({ name, vips }, place) => {
    const groupAt = (address: string): number =>
      vipGroups.get(`${place} ${address}`) ?? (isIpv6Text(address) ? ipv6GroupOf : groupOf)[place]!
    const all = vips?.filter((vip) => shown.has(vip)) ?? [...shown.keys()]
    // A cluster without addresses yet has only the default group.
    if (all.length === 0) return isLast[groupOf[place]!] ? name : []
    const last = all.filter((address) => isLast[groupAt(address)])
    if (last.length === 0) return []
    if (last.length === all.length) return name
    const isIpv6 = isIpv6Text(last[0]!)
    const isFamily = all.filter((address) => isIpv6Text(address) === isIpv6).join() === last.join()
    if (isFamily) return `${name} over ${isIpv6 ? 'IPv6' : 'IPv4'}`
    return `${name} at ${someOf(last.map((address) => shown.get(address)!))}`
  })
}

function isLastOf({ health }: ServiceGroup, known: readonly KnownMember[]): boolean {
  const healthy = known.filter((one, place) => health[place] === 'healthy' && (one.member.self || mayServe(one)))
  return healthy.length === 1 && healthy[0]!.member.self
}

/** Returns the names of the peers in a planned restart, which can accept new flows once they are back. */
export function returningOf({ known }: ClusterState): string[] {
  return known.filter(({ isReturning }) => isReturning).map(({ member }) => member.record.name)
}

/**
 * Returns the VIPs that this node still claims although a peer on the same L2 segment could take them over, now or
 * once that peer has restarted.
 */
export function untakenOf({ addresses, claims, known, members, self }: ClusterState): string[] {
  const ours = new Set(claims.claims.map(({ address }) => address))
  const back = known.filter(({ isReturning }) => isReturning).map(({ member }) => member)
  const returning = new Set(sharedAddresses(addresses, [self.member, ...back]))
  const hasHeir = (one: Vip): boolean =>
    successors(one, segmentsFor(one, self.member), members, rendezvous).some((member) => !member.self)
  return floatingVips(addresses)
    .filter((one) => ours.has(one.address) && (returning.has(one.address) || hasHeir(one)))
    .map(({ address }) => address)
}

/** Returns the number of flows that this node redirects to peers. */
export function redirectedFlows({ known, engine: datapath }: ClusterState): number {
  return known.reduce((sum, { member, index }) => sum + (member.self ? 0 : (datapath.flowsByMember[index] ?? 0)), 0)
}

/** Returns the data that is needed to stop this node later if its daemon is no longer running. */
export function servedOf({ addresses, config, shared }: ClusterState): Served {
  const ports = eachPort(serviceTableOf(config).ports('tcp'))
  const anycast = addresses.filter(({ isAnycast }) => isAnycast).map(({ address }) => address)
  return { ports, shared, anycast, drainMs: config.exits.drainTimeoutMs }
}

/** Adapts the control plane to the interface that the drain logic needs. */
export function drainedHost(control: ControlPlane, sockets: Pick<OwnSockets, 'list'>): DrainParts['control'] {
  return {
    drain: (drained) => control.drain(drained),
    isDrained: () => control.clusterState.own.drained,
    sockets: () => sockets.list(),
    announced() {
      const { self, announced, addresses } = control.clusterState
      // A node IP cannot fail over, so flows redirected from it break when this node stops.
      const own = addresses.filter(
        (one) => one.own !== undefined && one.homes.some((preferredOwner) => preferredOwner.self),
      )
      const numbers = new Set([...announced, ...own.map(({ address }) => address)].map(ipNumber))
      return { self: self.index, addresses: numbers, texts: announced }
    },
    takers: () => takersOf(control.clusterState),
    lastServices: () => lastServicesOf(control.latest()),
    returning: () => returningOf(control.clusterState),
    untaken: () => untakenOf(control.clusterState),
    anycast: () => new Set(control.clusterState.config.anycast.map(ipNumber)),
  }
}

/** Whether a peer owns this address, in which case this node does not track its connections. */
export function isAnnouncedElsewhere({ addresses }: Pick<ClusterState, 'addresses'>, address: string): boolean {
  const row = addresses.find((one) => one.address === address)
  return row?.isAnycast !== true && row?.vipOwners[0]?.self === false
}

/** Whether a live peer also has this address configured. */
export function isPublishedElsewhere({ members }: Pick<ClusterState, 'members'>, address: string): boolean {
  return members.some(({ self, status, record }) => !self && status === 'alive' && record.homes.includes(address))
}
