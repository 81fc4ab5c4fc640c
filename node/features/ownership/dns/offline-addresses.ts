/**
 * Detects that one of this node's own node IPs is offline: the host has lost the address or its default route. Witnesses
 * need up to a minute to notice that, and a witness on the same subnet never notices a missing route.
 *
 * A default route counts as lost only if the daemon has seen it, because a host with local clients needs none.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { AddressReach } from '../../../host/links/address-reach.ts'

/** Interval between two readings. A reading of both families takes a few system calls. */
const READ_EVERY_MS = 1_000

export class OfflineAddresses {
  readonly #read: (address: string) => AddressReach | undefined
  /** The local addresses that have had a default route. */
  readonly #routed = new Set<string>()
  #addresses: readonly string[] = []
  #dueMs = -Infinity

  constructor(read: (address: string) => AddressReach | undefined) {
    this.#read = read
  }

  /** The offline node IPs, as clients know them. */
  get addresses(): readonly string[] {
    return this.#addresses
  }

  /**
   * @param nodeIps the node IPs that clients connect to
   * @param localIpv4 the host's own IPv4 address, which differs from the node IP behind 1:1 NAT
   */
  poll(nodeIps: readonly string[], localIpv4: string, nowMs: number): void {
    if (nowMs < this.#dueMs) return
    this.#dueMs = nowMs + READ_EVERY_MS
    this.#addresses = nodeIps.filter((address) => {
      const local = isIpv6Text(address) ? address : localIpv4
      const reach = this.#read(local)
      if (reach === undefined) return this.#addresses.includes(address)
      if (reach === 'routed') this.#routed.add(local)
      return reach === 'missing' || (reach === 'unrouted' && this.#routed.has(local))
    })
  }
}
