/** Writes the eBPF map that tells how local clients reach each service address (`struct local_route`). */
import { ipBytes, ipNumber } from '../../system/ip/ip-text.ts'
import { errno } from '../../system/linux/libc.ts'
import { LOCAL_ROUTE } from './layout.generated.ts'
import { bpfError } from '../kernel/loader/bpf-errors.ts'
import { Entries, HashMap } from '../kernel/loader/bpf-maps.ts'

export interface LocalRoute {
  /** A VIP, or in node-IP mode this node's IP. */
  address: string
  /** The source address for services; undefined if the host has none in this address family. */
  nodeIp: string | undefined
  /** The source address for other ports. */
  linkIp: string | undefined
  mtu: number
  /** Absent if the address is on one of this host's NICs. The kernel finds the next hop for IPv4. */
  toOwner?: { ifindex: number; ipv6NextHop?: string }
}

export class LocalRouteMap {
  readonly #map: HashMap
  readonly #entry = new Entries(1, 4, LOCAL_ROUTE.bytes)
  readonly #written = new Set<string>()

  constructor(fd: number) {
    this.#map = new HashMap(fd)
  }

  /**
   * @param flags LOCAL_*
   * @throws HostError E_NO_BPF
   */
  replace(routes: readonly LocalRoute[], flags: number): void {
    const { keys, values } = this.#entry
    for (const address of this.#written.difference(new Set(routes.map((route) => route.address)))) {
      keys.view.setUint32(0, ipNumber(address))
      if (this.#map.removeOne(this.#entry, 0)) this.#written.delete(address)
    }
    const put = (at: number, ip: string | undefined) => values.bytes.set(ip === undefined ? [] : ipBytes(ip), at)
    for (const { address, nodeIp, linkIp, mtu, toOwner } of routes) {
      keys.view.setUint32(0, ipNumber(address))
      values.bytes.fill(0)
      put(LOCAL_ROUTE.nodeIp, nodeIp)
      put(LOCAL_ROUTE.linkIp, linkIp)
      put(LOCAL_ROUTE.nextHop, toOwner?.ipv6NextHop)
      values.view.setUint32(LOCAL_ROUTE.ifindex, toOwner?.ifindex ?? 0, true)
      values.view.setUint16(LOCAL_ROUTE.mtu, Math.min(mtu, 0xffff), true)
      values.view.setUint16(LOCAL_ROUTE.flags, flags, true)
      if (!this.#map.addOne(this.#entry, 0)) {
        throw bpfError({ what: 'cannot add an entry to eBPF map local_routes', errno: errno() })
      }
      this.#written.add(address)
    }
  }
}
