/**
 * Tells the eBPF programs which IPv4 clients strict rp_filter would drop on a steered interface, because the route back
 * to them uses another interface. The programs deliver those clients' packets on the TUN device, which has loose
 * rp_filter (docs/design/delivery.md).
 *
 * The prefixes of all routes and rules divide the address space into regions whose addresses are routed alike. The
 * kernel is asked about one address per region. Where that is impossible, the `asymmetric` map stays empty, and the
 * sampled delivery fallbacks serve such clients.
 */
import type { HostLog } from '../host/host-context.ts'
import type { HostPlan } from '../host/plan.ts'
import { Entries, HashMap } from '../kernel/loader/bpf-maps.ts'
import {
  checksWithMark,
  dropsClient,
  hasStrictReversePath,
  type Prefix,
  readRouting,
  ReversePathChanges,
  type Routing,
} from '../../system/linux/reverse-path.ts'
import { withRouteSocket } from '../../system/linux/routes.ts'
import { isIpv6Text, parseIpv4 } from '../../system/ip/ip-text.ts'
import type { Delivery } from './delivery.ts'
import { DELIVERY, REVERSE_PATH } from './layout.generated.ts'

/** Half of the map's capacity, because new entries are added before the old ones are removed. */
const ENTRIES_MAX = 8_192
/** Maximum number of kernel verdicts per refresh. They block the main thread for about 15 µs each. */
const QUERIES_MAX = 16_384
/** Interval between checks for notifications. A check is one system call. */
const POLL_MS = 500
/** A refresh is followed by a pause this many times as long, so that route churn costs at most 5% of a core. */
const PAUSE_FACTOR = 20
/** Pause after the routing has proved too large, as with a full BGP table. */
const TOO_LARGE_PAUSE_MS = 60_000
/** Key bits before the client address: the interface and the destination. */
const FIXED_BITS = 64
const VALUE_BYTES = 4

const TOO_LARGE = 'there are too many routes'
const UNPREDICTABLE = 'routing rules select by mark, TOS, protocol or port'

const EVERYTHING: Prefix = { address: 0, length: 0 }
/** Addresses that no client has: "this network", loopback, link-local and multicast (RFC 6890, RFC 5771). */
const NO_CLIENTS: readonly Prefix[] = [
  { address: parseIpv4('0.0.0.0'), length: 8 },
  { address: parseIpv4('127.0.0.0'), length: 8 },
  { address: parseIpv4('169.254.0.0'), length: 16 },
  { address: parseIpv4('224.0.0.0'), length: 4 },
]

/** An entry of the `asymmetric` map. The longest matching prefix applies. */
export interface ReversePath {
  ifindex: number
  /** Local address; 0 for all addresses that have no matching entry of their own. */
  destination: number
  clients: Prefix
  isDropped: boolean
}

/** The kernel's verdict; see `dropsClient`. */
export type Verdict = (ifindex: number, local: number, client: number) => boolean | undefined

/** A prefix without the longer prefixes inside it. */
interface Region {
  prefix: Prefix
  parent: Region | undefined
  /** The region's lowest address; beyond the prefix if the region is empty. */
  lowest: number
}

function sizeOf({ length }: Prefix): number {
  return 2 ** (32 - length)
}

function contains(prefix: Prefix, address: number): boolean {
  return Math.floor(address / sizeOf(prefix)) === Math.floor(prefix.address / sizeOf(prefix))
}

/** Returns the regions of these prefixes, each after its parent. */
function regionsOf(prefixes: readonly Prefix[]): Region[] {
  const sorted = [EVERYTHING, ...NO_CLIENTS, ...prefixes]
    // The kernel accepts host bits in a rule's prefix.
    .map((prefix) => ({ ...prefix, address: prefix.address - (prefix.address % sizeOf(prefix)) }))
    .toSorted((a, b) => a.address - b.address || a.length - b.length)
  const regions: Region[] = []
  for (const prefix of sorted) {
    let parent = regions.at(-1)
    while (parent !== undefined && !contains(parent.prefix, prefix.address)) parent = parent.parent
    if (parent?.prefix.length === prefix.length) continue
    if (parent?.lowest === prefix.address) parent.lowest += sizeOf(prefix)
    regions.push({ prefix, parent, lowest: prefix.address })
  }
  return regions
}

/** Returns the prefixes whose verdict differs from that of the enclosing prefix. By default, clients are accepted. */
function exceptionsOf(regions: readonly Region[], drops: (client: number) => boolean | undefined) {
  const verdicts = new Map<Region | undefined, boolean>()
  return regions.flatMap((region) => {
    const { prefix, parent, lowest } = region
    const inherited = verdicts.get(parent) ?? false
    const hasClients = contains(prefix, lowest) && !NO_CLIENTS.some((one) => contains(one, lowest))
    const isDropped = (hasClients ? drops(lowest) : undefined) ?? inherited
    verdicts.set(region, isDropped)
    return isDropped === inherited ? [] : [{ clients: prefix, isDropped }]
  })
}

/**
 * Computes the entries of the `asymmetric` map. There are none if no client is dropped.
 * @param interfaces indices of the interfaces with strict rp_filter
 * @param addresses addresses at which the host serves clients
 * @returns undefined if that would exceed a limit
 */
export function planReversePaths(
  { destinations, sources, local }: Pick<Routing, 'destinations' | 'sources' | 'local'>,
  interfaces: readonly number[],
  addresses: readonly number[],
  drops: Verdict,
): ReversePath[] | undefined {
  const regions = regionsOf(destinations)
  // Addresses that match the same rules share their verdicts. The group that matches none uses destination 0.
  const groups = Map.groupBy(
    [...new Set(addresses)].filter((address) => local.some((prefix) => contains(prefix, address))),
    (address) => sources.flatMap((prefix, i) => (contains(prefix, address) ? i : [])).join(),
  )
  if (regions.length * groups.size * interfaces.length > QUERIES_MAX) return undefined
  const paths: ReversePath[] = []
  for (const ifindex of interfaces) {
    const exceptionsAt = ([address]: readonly number[]) =>
      address === undefined ? [] : exceptionsOf(regions, (client) => drops(ifindex, address, client))
    const common = exceptionsAt(groups.get('') ?? [])
    paths.push(...common.map((one) => ({ ifindex, destination: 0, ...one })))
    for (const [rules, group] of groups) {
      const own = rules === '' ? common : exceptionsAt(group)
      if (JSON.stringify(own) === JSON.stringify(common)) continue
      // An entry for all clients hides the entries of destination 0.
      if (common.length > 0 && own[0]?.clients.length !== 0) own.unshift({ clients: EVERYTHING, isDropped: false })
      if (paths.length + group.length * own.length > ENTRIES_MAX) return undefined
      for (const destination of group) paths.push(...own.map((one) => ({ ifindex, destination, ...one })))
    }
  }
  return paths.length > ENTRIES_MAX ? undefined : paths
}

type Served = Pick<HostPlan, 'interfaces' | 'vips' | 'ownAddresses'>

/** Keeps the `asymmetric` map and its flags up to date. */
export class ReversePaths {
  readonly #delivery: Pick<Delivery, 'maps' | 'table'>
  readonly #log: HostLog
  readonly #changes = new ReversePathChanges()
  readonly #entry = new Entries(1, REVERSE_PATH.bytes, VALUE_BYTES)
  readonly #map: HashMap
  #written = new Map<string, ReversePath>()
  #timer: NodeJS.Timeout | undefined
  /** Why the map is empty although an interface is strict. */
  #obstacle: string | undefined

  constructor(delivery: Pick<Delivery, 'maps' | 'table'>, log: HostLog) {
    this.#delivery = delivery
    this.#log = log
    this.#map = new HashMap(delivery.maps.asymmetric)
  }

  /** Fills the map for a plan, and then follows the host's routes, rules and settings. */
  follow(plan: Served): void {
    const startMs = performance.now()
    const findStrict = () =>
      plan.interfaces.filter(({ name, isWgIngress }) => isWgIngress !== true && hasStrictReversePath(name))
    // Subscribe before reading, so that no change is missed.
    this.#changes.subscribe(false)
    if (findStrict().length > 0) this.#changes.subscribe(true)
    const strict = findStrict()
    const found = strict.length === 0 ? [] : findPaths(plan, strict)
    const obstacle = typeof found === 'string' ? found : undefined
    if (obstacle !== undefined && obstacle !== this.#obstacle) {
      this.#log.info(
        { event: 'delivery', reason: obstacle },
        'cannot predict which clients strict rp_filter drops; such clients depend on the delivery fallbacks',
      )
    }
    this.#obstacle = obstacle
    const before = JSON.stringify([...this.#written])
    const isWritten = this.#write(typeof found === 'string' ? [] : found)
    const { view } = this.#delivery.table.state
    view.setUint16(DELIVERY.hasStrict, Number(strict.length > 0), true)
    view.setUint16(DELIVERY.hasAsymmetric, Number(this.#written.size > 0), true)
    if (JSON.stringify([...this.#written]) !== before) {
      const prefixes = [...this.#written.values()].filter(({ isDropped }) => isDropped).length
      this.#log.info({ event: 'rp-filter', prefixes }, 'updated the client prefixes that strict rp_filter would drop')
    }

    const poll = (afterMs: number): void => {
      const check = () => (!isWritten || this.#changes.changed() ? this.follow(plan) : poll(POLL_MS))
      clearTimeout(this.#timer)
      this.#timer = setTimeout(check, afterMs).unref()
    }
    poll(obstacle === TOO_LARGE ? TOO_LARGE_PAUSE_MS : Math.max(POLL_MS, (performance.now() - startMs) * PAUSE_FACTOR))
  }

  /** Stops following the host. The entries stay in effect. Call it before closing the maps. */
  stop(): void {
    clearTimeout(this.#timer)
    this.#changes.close()
  }

  /**
   * Adds longer prefixes first and removes them last, so that a client whose verdict stays the same never gets that of
   * an enclosing prefix. @returns false if the kernel rejected a change
   */
  #write(paths: readonly ReversePath[]): boolean {
    const wanted = new Map(paths.map((path) => [keyOf(path), path]))
    for (const [key, path] of [...wanted].toSorted(([, a], [, b]) => specificFirst(a, b))) {
      if (this.#written.get(key)?.isDropped === path.isDropped) continue
      if (!this.#map.addOne(this.#encode(path), 0)) return false
      this.#written.set(key, path)
    }
    for (const [key, path] of [...this.#written].toSorted(([, a], [, b]) => specificFirst(b, a))) {
      if (wanted.has(key)) continue
      if (!this.#map.removeOne(this.#encode(path), 0)) return false
      this.#written.delete(key)
    }
    return true
  }

  #encode({ ifindex, destination, clients, isDropped }: ReversePath): Entries {
    const { keys, values } = this.#entry
    keys.view.setUint32(REVERSE_PATH.bits, FIXED_BITS + clients.length, true)
    keys.view.setUint32(REVERSE_PATH.ifindex, ifindex, true)
    keys.view.setUint32(REVERSE_PATH.destination, destination)
    keys.view.setUint32(REVERSE_PATH.client, clients.address)
    values.view.setUint32(0, Number(isDropped), true)
    return this.#entry
  }
}

function keyOf({ ifindex, destination, clients }: ReversePath): string {
  return `${ifindex} ${destination} ${clients.address}/${clients.length}`
}

function specificFirst(a: ReversePath, b: ReversePath): number {
  return b.destination - a.destination || b.clients.length - a.clients.length
}

/** @returns the map's entries, or the reason why they cannot be computed */
function findPaths(
  { interfaces, vips, ownAddresses = [] }: Served,
  strict: Served['interfaces'],
): ReversePath[] | string {
  const addresses = [...vips, ...ownAddresses, ...interfaces.flatMap((one) => (one.isWgIngress ? [] : one.address))]
  const found = withRouteSocket((fd) => {
    const routing = readRouting(fd)
    if (routing === undefined) return TOO_LARGE
    const usesMarks = routing.selectsByMark && strict.some(({ name }) => checksWithMark(name))
    if (usesMarks || routing.selectsByHeader) return UNPREDICTABLE
    const paths = planReversePaths(
      routing,
      strict.map(({ ifindex }) => ifindex),
      addresses.filter((address) => !isIpv6Text(address)).map(parseIpv4),
      (ifindex, local, client) => dropsClient(fd, ifindex, local, client),
    )
    return paths ?? TOO_LARGE
  })
  return found ?? 'a netlink socket cannot be opened'
}
