/**
 * Cluster queries: sends a request to all nodes in parallel and merges the responses within a second or two. A node
 * that is down or too slow does not block the result, and is listed with the reason.
 */
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import type { Compression } from '../../host/host.ts'
import type { Membership } from '../../../gossip/types.ts'
import type {
  ClusterEventJson,
  ClusterEventsJson,
  ClusterFlowsJson,
  ClusterHistoryJson,
  ClusterJson,
  ClusterTraceJson,
  HistoryJson,
  UnresponsiveNodeJson,
} from '../../base/schema/cluster-api.ts'
import type { PeerJson, StatusJson } from '../../base/schema/control-api.ts'
import type { FlowJson } from '../../base/schema/flow-api.ts'
import type { QueryParams } from '../../host/servers.ts'
import { flowsRequest, traceRequest, type FlowsRequest, type SortKey } from '../api/flow-request.ts'
import { nearest } from '../../base/config/did-you-mean.ts'
import { errnoOf, messageOf, NodeError } from '../../base/errors.ts'
import { HistorySum } from './history.ts'
import {
  decodeResponse,
  encodeClusterQueryRequest,
  FLOWS_EACH_MAX,
  TOPIC_CLUSTER_QUERY,
  type Responses,
  type Subject,
} from './messages.ts'

/** Response timeout per node. It is short because a user is waiting for the merged result. */
export const CLUSTER_QUERY_TIMEOUT_MS = 2_000
/**
 * Maximum number of concurrent requests for events, flows or history. Each of these responses may use a few megabytes
 * of memory.
 */
const LONG_ANSWERS_MAX = 16
export const CLUSTER_EVENTS_MAX = 4_096
const WHOLE_HISTORY_MS = 20_000

export interface ClusterQuerySources {
  membership: Pick<Membership, 'ask'>
  compression: Compression
  peers: () => PeerJson[]
  status: () => StatusJson
  /** Monotonic clock, ms. */
  now: () => number
  /** Wall clock, in Unix milliseconds. */
  wall: () => number
}

type Answer<About extends Subject> = { ok: true; value: Responses[About] } | { ok: false; why: string }

export class ClusterQuery {
  readonly #of: ClusterQuerySources
  #whole: { atMs: number; answer: Promise<ClusterHistoryJson> } | undefined

  constructor(sources: ClusterQuerySources) {
    this.#of = sources
  }

  async status(timeoutMs = CLUSTER_QUERY_TIMEOUT_MS): Promise<ClusterJson> {
    const { name, policy, clusterLoad, addresses, dns, serviceSettings: services } = this.#of.status()
    const hosts = await Promise.all(
      this.#of.peers().map(async (peer) => {
        const answer = await this.#ask(peer, 'host', {}, timeoutMs)
        return answer.ok ? { ...peer, own: answer.value, silent: null } : { ...peer, own: null, silent: answer.why }
      }),
    )
    return {
      by: name,
      at: this.#of.wall(),
      policy,
      clusterLoad,
      addresses,
      ...(dns && { dns }),
      services,
      hosts,
    }
  }

  /** Returns the latest events of all nodes, oldest first. */
  async events({ within }: { within?: string | undefined }): Promise<ClusterEventsJson> {
    const latest = new Best<ClusterEventJson>(CLUSTER_EVENTS_MAX, ({ at }) => [-at])
    const silent = await this.#each(
      this.#of.peers(),
      'events',
      within === undefined ? {} : { within },
      (host, response) => latest.add(this.dated(host, response)),
    )
    return { events: latest.take().toReversed(), silent }
  }

  /** Returns one node's events after sequence number `after`, or none if the node does not respond. */
  async eventsOf(
    peer: PeerJson,
    after: number,
    latest: number,
    timeoutMs = CLUSTER_QUERY_TIMEOUT_MS,
  ): Promise<ClusterEventJson[]> {
    const answer = await this.#ask(peer, 'events', { after: String(after), latest: String(latest) }, timeoutMs)
    return answer.ok ? this.dated(peer.name, answer.value.slice(-latest)) : []
  }

  /**
   * Recomputes event times from their ages and the local clock, because a peer's wall clock may be wrong.
   */
  dated(host: string, events: Responses['events']): ClusterEventJson[] {
    const nowMs = this.#of.wall()
    return events.map((event) => ({
      ...event,
      at: Math.round(nowMs - event.ageMs),
      host,
    }))
  }

  /**
   * @param params the filters of a single-node flow query, plus `on` to query only that node's flow table
   * @throws NodeError E_USAGE for invalid parameters
   */
  async flows({ on, ...params }: QueryParams): Promise<ClusterFlowsJson> {
    const request = flowsRequest(params)
    const { limit, to } = request
    // Reject an unknown node name, which is probably a typo, instead of returning an empty list.
    if (to !== undefined && to !== 'here' && !this.#of.peers().some(({ id }) => id === to)) this.#peerOf(to)
    if (limit > FLOWS_EACH_MAX) {
      const remedy = `use at most ${FLOWS_EACH_MAX} for the whole cluster, or query a single node`
      throw new NodeError('E_USAGE', `limit is ${limit}`, { remedy })
    }
    const first = new Best<Row>(limit, placeOf(request), request.isReversed)
    let matched = 0
    let active = 0
    const asked = on === undefined ? this.#of.peers() : [this.#peerOf(on)]
    const silent = await this.#each(asked, 'flows', params, (host, response) => {
      matched += response.matched
      // A redirected flow is in two flow tables. Count it only on its backend node.
      active += response.active.here
      first.add((response.flows as FlowJson[]).map((flow) => ({ ...flow, host })))
    })
    const flows = first.take()
    return { flows, matched, shown: flows.length, active, silent }
  }

  /** @throws NodeError E_USAGE for an unknown node, E_CONTROL_FAILED if the node does not respond */
  async history(host: string | undefined): Promise<HistoryJson> {
    const peer = this.#peerOf(host)
    return { host: peer.name, ...(await this.#only(peer, 'history', {})) }
  }

  /** Returns the aggregated history of all nodes. The result is cached, since it changes only once per minute. */
  wholeHistory(): Promise<ClusterHistoryJson> {
    const nowMs = this.#of.now()
    if (this.#whole === undefined || nowMs - this.#whole.atMs > WHOLE_HISTORY_MS) {
      this.#whole = { atMs: nowMs, answer: this.#askForHistory() }
    }
    return this.#whole.answer
  }

  async #askForHistory(): Promise<ClusterHistoryJson> {
    const sum = new HistorySum()
    const silent = await this.#each(this.#of.peers(), 'history', {}, (_host, response) => sum.add(response))
    return { ...sum.json(), silent }
  }

  /** @throws NodeError like `history`, and E_USAGE for an invalid flow */
  async trace({ host, ...flow }: QueryParams): Promise<ClusterTraceJson> {
    const { published } = traceRequest(flow)
    const address = published.ipv6 ?? formatIpv4(published.address)
    const { addresses, name } = this.#of.status()
    const { announcer: vipOwner = null, anycast = [] } = addresses.find((one) => one.address === address) ?? {}
    // With anycast, routers may send the flow to any node that announces the VIP.
    const peer = this.#peerOf(host ?? vipOwner ?? (anycast.includes(name) ? name : anycast[0]))
    return { host: peer.name, facts: await this.#only(peer, 'trace', flow) }
  }

  #peerOf(name: string | undefined): PeerJson {
    const peers = this.#of.peers()
    const named = peers.filter((peer) => (name === undefined ? peer.self : peer.name === name))
    // Prefer a live node, because a dead one may have the same name.
    const found = named.find(({ status }) => status === 'alive' || status === 'suspect') ?? named[0]
    if (found !== undefined) return found
    const guess = nearest(
      name ?? '',
      peers.map((peer) => peer.name),
    )
    const remedy = guess === undefined ? 'list the nodes with dpr peers' : `did you mean ${guess}?`
    throw new NodeError('E_USAGE', `unknown node ${JSON.stringify(name)}`, { remedy })
  }

  async #only<About extends Subject>(peer: PeerJson, about: About, params: QueryParams): Promise<Responses[About]> {
    const answer = await this.#ask(peer, about, params, CLUSTER_QUERY_TIMEOUT_MS)
    if (answer.ok) return answer.value
    throw new NodeError('E_CONTROL_FAILED', `${peer.name}: ${answer.why}`, {
      remedy: 'try another node, or try again later',
    })
  }

  /** Queries the nodes and passes each response to `take` as it arrives, to keep few responses in memory. */
  async #each<About extends Subject>(
    peers: readonly PeerJson[],
    about: About,
    params: QueryParams,
    take: (host: string, value: Responses[About]) => void,
  ): Promise<UnresponsiveNodeJson[]> {
    const waiting = [...peers]
    const silent: UnresponsiveNodeJson[] = []
    const endMs = this.#of.now() + 2 * CLUSTER_QUERY_TIMEOUT_MS
    const worker = async (): Promise<void> => {
      for (let peer = waiting.shift(); peer !== undefined; peer = waiting.shift()) {
        const leftMs = endMs - this.#of.now()
        const answer =
          leftMs <= 0
            ? { ok: false as const, why: 'the cluster query timed out before reaching this node' }
            : await this.#ask(peer, about, params, Math.min(CLUSTER_QUERY_TIMEOUT_MS, leftMs))
        if (answer.ok) take(peer.name, answer.value)
        else silent.push({ name: peer.name, why: answer.why })
      }
    }
    await Promise.all(Array.from({ length: LONG_ANSWERS_MAX }, worker))
    return silent.toSorted((a, b) => (a.name < b.name ? -1 : 1))
  }

  async #ask<About extends Subject>(
    { id, status, restarting }: PeerJson,
    about: About,
    params: QueryParams,
    timeoutMs: number,
  ): Promise<Answer<About>> {
    if (status === 'dead') return { ok: false, why: restarting ? 'node is restarting' : 'no gossip from the node' }
    if (status === 'left') return { ok: false, why: 'node has left the cluster' }
    try {
      const bytes = await this.#of.membership.ask(
        id,
        TOPIC_CLUSTER_QUERY,
        encodeClusterQueryRequest(about, params),
        timeoutMs,
      )
      const value = await decodeResponse(this.#of.compression, about, bytes)
      return value === undefined ? { ok: false, why: 'invalid response' } : { ok: true, value }
    } catch (error) {
      return { ok: false, why: failureText(error, timeoutMs) }
    }
  }
}

/** Explains why a request to a node has failed. */
export function failureText(error: unknown, timeoutMs: number): string {
  const code = errnoOf(error)
  if (code === 'E_ASK_TOO_LATE') return `no response within ${timeoutMs} ms`
  if (code === 'E_ASK_NO_HANDLER') return 'the daemon does not accept this request, and may be starting'
  if (code === 'E_ASK_UNREACHABLE') return 'node is unreachable'
  // Strip the error's prefix, which only repeats the node id.
  const text = messageOf(error)
  return text.replace(/^\S+ did not answer the \S+ request: (?:\w*Error: )?/u, '')
}

/**
 * Number of items that may accumulate beyond the limit before the list is sorted and truncated. Sorting after every
 * response would stall the daemon.
 */
const SPARE = 8_192

/** Sort key, with the node name as a tie-breaker. */
type Place = readonly [key: string | number, host?: string]

/** Keeps the first N items in sort order. */
class Best<Item> {
  readonly #most: number
  readonly #placeOf: (item: Item) => Place
  readonly #sign: 1 | -1
  #items: { item: Item; place: Place }[] = []

  /** @param isReversed sort in descending order; ties keep their order */
  constructor(most: number, placeOf: (item: Item) => Place, isReversed = false) {
    this.#most = most
    this.#placeOf = placeOf
    this.#sign = isReversed ? -1 : 1
  }

  add(items: readonly Item[]): void {
    for (const item of items) this.#items.push({ item, place: this.#placeOf(item) })
    if (this.#items.length > this.#most + SPARE) this.#settle()
  }

  take(): Item[] {
    this.#settle()
    return this.#items.map(({ item }) => item)
  }

  #settle(): void {
    const sign = this.#sign
    this.#items = this.#items
      .sort(({ place: [a, hostA = ''] }, { place: [b, hostB = ''] }) => sign * compare(a, b) || compare(hostA, hostB))
      .slice(0, this.#most)
  }
}

type Row = ClusterFlowsJson['flows'][number]

/** Returns the same sort key that a single node uses for its flows. Without `sort`, flows are ordered by node. */
function placeOf({ sort }: FlowsRequest): (row: Row) => Place {
  const key = sort === undefined ? () => 0 : KEYS[sort]
  return (row) => [key(row), natural(row.host)]
}

const KEYS: Readonly<Record<SortKey, (flow: Row) => string | number>> = {
  client: ({ client }) => natural(client),
  service: ({ published }) => natural(published),
  state: ({ state }) => state,
  to: ({ to }) => natural(to ?? ''),
  seen: ({ seenMs }) => seenMs,
  age: ({ ageMs }) => ageMs,
}

/**
 * Builds a natural sort key (`h9` before `h10`) by prefixing each number with its length. Keys are computed once and
 * compared bytewise. `Intl.Collator` is avoided, because it takes ten seconds to sort a thousand names that a malicious
 * peer has filled with accents.
 */
function natural(text: string): string {
  return text
    .toLowerCase()
    .replaceAll(/0*(\d+)/gu, (_all, digits: string) => String.fromCharCode(0x30 + Math.min(digits.length, 9)) + digits)
}

function compare(a: string | number, b: string | number): number {
  return a < b ? -1 : a > b ? 1 : 0
}
