/**
 * Tracks which servers this node runs and at which local address each of them receives its clients, so that health
 * checks and listener scans test that address. Does no I/O.
 */
import { isDeepStrictEqual } from 'node:util'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { Memo } from '../../../base/memo.ts'
import type { Fault } from './faults.ts'
import { addressLookup, listeningPorts, localServices, type AddressesOf } from './service-addresses.ts'
import { hasGate } from '../../../base/config/gates.ts'
import { serviceName, type OwnService, type Service } from '../../../state/services/service.ts'
import type { CheckScope } from '../../../../datapath/kernel/check-cgroup.ts'
import { checkScopeOf, isCheckedAtGate } from './check-scope.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Config } from '../../../base/config/keys.ts'
import { placesLocalClients } from '../../../base/config/local-clients.ts'

export interface LocalServersOptions {
  config: Config
  services: ServiceTable
  /** Returns a map from each of this node's alias addresses to its node IP, as seen in arriving packets. */
  ownOf: (config: Config) => ReadonlyMap<string, string>
  /**
   * Returns the node IP if the datapath delivers redirected connections of this service and address family to that IP.
   * Undefined if the connections keep the alias address as their destination.
   */
  deliversToOwnAddress?: (service: OwnService, isIpv6: boolean) => string | undefined
  /** Whether the firewall's rules send a service's clients to an anchor. Absent if no flow is delivered to an anchor. */
  usesAnchor?: ((service: string, anchor: string) => boolean) | undefined
  /** Returns the IPv6 address at which a service with a gate is checked. */
  nodeIpv6?: () => string | undefined
  /** Whether the datapath can send local clients to peers. */
  canRedirectLocalClients?: boolean
}

type HasListener = (endpoint: OwnService & { address: string }) => boolean

export class LocalServers {
  readonly #options: LocalServersOptions
  readonly #hasListener: HasListener
  /** Current node IPs by alias address. */
  #own: ReadonlyMap<string, string>
  /** Service addresses for which this node is the entry node. */
  readonly #arriving = new Memo<readonly string[]>(isDeepStrictEqual)
  readonly #checkScope = new Memo<CheckScope>(isDeepStrictEqual)
  config: Config
  table: ServiceTable
  /** The services that this node runs, and their ports that need a listener. */
  services: readonly Service[]
  ports: readonly OwnService[]
  /** Service addresses that the host accepts or is about to accept. */
  accepted: readonly string[] = []
  /** Each service's addresses among `accepted`, and the same with node IPs instead of this node's alias addresses. */
  addressesOf: { accepted: AddressesOf; served: AddressesOf } = { accepted: () => [], served: () => [] }

  constructor(options: LocalServersOptions, hasListener: HasListener) {
    const { config, services } = options
    this.#options = options
    this.#hasListener = hasListener
    this.#own = this.#options.ownOf(config)
    this.config = config
    this.table = services
    this.services = localServices(config, services)
    this.ports = listeningPorts(this.services)
  }

  /** Whether a service is in a transition. */
  get isChanging(): boolean {
    return this.services.some(({ transition }) => transition !== undefined)
  }

  get hasAnchors(): boolean {
    return this.#options.usesAnchor !== undefined
  }

  update(config: Config, services: ServiceTable): void {
    this.#own = this.#options.ownOf(config)
    this.config = config
    this.table = services
    this.services = localServices(config, services)
    this.ports = listeningPorts(this.services)
    this.accept(this.accepted)
  }

  accept(accepted: readonly string[]): void {
    this.accepted = accepted
    this.addressesOf = {
      accepted: addressLookup(this.table, accepted),
      served: addressLookup(this.table, accepted.map(this.served)),
    }
  }

  /** Returns the addresses for which this node is the entry node; the same array until `announced` changes. */
  arrivingAt(announced: readonly string[]): readonly string[] {
    return this.#arriving.get([announced, this.#own], () => [...announced, ...this.#own.keys()])
  }

  /**
   * Returns the address on which the local server sees a connection. Local flows to a node IP keep that IP as their
   * destination.
   */
  readonly served = (address: string): string => this.#own.get(address) ?? address

  /** Reverses `served` for a fault's address. */
  readonly atAlias = (fault: Fault): Fault => {
    const alias = [...this.#own].find(([, own]) => own === fault.address)?.[0]
    return alias === undefined ? fault : { ...fault, address: alias }
  }

  /**
   * Returns the local addresses on which the server may receive connections to an address, in order of preference.
   * Where the eBPF programs can do so, they deliver connections for another node's alias address to this node's IP,
   * unless the server listens only on the alias address.
   */
  readonly destinationsOf = (service: OwnService, address: string): [string] | [string, string] => {
    const anchor = this.#anchorOf(service, address)
    if (anchor !== undefined) {
      const usual = this.gated(serviceName(service)) ? this.config.nodeAddress : address
      return this.#prefersAnchor(service, anchor, usual) ? [anchor, usual] : [usual, anchor]
    }
    // At a VIP, a connection from this host could reach another node.
    if (this.gated(serviceName(service)))
      return [isIpv6Text(address) ? (this.#options.nodeIpv6?.() ?? '::1') : this.config.nodeAddress]
    const served = this.served(address)
    const own = isAliasAddress(served) ? this.#options.deliversToOwnAddress?.(service, isIpv6Text(served)) : undefined
    return own === undefined ? [served] : [own, served]
  }

  #anchorOf(service: OwnService, address: string): string | undefined {
    const gated = this.gated(serviceName(service))
    if (!this.hasAnchors || gated?.targetPort !== undefined || isIpv6Text(address)) return undefined
    const anchors = this.config.floatingIps?.anchors ?? {}
    // A service with a gate has one check for all its addresses.
    return anchors[gated ? (this.addressesOf.accepted(service).find((one) => one in anchors) ?? address) : address]
  }

  /** Mirrors `is_served_at_anchor` in destination.h. */
  #prefersAnchor(service: OwnService, anchor: string, usual: string): boolean {
    const has = (address: string): boolean => this.#hasListener({ ...service, address })
    return this.#options.usesAnchor!(serviceName(service), anchor)
      ? has(anchor) || !has(usual)
      : has(anchor) && !has(usual)
  }

  /** Whether a floating IP's flows to this port are delivered to its anchor. */
  isAtAnchor(service: OwnService, address: string): boolean {
    const anchor = this.config.floatingIps?.anchors?.[address] && this.#anchorOf(service, address)
    return anchor !== undefined && this.#prefersAnchor(service, anchor, address)
  }

  gated(name: string): Service | undefined {
    const service = this.table.hasGates ? this.table.all[this.table.placeOf(name)] : undefined
    return service && hasGate(service) ? service : undefined
  }

  /** Returns the connections that check programs and deploy commands must keep local; undefined if they stay anyway. */
  checkScope(user: 'check' | 'deploy'): CheckScope | undefined {
    const mayLeave = placesLocalClients(this.config) || (this.#own.size > 0 && isCheckedAtGate(this.table))
    if (this.#options.canRedirectLocalClients !== true || !mayLeave) return undefined
    return this.#checkScope.get([this.addressesOf, user], () =>
      checkScopeOf(user, this.table, this.config, this.accepted, [...this.#own.values()]),
    )
  }
}
