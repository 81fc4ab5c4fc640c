/** For `dpr init` and `dpr join`: how the VIPs relate to the subnets of this host's interfaces. */
import { coveringBlocks, formatIpBlock, isBroadcastOf, isIn, parseIp, type Ip } from '../node/base/config/ip.ts'
import type { ConfigFile } from '../node/base/config/keys.ts'
import { hostAddress } from '../node/base/config/placeholder.ts'
import { NodeError } from '../node/base/errors.ts'
import { longestMatch, poolAddresses, withPoolInterfaces } from '../node/host/links/pool-subnets.ts'
import type { HostNetwork } from './host-guesses.ts'

type Interfaces = HostNetwork['interfaces']
type Link = Parameters<typeof poolAddresses>[1]

/** Returns the smallest prefix that covers the VIPs of each subnet. VIPs around a host's address get one prefix each. */
export function coveringRanges(vips: readonly string[], nodes: readonly Ip[], interfaces: Interfaces): string[] {
  const ips = new Set(vips.map((vip) => parseIp(vip)!))
  const own = Object.values(interfaces)
    .flatMap((entries = []) => entries)
    .filter(({ address, internal }) => !internal && !ips.has(parseIp(address)!))
  const hosts = [...nodes, ...own.flatMap(({ address }) => parseIp(address) ?? [])]
  const subnets = own.map(({ cidr }) => ({ segment: cidr ?? '' }))
  return [...Map.groupBy(vips, (vip) => longestMatch(vip, subnets)?.attachment).values()]
    .flatMap((some) => coveringBlocks(some.map((vip) => parseIp(vip)!)))
    .flatMap((block) =>
      hosts.some((host) => isIn(block, host))
        ? [...ips].filter((vip) => isIn(block, vip)).flatMap((vip) => coveringBlocks([vip]))
        : block,
    )
    .map(formatIpBlock)
    .filter((range, i, all) => all.indexOf(range) === i)
}

/** Returns the interfaces besides `carrier`, which has the node IP, that the daemon would detect for these VIP ranges. */
export function vipInterfaces(publishedRanges: string[], carrier: string, interfaces: Interfaces): string[] {
  return withPoolInterfaces({ publishedRanges }, linksOf(interfaces), carrier).slice(1)
}

/** Describes the VIP ranges that are not in a subnet of the interface with the node IP. */
export function vipRangeNotes(config: ConfigFile, interfaces: Interfaces): string[] {
  if (config.attachments.length > 0 || config.anycast.length > 0) return []
  const carrier = linksOf(interfaces).find(({ name }) =>
    interfaces[name]?.some(({ address }) => parseIp(address) === parseIp(hostAddress(config))),
  )
  if (carrier === undefined) return []
  return config.publishedRanges.flatMap((range) => {
    const names = vipInterfaces([range], carrier.name, interfaces)
    if (names.length > 0)
      return `${range} is in the subnet of ${names.join(' and ')}, which DPR uses besides ${carrier.name}`
    if (poolAddresses({ publishedRanges: [range] }, carrier).length > 0) return []
    return `${range} is in no subnet of this host, which can own those VIPs only if their clients arrive on ${carrier.name}`
  })
}

/**
 * Refuses a VIP that is the broadcast address of one of this host's subnets. A file for another host is not checked.
 * @throws NodeError E_USAGE
 */
export function refuseBroadcastVips(config: ConfigFile, interfaces: Interfaces): void {
  const links = linksOf(interfaces)
  if (!links.some(({ addresses }) => addresses.some(({ address }) => address === config.nodeAddress))) return
  for (const vip of [...config.published, ...config.anycast, ...(config.floatingIps?.addresses ?? [])]) {
    const link = links.find(({ addresses }) => addresses.some((own) => isBroadcastOf(vip, own)))
    if (link === undefined) continue
    throw new NodeError('E_USAGE', `${vip} is the broadcast address of ${link.name}, so clients cannot connect to it`, {
      remedy: 'use an unused address as the VIP',
    })
  }
}

function linksOf(interfaces: Interfaces): Link[] {
  // An address with a label is listed under a name such as `eth1:0`.
  return Object.entries(interfaces).flatMap(([name, entries = []]) => {
    const ofFamily = (wanted: string) =>
      entries
        .filter(({ family, cidr }) => family === wanted && cidr !== null)
        .map(({ address, cidr }) => ({ address, prefixLength: Number(cidr!.split('/')[1]) }))
    const ipv6Addresses = ofFamily('IPv6').map((one) => ({ ...one, isTemporary: false, isDeprecated: false }))
    const link = {
      name: name.split(':', 1)[0]!,
      ifindex: 0,
      mtu: 0,
      up: true,
      addresses: ofFamily('IPv4'),
      ipv6Addresses,
    }
    return entries.length === 0 ? [] : { ...link, mac: entries[0]!.mac }
  })
}
