/** Reads from the kernel whether this host can exchange packets with remote clients at one of its addresses. */
import { networkInterfaces } from 'node:os'
import { isIpv6Text, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { queryRoutes, readIpv6Routes, requestRoute, withRouteSocket } from '../../../system/linux/routes.ts'
import { canonicalIp } from '../../base/config/ip.ts'

/** A documentation address (RFC 5737), which only a default route covers. No packet is sent to it. */
const REMOTE_IPV4 = parseIpv4('192.0.2.255')

/** `missing`: no running interface has the address. `unrouted`: the host has no default route for it. */
export type AddressReach = 'missing' | 'unrouted' | 'routed'

/** @returns undefined if the kernel cannot be queried, for example for lack of file descriptors */
export function readAddressReach(address: string): AddressReach | undefined {
  let assigned: string[]
  try {
    assigned = Object.values(networkInterfaces()).flatMap((all = []) => all.map((one) => one.address))
  } catch {
    return undefined
  }
  if (!assigned.some((one) => canonicalIp(one) === address)) return 'missing'
  if (isIpv6Text(address)) return readIpv6Routes([]).toClients ? 'routed' : 'unrouted'
  const request = (sequence: number) => requestRoute(sequence, REMOTE_IPV4, parseIpv4(address))
  const routes = withRouteSocket((fd) => queryRoutes(fd, request, 1))
  return routes && (routes.length > 0 ? 'routed' : 'unrouted')
}
