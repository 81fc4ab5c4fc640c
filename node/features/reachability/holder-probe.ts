/**
 * Probes an address as a client behind the gateway would, and compares its holder with what this side could serve. An
 * address without a gateway or without a TCP port cannot be probed.
 */
import type { AddressReply } from '../../../datapath/paths/address-prober.ts'
import { compareAnswers, ownerAnswer, probeToken } from '../../../datapath/rules/owner-answer.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { healthyNodesOf, servableAt, servicesAt } from '../../routing/backends.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { shareOf, votersOf } from '../../state/quorum.ts'
import { groupAt, type ServiceState } from '../../state/service-state.ts'
import { singlePorts } from '../../state/services/service.ts'
import type { ClientRoutes } from './client-routes.ts'
import type { HolderAnswer } from './address-watch.ts'
import { HOST_ARP_TIMEOUT_MS, type ClientRoute, type Prober } from './prober.ts'

/** Both ends are on one LAN, or in one region of a provider. */
const REPLY_MS = 400
/** Services per probe. Those with a primary come first, and then those that this side can serve. */
const SERVICES_MAX = 4
/** For how long a gateway's ARP reply is used. Switches limit the rate of ARP. */
const GATEWAY_MS = 1_000
/** For a VIP whose services all use UDP, or have an access list that could drop the probe. */
const DISCARD_PORT = 9

export class HolderProbe {
  readonly #prober: Prober
  readonly #clusterState: () => ClusterState
  readonly #routes: ClientRoutes
  readonly #gateways = new Map<string, { mac: string; atMs: number }>()

  constructor(routes: ClientRoutes, prober: Prober, clusterState: () => ClusterState) {
    this.#prober = prober
    this.#clusterState = clusterState
    this.#routes = routes
  }

  /** Never rejects. */
  async ask(address: string): Promise<HolderAnswer> {
    const cluster = this.#clusterState()
    const vip = cluster.addresses.find((one) => one.address === address)
    const route = vip && this.#routes.to(vip, cluster)
    const servable = new Set(servableAt(cluster, address))
    const rank = (state: ServiceState): number =>
      2 * Number(state.group.selection !== undefined) + Number(servable.has(state))
    const services = servicesAt(cluster, address)
      .filter(({ service }) => service.protocol === 'tcp' && singlePorts(service).length > 0)
      .sort((a, b) => rank(b) - rank(a))
      .slice(0, SERVICES_MAX)
    if (route === undefined || services.length === 0) return undefined
    const mac = await this.#gatewayOf(route, cluster.nowMs)
    if (mac === undefined) return undefined
    const syn = ({ service }: ServiceState, isArrival = false): Promise<AddressReply> =>
      this.#prober.syn(route, mac, address, singlePorts(service)[0]!, REPLY_MS, 'address-watch', isArrival)
    const replies = await Promise.all(services.map((state) => syn(state)))
    const [open, closed] = ['open', 'closed'].map((reply) => services.filter((_, i) => replies[i] === reply))
    // One silent port proves nothing, because an access list or a firewall may drop only the probe.
    if (open!.length + closed!.length === 0) return replies.includes('failed') ? undefined : 'silent'
    if (open!.length === 0) {
      const reply = await holderReply((isArrival) => syn(closed![0]!, isArrival))
      if (reply === 'silent' || reply === 'failed') return reply === 'silent' ? reply : undefined
    }
    const lacksOurs = closed!.some((state) => servable.has(state) && !mayRedirect(cluster, state, address))
    return lacksOurs && open!.every((state) => servable.has(state)) ? 'serves-less' : 'serves'
  }

  /** Like `ask`, for a VIP. Its owner's datapath answers one probe for all services, including those without a TCP port. */
  async askOwner(address: string, snapshotOf: () => Snapshot | undefined): Promise<HolderAnswer> {
    const cluster = this.#clusterState()
    const vip = cluster.addresses.find((one) => one.address === address)
    const route = vip && this.#routes.to(vip, cluster)
    if (route?.router === undefined) return 'silent'
    const mac = await this.#gatewayOf(route, cluster.nowMs)
    if (mac === undefined) return undefined
    const open = servicesAt(cluster, address).find(
      ({ service: { protocol, allow, deny } }) => protocol === 'tcp' && allow === undefined && deny === undefined,
    )
    const port = open?.service.ports[0]?.first ?? DISCARD_PORT
    const reply = await this.#prober.owner(route, mac, address, port, probeToken(cluster.self.id), REPLY_MS)
    const snapshot = snapshotOf()
    if (reply === 'silent') return reply
    if (reply === 'failed' || snapshot === undefined) return undefined
    // The gateway has just forwarded, so an ARP rate limit need not end the view.
    this.#gateways.set(gatewayKey(route), { mac, atMs: cluster.nowMs })
    const { services, tables } = snapshot
    const counted = countsPrimaries(this.#clusterState())
      ? tables
      : tables.map((table) => (table.failsClosed ? { ...table, isDown: true as const } : table))
    return compareAnswers(reply, ownerAnswer(services, counted, ipNumber(address)))
  }

  async #gatewayOf(route: ClientRoute, nowMs: number): Promise<string | undefined> {
    const { link, router } = route
    if (router === undefined) return undefined
    const key = gatewayKey(route)
    const known = this.#gateways.get(key)
    if (known !== undefined && nowMs - known.atMs < GATEWAY_MS) return known.mac
    const reply = await this.#prober.neighbour('address-watch', link, router, HOST_ARP_TIMEOUT_MS)
    if (reply.is !== 'answers') return undefined
    this.#gateways.set(key, { mac: reply.mac, atMs: nowMs })
    return reply.mac
  }
}

/**
 * Repeats a probe that got a RST, and returns `silent` if the RST is a firewall's. A firewall also rejects an arrival
 * probe, which a holder drops. That probe goes first on the same path, so nothing waits for its timeout.
 */
async function holderReply(syn: (isArrival: boolean) => Promise<AddressReply>): Promise<AddressReply> {
  const arrival = syn(true)
  const reply = await syn(false)
  // Of two settled promises, the first wins.
  const control = await Promise.race([arrival, Promise.resolve('silent' as const)])
  return control === 'closed' ? 'silent' : control === 'failed' ? control : reply
}

function gatewayKey({ link, router }: ClientRoute): string {
  return `${link.ifindex} ${router}`
}

/** A primary in a minority attracts no address, because the majority may replace it and discard its writes. */
function countsPrimaries({ members }: ClusterState): boolean {
  return shareOf(votersOf(members)) !== 'minority'
}

/** A probe tests only the holder's own server. Returns whether another node on its side may serve its clients. */
function mayRedirect(cluster: ClusterState, state: ServiceState, address: string): boolean {
  if (state.group.selection !== undefined) return !countsPrimaries(cluster)
  const lost = votersOf(cluster.members).filter(({ status }) => status !== 'alive')
  return lost.length > 1 && healthyNodesOf(cluster, groupAt(state, address)).some(({ status }) => status !== 'alive')
}
