/**
 * Matches this host's interfaces to the configuration: which one has the node IP, and which one connects to each L2
 * segment. attachment-follower.ts tracks interface changes at runtime.
 */
import { networkInterfaces } from 'node:os'
import type { DatapathLink } from '../../../datapath/datapath.ts'
import { ANYCAST_DEVICE } from '../../../datapath/host/interfaces.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { KernelAddress, KernelLink } from '../../../system/linux/links.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { canonicalIp, isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress, isPlaceholder } from '../../base/config/placeholder.ts'
import { NodeError } from '../../base/errors.ts'
import type { InterfaceAddresses } from '../interfaces.ts'
import { cidrOf, hasDetectedInterfaces, poolAddresses, withPoolInterfaces, type PoolConfig } from './pool-subnets.ts'
import { sourceAddresses, type SourceConfig } from './source-addresses.ts'
import { frameMac, type VpnFacts } from './vpn.ts'

/** This host's interface on one L2 segment. `address` is the interface's own IP address, never a VIP. */
export interface HostAttachment extends KernelAddress, VpnFacts {
  interface: string
  ifindex: number
  segment: string
  /** MAC address in lower case with colons; all zeros for an interface without an Ethernet header. */
  mac: string
  /** MTU in bytes. */
  mtu: number
  /** Whether the interface is administratively up and has a carrier. */
  up: boolean
  /** Whether the interface has the `ingress` qdisc, and therefore no tc egress hook. */
  hasIngressQdisc?: true
  /**
   * Source addresses, on any interface, that this host may use to connect to other nodes. Set only in node-IP mode, and
   * only on the first `HostAttachment` in the list.
   */
  sourceAddresses?: string[]
  /** See `Attachment`. */
  subnets?: string[]
}

/**
 * Resolves the configured `attachments` against the host's interfaces. The default is the interface with the node IP
 * and those in the subnets of the VIP ranges.
 * @throws NodeError E_ADDRESS_NOT_LOCAL, E_INTERFACE_UNKNOWN, E_HOST_FACTS
 */
export function resolveAttachments(
  config: Pick<Config, 'nodeAddress' | 'nodeAddressIpv6' | 'attachments' | 'published'> & PoolConfig,
  interfaces: readonly KernelLink[],
): HostAttachment[] {
  const carrier = interfaces.find(({ addresses }) => addresses.some(({ address }) => address === config.nodeAddress))
  if (carrier === undefined) {
    throw new NodeError(
      'E_ADDRESS_NOT_LOCAL',
      `nodeAddress ${hostAddress(config)} is not assigned to any interface of this host; ` +
        `assigned addresses: ${listed(interfaces, isPlaceholder(config.nodeAddress))}`,
    )
  }
  if (config.attachments.length === 0) {
    if (carrier.name === 'lo') {
      throw new NodeError(
        'E_INTERFACE_UNKNOWN',
        `nodeAddress ${hostAddress(config)} is on lo, which is not on any L2 segment`,
        {
          remedy: 'list the interfaces that face clients and peers under attachments',
        },
      )
    }
    return withPoolInterfaces(config, interfaces, carrier.name).flatMap((name) => {
      const found = interfaces.find((link) => link.name === name)!
      return found === carrier || ownAddress(found, config) !== undefined ? attach(found, undefined, config) : []
    })
  }
  const attachments = config.attachments.map((wanted, index) => {
    const found = interfaces.find(({ name }) => name === wanted.interface)
    if (found !== undefined && found.addresses.length > 0) return attach(found, wanted.segment, config)
    const what = found === undefined ? 'does not exist on this host' : 'has no IPv4 address'
    throw new NodeError(
      'E_INTERFACE_UNKNOWN',
      `attachments[${index}].interface ${wanted.interface} ${what}; assigned addresses: ${listed(interfaces)}`,
    )
  })
  // The interface with the node IP must come first, because the first interface's address is the tunnel source, and
  // peers accept tunnel packets only from node IPs.
  const first = attachments.find(({ address }) => address === config.nodeAddress)
  if (first === undefined) {
    throw new NodeError(
      'E_INTERFACE_UNKNOWN',
      `nodeAddress ${hostAddress(config)} is on ${carrier.name}, which is not listed under attachments`,
      {
        remedy:
          'set nodeAddress to the address of an interface listed under attachments, because it is the tunnel endpoint',
      },
    )
  }
  return [first, ...attachments.filter((other) => other !== first)]
}

/**
 * Returns the interfaces to use at startup. During a long network outage, a configured interface or its address may be
 * missing. If the node IP is present, the daemon starts without that interface and adds it when it returns
 * (attachment-follower.ts). Startup fails, however, if a VIP may belong to the missing interface, because peers would
 * map that VIP to the wrong L2 segment and assign it to this node.
 * @throws NodeError as `resolveAttachments`
 */
export function attachmentsAtStart(
  config: Parameters<typeof resolveAttachments>[0] & SourceConfig,
  interfaces: readonly KernelLink[],
): HostAttachment[] {
  const ownOf = (wanted: { interface: string }): KernelAddress | undefined => {
    const found = interfaces.find(({ name }) => name === wanted.interface)
    return found && ownAddress(found, config)
  }
  const there = config.attachments.filter((wanted) => ownOf(wanted) !== undefined)
  const own = there.map((wanted) => ownOf(wanted)!)
  const isHere = (vip: string): boolean => {
    const address = parseIp(vip)!
    return typeof address === 'bigint' || own.some((one) => isIn(parseIpBlock(cidrOf(one))!, address))
  }
  const isEnough = own.some(({ address }) => address === config.nodeAddress) && config.published.every(isHere)
  const attachments = resolveAttachments(isEnough ? { ...config, attachments: there } : config, interfaces)
  return withSourceAddresses(config, interfaces, attachments)
}

/** Adds the host's source addresses to the first interface entry. */
export function withSourceAddresses(
  config: SourceConfig,
  interfaces: readonly KernelLink[],
  attachments: readonly HostAttachment[],
): HostAttachment[] {
  const indices = attachments.map(({ ifindex }) => ifindex)
  const found = sourceAddresses(config, interfaces, indices)
  return attachments.map((own, i) => (i === 0 && found.length > 0 ? { ...own, sourceAddresses: found } : own))
}

function attach(
  found: KernelLink,
  segment: string | undefined,
  config: Pick<Config, 'nodeAddress' | 'published'> & PoolConfig,
): HostAttachment {
  const chosen = ownAddress(found, config)
  if (chosen === undefined) {
    throw new NodeError('E_INTERFACE_UNKNOWN', `${found.name} has only VIPs and no address of its own`)
  }
  return attachment(found, chosen, segment, config)
}

/**
 * Picks the host's address on an interface: the node IP, else one in the subnet for which the interface was detected,
 * else the previous choice, else the first address that is not a VIP.
 */
export function ownAddress(
  link: KernelLink,
  config: Pick<Config, 'nodeAddress' | 'published' | 'floatingIps'> & PoolConfig,
  before?: string,
): KernelAddress | undefined {
  const { nodeAddress, published, floatingIps } = config
  const [inPool] = hasDetectedInterfaces(config) ? poolAddresses(config, link) : []
  const own = link.addresses.filter(
    ({ address }) => !published.includes(address) && !floatingIps?.addresses.includes(address),
  )
  const kept = (wanted: string | undefined) => own.find(({ address }) => address === wanted)
  return kept(nodeAddress) ?? kept(inPool?.address) ?? kept(before) ?? own[0]
}

export function attachment(
  found: KernelLink & VpnFacts,
  chosen: KernelAddress,
  segment: string | undefined,
  config: PoolConfig & Partial<Pick<Config, 'nodeAddress'>> = {},
): HostAttachment {
  const inPools = poolAddresses(config, found)
  const isDetected = hasDetectedInterfaces(config) && chosen.address !== config.nodeAddress
  const lacksSubnet = isPlaceholder(chosen.address) || (isDetected && chosen.prefixLength === 32)
  const hasPools = (config.publishedRanges ?? []).length > 0
  return {
    interface: found.name,
    ifindex: found.ifindex,
    segment: segment ?? cidrOf(lacksSubnet ? (inPools[0] ?? chosen) : chosen),
    address: chosen.address,
    prefixLength: chosen.prefixLength,
    mac: found.mac,
    mtu: found.mtu,
    up: found.up,
    ...(found.vpn && { vpn: found.vpn }),
    ...(found.hasIngressQdisc === true && { hasIngressQdisc: true }),
    ...(hasPools && { subnets: inPools.map(({ address, prefixLength }) => `${address}/${prefixLength}`) }),
  }
}

export function datapathLink({ interface: name, ifindex, mac, address }: HostAttachment): DatapathLink {
  return { name, ifindex, mac: parseMac(frameMac({ ifindex, mac })), address: parseIpv4(address) }
}

/** Service addresses that the previous daemon left configured on this host. */
export interface LeftoverAddresses {
  /** Addresses on `lo` or on the anycast device. The host accepts packets for them. */
  served: readonly string[]
  /** The anycast addresses among `served`. */
  anycast: readonly string[]
  /** Addresses on other interfaces. The kernel answers ARP for them (datapath/host/interfaces.ts). */
  answered: readonly string[]
}

/** Adds the IPv6 addresses to each interface. The interface table omits them because most callers need only IPv4. */
export function withIpv6(
  interfaces: readonly KernelLink[],
  known: InterfaceAddresses = networkInterfaces(),
): KernelLink[] {
  return interfaces.map((link) => {
    const ipv6 = (known[link.name] ?? []).flatMap(({ family, address, cidr }) =>
      family === 'IPv6' ? [{ address: canonicalIp(address), prefixLength: Number(cidr?.split('/')[1] ?? 128) }] : [],
    )
    return { ...link, addresses: [...link.addresses, ...ipv6] }
  })
}

/**
 * Finds the service addresses that the previous daemon left configured on this host.
 * @param interfaces including their IPv4 and IPv6 addresses
 */
export function leftoverAddresses(
  { publishedRanges }: Pick<Config, 'publishedRanges'>,
  interfaces: readonly KernelLink[],
): LeftoverAddresses {
  const ranges = publishedRanges.map((text) => parseIpBlock(text)!)
  const vipsOn = (links: readonly KernelLink[]): string[] =>
    links
      .flatMap(({ addresses }) => addresses.map(({ address }) => address))
      .filter((address) => ranges.some((range) => isIn(range, parseIp(address)!)))
  const anycast = vipsOn(interfaces.filter(({ name }) => name === ANYCAST_DEVICE))
  const onLoopback = vipsOn(interfaces.filter(({ name }) => name === 'lo'))
  return {
    served: [...new Set([...onLoopback, ...anycast])],
    anycast,
    answered: vipsOn(interfaces.filter(({ name }) => name !== 'lo' && name !== ANYCAST_DEVICE)),
  }
}

/** Lists addresses as `eth0 10.1.0.1/24, lan1 10.2.0.1/24` */
function listed(interfaces: readonly KernelLink[], isIpv6 = false): string {
  const all = (isIpv6 ? withIpv6(interfaces) : interfaces).flatMap(({ name, addresses }) =>
    addresses.map(({ address, prefixLength }) => `${name} ${address}/${prefixLength}`),
  )
  return all.length === 0 ? (isIpv6 ? 'none' : 'none for IPv4') : all.join(', ')
}
