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
 *     priority 48109   the eBPF datapath's IPv6 program                                 → local stack, or next filter
 *     priority 48110   neighbor solicitations                                           → not redirected
 *     priority 48111   destination is a VIP, or a client-facing node IP with an extension header
 *                      before the ports                                                 → TUN device
 *     priority 48112   destination is a client-facing node IP; service ports or ICMP errors
 *
 * On egress, in node-IP mode (docs/design/node-ip.md):
 *
 *     priority 48104   source is an IPv4 alias address                                  → TUN device
 *     priority 48114   source is an IPv6 alias address                                  → TUN device
 *
 * Filters that match beyond the IP header have their own priority, which comes last. If a packet is too short for a
 * match, as a last fragment can be, u32 skips the whole priority and not just that filter.
 *
 * VIP filters ignore ports, because non-first fragments and ICMP errors have none. They must match the MAC, because tc
 * also sees flooded and promiscuous frames for other hosts, which would then be answered twice. u32 evaluates the
 * filters linearly for every IPv4 frame at up to 10 ns each, so 300 VIPs cost up to 3 µs per frame. More VIPs would
 * need a u32 hash table on the last octet.
 *
 * The priorities are reserved only by convention. A filter counts as DPR's only if it also has DPR's class ID, or
 * redirects to DPR's device or to `*` (tc's name for a deleted device). The clsact qdisc is shared with other programs
 * and is never removed while it has filters.
 */
import { ALIAS_RANGE, ALIAS_RANGE_IPV6 } from '../packet/alias-address.ts'
import { formatIpv6, isIpv6Text } from '../packet/ip-text.ts'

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
/** Address family of an alias address egress filter. */
export type EgressFamily = keyof typeof EGRESS_FILTERS
/** Class ID that marks DPR's non-redirecting filters. */
const PASSING_CLASS = 'bbee:1'

/** A service port that DPR handles on this node's IPs. */
export interface NodePort {
  protocol: 'tcp' | 'udp'
  port: number
}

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
  /** MAC in lower case. */
  mac: string
  /** Destination address; empty matches any. */
  address: string
  /** Further conditions, as u32 keys `offset:value/mask`, in order of offset, joined by spaces. */
  keys: string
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
  /** Match conditions, if the filter has the form of a steering filter. */
  steered: Steered | undefined
}

export function wantedFilters(
  own: { mac: string },
  tunnelAddresses: readonly string[],
  vips: readonly string[],
  nodePorts: readonly NodePort[] = [],
  ownIpv6: readonly string[] = [],
): Steered[] {
  const mac = own.mac.toLowerCase()
  const hasIpv6 = vips.some(isIpv6Text)
  const tunnels = [IPIP_PROTOCOL, ...(hasIpv6 ? [IPV6_PROTOCOL] : [])].map(protocolKey)
  const atNodes = [
    ...[...tunnels, ...headerKeys(nodePorts)].map((keys) => ({ preference: HEADER_PREFERENCE, keys })),
    ...portKeys(nodePorts).map((keys) => ({ preference: PORTS_PREFERENCE, keys })),
  ]
  return [
    ...(hasIpv6 ? [{ preference: NEIGHBOUR_PREFERENCE, mac, address: '', keys: SOLICITATION_KEYS }] : []),
    ...[...new Set(vips)].map((address) => {
      const preference = isIpv6Text(address) ? IPV6_PREFERENCE : ADDRESS_PREFERENCE
      return { preference, mac, address, keys: '' }
    }),
    ...[...new Set(tunnelAddresses)].flatMap((address) => atNodes.map((one) => ({ ...one, mac, address }))),
    ...ownIpv6.flatMap((address) => ipv6Keys(nodePorts).map((one) => ({ ...one, mac, address }))),
  ]
}

/** Filters for service traffic to an IPv6 node IP. */
function ipv6Keys(ports: readonly NodePort[]): Pick<Steered, 'preference' | 'keys'>[] {
  const errors = ICMPV6_ERRORS.map(({ type, mask }) => key(BEHIND_IPV6, type * 2 ** 24, mask * 2 ** 24))
  return [
    ...EXTENSION_HEADERS.map((header) => ({ preference: IPV6_PREFERENCE, keys: nextHeaderKey(header) })),
    ...[
      ...ports.map(({ protocol, port }) => `${nextHeaderKey(IPPROTO[protocol])} ${key(BEHIND_IPV6, port, 0xffff)}`),
      ...errors.map((error) => `${nextHeaderKey(ICMPV6_PROTOCOL)} ${error}`),
    ].map((keys) => ({ preference: IPV6_PORTS_PREFERENCE, keys })),
  ]
}

/**
 * u32 keys for path probes and for packets whose ports are not at the usual offset. Empty if no node ports are steered.
 */
function headerKeys(ports: readonly NodePort[]): string[] {
  if (ports.length === 0) return []
  return [
    protocolKey(PROBE_PROTOCOL),
    ...Array.from({ length: FRAGMENT_BITS }, (_, bit) => key(IDENTIFICATION, 1 << bit, 1 << bit)),
    // Match IP headers with options (IHL above 5). The first key covers IHL 6 and 7, the second 8 to 15.
    key(LENGTHS, 0x0600_0000, 0x0e00_0000),
    key(LENGTHS, 0x0800_0000, 0x0800_0000),
  ]
}

/** u32 keys for packets to service ports, and for ICMP errors. */
function portKeys(ports: readonly NodePort[]): string[] {
  if (ports.length === 0) return []
  return [
    ...ports.map(({ protocol, port }) => `${protocolKey(IPPROTO[protocol])} ${key(PORTS, port, 0xffff)}`),
    ...ICMP_ERROR_TYPES.map(
      (type) => `${protocolKey(ICMP_PROTOCOL)} ${key(PORTS, type * 2 ** 24, ICMP_TYPE_MASK * 2 ** 24)}`,
    ),
  ]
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

export function sameSteered(a: Steered, b: Steered): boolean {
  return a.preference === b.preference && a.mac === b.mac && a.address === b.address && a.keys === b.keys
}

export function addLine(interfaceName: string, { preference, mac, address, keys }: Steered, device: string): string {
  const isIpv6 = IPV6_PREFERENCES.includes(preference)
  const own = keys.replaceAll(/(\d+):(\w+)\/(\w+) ?/g, ' match u32 0x$2 0x$3 at $1')
  const destination = address === '' ? '' : isIpv6 ? ` match ip6 dst ${address}/128` : ` match ip dst ${address}/32`
  const action =
    preference === NEIGHBOUR_PREFERENCE ? `classid ${PASSING_CLASS}` : `action mirred egress redirect dev ${device}`
  // Put the most selective matches first, because u32 stops at the first mismatch.
  return `filter add dev ${interfaceName} ingress ${at(preference)} u32${own}${destination} match ether dst ${mac} ${action}`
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

/** tc priority of the eBPF datapath's IPv6 program, which also keeps running without the daemon. */
export const IPV6_PROGRAM_PREFERENCE = 48_109

/** tc command that deletes the IPv6 program, if it is attached. */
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
  let matches = new Map<number, string>()
  for (const line of listing.split('\n')) {
    const header = /^filter (?:.+ )?protocol (\S+) pref (\d+) (\S+) chain \d+(?: (?:fh|handle) (\S+))?/.exec(line)
    if (header !== null) {
      const [, protocol = '', preference = '', kind = '', handle = ''] = header
      // Skip u32 lines that are not filters: hash tables (handle "800:") and lines without a handle. A filter's handle
      // looks like "800::801".
      if (kind === 'u32' ? !/^[0-9a-f]+:[0-9a-f]*:[0-9a-f]+$/.test(handle) : handle === '') continue
      matches = new Map()
      const classId = / \*?flowid ([0-9a-f]+:[0-9a-f]+) /.exec(line)?.[1]
      const filter = { preference: Number(preference), protocol, kind, handle, device: undefined, classId }
      filters.push({ ...filter, steered: undefined })
      continue
    }
    const filter = filters.at(-1)
    if (filter === undefined) continue
    const match = /^ {2}match ([0-9a-f]{8}\/[0-9a-f]{8}) at (-?\d+)$/.exec(line)
    if (match !== null) matches.set(Number(match[2]), match[1]!)
    filter.device ??= /mirred \(Egress Redirect to device (\S+)\)/.exec(line)?.[1]
    if (filter.device !== undefined || filter.classId === PASSING_CLASS) {
      filter.steered = steeredBy(filter.preference, matches)
    }
  }
  return filters
}

/**
 * Extracts a filter's match conditions. The destination MAC is at offsets -16 (two bytes) and -12. The destination IP
 * is at offset 16 for IPv4, or in four words from offset 24 for IPv6.
 */
function steeredBy(preference: number, matches: ReadonlyMap<number, string>): Steered | undefined {
  const whole = (at: number) => /^([0-9a-f]{8})\/ffffffff$/.exec(matches.get(at) ?? '')?.[1]
  const macHigh = /^0000([0-9a-f]{4})\/0000ffff$/.exec(matches.get(-16) ?? '')?.[1]
  const macLow = whole(-12)
  const isIpv6 = IPV6_PREFERENCES.includes(preference)
  const destinationAt: readonly number[] = isIpv6 ? IPV6_DESTINATION : [16]
  const words = destinationAt.map(whole)
  const isAny = isIpv6 && !destinationAt.some((at) => matches.has(at))
  if (macHigh === undefined || macLow === undefined || (words.includes(undefined) && !isAny)) return undefined
  const bytes = Uint8Array.from(Buffer.from(words.join(''), 'hex'))
  const keys = [...matches]
    .filter(([at]) => at >= 0 && !destinationAt.includes(at))
    .toSorted(([a], [b]) => a - b)
    .map(([at, match]) => `${at}:${match}`)
    .join(' ')
  return {
    preference,
    keys,
    mac: (macHigh + macLow).match(/../g)!.join(':'),
    address: isAny ? '' : isIpv6 ? formatIpv6(bytes) : bytes.join('.'),
  }
}
