/**
 * The reachability service (docs/design/reachability.md). Features ask it, and keep only their policy: how long to wait,
 * and what to do then.
 *
 *   Is this node cut off?            links.ts; from its clients: uplink.ts, floating-uplink.ts
 *   Is a peer's host up?             hosts.ts, host-probe.ts; quickly, on a link: links.ts
 *   Does an address answer clients?  address-watch.ts, holder-probe.ts; a node IP: port-probes.ts
 */
import type { Snapshot } from '../../../datapath/snapshot.ts'
import type { Member } from '../../../gossip/types.ts'
import { formatIpv6, isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { HostInterfaces } from '../../host/interfaces.ts'
import { stableIpv6Of } from '../../host/links/node-ipv6.ts'
import { neighbourAddress } from '../../host/links/pool-subnets.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { lastPathReplyMs } from '../../state/path-choice.ts'
import { nodePortsOf } from '../../state/services/node-ports.ts'
import { AddressWatch } from './address-watch.ts'
import { ClientRoutes } from './client-routes.ts'
import { PublicPeers } from './floating-uplink.ts'
import { HolderProbe } from './holder-probe.ts'
import { probeHost } from './host-probe.ts'
import { Hosts, MASS_WINDOW_MS } from './hosts.ts'
import { Links, type HostState } from './links.ts'
import { PortProbes } from './port-probes.ts'
import type { Prober } from './prober.ts'
import { Uplinks } from './uplink.ts'

/** Number of a lost holder's addresses that are watched for a sign of its life. Some may have no TCP service. */
const HELD_MAX = 4

/** One caller's share of the address watch. */
export type WatchedAddresses = Pick<AddressWatch, 'follow' | 'viewOf' | 'answerOf'>

/** Interval between two readings of a local address, which take a few system calls. */
const READ_EVERY_MS = 1_000

export interface ReachabilityOptions {
  prober: Prober
  interfaces: HostInterfaces
  clusterState: () => ClusterState
  snapshot: () => Snapshot | undefined
  nowMs: () => number
}

export class Reachability {
  readonly links: Links
  readonly routes: ClientRoutes
  readonly uplinks: Uplinks
  readonly publicPeers: PublicPeers
  readonly ports: PortProbes
  readonly hosts = new Hosts()
  readonly #options: ReachabilityOptions
  readonly #watch: AddressWatch
  readonly #watchers = new Set<{ addresses: readonly string[]; routine: readonly string[]; changed: () => void }>()
  /** The addresses of silent hosts. The control loop runs with each probe of such a host anyway. */
  readonly #held = this.addresses(() => undefined)
  readonly #local = new Map<string, { readMs: number; wasRouted: boolean; isOffline: boolean }>()
  /** The hosts whose next routed probe goes to a service port. */
  readonly #atServicePort = new Set<string>()
  #hasLivePeer = false

  constructor(options: ReachabilityOptions) {
    const { prober, interfaces, clusterState, nowMs } = options
    const ipv6GatewaysOf = (name: string) => interfaces.routes.ipv6GatewaysOf(name).map((bytes) => formatIpv6(bytes))
    this.#options = options
    this.links = new Links({ prober, view: clusterState, ipv6GatewaysOf, nowMs })
    this.routes = new ClientRoutes(interfaces)
    this.uplinks = new Uplinks(this.links, this.routes)
    this.publicPeers = new PublicPeers(prober)
    this.ports = new PortProbes(options)
    const probe = new HolderProbe(this.routes, prober, clusterState)
    const changed = (): void =>
      this.#watchers.forEach((one) => one.addresses.length + one.routine.length > 0 && one.changed())
    const ask = (address: string) =>
      clusterState().addresses.some((one) => one.address === address && one.isFloatingIp === true)
        ? probe.ask(address)
        : probe.askOwner(address, options.snapshot)
    this.#watch = new AddressWatch(ask, nowMs, changed)
  }

  /** Callers that follow the same address share its probes and its view. */
  addresses(changed: () => void): WatchedAddresses {
    const watcher = { addresses: [] as readonly string[], routine: [] as readonly string[], changed }
    this.#watchers.add(watcher)
    return {
      follow: (addresses, routine = []) => {
        if (addresses.length + routine.length + watcher.addresses.length + watcher.routine.length === 0) return
        Object.assign(watcher, { addresses, routine })
        const all = [...this.#watchers]
        this.#watch.follow(
          all.flatMap((one) => one.addresses),
          all.flatMap((one) => one.routine),
        )
      },
      answerOf: (address) => this.#watch.answerOf(address),
      viewOf: (address) => this.#watch.viewOf(address),
    }
  }

  /** Whether an address that any caller watches answers its clients. */
  isAnswering(address: string): boolean {
    return this.#watch.viewOf(address).is.startsWith('serves')
  }

  /** Sends an arrival probe to a floating IP through the provider's network. */
  probeArrival(address: string): void {
    const { prober, interfaces, clusterState } = this.#options
    const { services, wanted, plan } = clusterState()
    const [port] = nodePortsOf(services.table)
    const routed = interfaces.routes.defaultInterface()
    const uplink = wanted.find(({ ifindex }) => ifindex === routed) ?? wanted[0]
    if (port === undefined || uplink === undefined) return
    const source = isIpv6Text(address)
      ? stableIpv6Of(interfaces.ipv6Listing(), [uplink.interface], plan.vips)
      : uplink.address
    if (source !== undefined) prober.arrival(source, address, port)
  }

  close(): void {
    this.#watchers.clear()
    this.#watch.close()
  }

  /**
   * Whether this host has lost one of its addresses, or its default route for it. No probe on the link shows that. A route
   * counts as lost only if the daemon has seen it, because a host with on-link clients needs none.
   */
  isOffline(address: string): boolean {
    const nowMs = this.#options.nowMs()
    const last = this.#local.getOrInsert(address, { readMs: -Infinity, wasRouted: false, isOffline: false })
    if (nowMs - last.readMs < READ_EVERY_MS) return last.isOffline
    const reach = this.#options.interfaces.reachOf(address)
    last.readMs = nowMs
    last.wasRouted ||= reach === 'routed'
    if (reach !== undefined) last.isOffline = reach === 'missing' || (reach === 'unrouted' && last.wasRouted)
    return last.isOffline
  }

  /** See `Links.hostState`. Undefined if this node cannot forward packets to the peer by MAC address. */
  hostOnLink(id: string, sinceMs: number, onAnswer: () => void): HostState | undefined {
    const { known, links } = this.#options.clusterState()
    const peer = known.find((one) => one.id === id)
    const path = peer?.allowedPaths.link
    const link = links.claimLinks.find(({ address }) => address === path?.ours.address)
    const kind = peer?.status === 'alive' ? 'peer' : 'lost'
    return (
      path && link && this.links.hostState(link, { address: neighbourAddress(path.theirs), kind }, sinceMs, onAnswer)
    )
  }

  /** Updates `hosts`, and probes those that are wanted. Call it in every control loop round. */
  followHosts(state: ClusterState, isWanted: (member: Member) => boolean): void {
    const { known, isStale, nowMs } = state
    const members = known.map(({ member }) => member)
    const pathReplyMs = (id: string): number => lastPathReplyMs(known.find((one) => one.id === id)?.path)
    const serving = this.#servingPeers(state, isWanted)
    // The peers that were lost together with a holder may be its backend nodes.
    const servesClients = ({ statusSinceMs }: Member): boolean =>
      serving.some((holder) => Math.abs(holder.statusSinceMs - statusSinceMs) <= MASS_WINDOW_MS)
    const hasLivePeer = members.some(({ self, status }) => !self && status === 'alive')
    if (hasLivePeer && !this.#hasLivePeer) this.#watch.forgetSilences()
    this.#hasLivePeer = hasLivePeer
    if (state.isCalm) this.#atServicePort.clear()
    for (const member of this.hosts.update({ members, isWanted, pathReplyMs, servesClients, isStale, nowMs }))
      void this.#probeHost(member, state)
  }

  /** Returns the dead peers whose hosts are silent, but whose addresses answer although no live node has them. */
  #servingPeers({ addresses, isCalm, members, nowMs }: ClusterState, isWanted: (member: Member) => boolean): Member[] {
    const isSilent = (member: Member): boolean =>
      member.status === 'dead' && this.hosts.answers(member.record.id, nowMs) === false && isWanted(member)
    const unowned =
      isCalm || !members.some(isSilent)
        ? []
        : addresses.filter(({ vipOwners, isAnycast, own }) => vipOwners.length === 0 && !isAnycast && !own)
    const held = [...Map.groupBy(unowned, ({ receiver, gone }) => receiver ?? gone)].flatMap(([holder, rows]) =>
      holder?.status === 'dead' ? rows.slice(0, HELD_MAX).map(({ address }) => ({ holder, address })) : [],
    )
    this.#held.follow(held.map(({ address }) => address))
    return held.flatMap(({ holder, address }) => (this.isAnswering(address) ? holder : []))
  }

  async #probeHost(member: Member, { members, links, config, services, nowMs }: ClusterState): Promise<void> {
    const { id } = member.record
    const servicePort = this.#atServicePort.has(id) ? services.table.ports('tcp')[0]?.first : undefined
    const input = { members, claimLinks: links.claimLinks, config, servicePort, nowMs }
    const { finding, isOnLink } = await probeHost(member, input, this.#options.prober, this.links)
    // A firewall that blocks ping and gossip still admits clients, so try both ports in turn, and stay with what works.
    if (finding !== 'answers' && finding !== 'refuses' && !this.#atServicePort.delete(id)) this.#atServicePort.add(id)
    this.hosts.found(id, finding, nowMs, this.#options.nowMs(), isOnLink)
  }
}
