/**
 * Paginated flow table queries. The table may hold a million entries and a scan blocks packet processing, so each
 * response is one page, built with limited work, plus a cursor for the next page.
 *
 *   { filter, from: 0, limit } ──▶ page, next ──▶ { filter, from: next, limit } ──▶ … ──▶ page, next: -1
 *
 * A matching entry that exists throughout the query appears in exactly one page. An entry added or removed meanwhile
 * appears in at most one. No state is kept between pages, as with `BPF_MAP_LOOKUP_BATCH`. Pages use typed-array columns
 * instead of objects so that they can be transferred between threads without copying.
 */
import { PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { FLOW_STATES } from '../flows/flow.ts'
import { type FlowFilter, type FlowQuery, type FlowPage, IPV6_BYTES } from '../flows/pages.ts'
import { ID_WORDS, TIME_WORDS } from '../flows/transfer.ts'
import { ipv6Number, isIpv6Number } from '../../system/ip/ipv6-number.ts'
import * as flow from './flow-table.ts'
import { STATE_NAMES } from './flow-states.ts'
import type { Ipv6Addresses } from './ipv6-addresses.ts'
import { hasLasted, type SessionTimes } from './udp-session-times.ts'

/**
 * Maximum entries scanned and returned per page. One page blocks packet processing for about 0.2 ms, and a table with a
 * million entries takes 64 pages.
 */
export const PAGE_WORK = 16_384
export const QUERY_FLOWS_MAX = 2_048
/** Maximum entries per page if each needs system calls. */
const SEQUENCES_MAX = 256

/** Maps each internal flow state to its index in `FLOW_STATES`. */
const NAME_INDEX = Uint8Array.from({ length: flow.STATE_COUNT }, (_, state) =>
  state === flow.FREE ? 0 : FLOW_STATES.indexOf(STATE_NAMES[state]!),
)
/** Scratch buffer for the entry indices of the page being built. */
const gathered = new Int32Array(QUERY_FLOWS_MAX)

/** Resolves 32-bit client numbers to IPv6 addresses. */
type Addresses = Pick<Ipv6Addresses, 'write'>

export interface QueriedFlows {
  table: flow.FlowTable
  addresses: Addresses
  /** This node's index. */
  self: number
  isActive: (entry: number) => boolean
  isHalfClosed: (entry: number) => boolean
  udpTimesOf: (entry: number) => SessionTimes
  sequencesOf: (entry: number) => readonly [lastAck: number, next: number]
}

/** Builds the next page of a query with limited work. An empty page is not necessarily the last. */
export function exportFlows(queried: QueriedFlows, query: FlowQuery): FlowPage {
  const { table, addresses, self, isActive, isHalfClosed } = queried
  const { active: isActiveOnly, withHalfClosed } = query.filter
  const most = Math.min(query.limit, query.filter.withSequences ? SEQUENCES_MAX : QUERY_FLOWS_MAX)
  const matches = matcher(table, addresses, self, query.filter)
  let active = 0
  let activeHere = 0
  const end = table.entries === 0 ? table.highWater : Math.min(table.highWater, query.from + PAGE_WORK)
  let matched = 0
  let entry = table.entries === 0 ? end : query.from
  for (; entry < end && (query.limit === 0 || matched < most); entry++) {
    entry = nextInUse(table.state, entry, end)
    if (entry === end) break
    // This test comes first, because closed entries fill the table if connections are short.
    if (isActiveOnly && !isActive(entry) && !(withHalfClosed && isHalfClosed(entry))) continue
    if (!matches(entry)) continue
    if (isActive(entry)) {
      active++
      if (table.destination[entry] === flow.LOCAL) activeHere++
    }
    if (query.limit > 0) gathered[matched] = entry
    matched++
  }
  const next = entry < table.highWater ? entry : -1
  const entries = gathered.subarray(0, query.limit === 0 ? 0 : matched)
  const page = pageOf(queried, entries, { matched, active, activeHere, next })
  if (page.client.some(isIpv6Number)) page.ipv6 = ipv6Of(page.client, addresses)
  if (query.filter.withSequences) {
    page.sequences = new Uint32Array(2 * entries.length)
    for (const [i, one] of entries.entries())
      if (table.destination[one] !== flow.LOCAL) page.sequences.set(queried.sequencesOf(one), 2 * i)
  }
  return page
}

/** True if the filter admits closed local TCP flows. */
export function mayMatchShortFlows(filter: FlowFilter, self: number): boolean {
  const { active, withoutShort, protocol, states, destination } = filter
  if (active || withoutShort || protocol === PROTOCOL_UDP) return false
  return (states?.includes('fin') ?? true) && (destination?.index ?? self) === self
}

/** Returns the next used entry, or `end`. This is a separate tight loop because most entries are free. */
function nextInUse(state: Uint8Array, from: number, end: number): number {
  let entry = from
  while (entry < end && state[entry] === flow.FREE) entry++
  return entry
}

function ipv6Of(clients: Uint32Array, addresses: Addresses): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(clients.length * IPV6_BYTES)
  for (const [i, client] of clients.entries()) if (isIpv6Number(client)) addresses.write(client, bytes, i * IPV6_BYTES)
  return bytes
}

function pageOf(
  { table, self, isActive, udpTimesOf }: QueriedFlows,
  entries: Int32Array,
  counts: Pick<FlowPage, 'matched' | 'active' | 'activeHere' | 'next'>,
): FlowPage {
  const count = entries.length
  const page: FlowPage = {
    ...counts,
    protocol: new Uint8Array(count),
    client: new Uint32Array(count),
    vip: new Uint32Array(count),
    ports: new Uint32Array(count),
    state: new Uint8Array(count),
    destination: new Uint16Array(count),
    generation: new Uint32Array(count),
    seenMs: new Float64Array(count),
    createdMs: new Float64Array(count),
    isActive: new Uint8Array(count),
  }
  const ids = new Uint32Array(count * ID_WORDS)
  let hasIds = false
  for (let i = 0; i < count; i++) {
    const entry = entries[i]!
    const destination = table.destination[entry]!
    hasIds = table.ids.write(entry, ids, i * ID_WORDS) || hasIds
    page.protocol[i] = table.protocol[entry]!
    page.client[i] = table.client[entry]!
    page.vip[i] = table.vip[entry]!
    page.ports[i] = table.ports[entry]!
    page.state[i] = NAME_INDEX[table.state[entry]!]!
    page.destination[i] = destination === flow.LOCAL ? self : destination
    page.generation[i] = table.generation[entry]!
    page.seenMs[i] = table.seenAtMs(entry)
    page.createdMs[i] = table.createdAtMs(entry)
    page.isActive[i] = isActive(entry) ? 1 : 0
    if (page.protocol[i] !== 17) continue
    const times = udpTimesOf(entry)
    if (flow.isUnproven(table.state[entry]!) && hasLasted(times)) page.state[i] = NAME_INDEX[flow.UDP_CONFIRMED]!
    page.udpTimes ??= new Float64Array(count * TIME_WORDS)
    page.udpTimes[i * TIME_WORDS] = times.firstMs
    page.udpTimes[i * TIME_WORDS + 1] = times.lastMs
  }
  if (hasIds) page.ids = ids
  return page
}

/** Returns a predicate that tests a used entry against the filter. */
function matcher(
  table: flow.FlowTable,
  addresses: Addresses,
  self: number,
  filter: FlowFilter,
): (entry: number) => boolean {
  const { protocol, client, clientIpv6, clientPort, vip, servicePort, states, destination, created } = filter
  // Uses exponentiation because a 32-bit shift by 32 is the same as a shift by 0.
  const mask = client === undefined ? 0 : -(2 ** (32 - client.prefixLength)) >>> 0
  const state = Uint8Array.from({ length: flow.STATE_COUNT }, (_, code) =>
    states === undefined || (code !== flow.FREE && states.includes(STATE_NAMES[code]!)) ? 1 : 0,
  )
  const isOfBlock = clientIpv6 === undefined ? undefined : ipv6Matcher(clientIpv6, addresses)
  const index = destination?.index === self ? flow.LOCAL : destination?.index
  return (entry) =>
    state[table.state[entry]!] === 1 &&
    (protocol === undefined || table.protocol[entry] === protocol) &&
    (client === undefined || (table.client[entry]! & mask) >>> 0 === client.base) &&
    (isOfBlock === undefined || isOfBlock(table.client[entry]!)) &&
    (clientPort === undefined || table.ports[entry]! >>> 16 === clientPort) &&
    (vip === undefined || table.vip[entry] === vip) &&
    (servicePort === undefined || (table.ports[entry]! & 0xffff) === servicePort) &&
    (created === undefined ||
      (table.createdAtMs(entry) >= created.fromMs && table.createdAtMs(entry) <= created.toMs)) &&
    (index === undefined ||
      (table.destination[entry] === index &&
        (index === flow.LOCAL || table.generation[entry] === destination!.generation)))
}

function ipv6Matcher(
  { base, prefixLength }: NonNullable<FlowFilter['clientIpv6']>,
  addresses: Addresses,
): (client: number) => boolean {
  if (prefixLength === IPV6_BYTES * 8) {
    const number = ipv6Number(base, 0)
    return (client) => client === number
  }
  const found = new Uint8Array(IPV6_BYTES)
  const whole = prefixLength >>> 3
  const mask = 0xff00 >>> (prefixLength & 7)
  return (client) => {
    if (!isIpv6Number(client) || !addresses.write(client, found, 0)) return false
    for (let i = 0; i < whole; i++) if (found[i] !== base[i]) return false
    return (found[whole]! & mask & 0xff) === base[whole]
  }
}
