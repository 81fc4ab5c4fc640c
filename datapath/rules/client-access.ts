/** Applies the bans and a service's access list to a packet, on entry nodes and backend nodes. Mirrors services.h. */
import { DROP } from '../counters.ts'
import type { SnapshotService } from '../snapshot.ts'
import { type Packet, REASON } from './packet.ts'
import type { Routing } from './routing.ts'

/**
 * True if the packet's client is banned or may not use the service. The packet then has its drop reason.
 * @param isAuthenticated whether a peer has redirected the packet through WireGuard, which exempts the nodes' own
 * clients from the list. Anybody can forge a peer's MAC or the outer source of a cleartext tunnel.
 */
export function isDenied(
  routing: Routing,
  packet: Packet,
  { access }: SnapshotService,
  isAuthenticated: boolean,
  nowMs: number,
): boolean {
  const { filters } = routing
  if (filters.isEmpty) return false
  const { source, isIpv6 } = packet
  const address = packet.addressOf(source)
  if (filters.bans[0]?.blocks(address, isIpv6)) {
    packet.drop(DROP.banned, REASON.banned)
    return true
  }
  if (access === undefined || !filters.access[access + 1]!.blocks(address, isIpv6)) return false
  if (isAuthenticated) {
    const isPeer = !isIpv6 && routing.isMemberAddress(source, nowMs)
    if (isPeer || !filters.access[0]!.blocks(address, isIpv6)) return false
  }
  packet.drop(DROP.denied, REASON.denied)
  return true
}
