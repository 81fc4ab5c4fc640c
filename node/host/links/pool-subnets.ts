/**
 * Matches VIPs to interfaces. Clients and routers resolve a VIP only in its subnet, so DPR uses every interface whose
 * subnet overlaps a pool, and tells its peers about these subnets. A pool is an entry of `publishedRanges`. Where subnets
 * overlap, the longest prefix wins. Pure.
 */
import { SUBNETS_MAX, type Attachment } from '../../../gossip/types.ts'
import { NO_MAC } from '../../../system/ip/bytes.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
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

export type PoolConfig = Partial<Pick<Config, 'kubernetes' | 'publishedRanges' | 'published' | 'attachments'>>

/** Whether the only purpose of all interfaces but the first is to face the clients of the VIPs in their subnets. */
export function hasDetectedInterfaces({ kubernetes, attachments = [] }: PoolConfig): boolean {
  return kubernetes === undefined && attachments.length === 0
}

function poolsOf({ publishedRanges = [] }: PoolConfig): IpBlock[] {
  return publishedRanges.flatMap((text) => parseIpBlock(text) ?? [])
}

/** Returns the addresses that put an interface into a subnet. A /32 or /128 does not. */
function subnetAddresses({ addresses, ipv6Addresses = [] }: KernelLink): KernelAddress[] {
  return [
    ...addresses.filter(({ prefixLength }) => prefixLength < 32),
    ...ipv6Addresses.filter(
      ({ address, prefixLength, isTemporary }) => prefixLength < 128 && !isTemporary && !address.startsWith('fe80:'),
    ),
  ]
}

/** Returns one of the interface's addresses in each subnet that overlaps a pool. */
export function poolAddresses(config: PoolConfig, link: KernelLink): KernelAddress[] {
  const own = subnetAddresses(link).filter(({ address }) => config.published?.includes(address) !== true)
  if (own.length === 0 || link.mac === NO_MAC) return []
  const pools = poolsOf(config)
  const bySubnet = Map.groupBy(
    own.filter((one) => pools.some((pool) => overlaps(subnetOf(one), pool))),
    cidrOf,
  )
  // An address inside a pool may be a VIP that keepalived holds.
  const isOwn = ({ address }: KernelAddress): boolean => !pools.some((pool) => isIn(pool, parseIp(address)!))
  return [...bySubnet.values()].map((all) => all.find(isOwn) ?? all[0]!).slice(0, SUBNETS_MAX)
}

/** Returns the interface with the node IP, followed by each further interface that is the best match for a pool address. */
export function withPoolInterfaces(config: PoolConfig, interfaces: readonly KernelLink[], first: string): string[] {
  const rank = ({ name, up }: KernelLink): number => (name === first ? 0 : up ? 1 : 2)
  const ranked = interfaces
    .flatMap((link) => poolAddresses(config, link).map((own) => ({ link, subnet: subnetOf(own) })))
    .toSorted((a, b) => b.subnet.prefixLength - a.subnet.prefixLength || rank(a.link) - rank(b.link))
  const needed = new Set(
    poolsOf(config).flatMap((pool) =>
      ranked.flatMap(({ link, subnet }, place) => {
        const shared = contains(subnet, pool) ? pool : subnet
        return overlaps(subnet, pool) && ranked.findIndex((one) => contains(one.subnet, shared)) === place ? link : []
      }),
    ),
  )
  const others = interfaces.filter((link) => needed.has(link) && link.name !== first)
  return [first, ...others.map(({ name }) => name)].slice(0, ATTACHMENTS_MAX)
}

/**
 * Restores the subnets of an interface that has lost all addresses of a family, unless they have moved to another
 * interface. DHCP clients remove an address before they add it again, and a link that goes down loses its IPv6 addresses.
 */
export function withLostSubnets(
  interfaces: readonly KernelLink[],
  before: readonly (InSubnets & { ifindex: number })[],
): KernelLink[] {
  const present = new Set(interfaces.flatMap(subnetAddresses).map(cidrOf))
  return interfaces.map((link) => {
    const families = new Set(subnetAddresses(link).map(({ address }) => isIpv6Text(address)))
    const lost = (before.find(({ ifindex }) => ifindex === link.ifindex)?.subnets ?? [])
      .map((text) => ({ address: text.split('/', 1)[0]!, prefixLength: parseIpPrefix(text)!.prefixLength }))
      .filter((one) => !families.has(isIpv6Text(one.address)) && !present.has(cidrOf(one)))
      .map((one) => ({ ...one, isTemporary: false, isDeprecated: false }))
    return {
      ...link,
      addresses: [...link.addresses, ...lost.filter(({ address }) => !isIpv6Text(address))],
      ipv6Addresses: [...(link.ipv6Addresses ?? []), ...lost.filter(({ address }) => isIpv6Text(address))],
    }
  })
}

type InSubnets = Pick<Attachment, 'segment' | 'subnets'>

/** Each interface is matched against up to a thousand VIPs. */
const PARSED = new WeakMap<InSubnets, IpBlock[]>()

function subnetsOf(attachment: InSubnets): IpBlock[] {
  if (!PARSED.has(attachment)) {
    // A node without VIP ranges advertises no subnets, but a segment's default name is its IPv4 subnet.
    const prefixes = [attachment.segment, ...(attachment.subnets ?? [])].flatMap((text) => parseIpPrefix(text) ?? [])
    PARSED.set(
      attachment,
      prefixes.map(({ address, prefixLength }) => ipBlockOf(address, prefixLength)),
    )
  }
  return PARSED.get(attachment)!
}

/** Returns the interface of one host that an address belongs to; undefined if no subnet contains the address. */
export function longestMatch<Link extends InSubnets>(
  address: string,
  attachments: readonly Link[],
): { attachment: Link; subnet: IpBlock } | undefined {
  const ip = parseIp(address)
  return attachments
    .flatMap((attachment) => subnetsOf(attachment).map((subnet) => ({ attachment, subnet })))
    .filter(({ subnet }) => ip !== undefined && isIn(subnet, ip))
    .toSorted((a, b) => b.subnet.prefixLength - a.subnet.prefixLength)[0]
}

/** Returns a function that finds the segments on which one of these interfaces is in an address's subnet. */
export function segmentFinder(attachments: readonly InSubnets[]): (address: string) => Set<string> {
  const found = new Map<string, { segment: string; subnet: IpBlock }>()
  for (const attachment of attachments) {
    const { segment } = attachment
    for (const subnet of subnetsOf(attachment))
      found.set(`${segment} ${subnet.base}/${subnet.prefixLength}`, { segment, subnet })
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

function contains(outer: IpBlock, inner: IpBlock): boolean {
  return outer.prefixLength <= inner.prefixLength && isIn(outer, inner.base)
}

function overlaps(a: IpBlock, b: IpBlock): boolean {
  return contains(a, b) || contains(b, a)
}
