/**
 * Serves flow requests from the control API by querying the datapath: paged flow listings, traces and live packet
 * traces. The number of concurrent listings is limited, and only one flow can be followed at a time, for a limited
 * duration.
 */
import { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Datapath } from '../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../datapath/flows/access.ts'
import { FLOW_STATES, type FlowTuple } from '../../../datapath/flows/flow.ts'
import { pagesOf, type FlowFilter, type FlowPage } from '../../../datapath/flows/pages.ts'
import { formatIpv4, formatIpv6, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { isIpv6Number } from '../../../system/ip/ipv6-number.ts'
import type { MemberDirectory } from '../../state/member-directory.ts'
import { NodeError } from '../../base/errors.ts'
import type { TraceJson, FlowJson, FlowsJson } from '../../base/schema/flow-api.ts'
import { checkFollowable, type FlowsRequest, type TraceRequest, type SortKey } from './flow-request.ts'
import { type CpuAccount, NO_CPU_ACCOUNT } from '../../../gossip/topic.ts'
import { flowEndText, tracedPacketJson, traceJson, type TraceContext } from './trace-report.ts'

/**
 * Maximum number of concurrent flow listings. Each listing interrupts packet processing repeatedly, for 0.2 ms at a
 * time.
 */
const LISTS_MAX = 2
/** How long last-seen timestamps are cached. Reading all of them from the kernel takes milliseconds. */
const SEEN_MS = 500
/**
 * CPU time that the packet thread spends on one page of a flow listing. Measured: 3.4 ms for 20,000 flows in 72 pages.
 */
const PAGE_MS = 0.05
/** Keepalive interval while a flow is followed. Without keepalives the idle connection would time out. */
const KEEP_ALIVE_MS = 1_000
/**
 * Intervals for `dpr trace --follow`: how often the recorded packets are polled, and how long the datapath keeps
 * recording after the last poll.
 */
const FOLLOW_POLL_MS = 200
const FOLLOW_KEPT_MS = 2_000

export interface FlowQuerySource {
  datapath: FlowAccess & Pick<Datapath, 'state'>
  /** Returns the current member directory, which maps the datapath's member indexes to nodes. */
  directory: () => MemberDirectory
  context: () => TraceContext
  /** CLOCK_BOOTTIME, the clock of the datapath. */
  nowMs: () => number
}

export class FlowQueries {
  readonly #source: FlowQuerySource
  #lists = 0
  #seen: { atMs: number; noted: Promise<void> } | undefined
  #isFollowing = false

  constructor(source: FlowQuerySource) {
    this.#source = source
  }

  /**
   * Streams a flow listing as JSON text. The listing stops when the caller stops reading.
   * @param cpuAccount accounts for the CPU time of the listing
   * @throws NodeError E_USAGE (unknown node), E_CONTROL_FAILED (too many listings)
   */
  async flows(request: FlowsRequest, cpuAccount: CpuAccount = NO_CPU_ACCOUNT): Promise<Readable> {
    if (this.#lists >= LISTS_MAX) throw busy(`${LISTS_MAX} flow listings are already in progress`)
    this.#lists++
    try {
      if (request.limit > 0) await this.#noteSeen()
    } catch (error) {
      this.#lists--
      throw error
    }
    const { datapath, directory } = this.#source
    return await begun(
      flowsText({ datapath, directory: directory(), request, nowMs: this.#source.nowMs, cpuAccount }),
      () => this.#lists--,
    )
  }

  /** Refreshes the last-seen timestamps of all flows. Concurrent requests share one scan of the kernel's flow table. */
  #noteSeen(): Promise<void> {
    const nowMs = this.#source.nowMs()
    if (this.#seen === undefined || nowMs - this.#seen.atMs >= SEEN_MS) {
      this.#seen = { atMs: nowMs, noted: this.#source.datapath.noteSeen() }
    }
    return this.#seen.noted
  }

  async trace(request: TraceRequest): Promise<TraceJson> {
    const flow = tupleOf(request, this.#source.directory())
    const { datapath, context } = this.#source
    return traceJson(request, await datapath.traceFlow(flow), context())
  }

  /**
   * Streams the packets of a flow as they arrive, one per line.
   * @throws NodeError E_USAGE without a client port, E_CONTROL_FAILED if another flow is being followed
   */
  async follow(request: TraceRequest, seconds: number): Promise<Readable> {
    checkFollowable(request)
    if (this.#isFollowing) throw busy('another flow is already being followed')
    this.#isFollowing = true
    return await begun(
      this.#sightings(tupleOf(request, this.#source.directory()), seconds),
      () => (this.#isFollowing = false),
    )
  }

  async *#sightings(flow: FlowTuple, seconds: number): AsyncGenerator<string, void> {
    const { datapath, directory } = this.#source
    const endMs = this.#source.nowMs() + seconds * 1_000
    // The first call discards packets left over from an earlier trace of this flow.
    await datapath.followFlow(flow, Math.min(endMs, this.#source.nowMs() + FOLLOW_KEPT_MS))
    let sentMs = this.#source.nowMs()
    yield '\n'
    for (let nowMs = this.#source.nowMs(); nowMs < endMs; nowMs = this.#source.nowMs()) {
      await sleep(Math.min(FOLLOW_POLL_MS, endMs - nowMs))
      const { sightings, missed } = await datapath.followFlow(
        flow,
        Math.min(endMs, this.#source.nowMs() + FOLLOW_KEPT_MS),
      )
      const members = directory()
      const clock = { boottimeMs: this.#source.nowMs(), wallMs: Date.now() }
      for (const [i, sighting] of sightings.entries()) {
        const last = i === sightings.length - 1
        yield `${JSON.stringify(tracedPacketJson(sighting, members, last ? missed : 0, clock))}\n`
      }
      if (sightings.length === 0 && clock.boottimeMs - sentMs < KEEP_ALIVE_MS) continue
      if (sightings.length === 0) yield '\n'
      sentMs = clock.boottimeMs
    }
  }
}

/**
 * Wraps a generator in a stream. The first chunk is fetched before the response starts, so that an early failure can
 * still be sent as an HTTP error. `ended` is called exactly once.
 */
async function begun(source: AsyncGenerator<string, void>, ended: () => void): Promise<Readable> {
  let first: IteratorResult<string, void>
  try {
    first = await source.next()
  } catch (error) {
    ended()
    throw error
  }
  const all = async function* (): AsyncGenerator<string, void> {
    if (first.done !== true) yield first.value
    yield* source
  }
  // Use the stream's close event, because a generator that was never started does not run its cleanup code.
  return Readable.from(all(), { highWaterMark: 1 }).once('close', ended)
}

function busy(what: string): NodeError {
  return new NodeError('E_CONTROL_FAILED', what, { remedy: 'try again in a moment' })
}

function tupleOf({ protocol, client, published }: TraceRequest, directory: MemberDirectory): FlowTuple {
  return {
    protocol,
    clientAddress: client.address,
    ...(client.ipv6 !== undefined && { clientIpv6: parseIpv6(client.ipv6)! }),
    // No client uses port 0, so that flow is a new one.
    clientPort: client.port ?? 0,
    vip: directory.numberOf(published.address),
    servicePort: published.port,
  }
}

type Tail = Omit<FlowsJson, 'flows'>

interface FlowList {
  datapath: FlowAccess & Pick<Datapath, 'state'>
  directory: MemberDirectory
  request: FlowsRequest
  nowMs: () => number
  cpuAccount: CpuAccount
}

/**
 * Writes flow entries as JSON, page by page as the datapath returns them, to keep memory use low. Sorted listings must
 * be buffered, so their size is limited.
 *
 *   {"flows":[
 *   {…},
 *   {…}],
 *   "matched":…,…}
 */
async function* flowsText({ request, nowMs, ...list }: FlowList): AsyncGenerator<string, void> {
  const { datapath, directory, cpuAccount } = list
  const { sort } = request
  // Build the filter before sending the first chunk, because an invalid parameter cannot be reported as an HTTP error
  // once the response has started.
  const filter = filterOf(request, directory)
  const pages = sort === undefined ? unsorted(list, filter, request.limit) : sorted(list, filter, request, sort)
  let separator = '\n'
  let matched = 0
  let shown = 0
  const active = { here: 0, elsewhere: 0 }
  yield '{"flows":['
  for await (const part of pages) {
    matched += part.matched
    shown += part.rows.length
    active.here += part.activeHere
    active.elsewhere += part.active - part.activeHere
    if (part.rows.length === 0) continue
    const ms = nowMs()
    yield (
      separator +
      cpuAccount.work(() => part.rows.map((row) => JSON.stringify(flowJson(row, request, directory, ms))).join(',\n'))
    )
    separator = ',\n'
  }
  const { flowEntries, unprovenEntries } = datapath.state().limits
  const tail: Tail = { matched, shown, active, entries: flowEntries, unproven: unprovenEntries }
  yield `],\n${JSON.stringify(tail).slice(1)}\n`
}

/** A flow entry copied out of its page. A reference to the page would keep two thousand other entries in memory. */
interface Row {
  protocol: number
  client: number
  /** Address of an IPv6 client; all zeros if unknown. */
  ipv6: Uint8Array | undefined
  vip: number
  ports: number
  state: number
  destination: number
  generation: number
  seenMs: number
  createdMs: number
  isActive: boolean
}

interface Part extends Pick<FlowPage, 'matched' | 'active' | 'activeHere'> {
  rows: Row[]
}

/** Yields entries in table order. Entries beyond the limit are only counted. */
async function* unsorted(
  { datapath, cpuAccount }: Pick<FlowList, 'datapath' | 'cpuAccount'>,
  filter: FlowFilter,
  limit: number,
): AsyncGenerator<Part, void> {
  let left = limit
  for await (const page of pagesOf(datapath, filter, () => left)) {
    cpuAccount.add(PAGE_MS)
    const rows = cpuAccount.work(() => Array.from(page.protocol, (_, i) => rowAt(page, i)))
    left -= rows.length
    yield { matched: page.matched, active: page.active, activeHere: page.activeHere, rows }
  }
}

/**
 * Yields the first `limit` entries in sort order. Buffers up to twice the limit, then sorts and discards the second
 * half.
 */
async function* sorted(
  { datapath, directory, cpuAccount }: Omit<FlowList, 'request' | 'nowMs'>,
  filter: FlowFilter,
  { limit, isReversed }: FlowsRequest,
  sort: SortKey,
): AsyncGenerator<Part, void> {
  const keyOf = KEYS[sort](directory)
  const sign = isReversed ? -1 : 1
  let kept: { key: number; row: Row }[] = []
  let worst = Infinity
  const settle = (): void => {
    kept.sort((a, b) => a.key - b.key)
    if (kept.length < limit) return
    kept = kept.slice(0, limit)
    worst = kept.at(-1)!.key
  }
  const choose = (page: FlowPage): void => {
    for (let i = 0; i < page.protocol.length; i++) {
      const key = sign * keyOf(page, i)
      if (key >= worst) continue
      kept.push({ key, row: rowAt(page, i) })
      if (kept.length >= 2 * limit) settle()
    }
  }
  const counts = { matched: 0, active: 0, activeHere: 0 }
  for await (const page of pagesOf(datapath, filter)) {
    counts.matched += page.matched
    counts.active += page.active
    counts.activeHere += page.activeHere
    cpuAccount.add(PAGE_MS)
    cpuAccount.work(() => choose(page))
  }
  cpuAccount.work(settle)
  yield { ...counts, rows: kept.map(({ row }) => row) }
}

function rowAt(page: FlowPage, i: number): Row {
  return {
    protocol: page.protocol[i]!,
    client: page.client[i]!,
    ipv6: isIpv6Number(page.client[i]!) ? page.ipv6?.slice(i * 16, (i + 1) * 16) : undefined,
    vip: page.vip[i]!,
    ports: page.ports[i]!,
    state: page.state[i]!,
    destination: page.destination[i]!,
    generation: page.generation[i]!,
    seenMs: page.seenMs[i]!,
    createdMs: page.createdMs[i]!,
    isActive: page.isActive[i] === 1,
  }
}

type KeyOf = (page: FlowPage, i: number) => number

/** Numeric sort keys. Addresses sort by address and port; `seen` and `age` sort the most recent first. */
const KEYS: Readonly<Record<SortKey, (directory: MemberDirectory) => KeyOf>> = {
  client: () => (page, i) => page.client[i]! * 65_536 + (page.ports[i]! >>> 16),
  service: () => (page, i) => page.vip[i]! * 65_536 + (page.ports[i]! & 0xffff),
  state: () => (page, i) => page.state[i]!,
  seen: () => (page, i) => -page.seenMs[i]!,
  age: () => (page, i) => -page.createdMs[i]!,
  to(directory) {
    const rank = new Map(directory.names().map((name, place) => [name, place]))
    return (page, i) => {
      const known = directory.at(page.destination[i]!, page.generation[i]!)
      return known === undefined ? rank.size : rank.get(known.name)!
    }
  },
}

function filterOf(request: FlowsRequest, directory: MemberDirectory): FlowFilter {
  const { protocol, client, clientIpv6, clientPort, vip, servicePort, states, to } = request
  return {
    ...(protocol !== undefined && { protocol }),
    ...(client !== undefined && { client }),
    ...(clientIpv6 !== undefined && {
      clientIpv6: { base: parseIpv6(clientIpv6.address)!, prefixLength: clientIpv6.prefixLength },
    }),
    ...(clientPort !== undefined && { clientPort }),
    ...(vip !== undefined && { vip: directory.numberOf(vip) }),
    ...(servicePort !== undefined && { servicePort }),
    ...(states !== undefined && { states }),
    ...(to !== undefined && { destination: directory.find(to) }),
  }
}

/**
 * Shown if the address of an IPv6 client is unknown. This happens if the flow was synced from a peer and the client has
 * sent no packet since.
 */
const UNKNOWN = '::'

function clientText({ client, ipv6 }: Row, { clientIpv6 }: FlowsRequest): string {
  if (!isIpv6Number(client)) return formatIpv4(client)
  const text = ipv6 === undefined ? UNKNOWN : formatIpv6(ipv6)
  return text === UNKNOWN && clientIpv6?.prefixLength === 128 ? clientIpv6.address : text
}

function flowJson(row: Row, request: FlowsRequest, directory: MemberDirectory, nowMs: number): FlowJson {
  const known = directory.at(row.destination, row.generation)
  return {
    protocol: row.protocol === 17 ? 'udp' : 'tcp',
    client: flowEndText(clientText(row, request), row.ports >>> 16),
    published: flowEndText(directory.addressOf(row.vip) ?? UNKNOWN, row.ports & 0xffff),
    state: FLOW_STATES[row.state]!,
    to: known?.name ?? null,
    here: known?.self === true,
    mode: known?.mode ?? null,
    held: known?.isHeld === true,
    active: row.isActive,
    seenMs: Math.max(0, Math.round(nowMs - row.seenMs)),
    ageMs: Math.max(0, Math.round(nowMs - row.createdMs)),
  }
}
