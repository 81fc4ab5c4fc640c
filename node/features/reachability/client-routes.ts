/**
 * Finds the interface and next hop through which a client on this host's network would reach a service address. The
 * kernel cannot be asked, because the address is on `lo`.
 */
import { NO_MAC } from '../../../system/ip/bytes.ts'
import { formatIpv4, formatIpv6, isIpv6Text } from '../../../system/ip/ip-text.ts'
import { ipBlockOf, isIn, parseIp, parseIpPrefix } from '../../base/config/ip.ts'
import { Memo } from '../../base/memo.ts'
import type { HostInterfaces } from '../../host/interfaces.ts'
import { stableIpv6Of } from '../../host/links/node-ipv6.ts'
import { shownAddress, type Vip } from '../../state/claims.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { ClientRoute } from './prober.ts'
import { isPlaceholder } from '../../base/config/placeholder.ts'

/** Changes of the interfaces that DPR does not use are noticed only this often. */
export const REREAD_MS = 60_000
const OTHER_ROUTERS_MAX = 3

export type ClientLink = Omit<ClientRoute, 'source'> & { source: string | undefined }

export class ClientRoutes {
  readonly #interfaces: HostInterfaces
  readonly #finder = new Memo<(vip: Vip) => ClientLink | undefined>()

  constructor(interfaces: HostInterfaces) {
    this.#interfaces = interfaces
  }

  to(vip: Vip, clusterState: ClusterState): ClientRoute | undefined {
    const route = this.linkTo(vip, clusterState)
    return route?.source === undefined ? undefined : (route as ClientRoute)
  }

  /** Like `to`, but also for a host that has only a link-local IPv6 address, which is enough for NDP. */
  linkTo(vip: Vip, clusterState: ClusterState): ClientLink | undefined {
    const { wanted, routers, config, plan, nowMs } = clusterState
    const inputs = [wanted, routers, config, plan, Math.floor(nowMs / REREAD_MS)]
    try {
      return this.#finder.get(inputs, () => routeFinder(this.#interfaces, clusterState))(vip)
    } catch {
      // The interfaces cannot be read, for example without file descriptors. Another condition reports that.
      return undefined
    }
  }
}

function routeFinder(interfaces: HostInterfaces, { wanted, config, plan }: ClusterState) {
  const { routes } = interfaces
  const addresses = interfaces.addresses()
  const vips = new Set(plan.vips)
  const links = interfaces
    .table(config)
    .read()
    .filter(({ mac }) => mac !== NO_MAC)
    .map(({ name, ifindex, mac }) => {
      const own = (addresses[name] ?? []).filter(({ address }) => !vips.has(address))
      const subnets = own.flatMap(({ address, cidr }) => {
        const prefix = parseIpPrefix(cidr ?? '')
        return prefix === undefined ? [] : { address, block: ipBlockOf(prefix.address, prefix.prefixLength) }
      })
      return { name, ifindex, mac, subnets, isAttached: wanted.some((one) => one.ifindex === ifindex) }
    })
  const uplink = routes.defaultInterface() ?? wanted[0]?.ifindex
  const vpn = wanted.find((own) => own.vpn)
  const found = new Map<string, ClientLink | undefined>()
  /** Reading these takes time in proportion to the number of VIPs, so all VIPs of an interface and family share them. */
  const facts = new Map<string, { ipv6?: string | undefined; routers: string[] }>()
  const factsOf = (name: string, isIpv6: boolean) =>
    facts.getOrInsertComputed(`${name} ${isIpv6}`, () =>
      isIpv6
        ? {
            ipv6: stableIpv6Of(interfaces.ipv6Listing(), [name], plan.vips),
            routers: routes.ipv6GatewaysOf(name).map((one) => formatIpv6(one)),
          }
        : { routers: routes.gatewaysOf(name).map(formatIpv4) },
    )

  function find(vip: Vip): ClientLink | undefined {
    const address = shownAddress(vip)
    const isIpv6 = isIpv6Text(address)
    // While the VPN interface is missing, its addresses must not be probed through the default route.
    if (vip.own !== undefined && wanted[0]?.address !== config.nodeAddress) return undefined
    if (vpn !== undefined && vip.own !== undefined) {
      const link = { name: vpn.interface, ifindex: vpn.ifindex, mac: vpn.mac, address: vpn.address }
      const source = isIpv6 ? config.nodeAddressIpv6 : isPlaceholder(vpn.address) ? undefined : vpn.address
      return { link, source, nextHop: address, router: undefined, isAttached: true }
    }
    const ip = parseIp(address)!
    const subnetOn = ({ subnets }: (typeof links)[0]) => subnets.find(({ block }) => isIn(block, ip))
    const lengthOn = (one: (typeof links)[0]): number => subnetOn(one)!.block.prefixLength
    const [onLink] = links
      .filter(subnetOn)
      .toSorted((a, b) => Number(b.isAttached) - Number(a.isAttached) || lengthOn(b) - lengthOn(a))
    const link = onLink ?? links.find(({ ifindex }) => ifindex === uplink)
    if (link === undefined) return undefined
    const { name, ifindex, mac, subnets, isAttached } = link
    const ipv4 = [subnetOn(link), ...subnets].find((one) => one && !isIpv6Text(one.address))?.address
    const { ipv6, routers } = factsOf(name, isIpv6)
    const source = isIpv6 ? ipv6 : ipv4
    const [router, ...others] = routers
    // If a provider moves the address, its router selects the host, regardless of ARP replies.
    const isRouted = vip.isFloatingIp === true || config.hooks.announce !== undefined
    const nextHop = onLink === undefined || (isRouted && router !== undefined) ? router : address
    if ((source === undefined && !isIpv6) || nextHop === undefined) return undefined
    // The kernel lists IPv6 default routes last.
    const more = others.length > 0 && {
      otherRouters: isIpv6 ? others.slice(-OTHER_ROUTERS_MAX) : others.slice(0, OTHER_ROUTERS_MAX),
    }
    return { link: { name, ifindex, mac, address: ipv4 ?? '0.0.0.0' }, source, nextHop, router, ...more, isAttached }
  }

  return (vip: Vip): ClientLink | undefined => found.getOrInsertComputed(vip.address, () => find(vip))
}
