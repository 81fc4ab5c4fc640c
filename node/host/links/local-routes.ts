/** Finds how this host would reach each service address if the VIPs were not on `lo`. Pure. */
import type { HostPlan } from '../../../datapath/host/plan.ts'
import type { LocalRoute } from '../../../datapath/delivery/local-routes.ts'
import { isAliasAddress } from '../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { addIpv6Addresses, type KernelLink } from '../../../system/linux/links.ts'
import type { Config } from '../../base/config/keys.ts'
import { stableIpv6Of } from './node-ipv6.ts'
import { cidrOf, longestMatch } from './pool-subnets.ts'

export interface RouteFacts {
  links: readonly KernelLink[]
  /** The text of /proc/net/if_inet6. */
  ipv6Listing: string
  /** The index of the interface with the default route. */
  uplink: number | undefined
  ipv6GatewayOf: (interfaceName: string) => string | undefined
  /** Whether a program's connection from before this daemon's start has this source address at a VIP. */
  isInheritedSource?: (vip: string, source: string) => boolean
}

export function localRoutesOf(
  {
    interfaces,
    vips,
    ownAddresses = [],
    placesAllLocalClients,
    vipLinks = [],
  }: Pick<HostPlan, 'interfaces' | 'vips' | 'ownAddresses' | 'placesAllLocalClients' | 'vipLinks'>,
  { nodeAddress, nodeAddressIpv6 }: Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>,
  { links, ipv6Listing, uplink, ipv6GatewayOf, isInheritedSource }: RouteFacts,
): LocalRoute[] {
  const all = addIpv6Addresses(links, ipv6Listing)
  const addressesOf = ({ addresses, ipv6Addresses = [] }: KernelLink) => [...addresses, ...ipv6Addresses]
  // keepalived may hold a VIP on a device of its own.
  const outer = all.filter(({ name, up }) => up && name !== 'lo')
  const held = new Set([...ownAddresses, ...outer.flatMap(addressesOf).map(({ address }) => address)])
  const nics = interfaces.flatMap(({ name, ifindex, address, isWgIngress }) => {
    const link = all.find((one) => one.ifindex === ifindex)
    if (link === undefined || isWgIngress === true) return []
    const ipv6 = stableIpv6Of(ipv6Listing, [name], vips)
    const gateway = vips.some(isIpv6Text) ? ipv6GatewayOf(name) : undefined
    return { ifindex, address, ipv6, gateway, mtu: link.mtu, segment: name, subnets: addressesOf(link).map(cidrOf) }
  })
  const routed = nics.find(({ ifindex }) => ifindex === uplink) ?? nics[0]
  if (routed === undefined) return []
  const nodeIpv6 = nodeAddressIpv6 ?? nics.find(({ ipv6 }) => ipv6 !== undefined)?.ipv6
  const mtu = Math.min(...nics.map((nic) => nic.mtu))
  const linkOf = new Map(vipLinks.map(({ address, ifindex }) => [address, nics.find((nic) => nic.ifindex === ifindex)]))
  return [...vips.filter((vip) => !isAliasAddress(vip)), ...ownAddresses].map((address) => {
    const near = longestMatch(address, nics)?.attachment
    // The backend node gets the packet on the VIP's interface, where a reverse path filter may drop the node IP.
    const facing = near ?? linkOf.get(address)
    const usual = isIpv6Text(address) ? nodeIpv6 : nodeAddress
    // Another source would reset the open connections.
    const isFixed = usual !== undefined && isInheritedSource?.(address, usual) === true
    const second = placesAllLocalClients && !isFixed && facing?.address !== nodeAddress ? facing : undefined
    if (!isIpv6Text(address)) {
      const { ifindex, address: linkIp } = near ?? routed
      return {
        address,
        nodeIp: second?.address ?? nodeAddress,
        linkIp,
        mtu,
        ...(!held.has(address) && { toOwner: { ifindex } }),
      }
    }
    const nic = near ?? [routed, ...nics].find(({ gateway }) => gateway !== undefined) ?? routed
    const toOwner = { ifindex: nic.ifindex, ipv6NextHop: near ? address : (nic.gateway ?? address) }
    return {
      address,
      nodeIp: second?.ipv6 ?? nodeIpv6,
      linkIp: nic.ipv6 ?? nodeIpv6,
      mtu,
      ...(!held.has(address) && { toOwner }),
    }
  })
}
