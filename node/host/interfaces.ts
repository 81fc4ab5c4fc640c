/** Read access to the host's interfaces, addresses, routes and neighbor table. */
import type { NetworkInterfaceInfo } from 'node:os'
import type { LinkTable } from '../../system/linux/links.ts'
import type { Ipv6Routes, RouteKind } from '../../system/linux/routes.ts'
import type { Config } from '../base/config/keys.ts'
import type { AddressReach } from './links/address-reach.ts'

export type InterfaceTable = Pick<LinkTable, 'open' | 'changed' | 'onChange' | 'read' | 'close'>

/** The addresses of the running interfaces, by interface name. */
export type InterfaceAddresses = NodeJS.Dict<
  readonly Pick<NetworkInterfaceInfo, 'address' | 'family' | 'cidr' | 'mac' | 'internal'>[]
>

export interface HostRoutes {
  /** The on-link IPv4 routers of an interface. */
  readonly gatewaysOf: (interfaceName: string) => number[]
  /** The IPv6 routers of an interface, 16 bytes each. */
  readonly ipv6GatewaysOf: (interfaceName: string) => Uint8Array[]
  /** The IPv6 routers, and whether IPv6 clients are reachable through these interfaces or a default route. */
  readonly ipv6: (interfaces: readonly number[]) => Ipv6Routes
  /** The route from a local address to a destination; undefined if that is unknown. */
  readonly routeKind: (destination: string, source: string) => RouteKind | undefined
  /** Index of the interface with the IPv4 default route. */
  readonly defaultInterface: () => number | undefined
  /** Some IPv4 addresses from an interface's neighbor table. */
  readonly neighboursOf: (interfaceName: string, max: number) => string[]
  /** The MAC addresses that the neighbor table has for these addresses. */
  readonly macsOf: (interfaceName: string, addresses: readonly string[]) => string[]
}

export interface HostInterfaces {
  /** Creates a reader of the interface table, which includes `lo` and DPR's devices. `read` works without `open`. */
  readonly table: (config: Config) => InterfaceTable
  readonly addresses: () => InterfaceAddresses
  /** The IPv6 addresses with their flags, in the format of /proc/net/if_inet6. */
  readonly ipv6Listing: () => string
  /** Whether remote clients can reach one of the host's addresses; undefined if that is unknown. */
  readonly reachOf: (address: string) => AddressReach | undefined
  /** Whether BIRD or FRR is running. */
  readonly hasRoutingDaemon: () => boolean
  readonly routes: HostRoutes
}
