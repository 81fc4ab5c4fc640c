/**
 * The reachability service (docs/design/reachability.md). Features ask it, and keep only their policy: how long to wait,
 * and what to do then.
 *
 *   Is this node cut off?            links.ts; from the clients of one interface: uplink.ts
 *   Is a peer's host up?             hosts.ts, host-probe.ts
 */
import type { Member } from '../../../gossip/types.ts'
import { formatIpv6 } from '../../../system/ip/ip-text.ts'
import type { HostInterfaces } from '../../host/interfaces.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { lastPathReplyMs } from '../../state/path-choice.ts'
import { probeHost } from './host-probe.ts'
import { Hosts } from './hosts.ts'
import { Links } from './links.ts'
import type { Prober } from './prober.ts'

export interface ReachabilityOptions {
  prober: Prober
  interfaces: HostInterfaces
  clusterState: () => ClusterState
  nowMs: () => number
}

export class Reachability {
  readonly links: Links
  readonly hosts = new Hosts()
  readonly #options: ReachabilityOptions
  /** The hosts whose next routed probe goes to a service port. */
  readonly #atServicePort = new Set<string>()

  constructor(options: ReachabilityOptions) {
    const { prober, interfaces, clusterState, nowMs } = options
    const ipv6GatewaysOf = (name: string) => interfaces.routes.ipv6GatewaysOf(name).map((bytes) => formatIpv6(bytes))
    this.#options = options
    this.links = new Links({ prober, view: clusterState, ipv6GatewaysOf, nowMs })
  }

  /** Updates `hosts`, and probes those that are wanted. Call it in every control loop round. */
  followHosts(state: ClusterState, isWanted: (member: Member) => boolean): void {
    const { known, isStale, nowMs } = state
    const members = known.map(({ member }) => member)
    const pathReplyMs = (id: string): number => lastPathReplyMs(known.find((one) => one.id === id)?.path)
    const servesClients = (): boolean => false
    if (state.isCalm) this.#atServicePort.clear()
    for (const member of this.hosts.update({ members, isWanted, pathReplyMs, servesClients, isStale, nowMs }))
      void this.#probeHost(member, state)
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
