/**
 * Serves cluster queries from peers (messages.ts), which let an operator inspect the whole cluster through one daemon.
 * Queries are read-only. They are rate-limited per peer, because a response costs more than a request.
 */
import { addAbortSignal } from 'node:stream'
import { text } from 'node:stream/consumers'
import { TokenBuckets } from '../../../system/token-bucket.ts'
import type { Compression } from '../../host/host.ts'
import type { CpuAccount } from '../../../gossip/topic.ts'
import type { Membership } from '../../../gossip/types.ts'
import type { HistoryJson, HostJson } from '../../base/schema/cluster-api.ts'
import type { CheckJson, EventJson, PeerJson, StatusJson } from '../../base/schema/control-api.ts'
import type { FlowQueries } from '../api/flow-queries.ts'
import type { FlowsRequest } from '../api/flow-request.ts'
import { traceFacts } from '../status/trace-text.ts'
import { mostImportant } from '../../base/format.ts'
import { kubernetesNames } from '../display/services.ts'
import {
  encodeResponse,
  REPORTED_SERVICES_MAX,
  TEXT_CHARACTERS_MAX,
  TOPIC_CLUSTER_QUERY,
  type EventsRequest,
  type ClusterQueryRequest,
} from './messages.ts'
import { isWarning, type ConditionJson } from '../../base/conditions/condition.ts'
import { SEVERITIES } from '../../base/conditions/table.ts'
import { packEvidence } from '../display/packed-evidence.ts'

/**
 * Rate limit per peer. A peer that serves `dpr top` or the console sends one request per second, plus a few for each
 * page that the user opens.
 */
const REQUESTS_PER_SECOND_MAX = 10
const REQUESTS_BURST = 40
/** Maximum number of peers with a rate limiter. The oldest limiter is evicted first. */
const RATES_MAX = 1_024
/** How long this node's status report is cached, since several peers may request it at once. */
const REPORT_CACHE_MS = 400
const SENT_MAX = 256
const CONDITIONS_MAX = 16
/** Maximum number of related names of each kind, so that a report stays within the size limits of every version. */
const RELATED_MAX = 16

export interface ResponderSources {
  membership: Pick<Membership, 'onAsk'>
  compression: Compression
  status: () => StatusJson
  /** Number of packets that the datapath has processed. */
  packets: () => number
  peers: () => PeerJson[]
  /** The latest event's sequence number, and a function that lists events by sequence number and age. */
  events: { last: number; list: (afterSeq?: number, withinMs?: number) => EventJson[] }
  /**
   * Flow queries for peers. The local control API has its own instance, so that requests from peers do not delay the
   * local operator.
   */
  flows: Pick<FlowQueries, 'flows' | 'trace'>
  history: () => Omit<HistoryJson, 'host'>
  /** Monotonic clock, ms. */
  now: () => number
}

export class ClusterQueryResponder {
  readonly #of: ResponderSources
  readonly #rates = new TokenBuckets(REQUESTS_PER_SECOND_MAX, REQUESTS_BURST, RATES_MAX)
  readonly close: () => void
  #cachedReport: { json: string; atMs: number } | undefined

  constructor(sources: ResponderSources) {
    this.#of = sources
    this.close = sources.membership.onAsk(TOPIC_CLUSTER_QUERY, (from, query, signal, cpuAccount) =>
      this.#answer(from, query, signal, cpuAccount),
    )
  }

  async #answer(
    from: string,
    query: ClusterQueryRequest,
    signal: AbortSignal,
    cpuAccount: CpuAccount,
  ): Promise<Uint8Array> {
    if (!this.#rates.take(from, this.#of.now())) throw new Error('rate limit exceeded')
    return this.#buildResponse(query, signal, cpuAccount)
  }

  async #buildResponse(
    { about, asked }: ClusterQueryRequest,
    signal: AbortSignal,
    cpuAccount: CpuAccount,
  ): Promise<Uint8Array> {
    switch (about) {
      case 'host':
        return encodeResponse(this.#of.compression, this.#hostText(), cpuAccount)
      case 'events':
        return this.#events(asked, signal, cpuAccount)
      case 'flows':
        return encodeResponse(this.#of.compression, await this.#flows(asked, signal, cpuAccount), cpuAccount)
      case 'history':
        return encodeResponse(this.#of.compression, JSON.stringify(this.#of.history()), cpuAccount)
      case 'trace':
    }
    return encodeResponse(
      this.#of.compression,
      JSON.stringify(traceFacts(await this.#of.flows.trace(asked))),
      cpuAccount,
    )
  }

  #hostText(): string {
    const atMs = this.#of.now()
    if (this.#cachedReport === undefined || atMs - this.#cachedReport.atMs >= REPORT_CACHE_MS) {
      const account = hostJson(this.#of.status(), this.#of.peers(), {
        packets: this.#of.packets(),
        lastEvent: this.#of.events.last,
      })
      this.#cachedReport = { json: JSON.stringify(account), atMs }
    }
    return this.#cachedReport.json
  }

  /** Returns as many of the latest events as fit in a response. */
  async #events(
    { after, within, latest }: EventsRequest,
    signal: AbortSignal,
    cpuAccount: CpuAccount,
  ): Promise<Uint8Array> {
    const all = this.#of.events.list(after, within)
    for (let count = Math.min(all.length, latest); ; count = Math.floor(count / 2)) {
      signal.throwIfAborted()
      const answer = await encodeResponse(
        this.#of.compression,
        cpuAccount.work(() => JSON.stringify(all.slice(all.length - count))),
        cpuAccount,
      )
      if (answer.length <= TOPIC_CLUSTER_QUERY.responseBytes || count === 0) return answer
    }
  }

  async #flows(request: FlowsRequest, signal: AbortSignal, cpuAccount: CpuAccount): Promise<string> {
    return text(addAbortSignal(signal, await this.#of.flows.flows(request, cpuAccount)))
  }
}

/** Builds the short status report that a node sends to its peers. */
export function hostJson(
  status: StatusJson,
  peers: readonly PeerJson[],
  rest: Pick<HostJson, 'packets' | 'lastEvent'>,
): HostJson {
  const conditions = shortList(status.conditions)
  const warnings = conditions.filter(isWarning)
  const selectedDead = peers
    .filter((peer) => peer.status === 'dead')
    .flatMap(({ name, services }) =>
      services.flatMap(({ service, selected }) => (selected ? { service, node: name } : [])),
    )
    .slice(0, REPORTED_SERVICES_MAX)
  return {
    version: status.version,
    uptimeMs: status.uptimeMs,
    policy: status.policy,
    datapath: status.datapath,
    datapathReason: status.datapathReason?.slice(0, TEXT_CHARACTERS_MAX) ?? null,
    steering: status.steering,
    unsure: status.unsure,
    announces: status.announces,
    loadSource: status.loadSource,
    ...(status.requests && {
      requests: {
        ...status.requests,
        services: mostImportant(
          status.requests.services,
          REPORTED_SERVICES_MAX,
          ({ inFlight, p99Ms }) => p99Ms ?? inFlight,
        ),
      },
    }),
    activeFlows: status.activeFlows,
    localLimit: status.localLimit,
    sent: peers
      .filter(({ self, flows }) => !self && flows > 0)
      .map(({ name, flows }) => ({ to: name, flows }))
      .toSorted((a, b) => b.flows - a.flows)
      .slice(0, SENT_MAX),
    ...reportedServices(status),
    ...(selectedDead.length > 0 && { selectedDead }),
    ...(status.clientsAt && { clientsAt: status.clientsAt }),
    counters: status.counters,
    conditions,
    evidence: packEvidence(status.evidence),
    warnings: warnings.map((one) => one.text),
    warningsForMs: warnings.map(({ forMs }) => forMs ?? 0),
    overloadedForMs: status.overloadedForMs,
    ...rest,
  }
}

/** Selects conditions from each code in turn, because one for each service must not displace the others. */
function shortList(all: readonly ConditionJson[]): ConditionJson[] {
  const groups = [...Map.groupBy(all, ({ code }) => code).values()]
  const places = new Map(groups.flatMap((some) => some.map((one, place) => [one, place])))
  const importance = (one: ConditionJson) => SEVERITIES.indexOf(one.severity) - SEVERITIES.length * places.get(one)!
  return mostImportant(all, CONDITIONS_MAX, importance).map((one) => ({
    ...one,
    text: one.text.slice(0, TEXT_CHARACTERS_MAX),
    remedy: one.remedy.slice(0, TEXT_CHARACTERS_MAX),
    reason: one.reason?.slice(0, TEXT_CHARACTERS_MAX),
    related:
      one.related &&
      Object.fromEntries(Object.entries(one.related).map(([kind, names]) => [kind, names?.slice(0, RELATED_MAX)])),
  }))
}

const ANSWER_CHARACTERS_MAX = 120

/**
 * Lists only the services that the node runs.
 * Omits Kubernetes Services, whose state every node derives for itself.
 */
function reportedServices(status: StatusJson): Pick<HostJson, 'services'> {
  const checks = Map.groupBy(status.checks, ({ service }) => service)
  const ignored = new Map(status.ignoredChecks?.map(({ service, answer }) => [service, `implied check: ${answer}`]))
  const derived = kubernetesNames(status.serviceSettings)
  const all = status.services
    .filter(({ service, excluded }) => excluded !== true && !derived.has(service))
    .map(({ service, health, sinceMs, checked, unverified }) => {
      const results = checks.get(service) ?? []
      const { why, answer = why ?? ignored.get(service) } = worstOf(results)
      const isUnverified = health === 'healthy' && results.some((one) => one.health === 'healthy' && one.why !== null)
      return {
        service,
        health,
        sinceMs,
        checked,
        ...(unverified && { unverified }),
        ...(answer !== undefined && { answer: answer.slice(0, ANSWER_CHARACTERS_MAX) }),
        ...(isUnverified && { isDoubted: isUnverified }),
      }
    })
  const services = mostImportant(all, REPORTED_SERVICES_MAX, (one) =>
    one.health !== 'healthy' ? 3 : one.isDoubted === true || one.unverified ? 2 : Number(!one.checked),
  )
  return { services }
}

/**
 * Returns a service's last health check result. If the service is checked on several addresses, a failed result takes
 * precedence. `why` is set only on failure.
 */
function worstOf(checks: readonly CheckJson[]): { why?: string; answer?: string } {
  const wrong = checks.find(({ why }) => why !== null)
  const { answer } = wrong ?? checks[0] ?? {}
  return { ...(wrong && { why: wrong.why! }), ...(answer !== undefined && { answer }) }
}
