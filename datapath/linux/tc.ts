/**
 * The steering filters: tc ingress filters that redirect frames from the kernel's network stack to the TUN device. This
 * file builds their `tc -batch -` commands and parses tc's filter listing. All u32 ingress filters also match the
 * interface's own destination MAC. (tc calls a filter's priority its "preference".)
 *
 *     priority 48100   eBPF classifier, if the kernel accepts it                        → local stack, or next filter
 *     priority 48101   destination is a VIP (one filter per VIP)                        → TUN device
 *     priority 48102   destination is the node IP, protocol 4 (IPIP)                    → TUN device
 *                      In NAT mode also path probes (protocol 253) and packets without ports at the usual offset:
 *                      fragments (one filter per offset bit and for "more fragments") and headers with options
 *     priority 48103   destination is the node IP; in NAT mode, service ports and ICMP errors
 *
 * With IPv6 VIPs (each priority handles only one protocol):
 *
 *     priority 48102   additionally protocol 41, IPv6 in IPv4                           → TUN device
 *     priority 48109   the eBPF datapath, for IPv6                                      → local stack, or next filter
 *     priority 48110   neighbor solicitations                                           → not redirected
 *     priority 48111   destination is a VIP, or a client-facing node IP with an extension header
 *                      before the ports                                                 → TUN device
 *     priority 48112   destination is a client-facing node IP; service ports or ICMP errors
 *
 * Priority 48113 has the eBPF datapath's ARP responder.
 *
 * On egress, in node-IP mode (docs/design/node-ip.md), each after the eBPF datapath's filter at 48100 or 48109:
 *
 *     priority 48104   source is an IPv4 alias address                                  → TUN device
 *     priority 48114   source is an IPv6 alias address                                  → TUN device
 *
 * With floating IPs, ../kernel/floating-filter.ts adds a first filter on ingress and a last one on egress.
 *
 * Filters that match beyond the IP header have their own priority, which comes last. If a packet is too short for a
 * match, as a last fragment can be, u32 skips the whole priority and not just that filter.
 *
 * Skip filters use that rule on purpose. A skip filter comes first in its priority and matches packets that no other
 * filter there can match. Its last key lies beyond the end of any packet, so u32 continues with the next priority.
 *
 * UDP tunnel packets reach these filters as IPIP, because udp.bpf.c has removed their UDP header. On an interface with
 * `hasForeignIpip`, that program also flags them, and skip filters leave unflagged packets of protocols 4 and 41 to the
 * kernel.
 *
 * With more than `FLAT_PORTS_MAX` port filters, they move to a u32 hash table with one bucket per 256 ports. The filter
 * that links to the table matches the MAC and the node IP.
 *
 * VIP filters ignore ports, because non-first fragments and ICMP errors have none. They must match the MAC, because tc
 * also sees flooded and promiscuous frames for other hosts, which would then be answered twice. u32 evaluates the
 * filters linearly for every IPv4 frame at up to 10 ns each, so 300 VIPs cost up to 3 µs per frame. More VIPs would
 * need a u32 hash table on the last octet.
 *
 * The priorities are reserved only by convention. A filter counts as DPR's only if it also has DPR's class ID, links
 * to DPR's hash table, or redirects to DPR's device or to `*` (tc's name for a deleted device). The clsact qdisc is shared with other programs
 * and is never removed while it has filters.
 */
import { ALIAS_RANGE, ALIAS_RANGE_IPV6 } from '../../system/ip/alias-address.ts'
import { formatIpv6, isIpv6Text } from '../../system/ip/ip-text.ts'
import { portPrefixes, type NodePort } from './node-ports.ts'

const ADDRESS_PREFERENCE = 48_101
/** Priorities of the node IP filters: those that match only the IP header, and those that match beyond it. */
const HEADER_PREFERENCE = 48_102
const PORTS_PREFERENCE = 48_103
export const PREFERENCES: readonly number[] = [ADDRESS_PREFERENCE, HEADER_PREFERENCE, PORTS_PREFERENCE]
const NEIGHBOUR_PREFERENCE = 48_110
const IPV6_PREFERENCE = 48_111
const IPV6_PORTS_PREFERENCE = 48_112
/** Priorities that DPR uses only while there are IPv6 VIPs. */
export const IPV6_PREFERENCES: readonly number[] = [NEIGHBOUR_PREFERENCE, IPV6_PREFERENCE, IPV6_PORTS_PREFERENCE]
const EGRESS_FILTERS = {
  ip: { preference: 48_104, source: `ip src ${ALIAS_RANGE}` },
  ipv6: { preference: 48_114, source: `ip6 src ${ALIAS_RANGE_IPV6}` },
} as const
/** Priorities of all u32 filters. */
export const STEERING_PREFERENCES = {
  ingress: [...PREFERENCES, ...IPV6_PREFERENCES],
  egress: Object.values(EGRESS_FILTERS).map(({ preference }) => preference),
}
/** Address family of an alias address egress filter. */
export type EgressFamily = keyof typeof EGRESS_FILTERS
/** Class ID that marks DPR's non-redirecting filters. */
const PASSING_CLASS = 'bbee:1'

/** Up to this many port filters form a plain list, which is all that releases without hash tables can remove. */
const FLAT_PORTS_MAX = 64
/** u32 IDs of the port hash tables, by priority. The kernel assigns IDs from 800. */
const PORT_TABLES: Readonly<Record<number, string>> = { [PORTS_PREFERENCE]: '7b1', [IPV6_PORTS_PREFERENCE]: '7b2' }
const BUCKET_PORTS = 256
/** The last key of a skip filter. Even a packet merged by GRO is shorter than this offset. */
const SKIP_KEY = key(2 ** 24, 1, 1)

const IPPROTO = { tcp: 6, udp: 17 } as const
const IPIP_PROTOCOL = 4
const IPV6_PROTOCOL = 41
const ICMP_PROTOCOL = 1
const PROBE_PROTOCOL = 253
/** Offsets of 32-bit words in the IPv4 header. `PORTS` is the first word after a header without options. */
const LENGTHS = 0
const IDENTIFICATION = 4
const TTL_PROTOCOL = 8
const PORTS = 20
/** Number of header bits that indicate a fragment: 13 offset bits and "more fragments". */
const FRAGMENT_BITS = 14
/** The header flag with which udp.bpf.c marks a packet that arrived in a UDP tunnel. */
const UNWRAPPED_FLAG = 0x8000
/**
 * ICMP error types (RFC 792). `ICMP_TYPE_MASK` ignores one bit, so the filter for type 3 also matches type 11, and the
 * filter for type 4 also matches type 12.
 */
const ICMP_ERROR_TYPES = [3, 4] as const
const ICMP_TYPE_MASK = 0xf7
/**
 * Offsets of 32-bit words in an IPv6 packet: the next header field, the destination address, and the first word after
 * the header.
 */
const NEXT_HEADER = 4
const IPV6_DESTINATION = [24, 28, 32, 36] as const
const BEHIND_IPV6 = 40
/**
 * Extension headers that can precede TCP or UDP: hop-by-hop, destination options, routing and fragment (RFC 8200, 4).
 */
const EXTENSION_HEADERS = [0, 60, 43, 44] as const
/** ICMPv6 error types 1 to 4 (RFC 4443). The second entry matches types 2 and 3. */
const ICMPV6_ERRORS = [
  { type: 1, mask: 0xff },
  { type: 2, mask: 0xfe },
  { type: 4, mask: 0xff },
] as const
const ICMPV6_PROTOCOL = 58
const SOLICITATION_KEYS = `${nextHeaderKey(ICMPV6_PROTOCOL)} ${key(BEHIND_IPV6, 135 * 2 ** 24, 0xff * 2 ** 24)}`

/** Match conditions of one steering filter. */
export interface Steered {
  preference: number
  /** MAC in lower case; empty matches any. */
  mac: string
  /** Destination address; empty matches any. */
  address: string
  /** Further conditions, as u32 keys `offset:value/mask`, in order of offset, joined by spaces. */
  keys: string
  /** Bucket of the port hash table that holds the filter. */
  bucket?: number
  /** Set if the filter links to the port hash table instead of redirecting. */
  isLink?: true
}

/** A u32 filter, or another classifier's entry, as listed. */
export interface ListedFilter {
  preference: number
  protocol: string
  kind: string
  /** tc's handle, by which a single u32 filter is deleted. */
  handle: string
  /** Device to which the filter redirects; undefined if it does not redirect. */
  device: string | undefined
  /** Class ID of a non-redirecting filter. */
  classId: string | undefined
  /** Whether the filter links to DPR's port hash table. */
  isLink?: true
  /** Match conditions, if the filter has the form of a steering filter. */
  steered: Steered | undefined
}

/** @param nodePorts undefined unless the node IPs take part in load balancing */
export function wantedFilters(
  own: { mac: string; hasForeignIpip?: true },
  tunnelAddresses: readonly string[],
  vips: readonly string[],
  nodePorts?: readonly NodePort[],
  ownIpv6: readonly string[] = [],
): Steered[] {
  const mac = own.mac.toLowerCase()
  const hasIpv6 = vips.some(isIpv6Text)
  const ownIpv4 = [...new Set(tunnelAddresses)]
  const protocols = [IPIP_PROTOCOL, ...(hasIpv6 ? [IPV6_PROTOCOL] : []), ...(nodePorts ? [PROBE_PROTOCOL] : [])]
  const foreign = (own.hasForeignIpip ? [IPIP_PROTOCOL, IPV6_PROTOCOL] : []).map(
    (protocol) => `${key(IDENTIFICATION, 0, UNWRAPPED_FLAG)} ${protocolKey(protocol)} ${SKIP_KEY}`,
  )
  return [
    // These are installed first, so that no foreign packet is steered in the meantime.
    ...atAddresses(HEADER_PREFERENCE, '', [''], foreign),
    ...(hasIpv6 ? [{ preference: NEIGHBOUR_PREFERENCE, mac, address: '', keys: SOLICITATION_KEYS }] : []),
    ...[...new Set(vips)].map((address) => {
      const preference = isIpv6Text(address) ? IPV6_PREFERENCE : ADDRESS_PREFERENCE
      return { preference, mac, address, keys: '' }
    }),
    ...atAddresses(HEADER_PREFERENCE, mac, ownIpv4, protocols.map(protocolKey)),
    ...(nodePorts === undefined || nodePorts.length === 0
      ? []
      : [...ipv4Filters(mac, ownIpv4, nodePorts), ...ipv6Filters(mac, ownIpv6, nodePorts)]),
  ]
}

function atAddresses(preference: number, mac: string, addresses: readonly string[], all: readonly string[]): Steered[] {
  return addresses.flatMap((address) => all.map((keys) => ({ preference, mac, address, keys })))
}

/** Filters for service traffic to IPv4 node IPs, including packets whose ports are not at the usual offset. */
function ipv4Filters(mac: string, addresses: readonly string[], ports: readonly NodePort[]): Steered[] {
  const unusual = [
    ...Array.from({ length: FRAGMENT_BITS }, (_, bit) => key(IDENTIFICATION, 1 << bit, 1 << bit)),
    // Match IP headers with options (IHL above 5). The first key covers IHL 6 and 7, the second 8 to 15.
    key(LENGTHS, 0x0600_0000, 0x0e00_0000),
    key(LENGTHS, 0x0800_0000, 0x0800_0000),
  ]
  const usual = `${key(LENGTHS, 0x0500_0000, 0x0f00_0000)} ${key(IDENTIFICATION, 0, 2 ** FRAGMENT_BITS - 1)}`
  const skipped = Object.values(IPPROTO).map((protocol) => `${usual} ${protocolKey(protocol)} ${SKIP_KEY}`)
  const errors = ICMP_ERROR_TYPES.map(
    (type) => `${protocolKey(ICMP_PROTOCOL)} ${key(PORTS, type * 2 ** 24, ICMP_TYPE_MASK * 2 ** 24)}`,
  )
  return [
    ...atAddresses(ADDRESS_PREFERENCE, '', addresses, [SKIP_KEY]),
    ...atAddresses(HEADER_PREFERENCE, mac, addresses, unusual),
    ...atAddresses(HEADER_PREFERENCE, '', [''], skipped),
    ...portFilters(PORTS_PREFERENCE, mac, addresses, ports),
    ...atAddresses(PORTS_PREFERENCE, mac, addresses, errors),
  ]
}

/** Filters for service traffic to IPv6 node IPs. */
function ipv6Filters(mac: string, addresses: readonly string[], ports: readonly NodePort[]): Steered[] {
  const skipped = Object.values(IPPROTO).map((protocol) => `${nextHeaderKey(protocol)} ${SKIP_KEY}`)
  const errors = ICMPV6_ERRORS.map(
    ({ type, mask }) => `${nextHeaderKey(ICMPV6_PROTOCOL)} ${key(BEHIND_IPV6, type * 2 ** 24, mask * 2 ** 24)}`,
  )
  return [
    ...atAddresses(IPV6_PREFERENCE, mac, addresses, EXTENSION_HEADERS.map(nextHeaderKey)),
    ...atAddresses(IPV6_PREFERENCE, '', addresses, skipped),
    ...portFilters(IPV6_PORTS_PREFERENCE, mac, addresses, ports),
    ...atAddresses(IPV6_PORTS_PREFERENCE, mac, addresses, errors),
  ]
}

function portFilters(
  preference: number,
  mac: string,
  addresses: readonly string[],
  ports: readonly NodePort[],
): Steered[] {
  if (addresses.length === 0) return []
  const typeKey = preference === PORTS_PREFERENCE ? protocolKey : nextHeaderKey
  const prefixes = (sizeMax?: number) =>
    ports.flatMap((range) =>
      portPrefixes(range, sizeMax).map(({ port, mask }) => ({
        keys: `${typeKey(IPPROTO[range.protocol])} ${key(portsOffset(preference), port, mask)}`,
        bucket: Math.floor(port / BUCKET_PORTS),
      })),
    )
  const flat = prefixes().map(({ keys }) => keys)
  if (flat.length <= FLAT_PORTS_MAX) return atAddresses(preference, mac, addresses, flat)
  return [
    ...prefixes(BUCKET_PORTS).map((prefix) => ({ preference, mac: '', address: '', ...prefix })),
    ...addresses.map((address) => ({ preference, mac, address, keys: '', isLink: true as const })),
  ]
}

function portsOffset(preference: number): number {
  return preference === PORTS_PREFERENCE ? PORTS : BEHIND_IPV6
}

function nextHeaderKey(header: number): string {
  return key(NEXT_HEADER, header << 8, 0xff00)
}

function protocolKey(protocol: number): string {
  return key(TTL_PROTOCOL, protocol << 16, 0x00ff_0000)
}

function key(offset: number, value: number, mask: number): string {
  return `${offset}:${hex(value)}/${hex(mask)}`
}

function hex(value: number): string {
  return value.toString(16).padStart(8, '0')
}

/** Returns a text that is equal for equal filters. */
export function steeredKey({ preference, mac, address, keys, bucket, isLink }: Steered): string {
  return [preference, mac, address, keys, bucket, isLink].join()
}

export function isSkip({ keys }: Steered): boolean {
  return keys.endsWith(SKIP_KEY)
}

/** @param order position of a skip filter in its priority, below 0x800, where the other filters start */
export function addLine(interfaceName: string, steered: Steered, device: string, order?: number): string {
  const { preference, mac, address, keys, bucket, isLink } = steered
  const isIpv6 = IPV6_PREFERENCES.includes(preference)
  const own = keys.replaceAll(/(\d+):(\w+)\/(\w+) ?/g, ' match u32 0x$2 0x$3 at $1')
  const destination = address === '' ? '' : isIpv6 ? ` match ip6 dst ${address}/128` : ` match ip dst ${address}/32`
  // Put the most selective matches first, because u32 stops at the first mismatch.
  const matches = (isSkip(steered) ? destination + own : own + destination) + (mac && ` match ether dst ${mac}`)
  const table = PORT_TABLES[preference]
  const place =
    bucket === undefined ? (order === undefined ? '' : ` order ${order}`) : ` ht ${table}:${bucket.toString(16)}:`
  let action = `action mirred egress redirect dev ${device}`
  if (preference === NEIGHBOUR_PREFERENCE) action = `classid ${PASSING_CLASS}`
  if (isLink) action = `hashkey mask 0x0000ff00 at ${portsOffset(preference)} link ${table}:`
  return `filter add dev ${interfaceName} ingress ${at(preference)} u32${place}${matches} ${action}`
}

/** tc command that creates the port hash table of a priority, unless the listing has it. */
export function addTableLines(interfaceName: string, preference: number, listing: string): string[] {
  const table = PORT_TABLES[preference]!
  if (listing.includes(` fh ${table}: `)) return []
  return [`filter add dev ${interfaceName} ingress ${at(preference)} handle ${table}: u32 divisor 256`]
}

/** tc command that adds the egress filter for packets from alias addresses. */
export function addEgressFilterLine(interfaceName: string, device: string, family: EgressFamily): string {
  const { preference, source } = EGRESS_FILTERS[family]
  return (
    `filter add dev ${interfaceName} egress protocol ${family} pref ${preference} u32 match ${source} ` +
    `action mirred egress redirect dev ${device}`
  )
}

/** tc command that deletes the egress filter for packets from alias addresses. */
export function deleteEgressFilterLine(interfaceName: string, family: EgressFamily): string {
  return `filter del dev ${interfaceName} egress protocol ${family} pref ${EGRESS_FILTERS[family].preference} u32`
}

/**
 * Returns the state of the alias address egress filter, given the interface's egress listing. `stale` means that it
 * redirects to a deleted or different device. `foreign` means that another program's filter uses its priority.
 */
export function egressFilterState(
  listing: string,
  device: string,
  family: EgressFamily,
): 'none' | 'there' | 'stale' | 'foreign' {
  const { preference: own } = EGRESS_FILTERS[family]
  if (!mentionsPreference(listing, own)) return 'none'
  const filters = parseFilters(listing).filter(({ preference }) => preference === own)
  if (filters.some((filter) => filter.kind !== 'u32')) return 'foreign'
  return filters.length === 1 && filters[0]!.device === device ? 'there' : 'stale'
}

function at(preference: number): string {
  return `protocol ${IPV6_PREFERENCES.includes(preference) ? 'ipv6' : 'ip'} pref ${preference}`
}

/** tc command that deletes a single filter. */
export function deleteLine(interfaceName: string, { preference, handle }: ListedFilter): string {
  return `filter del dev ${interfaceName} ingress ${at(preference)} handle ${handle} u32`
}

/** tc command that deletes all filters at a priority. The kernel rejects it if the classifier is not u32. */
export function deletePreferenceLine(interfaceName: string, preference: number): string {
  return `filter del dev ${interfaceName} ingress ${at(preference)} u32`
}

/** tc priority of the eBPF classifier that runs before the steering filters (kernel/bypass.ts). */
export const BYPASS_PREFERENCE = 48_100
export const BYPASS_NAME = 'dpr-bypass'

/** tc filter name of the eBPF datapath's programs (kernel/programs.ts), which are attached at `BYPASS_PREFERENCE`. */
export const PROGRAMS_NAME = 'dpr-engine'

export function mentionsBypass(listing: string): boolean {
  return mentions(listing, BYPASS_NAME)
}

/** Whether the eBPF datapath's programs are attached. They keep running after the daemon restarts or dies. */
export function mentionsPrograms(listing: string): boolean {
  return mentions(listing, PROGRAMS_NAME)
}

function mentions(listing: string, name: string): boolean {
  return new RegExp(`^filter .*pref ${BYPASS_PREFERENCE} bpf .*\\b${name}\\b`, 'm').test(listing)
}

export function deleteBypassLine(interfaceName: string): string {
  return `filter del dev ${interfaceName} ingress protocol ip pref ${BYPASS_PREFERENCE} bpf`
}

/** tc priority of the eBPF datapath's IPv6 filter, which also keeps running without the daemon. */
export const IPV6_PROGRAM_PREFERENCE = 48_109

/** tc command that deletes the eBPF datapath's IPv6 filter, if it is attached. */
export function deleteIpv6ProgramLines(interfaceName: string, listing: string): string[] {
  const isThere = new RegExp(`^filter .*pref ${IPV6_PROGRAM_PREFERENCE} bpf .*\\b${PROGRAMS_NAME}\\b`, 'm').test(
    listing,
  )
  return isThere ? [`filter del dev ${interfaceName} ingress protocol ipv6 pref ${IPV6_PROGRAM_PREFERENCE} bpf`] : []
}

/**
 * tc priority of the fallback decapsulator (kernel/fallback.ts), which intentionally stays attached if the daemon dies.
 */
const FALLBACK_PREFERENCE = 48_120

export function mentionsFallback(listing: string): boolean {
  return new RegExp(`^filter .*pref ${FALLBACK_PREFERENCE} bpf .*\\bdpr-decap\\b`, 'm').test(listing)
}

export function deleteFallbackLine(interfaceName: string): string {
  return `filter del dev ${interfaceName} ingress protocol ip pref ${FALLBACK_PREFERENCE} bpf`
}

export function isOurs(filter: ListedFilter, devices: readonly string[]): boolean {
  if (filter.kind !== 'u32') return false
  if (filter.isLink) return true
  return filter.device === undefined ? filter.classId === PASSING_CLASS : ['*', ...devices].includes(filter.device)
}

/** Whether the listing has any entry at a priority, even an empty u32 hash table. */
export function mentionsPreference(listing: string, preference: number): boolean {
  return listing.includes(` pref ${preference} `)
}

/**
 * Parses the text output of `tc filter show dev IF ingress`. The JSON output is unusable, because it repeats the key
 * "match" and a JSON parser keeps only one of the values.
 */
export function parseFilters(listing: string): ListedFilter[] {
  const filters: ListedFilter[] = []
  const matchesOf = new Map<ListedFilter, Map<number, string>>()
  for (const line of listing.split('\n')) {
    const header = /^filter (?:.+ )?protocol (\S+) pref (\d+) (\S+) chain \d+(?: (?:fh|handle) (\S+))?/.exec(line)
    if (header !== null) {
      const [, protocol = '', preference = '', kind = '', handle = ''] = header
      // Skip u32 lines that are not filters: hash tables (handle "800:") and lines without a handle. A filter's handle
      // looks like "800::801".
      if (kind === 'u32' ? !/^[0-9a-f]+:[0-9a-f]*:[0-9a-f]+$/.test(handle) : handle === '') continue
      const classId = / \*?flowid ([0-9a-f]+:[0-9a-f]+) /.exec(line)?.[1]
      const filter = { preference: Number(preference), protocol, kind, handle, device: undefined, classId }
      const isLink = / link ([0-9a-f]+): /.exec(line)?.[1] === (PORT_TABLES[filter.preference] ?? '')
      filters.push({ ...filter, ...(isLink && { isLink }), steered: undefined })
      matchesOf.set(filters.at(-1)!, new Map())
      continue
    }
    const filter = filters.at(-1)
    if (filter === undefined) continue
    const match = /^ {2}match ([0-9a-f]{8}\/[0-9a-f]{8}) at (-?\d+)$/.exec(line)
    if (match !== null) matchesOf.get(filter)!.set(Number(match[2]), match[1]!)
    filter.device ??= /mirred \(Egress Redirect to device (\S+)\)/.exec(line)?.[1]
  }
  for (const [filter, found] of matchesOf) {
    if (isOurs(filter, [filter.device ?? ''])) filter.steered = steeredBy(filter, found)
  }
  return filters
}

/**
 * Extracts a filter's match conditions. The destination MAC is at offsets -16 (two bytes) and -12. The destination IP
 * is at offset 16 for IPv4, or in four words from offset 24 for IPv6.
 */
function steeredBy(
  { preference, handle, isLink }: ListedFilter,
  matches: ReadonlyMap<number, string>,
): Steered | undefined {
  const whole = (at: number) => /^([0-9a-f]{8})\/ffffffff$/.exec(matches.get(at) ?? '')?.[1]
  const macHigh = /^0000([0-9a-f]{4})\/0000ffff$/.exec(matches.get(-16) ?? '')?.[1]
  const macLow = whole(-12)
  const isIpv6 = IPV6_PREFERENCES.includes(preference)
  const destinationAt: readonly number[] = isIpv6 ? IPV6_DESTINATION : [16]
  const words = destinationAt.map(whole)
  const isAny = !destinationAt.some((at) => matches.has(at))
  const isAnyMac = !matches.has(-16) && !matches.has(-12)
  if ((!isAnyMac && (macHigh === undefined || macLow === undefined)) || (words.includes(undefined) && !isAny)) {
    return undefined
  }
  const [table, bucket = ''] = handle.split(':')
  const bytes = Uint8Array.from(Buffer.from(words.join(''), 'hex'))
  const keys = [...matches]
    .filter(([at]) => at >= 0 && !destinationAt.includes(at))
    .toSorted(([a], [b]) => a - b)
    .map(([at, match]) => `${at}:${match}`)
    .join(' ')
  return {
    preference,
    keys,
    mac: isAnyMac ? '' : `${macHigh}${macLow}`.match(/../g)!.join(':'),
    address: isAny ? '' : isIpv6 ? formatIpv6(bytes) : bytes.join('.'),
    ...(table === PORT_TABLES[preference] && { bucket: parseInt(bucket || '0', 16) }),
    ...(isLink && { isLink }),
  }
}
