/** The addresses that clients connect to on this node, as seen by the host firewall and the local servers. */
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { arrivingNodeIps } from '../../state/own-record.ts'
import type { Service } from '../../state/services/service.ts'
import type { ServiceTable } from '../../state/services/table.ts'

export type AddressConfig = Pick<
  ConfigFile,
  | 'publishNodeAddress'
  | 'nodeAddress'
  | 'nodeAddressIpv6'
  | 'reachedAt'
  | 'published'
  | 'publishedRanges'
  | 'floatingIps'
>

/** An address family that the node serves. */
export interface ServedFamily {
  nfproto: 'ipv4' | 'ipv6'
  /** In node-IP mode: the node IP and its alias address. */
  own: { address: string; inner: string } | undefined
  /** Whether the cluster may have VIPs of this family. */
  hasVips: boolean
  /** VIPs whose preferred owner is this node, and the floating IPs. */
  vips: readonly string[]
}

export function servedFamilies(config: AddressConfig): ServedFamily[] {
  const floating = config.floatingIps?.addresses ?? []
  const families = (['ipv4', 'ipv6'] as const).map((nfproto) => {
    const isOfFamily = (text: string): boolean => isIpv6Text(text) === (nfproto === 'ipv6')
    return {
      nfproto,
      own: arrivingNodeIps(config).find(({ address }) => isOfFamily(address)),
      hasVips: [...config.publishedRanges, ...floating].some(isOfFamily),
      vips: [...config.published, ...floating].filter(isOfFamily),
    }
  })
  return families.filter(({ own, hasVips }) => own !== undefined || hasVips)
}

/** Narrows the node's address families to the addresses at which a port belongs to the service. */
export function familiesOf(
  families: readonly ServedFamily[],
  table: ServiceTable,
  service: Service,
  port: number,
): ServedFamily[] {
  return families.flatMap((family) => {
    const listed = service.vips?.filter((vip) => isIpv6Text(vip) === (family.nfproto === 'ipv6'))
    if (listed !== undefined) return listed.length === 0 ? [] : { ...family, own: undefined, vips: listed }
    return { ...family, vips: table.addressesOf(service, family.vips, port) }
  })
}

export function servesIpv6(config: AddressConfig): boolean {
  return servedFamilies(config).some(({ nfproto }) => nfproto === 'ipv6')
}
