/** Selects the source and port of a floating IP's arrival probes. */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { HostInterfaces } from '../../../host/interfaces.ts'
import { stableIpv6Of } from '../../../host/links/node-ipv6.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { nodePortsOf } from '../../../state/services/node-ports.ts'
import type { Prober } from '../../reachability/prober.ts'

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
}
