/** Decides which addresses and services a node probes. Pure. */
import type { Member } from '../../../../gossip/types.ts'
import { failsClosed } from '../../../base/config/gates.ts'
import { hasPort, mergePorts } from '../../../base/config/ports.ts'
import { FRONTENDS_MAX } from '../../../base/config/service-rules.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { stateOn } from '../../../state/service-state.ts'
import { hasOtherSettings } from '../../../state/services/advertised.ts'
import { singlePorts, type Service } from '../../../state/services/service.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'

/** Number of peers that probe each address, so that an entry node's work does not grow with the cluster. */
const PROBERS = 2
/** A visit to an address may need a query and an ARP request. Beyond this many targets, several ports share a visit. */
const VISITS_MAX = 1_024

export interface ProbeTarget {
  vip: AnnouncedAddress
  /** Undefined if the address has no service that can be probed. ARP or NDP is then the only test. */
  service: Service | undefined
  port: number
  /** The target's place in a cycle of probes, from 0 to 1. The ports of each address are spread over the cycle. */
  turn: number
}

/** Returns the node at which the clients of an address arrive; undefined for anycast. */
export function entryNodeOf({ isAnycast, isFloatingIp, receiver, vipOwners }: AnnouncedAddress): Member | undefined {
  return isAnycast === true ? undefined : isFloatingIp === true ? receiver : vipOwners[0]
}

/** Whether a node is alive, and neither starting nor restarting. */
export function isRunning({ status, record }: Member): boolean {
  return status === 'alive' && record.restartLeaseMs === 0
}

/** Returns the peers that probe an entry node's addresses. Those on its segments come first, because they can use ARP. */
export function probersOf({ record: entry }: Member, members: readonly Member[]): Member[] {
  const segments = new Set(entry.attachments.map(({ segment }) => segment))
  const peers = members.filter(({ status, record }) => status === 'alive' && record.id !== entry.id)
  const isNear = ({ record }: Member): boolean => record.attachments.some(({ segment }) => segments.has(segment))
  const ranked = peers.map((peer) => ({
    peer,
    id: peer.record.id,
    rank: (isNear(peer) ? 0 : 2) + (peer.record.id > entry.id ? 0 : 1),
  }))
  // The next ids in a ring, which spreads the work evenly.
  return ranked
    .toSorted((a, b) => a.rank - b.rank || (a.id < b.id ? -1 : 1))
    .slice(0, PROBERS)
    .map(({ peer }) => peer)
}

/** Returns the ids of the running nodes whose addresses a node probes. Only its nearest predecessors can be among them. */
export function probedBy({ record: own }: Member, members: readonly Member[]): Set<string> {
  const wraps = ({ record }: Member): number => Number(record.id > own.id)
  const predecessors = members
    .filter(({ status, record }) => status === 'alive' && record.id !== own.id)
    .toSorted((a, b) => wraps(a) - wraps(b) || (a.record.id < b.record.id ? 1 : -1))
  const bySegment = own.attachments.map(({ segment }) =>
    predecessors.filter(({ record }) => record.attachments.some((one) => one.segment === segment)),
  )
  const entries = [predecessors, ...bySegment]
    .flatMap((ring) => ring.slice(0, PROBERS))
    .filter((entry) => isRunning(entry) && probersOf(entry, members).some(({ record }) => record.id === own.id))
  return new Set(entries.map(({ record }) => record.id))
}

/**
 * Lists the targets at some addresses: the first port of every address, then the second, and so on. Services without
 * `vips` can make more than `FRONTENDS_MAX` targets. Each page then has a part of them, and every address's first port.
 */
export function targetsAt(
  vips: readonly AnnouncedAddress[],
  { services: { table } }: ClusterState,
  page = 0,
): ProbeTarget[] {
  const portsAt = (address?: string) =>
    table
      .listing('tcp', address)
      // An access list would drop the probe, and count it as a denied client.
      .filter(({ allow, deny }) => allow === undefined && deny === undefined)
      .flatMap((service) => singlePorts(service).map((port) => ({ service, port })))
  const [shared, listed] = [portsAt(), vips.map(({ address }) => portsAt(address))]
  const total = listed.reduce((sum, own) => sum + own.length + shared.length, 0)
  const pages = Math.max(1, Math.ceil(total / FRONTENDS_MAX))
  const perVisit = Math.max(1, Math.ceil(total / pages / VISITS_MAX))
  const byRank: ProbeTarget[][] = []
  for (const [place, vip] of vips.entries()) {
    const own = listed[place]!
    const taken = mergePorts(table.listing('tcp', vip.address).flatMap(({ ports }) => ports))
    const found: Pick<ProbeTarget, 'service' | 'port'>[] = []
    for (let i = 0; i < own.length + shared.length; i += i === 0 ? 1 + (page % pages) : pages) {
      const one = own[i] ?? shared[i - own.length]!
      if (i < own.length || !hasPort(taken, one.port)) found.push(one)
    }
    if (found.length === 0) found.push({ service: undefined, port: 0 })
    const visits = Math.ceil(found.length / perVisit)
    for (const [rank, { service, port }] of found.entries()) {
      const turn = (Math.floor(rank / perVisit) + place / vips.length) / visits
      ;(byRank[rank] ??= []).push({ vip, service, port, turn })
    }
  }
  return byRank.flat()
}

/** Whether the entry node must answer a SYN. It need not while its own server hangs, and other nodes serve the clients. */
export function mustAnswer({ service }: ProbeTarget, entry: Member, { services, known }: ClusterState): boolean {
  // The entry node may have an access list that this node lacks.
  if (service && hasOtherSettings(entry.record, service)) return false
  const state = service && services.states[services.table.placeOf(service.name)]
  const node = known.find(({ id }) => id === entry.record.id)
  const there = state && node && stateOn(state, node)
  return there !== undefined && (!there.runs || there.health === 'healthy' || failsClosed(service!))
}
