/** The interfaces and routes of a Linux host, read over netlink and from /proc. */
import { networkInterfaces } from 'node:os'
import { readIpv6Addresses } from '../../../system/linux/links.ts'
import {
  gatewaysOf,
  ipv6GatewaysOf,
  readIpv6Routes,
  defaultInterface,
  neighboursOf,
  macsOf,
  routeKind,
} from '../../../system/linux/routes.ts'
import type { HostInterfaces } from '../interfaces.ts'
import { readAddressReach } from '../links/address-reach.ts'
import { HostTable } from '../links/host-table.ts'
import { hasRoutingDaemon } from '../links/routing-daemon.ts'

export const linuxInterfaces: HostInterfaces = {
  table: (config) => new HostTable(config),
  addresses: networkInterfaces,
  ipv6Listing: readIpv6Addresses,
  reachOf: readAddressReach,
  hasRoutingDaemon,
  routes: { gatewaysOf, ipv6GatewaysOf, ipv6: readIpv6Routes, defaultInterface, neighboursOf, macsOf, routeKind },
}
