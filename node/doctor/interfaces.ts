/**
 * Things of others on this host that get in the way of published addresses: filters and settings of the interfaces on
 * which their packets arrive, managers of `lo`, tunnels, and the addresses themselves.
 */
import { readFile } from 'node:fs/promises'
import { ANYCAST_DEVICE } from '../../datapath/host/interfaces.ts'
import { hasEarlyProgram } from '../../datapath/kernel/program-info.ts'
import { FALLBACK_DECAP_PRIORITY } from '../../datapath/kernel/fallback.ts'
import { checkIpv6, readSysctl } from '../../datapath/linux/sysctl.ts'
import { BYPASS_PREFERENCE, isOurs, parseFilters, PREFERENCES } from '../../datapath/linux/tc.ts'
import { ask } from '../firewall/read-firewall.ts'
import { ok, orOk, problem, warning, type Judgement, type ExaminedHost } from './check.ts'
import type { Commands } from '../../datapath/linux/command.ts'
import { formatIpv4 } from '../../datapath/packet/bytes.ts'
import { INNER_RANGE } from '../../datapath/packet/inner-address.ts'
import { isIn, parseIp, parseIpBlock } from '../config/ip.ts'
import { gatewaysOf, readIpv6Routes } from '../../datapath/linux/routes.ts'
import type { KernelLink } from '../../datapath/linux/links.ts'
import type { Config } from '../config/keys.ts'
import { egressHookProblem } from '../control/egress-hook.ts'
import { withIpv6 } from '../control/host-facts.ts'
import { servesIpv6 } from './client-addresses.ts'
import { someOf } from '../warnings.ts'

/**
 * Whether this host can serve clients of IPv6, where some is published.
 * @throws DatapathError E_NO_IPV6
 */
export async function lookAtIpv6(
  attachments: ExaminedHost['attachments'],
  config: Config,
): Promise<readonly Judgement[]> {
  if (!servesIpv6(config)) return []
  await checkIpv6()
  const { toClients } = readIpv6Routes(attachments.map(({ ifindex }) => ifindex))
  if (toClients) return [ok('this host has a route to clients')]
  const found = 'this host has no route to clients of IPv6, so it serves none'
  return [warning(found, 'give it a default route of IPv6; others serve those clients meanwhile')]
}

/** Route as `ip -j route` lists it. */
export interface ListedRoute {
  dst: string
  type?: string
  dev?: string
}

/** Routes of all tables into the range of inner addresses. */
export async function readInnerRoutes(commands: Commands): Promise<readonly ListedRoute[]> {
  const text = await commands.run('ip', ['-j', 'route', 'show', 'table', 'all', 'root', INNER_RANGE])
  return text.trim() === '' ? [] : (JSON.parse(text) as ListedRoute[])
}

/** Judges routes to inner addresses: a daemon has such addresses on `lo`, and nothing else may use any. */
export function judgeInnerRoutes(routes: readonly ListedRoute[]): readonly Judgement[] {
  const others = routes.filter(({ type, dev }) => type !== 'local' || dev !== 'lo')
  if (others.length === 0) return [ok(`nothing else uses ${INNER_RANGE}`)]
  const names = others.map(({ dst, dev }) => (dev === undefined ? dst : `${dst} on ${dev}`))
  const found = `this host has routes to ${someOf(names)}, within ${INNER_RANGE}, by which members know each other’s own addresses`
  return [problem(found, 'move that network, or remove publishNodeAddress on every node')]
}

// ── filters and settings ──────────────────────────────────────────────────────────────────────────────────────────────

const RP_FILTER_STRICT = 1

/** Listings of filters, by name of the interface. */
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
  /** Interfaces with programs at the hook that the kernel asks before all filters (tcx, Linux 6.6). */
  early?: ReadonlySet<string>
  /** Findings about interfaces that lack an egress hook. */
  withoutEgress?: readonly Judgement[]
}

/** Filters of others at our preferences and ahead of them, and missing hooks. */
export function judgeFilters(
  listings: Listings,
  device: string,
  { early = new Set(), withoutEgress = [] }: Hooks = {},
): readonly Judgement[] {
  const found = [...listings].flatMap(([name, listing]): Judgement[] => {
    const ahead = early.has(name)
      ? 'a BPF program (tcx)'
      : firstPreference(listing) < BYPASS_PREFERENCE
        ? `a filter at preference ${firstPreference(listing)}`
        : undefined
    if (ahead !== undefined) {
      const what = `${name} has ${ahead} of somebody else ahead of those of dpr: packets that it accepts never reach them`
      return [warning(what, 'let it leave packets for published addresses alone, or give dpr another interface')]
    }
    const remedy = `move it to another preference: tc filter show dev ${name} ingress`
    const foreign = parseFilters(listing).find(
      (filter) => PREFERENCES.includes(filter.preference) && !isOurs(filter, [device]),
    )
    if (foreign !== undefined) {
      return [problem(`${name} has a filter of somebody else at preference ${foreign.preference}`, remedy)]
    }
    const places = [
      [BYPASS_PREFERENCE, 'all packets that arrive there pass the engine’s worker'],
      [FALLBACK_DECAP_PRIORITY, 'tunnelled connections pause while no daemon runs'],
    ] as const
    return places
      .filter(([preference]) => hasForeignProgram(listing, preference))
      .map(([preference, without]) =>
        warning(`${name} has a filter of somebody else at preference ${preference}: ${without}`, remedy),
      )
  })
  return orOk([...withoutEgress, ...found], 'nobody else’s at the preferences of dpr')
}

/** First preference of filters that are not ours. Infinity: there is none. */
function firstPreference(listing: string): number {
  const preferences = Array.from(listing.matchAll(/^filter .*\bpref (\d+) /gmu), ([, text]) => Number(text))
  return Math.min(...preferences.filter((preference) => hasForeignProgram(listing, preference)))
}

/** Reads which interfaces have programs that see packets before any filter, and which lack an egress hook. */
export function readHooks({ attachments, config }: ExaminedHost): Hooks {
  return {
    early: new Set(attachments.filter(({ ifindex }) => hasEarlyProgram(ifindex)).map((own) => own.interface)),
    withoutEgress: attachments
      .flatMap((own) => egressHookProblem(config ?? {}, { ...own, name: own.interface }) ?? [])
      .map(({ found, remedy }) => warning(found, remedy)),
  }
}

/** Whether only others have filters at a preference: programs of ours have names that begin with `dpr-`. */
function hasForeignProgram(listing: string, preference: number): boolean {
  const here = listing.split('\n').filter((line) => line.startsWith('filter ') && line.includes(` pref ${preference} `))
  return here.length > 0 && !here.some((line) => / bpf .*\bdpr-/u.test(line))
}

export interface ReversePaths {
  /** Value of `all`; the larger one of this and an interface's own counts. */
  all: number
  own: ReadonlyMap<string, number>
}

export async function readReversePaths({ attachments }: ExaminedHost): Promise<ReversePaths> {
  const read = async (scope: string) => (await readSysctl(`net/ipv4/conf/${scope}/rp_filter`)) ?? 0
  const own = new Map<string, number>()
  for (const { interface: name } of attachments) own.set(name, await read(name))
  return { all: await read('all'), own }
}

export function judgeReversePaths({ all, own }: ReversePaths): readonly Judgement[] {
  const strict = [...own].filter(([, value]) => Math.max(all, value) === RP_FILTER_STRICT)
  const found = strict.map(([name]) =>
    warning(
      `${name} checks reverse paths strictly (1): all packets pass the engine’s worker, and while no daemon runs, those ` +
        'whose answers leave by another interface are dropped',
      `sysctl -w net.ipv4.conf.${name.replaceAll('.', '/')}.rp_filter=2, and the same in /etc/sysctl.d`,
    ),
  )
  return orOk(found, 'not strict')
}

/** Judges attachments whose cards merge received packets. @param merging names of those */
export function judgeMerging(merging: readonly string[]): readonly Judgement[] {
  const found = merging.map((name) =>
    warning(
      `${name} merges the packets that it receives (LRO): merged ones do not fit into tunnels, and are dropped`,
      `ethtool -K ${name} lro off, and the same at each boot`,
    ),
  )
  return orOk(found, 'no card merges packets for good')
}

// ── lo ────────────────────────────────────────────────────────────────────────────────────────────────────────────────

/** Least values that must hold; the larger one of `all` and the interface's own counts. */
const ARP_MINIMA = { arp_ignore: 1, arp_announce: 2 } as const
type ArpSetting = keyof typeof ARP_MINIMA

export interface LoopbackFacts {
  /** Published addresses for which a daemon of this host steers. */
  steered: readonly string[]
  onLoopback: readonly string[]
  /** Values in force on each steered interface. */
  arp: readonly { interface: string; setting: ArpSetting; value: number }[]
  /** Output of `nmcli -g GENERAL.STATE,GENERAL.CONNECTION device show lo`; undefined where it does not run. */
  networkManager: string | undefined
}

/**
 * Reads whether somebody else changes what the daemon has set: published addresses on `lo`, and the settings that keep
 * the kernel from answering ARP for them. Before a daemon steers there is nothing to compare with; NetworkManager can
 * be asked always.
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

export function judgeLoopback({ steered, onLoopback, arp, networkManager }: LoopbackFacts): readonly Judgement[] {
  const found: Judgement[] = []
  const missing = steered.filter((address) => !onLoopback.includes(address))
  if (missing.length > 0) {
    const what = `${missing.join(', ')}: published, and gone from lo, so that this host refuses its clients`
    found.push(problem(what, 'find out who has removed it, then restart the daemon, which puts it back'))
  }
  for (const { interface: name, setting, value } of arp) {
    const minimum = ARP_MINIMA[setting]
    if (value >= minimum) continue
    const what = `${name} has ${setting} ${value}: somebody has lowered it, and routers may send other hosts’ clients here`
    const remedy = `sysctl -w net.ipv4.conf.all.${setting}=${minimum}, and look for who sets it: grep -r ${setting} /etc`
    found.push(problem(what, remedy))
  }
  // `100 (connected (externally))`: NetworkManager only looks on, as it does unless somebody has given it a profile for lo.
  const [state = '', profile = ''] = networkManager?.split('\n') ?? []
  if (state.includes('(connected)')) {
    const what = `NetworkManager manages lo by its profile ${profile}, and removes published addresses when it applies that`
    found.push(warning(what, `nmcli connection delete ${profile}, and give lo by other means what that gave it`))
  }
  return orOk(found, steered.length > 0 ? 'as the daemon has set it' : 'nobody else manages it')
}

// ── tunnels ───────────────────────────────────────────────────────────────────────────────────────────────────────────

/** Interface as `ip -d -j link show` lists it. */
interface ListedLink {
  ifname?: string
  flags?: readonly string[]
  linkinfo?: { info_kind?: string; info_data?: { local?: string; nf_call_iptables?: number } }
}

export interface LinkKind {
  name: string
  isUp: boolean
  /** Kind of interface: `ipip`, `bridge`, …; undefined for an interface of the hardware. */
  kind: string | undefined
  /** Address at which a tunnel ends, or `any`. */
  local: string | undefined
  /** Whether a bridge's frames pass the firewall, whatever the host's setting. */
  isFiltered: boolean
}

export async function readLinkKinds(commands: Commands): Promise<LinkKind[]> {
  const listed = JSON.parse(await commands.run('ip', ['-d', '-j', 'link', 'show'])) as ListedLink[]
  return listed.map(({ ifname = '', flags = [], linkinfo: { info_kind: kind, info_data: data } = {} }) => ({
    name: ifname,
    isUp: flags.includes('UP'),
    kind,
    local: data?.local,
    isFiltered: data?.nf_call_iptables === 1,
  }))
}

/**
 * Tunnels of others that end at this host's own addresses. The steering takes every packet of protocol 4 that comes to
 * them, and the engine drops what no member has sent: a tunnel of LVS or Calico, say, stands still when a daemon starts.
 */
export function judgeTunnels(
  links: readonly LinkKind[],
  attachments: ExaminedHost['attachments'],
): readonly Judgement[] {
  const own = attachments.map(({ address }) => address)
  const found = links
    .filter(({ kind, isUp }) => kind === 'ipip' && isUp)
    .filter(({ local = 'any' }) => local === 'any' || own.includes(local))
    .map(({ name }) =>
      warning(
        `${name} is up: while the daemon runs, nothing arrives there of what is tunnelled to ${own.join(', ')}`,
        'let that tunnel end at another address of this host, or use GRE for it; or take it down if nobody needs it',
      ),
    )
  return orOk(found, 'nobody else’s end at the node addresses')
}

// ── published addresses ───────────────────────────────────────────────────────────────────────────────────────────────

export interface AddressFacts {
  published: readonly string[]
  publishedRanges: readonly string[]
  device: string
  links: readonly Pick<KernelLink, 'name' | 'addresses'>[]
  gateways: readonly string[]
  resolvers: readonly string[]
}

/** Files that name resolvers; the second one names those that systemd-resolved asks. */
const RESOLVER_FILES = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf']

export async function readAddresses({ links, device }: ExaminedHost, config: Config): Promise<AddressFacts> {
  const texts = await Promise.all(RESOLVER_FILES.map((file) => readFile(file, 'utf8').catch(() => '')))
  const resolvers = texts.flatMap((text) => [...text.matchAll(/^nameserver\s+(\S+)/gmu)].map((match) => match[1]!))
  return {
    published: [...config.published, ...config.anycast],
    publishedRanges: config.publishedRanges,
    device,
    links: withIpv6(links),
    gateways: [...links.flatMap(({ name }) => gatewaysOf(name)).map(formatIpv4), ...readIpv6Routes([]).gateways],
    resolvers: [...new Set(resolvers)],
  }
}

/**
 * Whether the published addresses are free to be published: none on an interface of this host, where the kernel would
 * answer ARP for it whoever announces it, and none that this host needs to reach elsewhere, since every published address
 * is its own once the daemon runs.
 */
export function judgeAddresses(facts: AddressFacts): readonly Judgement[] {
  const { published, publishedRanges, device, links, gateways, resolvers } = facts
  const rangeOf = (address: string) => publishedRanges.find((range) => holds(range, address))
  const found: Judgement[] = []
  for (const { name, addresses } of links) {
    if (name === 'lo' || name === ANYCAST_DEVICE || name === device) continue
    for (const { address, prefixLength } of addresses) {
      const range = rangeOf(address)
      if (range === undefined) continue
      const what = `${address} is on ${name} and inside publishedRanges (${range}): the kernel answers ARP for it`
      const remedy = `ip address del ${address}/${prefixLength} dev ${name}; the daemon puts what is published on lo`
      found.push(problem(what, remedy))
    }
  }
  const needed = [
    ...gateways.map((address) => ({ address, what: 'a gateway' })),
    ...resolvers.map((address) => ({ address, what: 'a name server' })),
  ]
  for (const { address, what } of needed) {
    const range = rangeOf(address)
    if (published.includes(address)) {
      found.push(problem(`${address} is published, and ${what} of this host`, 'publish an address that nobody has'))
    } else if (range !== undefined) {
      const risk = `${address}, ${what} of this host, is inside publishedRanges (${range}), where a member may announce it`
      found.push(warning(risk, 'narrow publishedRanges on every node, so that it holds published addresses only'))
    }
  }
  return orOk(found, 'nothing but published addresses in publishedRanges')
}

function holds(range: string, address: string): boolean {
  const [block, value] = [parseIpBlock(range), parseIp(address)]
  return block !== undefined && value !== undefined && isIn(block, value)
}
