/** Selects the sources, targets and ports of the probes on which floating IP failover relies. */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { HostInterfaces } from '../../../host/interfaces.ts'
import { stableIpv6Of } from '../../../host/links/node-ipv6.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { nodePortsOf } from '../../../state/services/node-ports.ts'
import type { Prober } from '../../reachability/prober.ts'

/** Keeps one round within the prober's rate limit. */
const PEERS_MAX = 3

export class FloatingIpProbes {
  readonly #interfaces: HostInterfaces
  readonly #prober: Prober
  readonly #clusterState: () => ClusterState

  constructor(interfaces: HostInterfaces, prober: Prober, clusterState: () => ClusterState) {
    this.#interfaces = interfaces
    this.#prober = prober
    this.#clusterState = clusterState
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
