/**
 * Matches the pools of a Kubernetes cluster to interfaces. Clients and routers resolve a VIP only in its subnet, so DPR
 * uses every interface whose subnet overlaps a pool, and tells its peers about these subnets. Pure.
 */
import { SUBNETS_MAX, type Attachment } from '../../../gossip/types.ts'
import type { KernelAddress, KernelLink } from '../../../system/linux/links.ts'
import {
  formatIpBlock,
  ipBlockOf,
  isIn,
  parseIp,
  parseIpBlock,
  parseIpPrefix,
  type IpBlock,
} from '../../base/config/ip.ts'
import { ATTACHMENTS_MAX, type Config } from '../../base/config/keys.ts'
import { isPlaceholder } from '../../base/config/placeholder.ts'

export type PoolConfig = Partial<Pick<Config, 'kubernetes' | 'publishedRanges'>>

const NO_MAC = '00:00:00:00:00:00'

export function poolsOf({ kubernetes, publishedRanges = [] }: PoolConfig): readonly string[] {
  return kubernetes === undefined ? [] : publishedRanges
}

/** Returns one of the interface's addresses in each subnet that overlaps a pool. A /32 or /128 is not a subnet. */
export function poolAddresses(config: PoolConfig, { addresses, ipv6Addresses = [], mac }: KernelLink): KernelAddress[] {
  const own = [
    ...addresses.filter(({ prefixLength }) => prefixLength < 32),
    ...ipv6Addresses.filter(
      ({ address, prefixLength, isTemporary }) => prefixLength < 128 && !isTemporary && !address.startsWith('fe80:'),
    ),
  ]
  if (own.length === 0 || mac === NO_MAC) return []
  const pools = poolsOf(config).map((text) => parseIpBlock(text)!)
  const overlaps = (subnet: IpBlock): boolean =>
    pools.some((pool) => isIn(subnet, pool.base) || isIn(pool, subnet.base))
  const bySubnet = Map.groupBy(
    own.filter((one) => overlaps(subnetOf(one))),
    cidrOf,
  )
  return [...bySubnet.values()].map(([first]) => first!).slice(0, SUBNETS_MAX)
}

/** Returns the interface with the node IP, followed by one interface for each further subnet that overlaps a pool. */
export function withPoolInterfaces(config: PoolConfig, interfaces: readonly KernelLink[], first: string): string[] {
  const subnetsOf = (link: KernelLink): string[] => poolAddresses(config, link).map(cidrOf)
  const covered = new Set(interfaces.filter(({ name }) => name === first).flatMap(subnetsOf))
  const names = [first]
  for (const link of interfaces) {
    const subnets = subnetsOf(link)
    if (subnets.every((subnet) => covered.has(subnet))) continue
    names.push(link.name)
    for (const subnet of subnets) covered.add(subnet)
  }
  return names.slice(0, ATTACHMENTS_MAX)
}

/** Returns a function that finds the segments on which one of these interfaces is in an address's subnet. */
export function segmentFinder(
  attachments: readonly Pick<Attachment, 'segment' | 'subnets'>[],
): (address: string) => Set<string> {
  const found = new Map<string, { segment: string; subnet: IpBlock }>()
  for (const { segment, subnets = [] } of attachments) {
    // Older nodes advertise no subnets, but a segment's default name is its IPv4 subnet.
    for (const text of [segment, ...subnets]) {
      const prefix = parseIpPrefix(text)
      const subnet = prefix && ipBlockOf(prefix.address, prefix.prefixLength)
      if (subnet !== undefined) found.set(`${segment} ${subnet.base}/${subnet.prefixLength}`, { segment, subnet })
    }
  }
  const all = [...found.values()]
  return (address) => {
    const ip = parseIp(address)
    return new Set(all.flatMap(({ segment, subnet }) => (ip !== undefined && isIn(subnet, ip) ? segment : [])))
  }
}

/** Returns the address at which an interface answers ARP or, if it has no IPv4 address, NDP. */
export function neighbourAddress({ address, subnets = [] }: Attachment): string {
  const prefix = isPlaceholder(address) ? subnets.find((text) => parseIpPrefix(text) !== undefined) : undefined
  return prefix?.split('/', 1)[0] ?? address
}

export function cidrOf(address: KernelAddress): string {
  return formatIpBlock(subnetOf(address))
}

function subnetOf({ address, prefixLength }: KernelAddress): IpBlock {
  return ipBlockOf(parseIp(address)!, prefixLength)
}
