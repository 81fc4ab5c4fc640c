/**
 * Checks for host network settings that conflict with DPR: tc filters and sysctls on client-facing interfaces, software
 * that manages `lo`, other IPIP tunnels, and address conflicts with VIPs.
 */
import { ANYCAST_DEVICE } from '../../../datapath/host/interfaces.ts'
import { FALLBACK_DECAP_PRIORITY } from '../../../datapath/kernel/fallback.ts'
import { hasEarlyProgram } from '../../../datapath/kernel/loader/program-info.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import type { Commands } from '../../../system/linux/command.ts'
import { listLinks, listRoutes, type ListedRoute } from '../../../system/linux/ip.ts'
import type { KernelLink } from '../../../system/linux/links.ts'
import { gatewaysOf, readIpv6Routes } from '../../../system/linux/routes.ts'
import { checkIpv6, readSysctl } from '../../../system/linux/sysctl.ts'
import { BYPASS_PREFERENCE, isOurs, parseFilters, PREFERENCES } from '../../../datapath/linux/tc.ts'
import { ALIAS_RANGE } from '../../../system/ip/alias-address.ts'
import { ask } from '../../host/firewall/read-firewall.ts'
import { someOf } from '../../base/format.ts'
import { ok, orOk, problem, warning, type CheckResult, type ExaminedHost } from './check.ts'
import { isBroadcastOf, isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import { readResolvers } from '../../../system/linux/resolvers.ts'
import { runsOn } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { egressHookProblem } from '../../host/links/egress-hook.ts'
import { withIpv6 } from '../../host/links/host-facts.ts'
import { leavesIpipToKernel } from '../../state/host-plan.ts'
import { servesIpv6 } from './client-addresses.ts'
import { isKeepalivedRunning } from './keepalived.ts'
import { readLocalClientsObstacle } from './local-clients.ts'

/**
 * Checks that this host can serve IPv6 clients, if any service address is IPv6.
 * @throws HostError E_NO_IPV6
 */
export async function checkIpv6Routing(
  attachments: ExaminedHost['attachments'],
  config: ConfigFile,
): Promise<readonly CheckResult[]> {
  if (!servesIpv6(config)) return []
  await checkIpv6()
  const { toClients } = readIpv6Routes(attachments.map(({ ifindex }) => ifindex))
  if (toClients) return [ok('this host has an IPv6 route to clients')]
  const found = 'this host has no route to IPv6 clients, so it does not serve them'
  return [warning(found, 'add an IPv6 default route; until then other nodes serve IPv6 clients')]
}

/** Reads the routes into the alias address range, from all routing tables. */
export async function readAliasRoutes(commands: Commands): Promise<readonly ListedRoute[]> {
  return listRoutes(commands, 4, 'table', 'all', 'root', ALIAS_RANGE)
}

/** Checks that the alias address range is unused, except for the addresses that the daemon puts on `lo`. */
export function evaluateAliasRoutes(routes: readonly ListedRoute[]): readonly CheckResult[] {
  const others = routes.filter(({ type, dev }) => type !== 'local' || dev !== 'lo')
  if (others.length === 0) return [ok(`the alias address range ${ALIAS_RANGE} has no conflicting routes`)]
  const names = others.map(({ dst, dev }) => (dev === undefined ? dst : `${dst} on ${dev}`))
  const found = `this host has routes to ${someOf(names)}, inside ${ALIAS_RANGE}, which node-IP mode needs for alias addresses`
  return [problem(found, 'renumber that network, or remove publishNodeAddress on every node')]
}

// ── tc filters and interface settings ────────────────────────────────────────────────────────────────────────────────

const RP_FILTER_STRICT = 1

/** Output of `tc filter show`, by interface name. */
export type Listings = ReadonlyMap<string, string>

export async function readFilters({ commands, attachments }: ExaminedHost): Promise<Listings> {
  const listings = new Map<string, string>()
  for (const { interface: name } of attachments) {
    listings.set(name, await commands.run('tc', ['filter', 'show', 'dev', name, 'ingress']))
  }
  return listings
}

/** State of the tc hooks, apart from their filters. */
export interface Hooks {
  /** Interfaces with a tcx program (Linux 6.6 and later). tcx programs run before all tc filters. */
  early?: ReadonlySet<string>
  /** Findings about interfaces that lack an egress hook. */
  withoutEgress?: readonly CheckResult[]
}

/**
 * Reports third-party tc filters that use one of DPR's priorities or run before DPR's filters. Also reports interfaces
 * without a tc egress hook.
 */
export function evaluateFilters(
  listings: Listings,
  device: string,
  { early = new Set(), withoutEgress = [] }: Hooks = {},
): readonly CheckResult[] {
  const found = [...listings].flatMap(([name, listing]): CheckResult[] => {
    const ahead = early.has(name)
      ? 'eBPF program (tcx)'
      : firstPreference(listing) < BYPASS_PREFERENCE
        ? `tc filter at priority ${firstPreference(listing)}`
        : undefined
    if (ahead !== undefined) {
      const what =
        `${name} has a third-party ${ahead} that runs before DPR's filters: ` +
        'packets that it accepts never reach the datapath'
      return [warning(what, "exclude traffic to DPR's service addresses from it, or give DPR another interface")]
    }
    const remedy = `move that filter to another priority; list the filters with tc filter show dev ${name} ingress`
    const foreign = parseFilters(listing).find(
      (filter) => PREFERENCES.includes(filter.preference) && !isOurs(filter, [device]),
    )
    if (foreign !== undefined) {
      return [problem(`${name} has a third-party tc filter at priority ${foreign.preference}, which DPR needs`, remedy)]
    }
    const places = [
      [BYPASS_PREFERENCE, 'all packets on this interface are handled in user space'],
      [FALLBACK_DECAP_PRIORITY, 'tunneled connections stall while the daemon is not running'],
    ] as const
    return places
      .filter(([preference]) => hasForeignProgram(listing, preference))
      .map(([preference, without]) =>
        warning(`${name} has a third-party tc filter at priority ${preference}: ${without}`, remedy),
      )
  })
  return orOk([...withoutEgress, ...found], "no third-party tc filters at DPR's priorities")
}

/** Returns the lowest tc priority that a third-party filter uses, or Infinity if there is no such filter. */
function firstPreference(listing: string): number {
  const preferences = Array.from(listing.matchAll(/^filter .*\bpref (\d+) /gmu), ([, text]) => Number(text))
  return Math.min(...preferences.filter((preference) => hasForeignProgram(listing, preference)))
}

/** Reads which interfaces have tcx programs and which lack an egress hook. */
export function readHooks({ attachments, config }: ExaminedHost): Hooks {
  return {
    early: new Set(attachments.filter(({ ifindex }) => hasEarlyProgram(ifindex)).map((own) => own.interface)),
    withoutEgress: attachments
      .flatMap((own) => egressHookProblem(config ?? {}, { ...own, name: own.interface }) ?? [])
      .map(({ found, remedy }) => warning(found, remedy)),
  }
}

/** Whether a tc priority is used only by third-party filters. The names of DPR's programs start with `dpr-`. */
function hasForeignProgram(listing: string, preference: number): boolean {
  const here = listing.split('\n').filter((line) => line.startsWith('filter ') && line.includes(` pref ${preference} `))
  return here.length > 0 && !here.some((line) => / bpf .*\bdpr-/u.test(line))
}

export interface ReversePaths {
  /** Value of `conf.all.rp_filter`. The kernel uses the maximum of this and the per-interface value. */
  all: number
  own: ReadonlyMap<string, number>
}

export async function readReversePaths({ attachments }: ExaminedHost): Promise<ReversePaths> {
  const read = async (scope: string) => (await readSysctl(`net/ipv4/conf/${scope}/rp_filter`)) ?? 0
  const own = new Map<string, number>()
  for (const { interface: name } of attachments) own.set(name, await read(name))
  return { all: await read('all'), own }
}

export function evaluateRpFilter({ all, own }: ReversePaths, engine: ExaminedHost['engine']): readonly CheckResult[] {
  const strict = [...own].filter(([, value]) => Math.max(all, value) === RP_FILTER_STRICT).map(([name]) => name)
  if (engine === 'bpf' && strict.length > 0) {
    return orOk([], `strict rp_filter on ${strict.join(', ')}: clients with an asymmetric route need a running daemon`)
  }
  const found = strict.map((name) =>
    warning(
      `${name} has strict rp_filter (1): the TUN datapath handles all packets in user space, and while the daemon is ` +
        'not running the kernel drops packets with an asymmetric return path',
      `run sysctl -w net.ipv4.conf.${name.replaceAll('.', '/')}.rp_filter=2 and persist it in /etc/sysctl.d`,
    ),
  )
  return orOk(found, 'rp_filter is not strict')
}

/** Warns about interfaces with large receive offload (LRO). @param merging names of the interfaces with LRO on */
export function evaluateLro(merging: readonly string[]): readonly CheckResult[] {
  const found = merging.map((name) =>
    warning(
      `LRO is enabled on ${name}: coalesced packets are too large for tunnels and are dropped`,
      `run ethtool -K ${name} lro off, now and at every boot`,
    ),
  )
  return orOk(found, 'LRO is off on all interfaces')
}

// ── lo ────────────────────────────────────────────────────────────────────────────────────────────────────────────────

/**
 * Minimum ARP sysctl values that keep the kernel from using the VIPs on `lo` in ARP. The kernel uses the maximum of
 * `all` and the per-interface value.
 */
const ARP_MINIMA = { arp_ignore: 1, arp_announce: 2 } as const
type ArpSetting = keyof typeof ARP_MINIMA

export interface LoopbackFacts {
  /** VIPs for which the daemon has installed steering filters. */
  steered: readonly string[]
  onLoopback: readonly string[]
  /** Effective ARP sysctl values on each interface that has steering filters. */
  arp: readonly { interface: string; setting: ArpSetting; value: number }[]
  /**
   * Output of `nmcli -g GENERAL.STATE,GENERAL.CONNECTION device show lo`; undefined if NetworkManager is not running.
   */
  networkManager: string | undefined
}

/**
 * Reads the host state that other software may change while the daemon runs: the VIPs on `lo`, and the sysctls that
 * stop the kernel from answering ARP for them. The list of VIPs comes from the daemon's steering filters. If no filters
 * are installed, only the NetworkManager state can be checked.
 */
export async function readLoopback({ links, device }: ExaminedHost, listings: Listings): Promise<LoopbackFacts> {
  const steered = new Set<string>()
  const arp: LoopbackFacts['arp'][number][] = []
  for (const [name, listing] of listings) {
    const own = parseFilters(listing).filter((filter) => filter.device === device && filter.steered?.keys === '')
    for (const filter of own) steered.add(filter.steered!.address)
    if (own.length === 0) continue
    for (const setting of ['arp_ignore', 'arp_announce'] as const) {
      const read = async (scope: string) => (await readSysctl(`net/ipv4/conf/${scope}/${setting}`)) ?? 0
      arp.push({ interface: name, setting, value: Math.max(await read('all'), await read(name)) })
    }
  }
  return {
    steered: [...steered],
    onLoopback: withIpv6(links).flatMap(({ name, addresses }) =>
      name === 'lo' || name === ANYCAST_DEVICE ? addresses.map(({ address }) => address) : [],
    ),
    arp,
    networkManager: await ask('nmcli', '-g', 'GENERAL.STATE,GENERAL.CONNECTION', 'device', 'show', 'lo'),
  }
}

export function evaluateLoopback({ steered, onLoopback, arp, networkManager }: LoopbackFacts): readonly CheckResult[] {
  const found: CheckResult[] = []
  const missing = steered.filter((address) => !onLoopback.includes(address))
  if (missing.length > 0) {
    const what = `VIPs are missing from lo, so this host refuses connections to them: ${missing.join(', ')}`
    found.push(problem(what, 'run dpr status to see why the daemon has not restored them'))
  }
  for (const { interface: name, setting, value } of arp) {
    const minimum = ARP_MINIMA[setting]
    if (value >= minimum) continue
    const what =
      `${setting} on ${name} was lowered to ${value}: ` +
      'routers may send this host traffic for VIPs that other nodes own'
    const remedy =
      `run sysctl -w net.ipv4.conf.all.${setting}=${minimum}, ` +
      `and find out what changed the value: grep -r ${setting} /etc`
    found.push(problem(what, remedy))
  }
  // NetworkManager modifies `lo` only if `lo` has a connection profile, in which case the state is `(connected)`.
  // Without a profile, the state is `100 (connected (externally))`.
  const [state = '', profile = ''] = networkManager?.split('\n') ?? []
  if (state.includes('(connected)')) {
    const what = `NetworkManager manages lo with profile ${profile} and removes the VIPs when it applies the profile`
    found.push(
      warning(what, `apply the profile's settings to lo in another way, then run nmcli connection delete ${profile}`),
    )
  }
  return orOk(
    found,
    steered.length > 0 ? 'VIPs and ARP sysctls are as the daemon set them' : 'lo is not managed by NetworkManager',
  )
}

// ── tunnels ───────────────────────────────────────────────────────────────────────────────────────────────────────────

export interface LinkKind {
  name: string
  isUp: boolean
  /** Link type, such as `ipip` or `bridge`; undefined for a physical interface. */
  kind: string | undefined
  /** Local endpoint address of a tunnel, or `any`. */
  local: string | undefined
  /** Whether bridge netfilter is enabled on this bridge, regardless of the host-wide sysctl. */
  isFiltered: boolean
}

export async function readLinkKinds(commands: Commands): Promise<LinkKind[]> {
  const listed = await listLinks(commands)
  return listed.map(({ ifname = '', flags = [], linkinfo: { info_kind: kind, info_data: data } = {} }) => ({
    name: ifname,
    isUp: flags.includes('UP'),
    kind,
    local: data?.local,
    isFiltered: data?.nf_call_iptables === 1,
  }))
}

/**
 * Reports third-party IPIP tunnels that terminate at a node IP. The steering filters capture all IPIP packets (protocol
 * 4) to that address, and the datapath drops IPIP packets that are not from a peer. An LVS or Calico tunnel therefore
 * stops working when the daemon starts, except on Kubernetes with UDP tunnels.
 */
export function evaluateTunnels(
  links: readonly LinkKind[],
  attachments: ExaminedHost['attachments'],
  config?: Pick<ConfigFile, 'kubernetes' | 'tunnels'>,
): readonly CheckResult[] {
  if (config !== undefined && leavesIpipToKernel(config))
    return [ok("DPR uses UDP tunnels, and leaves IPIP to the kernel, as Calico's IPIP mode needs")]
  const own = attachments.map(({ address }) => address)
  const remedy = config?.kubernetes
    ? 'if it carries pod traffic, as in the IPIP mode of Calico, set tunnels: udp on every node'
    : 'terminate that tunnel at another address of this host, switch it to GRE, or take it down if it is unused'
  const found = links
    .filter(({ kind, isUp }) => kind === 'ipip' && isUp)
    .filter(({ local = 'any' }) => local === 'any' || own.includes(local))
    .map(({ name }) =>
      warning(
        `IPIP tunnel ${name} is up, but receives no packets sent to ${own.join(', ')} while the daemon runs`,
        remedy,
      ),
    )
  return orOk(found, 'no third-party IPIP tunnel terminates at a node IP')
}

// ── VIP conflicts ────────────────────────────────────────────────────────────────────────────────────────────────────

export interface AddressFacts {
  published: readonly string[]
  publishedRanges: readonly string[]
  device: string
  links: readonly Pick<KernelLink, 'name' | 'addresses'>[]
  gateways: readonly string[]
  resolvers: readonly string[]
  /** Why local clients stay on this node, if they do. */
  localClientsObstacle?: string | undefined
  /** Whether this node runs a DNS service at a VIP. */
  servesDns?: (vip: string) => boolean
  hasKeepalived?: boolean
}

/** The device to which kube-proxy in IPVS mode adds all Service addresses. */
export const IPVS_DEVICE = 'kube-ipvs0'

const DNS_PORT = 53
const UNUSED_VIP = 'use an unused address as the VIP'

export async function readAddresses(
  { links, device, engine }: ExaminedHost,
  config: ConfigFile,
): Promise<AddressFacts> {
  return {
    published: [...config.published, ...config.anycast, ...(config.floatingIps?.addresses ?? [])],
    publishedRanges: config.publishedRanges,
    device,
    links: withIpv6(links),
    gateways: [...links.flatMap(({ name }) => gatewaysOf(name)).map(formatIpv4), ...readIpv6Routes([]).gateways],
    resolvers: readResolvers(),
    localClientsObstacle: config.localClients ? readLocalClientsObstacle(config, engine) : 'localClients is false',
    servesDns(vip) {
      const service = serviceTableOf(config).find('udp', DNS_PORT, vip)
      return service !== undefined && runsOn(service, config)
    },
    hasKeepalived: await isKeepalivedRunning(),
  }
}

/**
 * Checks for address conflicts with VIPs. A VIP must not be configured on an interface of this host, because the kernel
 * would answer ARP for it even when another node owns it. A VIP must also not be this host's gateway,
 * because every VIP becomes a local address once the daemon runs.
 */
export function evaluateAddresses(facts: AddressFacts): readonly CheckResult[] {
  const { published, publishedRanges, device, links, gateways, resolvers } = facts
  const rangeOf = (address: string) => publishedRanges.find((range) => holds(range, address))
  const found: CheckResult[] = []
  for (const { name, addresses } of links) {
    if (['lo', ANYCAST_DEVICE, IPVS_DEVICE, device].includes(name)) continue
    for (const vip of published.filter((one) => addresses.some((own) => isBroadcastOf(one, own))))
      found.push(problem(`${vip} is both a VIP and the broadcast address of ${name}`, UNUSED_VIP))
    for (const { address, prefixLength } of addresses) {
      const range = rangeOf(address)
      if (range === undefined) continue
      const what =
        `${address} is configured on ${name} and is inside publishedRanges (${range}): the kernel answers ` +
        'ARP for it'
      const cutOver =
        'if keepalived holds this VIP, leave the address in place: start DPR on every node, then stop keepalived, ' +
        'the master last (docs/migrating.md)'
      const remedy =
        'if clients use the address, start DPR on every node first (docs/migrating.md). Then stop the program that ' +
        `manages it, or run ip address del ${address}/${prefixLength} dev ${name}; the daemon adds VIPs to lo itself`
      found.push(facts.hasKeepalived ? warning(`${what}, and keepalived is running`, cutOver) : problem(what, remedy))
    }
  }
  // A node that has joined need not list the cluster's VIPs, but has them on `lo`.
  const onLoopback = links.find(({ name }) => name === 'lo')?.addresses.map(({ address }) => address) ?? []
  const isVip = (address: string): boolean =>
    published.includes(address) ||
    publishedRanges.includes(`${address}/${address.includes(':') ? 128 : 32}`) ||
    (rangeOf(address) !== undefined && onLoopback.includes(address))
  for (const vip of resolvers.filter(isVip)) found.push(...evaluateResolver(vip, facts))
  const needed = [
    ...gateways.map((address) => ({ address, what: 'a gateway' })),
    ...resolvers.filter((address) => !isVip(address)).map((address) => ({ address, what: 'a DNS resolver' })),
  ]
  for (const { address, what } of needed) {
    const range = rangeOf(address)
    if (published.includes(address)) {
      found.push(problem(`${address} is both a VIP and ${what} of this host`, UNUSED_VIP))
    } else if (range !== undefined) {
      const risk =
        `${address}, ${what} of this host, is inside publishedRanges (${range}), ` +
        'so any node may claim that address as a VIP'
      found.push(warning(risk, 'narrow publishedRanges on every node so that it contains only VIPs'))
    }
  }
  return orOk(found, 'no address conflicts in publishedRanges')
}

function evaluateResolver(vip: string, { localClientsObstacle: obstacle, servesDns }: AddressFacts): CheckResult[] {
  if (obstacle === undefined) return []
  const found = `${vip} is both a VIP and a DNS resolver of this host, whose queries reach no peer because ${obstacle}`
  return [
    (servesDns?.(vip) ? warning : problem)(
      found,
      'remove that cause (docs/local-clients.md), or use node IPs as resolvers',
    ),
  ]
}

function holds(range: string, address: string): boolean {
  const [block, value] = [parseIpBlock(range), parseIp(address)]
  return block !== undefined && value !== undefined && isIn(block, value)
}
