/** Reads this host's interface table, boot id and number of CPUs from the kernel. */
import { readFileSync } from 'node:fs'
import { availableParallelism, networkInterfaces } from 'node:os'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { LinkTable, type KernelLink, readIpv6Addresses, addIpv6Addresses } from '../../../system/linux/links.ts'
import { canonicalIp } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { isPlaceholder, placeholderFor } from '../../base/config/placeholder.ts'
import { blockContains } from '../../base/config/rule.ts'
import { WORKERS_MAX } from '../../base/config/values.ts'
import { NodeError } from '../../base/errors.ts'
import { type PoolConfig, poolAddresses } from './pool-subnets.ts'
import type { SourceConfig } from './source-addresses.ts'
import { gatewaysOf } from '../../../system/linux/routes.ts'
import { withVpnFacts } from './vpn.ts'

/**
 * Poll interval for IPv6 addresses. They are polled because netlink would send a notification for every router
 * advertisement that renews an address lifetime.
 */
const IPV6_POLL_MS = 1_000

/** Returns the configured number of TUN workers. `auto` means one per CPU available to this process. */
export function workersOf({ datapath: { workers } }: Config): number {
  return workers === 'auto' ? Math.min(WORKERS_MAX, availableParallelism()) : workers
}

type OwnAddresses = Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>

/**
 * The kernel's interface table. On an IPv6-only host, the interface with the node IP also gets a placeholder IPv4
 * address. So does an IPv6-only interface in the subnet of a pool.
 */
export class HostTable extends LinkTable {
  readonly #config: OwnAddresses & SourceConfig & PoolConfig
  /** Whether IPv6 addresses matter: in node-IP mode, and with an IPv6 pool or floating IP. */
  readonly #tracksIpv6: boolean
  /** IPv6 addresses at the last read. */
  #ipv6 = ''
  #polledMs = -Infinity

  constructor(config: OwnAddresses & SourceConfig & PoolConfig) {
    super()
    this.#config = config
    const { publishNodeAddress, publishedRanges = [], floatingIps } = config
    const vips = [...publishedRanges, ...(floatingIps?.addresses ?? [])]
    this.#tracksIpv6 = publishNodeAddress === true || vips.some(isIpv6Text)
  }

  override read(): KernelLink[] {
    const hasRouter = (name: string): boolean => gatewaysOf(name).length > 0
    const links = withVpnFacts(addPlaceholder(super.read(), this.#config), this.#config, hasRouter)
    if (!this.#tracksIpv6) return links
    this.#ipv6 = readIpv6Addresses()
    return addIpv6Addresses(links, this.#ipv6).map((link) => withPoolPlaceholder(link, this.#config))
  }

  override changed(): boolean {
    if (super.changed()) return true
    if (!this.#tracksIpv6 || boottimeMs() - this.#polledMs < IPV6_POLL_MS) return false
    this.#polledMs = boottimeMs()
    return readIpv6Addresses() !== this.#ipv6
  }
}

/**
 * On an IPv6-only host, adds the placeholder IPv4 address to the interface that has the IPv6 node IP.
 * @param known result of `networkInterfaces()`, needed because `interfaces` lists only IPv4 addresses
 */
export function addPlaceholder(
  interfaces: KernelLink[],
  { nodeAddress, nodeAddressIpv6 }: OwnAddresses,
  known = networkInterfaces(),
): KernelLink[] {
  if (!isPlaceholder(nodeAddress)) return interfaces
  const isCarrier = ({ name }: KernelLink): boolean =>
    known[name]?.some(({ address }) => canonicalIp(address) === nodeAddressIpv6) === true
  const own = { address: nodeAddress, prefixLength: 32 }
  return interfaces.map((link) => (isCarrier(link) ? { ...link, addresses: [own, ...link.addresses] } : link))
}

function withPoolPlaceholder(link: KernelLink, config: PoolConfig): KernelLink {
  // While the daemon restarts, the interface also has this node's IPv4 VIPs.
  const hasIpv4 = link.addresses.some(
    ({ address }) => !config.publishedRanges?.some((pool) => blockContains(pool, address)),
  )
  const [own] = hasIpv4 ? [] : poolAddresses(config, link)
  if (own === undefined || !isIpv6Text(own.address)) return link
  return { ...link, addresses: [{ address: placeholderFor(own.address), prefixLength: 32 }, ...link.addresses] }
}

/** Reads the kernel's boot id. A changed boot id proves that the host has rebooted and lost all its sockets. */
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
