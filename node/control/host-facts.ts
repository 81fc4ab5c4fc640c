/**
 * Facts about this host: its interfaces, its boot; and how they match the configuration: which interface carries the node
 * address, and how the host is attached to each segment. Interfaces change while a daemon runs (attachment-follower.ts).
 */
import { readFileSync } from 'node:fs'
import { availableParallelism, networkInterfaces } from 'node:os'
import type { EngineLink } from '../../datapath/engine.ts'
import { ANYCAST_DEVICE } from '../../datapath/host/interfaces.ts'
import {
  addIpv6Addresses,
  LinkTable,
  readIpv6Addresses,
  type KernelAddress,
  type KernelLink,
} from '../../datapath/linux/links.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import { parseIpv4, parseMac } from '../../datapath/packet/bytes.ts'
import { canonicalIp, isIn, parseIp, parseIpBlock } from '../config/ip.ts'
import { blockOf, formatBlock, parsePrefix } from '../config/ipv4.ts'
import type { Config } from '../config/keys.ts'
import { hostAddress, isStandIn } from '../config/stand-in.ts'
import { WORKERS_MAX } from '../config/values.ts'
import { NodeError } from '../errors.ts'
import { sourceAddresses, type SourceConfig } from './source-addresses.ts'

/** Interval at which IPv6 addresses are polled. Netlink would report every router advertisement that renews a lifetime. */
const IPV6_POLL_MS = 1_000

/** Interface of this host on one segment. `address` is the host's own there: never a published one. */
export interface HostAttachment extends KernelAddress {
  interface: string
  ifindex: number
  segment: string
  /** MAC in lower case, with colons; all zeros where the link has no Ethernet header. */
  mac: string
  /** MTU in bytes. */
  mtu: number
  /** Whether the interface is set up, and has a carrier. */
  up: boolean
  /** Whether the interface has the `ingress` qdisc, and therefore no tc egress hook. */
  hasIngressQdisc?: true
  /** On the first attachment in node-IP mode: addresses of any interface from which this host may connect to other nodes. */
  sourceAddresses?: string[]
}

/** Number of workers that the configuration asks for on this host; `auto` is one for each core that this process may use. */
export function workersOf({ datapath: { workers } }: Config): number {
  return workers === 'auto' ? Math.min(WORKERS_MAX, availableParallelism()) : workers
}

type OwnAddresses = Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>

/** Table of the kernel's interfaces. One that has the IPv6 address of a host without IPv4 has the stand-in for it as well. */
export class HostTable extends LinkTable {
  readonly #config: OwnAddresses & SourceConfig
  /** IPv6 addresses at the last reading; they are followed in node-IP mode only. */
  #ipv6 = ''
  #polledMs = -Infinity

  constructor(config: OwnAddresses & SourceConfig) {
    super()
    this.#config = config
  }

  override read(): KernelLink[] {
    const links = addStandIn(super.read(), this.#config)
    if (this.#config.publishNodeAddress !== true) return links
    this.#ipv6 = readIpv6Addresses()
    return addIpv6Addresses(links, this.#ipv6)
  }

  override changed(): boolean {
    if (super.changed()) return true
    if (this.#config.publishNodeAddress !== true || boottimeMs() - this.#polledMs < IPV6_POLL_MS) return false
    this.#polledMs = boottimeMs()
    return readIpv6Addresses() !== this.#ipv6
  }
}

/**
 * Adds the stand-in address of a host without IPv4 to the interface that has its IPv6 address.
 * @param known interfaces as the system tells them: the kernel's table has IPv4 alone
 */
export function addStandIn(
  interfaces: KernelLink[],
  { nodeAddress, nodeAddressIpv6 }: OwnAddresses,
  known = networkInterfaces(),
): KernelLink[] {
  if (!isStandIn(nodeAddress)) return interfaces
  const isCarrier = ({ name }: KernelLink): boolean =>
    known[name]?.some(({ address }) => canonicalIp(address) === nodeAddressIpv6) === true
  const own = { address: nodeAddress, prefixLength: 32 }
  return interfaces.map((link) => (isCarrier(link) ? { ...link, addresses: [own, ...link.addresses] } : link))
}

/**
 * Returns the attachments of the configuration, filled in from the host; without any, the interface of the node address.
 * @throws NodeError E_ADDRESS_NOT_LOCAL, E_INTERFACE_UNKNOWN, E_HOST_FACTS
 */
export function resolveAttachments(
  config: Pick<Config, 'nodeAddress' | 'nodeAddressIpv6' | 'attachments' | 'published'>,
  interfaces: readonly KernelLink[],
): HostAttachment[] {
  const carrier = interfaces.find(({ addresses }) => addresses.some(({ address }) => address === config.nodeAddress))
  if (carrier === undefined) {
    throw new NodeError(
      'E_ADDRESS_NOT_LOCAL',
      `nodeAddress ${hostAddress(config)} is on no interface of this host; it has: ${listed(interfaces, isStandIn(config.nodeAddress))}`,
    )
  }
  if (config.attachments.length === 0) {
    if (carrier.name === 'lo') {
      throw new NodeError('E_INTERFACE_UNKNOWN', `nodeAddress ${hostAddress(config)} is on lo, which is no segment`, {
        remedy: 'list the interfaces towards clients and peers under attachments',
      })
    }
    return [attach(carrier, undefined, config)]
  }
  const attachments = config.attachments.map((wanted, index) => {
    const found = interfaces.find(({ name }) => name === wanted.interface)
    if (found !== undefined && found.addresses.length > 0) return attach(found, wanted.segment, config)
    const what = found === undefined ? 'an interface that this host does not have' : 'without an IPv4 address'
    throw new NodeError(
      'E_INTERFACE_UNKNOWN',
      `attachments[${index}].interface ${wanted.interface} is ${what}; it has: ${listed(interfaces)}`,
    )
  })
  // The address of the first attachment is the source of our tunnels, and peers take tunnels from node addresses only.
  const first = attachments.find(({ address }) => address === config.nodeAddress)
  if (first === undefined) {
    throw new NodeError(
      'E_INTERFACE_UNKNOWN',
      `nodeAddress ${hostAddress(config)} is on ${carrier.name}, which is not under attachments`,
      { remedy: 'let it be an address of an interface under attachments, where tunnels can end' },
    )
  }
  return [first, ...attachments.filter((other) => other !== first)]
}

/**
 * Returns the attachments with which a daemon can start. One whose network is down may have lost its interface or address for
 * long: it is left out, as long as the node address is there, and follows when it is back (attachment-follower.ts). Not if a
 * published address may belong there: members would take it for one of another segment, and give it to this host.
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
  const isHere = (published: string): boolean => {
    const address = parseIp(published)!
    return typeof address === 'bigint' || own.some((one) => isIn(parseIpBlock(cidrOf(one))!, address))
  }
  const isEnough = own.some(({ address }) => address === config.nodeAddress) && config.published.every(isHere)
  const attachments = resolveAttachments(isEnough ? { ...config, attachments: there } : config, interfaces)
  return withSourceAddresses(config, interfaces, attachments)
}

/** Gives the first attachment the host's source addresses. */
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
  config: Pick<Config, 'nodeAddress' | 'published'>,
): HostAttachment {
  const chosen = ownAddress(found, config)
  if (chosen === undefined) {
    throw new NodeError('E_INTERFACE_UNKNOWN', `${found.name} has no address but published ones`)
  }
  return attachment(found, chosen, segment)
}

/** This host's own address on an interface: the node address, else the one it had, else the first that is no published one. */
export function ownAddress(
  { addresses }: KernelLink,
  { nodeAddress, published }: Pick<Config, 'nodeAddress' | 'published'>,
  before?: string,
): KernelAddress | undefined {
  const own = addresses.filter(({ address }) => !published.includes(address))
  const kept = (wanted: string | undefined) => own.find(({ address }) => address === wanted)
  return kept(nodeAddress) ?? kept(before) ?? own[0]
}

export function attachment(found: KernelLink, chosen: KernelAddress, segment: string | undefined): HostAttachment {
  return {
    interface: found.name,
    ifindex: found.ifindex,
    segment: segment ?? cidrOf(chosen),
    address: chosen.address,
    prefixLength: chosen.prefixLength,
    mac: found.mac,
    mtu: found.mtu,
    up: found.up,
    ...(found.hasIngressQdisc === true && { hasIngressQdisc: true }),
  }
}

export function engineLink({ interface: name, ifindex, mac, address }: HostAttachment): EngineLink {
  return { name, ifindex, mac: parseMac(mac), address: parseIpv4(address) }
}

/** Published addresses that a daemon before this one has left. */
export interface Left {
  /** Addresses on `lo`, or where anycast ones live: the host accepts them. */
  served: readonly string[]
  /** Served addresses that were anycast. */
  anycast: readonly string[]
  /** Addresses on other interfaces: the kernel answers ARP for them (datapath/host/interfaces.ts). */
  answered: readonly string[]
}

/** Adds to the interfaces their addresses of IPv6, which nobody else needs of a link. */
export function withIpv6(interfaces: readonly KernelLink[], known = networkInterfaces()): KernelLink[] {
  return interfaces.map((link) => {
    const ipv6 = (known[link.name] ?? []).flatMap(({ family, address, cidr }) =>
      family === 'IPv6' ? [{ address: canonicalIp(address), prefixLength: Number(cidr?.split('/')[1] ?? 128) }] : [],
    )
    return { ...link, addresses: [...link.addresses, ...ipv6] }
  })
}

/**
 * Finds the published addresses that a daemon before this one has left.
 * @param interfaces with their addresses of both families
 */
export function leftBefore(
  { publishedRanges }: Pick<Config, 'publishedRanges'>,
  interfaces: readonly KernelLink[],
): Left {
  const ranges = publishedRanges.map((text) => parseIpBlock(text)!)
  const publishedOn = (links: readonly KernelLink[]): string[] =>
    links
      .flatMap(({ addresses }) => addresses.map(({ address }) => address))
      .filter((address) => ranges.some((range) => isIn(range, parseIp(address)!)))
  const anycast = publishedOn(interfaces.filter(({ name }) => name === ANYCAST_DEVICE))
  const onLoopback = publishedOn(interfaces.filter(({ name }) => name === 'lo'))
  return {
    served: [...new Set([...onLoopback, ...anycast])],
    anycast,
    answered: publishedOn(interfaces.filter(({ name }) => name !== 'lo' && name !== ANYCAST_DEVICE)),
  }
}

/** Reads the id of the host's boot: another value than before proves that every socket of the host is gone. */
export function readBootId(): string {
  return readFact('/proc/sys/kernel/random/boot_id')
}

function readFact(path: string): string {
  try {
    return readFileSync(path, 'utf8').trim()
  } catch (error) {
    throw new NodeError('E_HOST_FACTS', `cannot read ${path}`, { cause: error })
  }
}

function cidrOf({ address, prefixLength }: KernelAddress): string {
  return formatBlock(blockOf(parsePrefix(`${address}/${prefixLength}`)!.address, prefixLength))
}

/** Lists addresses as `eth0 10.1.0.1/24, lan1 10.2.0.1/24` */
function listed(interfaces: readonly KernelLink[], isIpv6 = false): string {
  const all = (isIpv6 ? withIpv6(interfaces) : interfaces).flatMap(({ name, addresses }) =>
    addresses.map(({ address, prefixLength }) => `${name} ${address}/${prefixLength}`),
  )
  return all.length === 0 ? `no ${isIpv6 ? '' : 'IPv4 '}address at all` : all.join(', ')
}
