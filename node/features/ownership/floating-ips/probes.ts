/** Selects the sources, targets and ports of the probes on which floating IP failover relies. */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { HostInterfaces } from '../../../host/interfaces.ts'
import { stableIpv6Of } from '../../../host/links/node-ipv6.ts'
import { servableAt } from '../../../routing/backends.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { nodePortsOf } from '../../../state/services/node-ports.ts'
import { ClientRoutes } from '../../health/evidence/client-routes.ts'
import { targetsAt } from '../../health/evidence/probe-plan.ts'
import { HOST_ARP_TIMEOUT_MS, type Prober } from '../../reachability/prober.ts'

/** Both ends are in one region of a provider. */
const REPLY_MS = 400
/** Limits of one round, which keep it within the prober's rate limits. */
const PORTS_MAX = 4
const PEERS_MAX = 3

export class FloatingIpProbes {
  readonly #interfaces: HostInterfaces
  readonly #prober: Prober
  readonly #clusterState: () => ClusterState
  readonly #routes: ClientRoutes

  constructor(interfaces: HostInterfaces, prober: Prober, clusterState: () => ClusterState) {
    this.#interfaces = interfaces
    this.#prober = prober
    this.#clusterState = clusterState
    this.#routes = new ClientRoutes(interfaces)
  }

  /** Sends an arrival probe through the provider's network. */
  arrival(address: string): void {
    const { services, wanted, plan } = this.#clusterState()
    const [port] = nodePortsOf(services.table)
    const routed = this.#interfaces.routes.defaultInterface()
    const uplink = wanted.find(({ ifindex }) => ifindex === routed) ?? wanted[0]
    if (port === undefined || uplink === undefined) return
    const source = isIpv6Text(address)
      ? stableIpv6Of(this.#interfaces.ipv6Listing(), [uplink.interface], plan.vips)
      : uplink.address
    if (source !== undefined) this.#prober.arrival(source, address, port)
  }

  /** Tests whether the host that has an address accepts connections to the services that this node could serve. */
  async holder(address: string): Promise<boolean | undefined> {
    const clusterState = this.#clusterState()
    const vip = clusterState.addresses.find((one) => one.address === address)
    const route = vip && this.#routes.to(vip, clusterState)
    if (vip === undefined || route === undefined) return undefined
    const servable = new Set(servableAt(clusterState, address).map(({ service }) => service.name))
    const targets = targetsAt([vip], clusterState)
      .filter(({ service }) => service !== undefined && (servable.size === 0 || servable.has(service.name)))
      .slice(0, PORTS_MAX)
    if (targets.length === 0) return undefined
    const router = await this.#prober.neighbour('client-path', route.link, route.nextHop, HOST_ARP_TIMEOUT_MS)
    if (router.is !== 'answers') return router.is === 'silent' ? false : undefined
    const replies = await Promise.all(
      targets.map(({ port }) => this.#prober.syn(route, router.mac, address, port, REPLY_MS)),
    )
    const sent = replies.filter((reply) => reply !== 'failed')
    return sent.length === 0 ? undefined : sent.every((reply) => reply === 'open')
  }

  /** Tests whether any live peer answers outside the gossip network. Undefined if none has an address there. */
  async peers(): Promise<boolean | undefined> {
    const peers = this.#clusterState().members.filter(({ self, status }) => !self && status === 'alive')
    const hosts = peers
      .flatMap(({ record: { attachments, gossipAddress, gossipPort: port } }) =>
        attachments.flatMap(({ address }) => (address === gossipAddress ? [] : { address, port })),
      )
      .slice(0, PEERS_MAX)
    if (hosts.length === 0) return undefined
    const results = await Promise.all(hosts.map((host) => this.#prober.host(undefined, host)))
    return results.some(({ routed }) => routed === 'answers' || routed === 'refuses')
  }
}
