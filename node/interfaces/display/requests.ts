/**
 * Formats the request statistics of load source `requests` for the CLI and the console. This module does no I/O and
 * also runs in the browser.
 */
import type { NodeRequestsJson, ServiceRequestsJson } from '../../base/schema/control-api.ts'
import { duration, shortCount, mostImportant, someOf } from '../../base/format.ts'
import { isGone, measuresRequests, type KnownHost, type HostWithStates } from './states.ts'

const NONE = '-'
const MULTIPLEXED = 'multiplexed'
const SIGNALS = { 'wait-time': 'the time that clients wait', 'busy-connections': 'busy connections' } as const

/**
 * Returns a node's request statistics. The values from gossip are preferred over the node's status report, because they
 * are consistent with the displayed load.
 */
export function requestsOf(host: KnownHost): NodeRequestsJson | undefined {
  return isGone(host) ? undefined : (host.requests ?? host.own?.requests)
}

export function hasRequests(hosts: readonly KnownHost[]): boolean {
  return hosts.some((host) => requestsOf(host) !== undefined)
}

/**
 * Returns the p50 or p99 response time of a node's slowest service. The maximum is used because percentiles of several
 * services cannot be merged.
 */
export function slowestMs({ own }: KnownHost, percentile: 'p50Ms' | 'p99Ms'): number | undefined {
  const timesMs = (own?.requests?.services ?? []).flatMap((service) => service[percentile] ?? [])
  return timesMs.length === 0 ? undefined : Math.max(...timesMs)
}

/** Formats a response time: `0.25 ms`, `4.2 ms`, `120 ms`, `2.3 s` */
export function responseTime(timeMs: number): string {
  return timeMs < 9.95 ? `${timeMs.toFixed(timeMs < 0.995 ? 2 : 1)} ms` : duration(timeMs)
}

/** Formats a smoothed count, which is often below 1: `0.3`, `42`, `123k` */
export function meanCount(value: number): string {
  return value < 9.95 ? value.toFixed(1) : shortCount(value)
}

/** A numeric column of a table with one row per node and service. */
export interface ServiceColumn {
  title: string
  /** Sort key; -1 if there is no value. */
  value: (service: ServiceRequestsJson | undefined) => number
  text: (service: ServiceRequestsJson | undefined) => string
}

export const SERVICE_COLUMNS: readonly ServiceColumn[] = [
  serviceColumn('In flight', 'inFlight', meanCount),
  serviceColumn('p50', 'p50Ms', responseTime),
  serviceColumn('p99', 'p99Ms', responseTime),
  serviceColumn('Responses', 'responses', shortCount),
]

function serviceColumn(
  title: string,
  field: Exclude<keyof ServiceRequestsJson, 'service' | 'balancedBy'>,
  format: (value: number) => string,
): ServiceColumn {
  return {
    title,
    value: (service) => service?.[field] ?? -1,
    text(service) {
      const value = service?.[field] ?? null
      if (value !== null) return format(value)
      return (service?.balancedBy ?? 'requests') === 'requests' ? NONE : MULTIPLEXED
    },
  }
}

type Fact = [name: string, text: string]

const SERVICE_ROWS_MAX = 16

/**
 * Returns rows with one node's request statistics, including a row for each of its busiest services.
 * @param localLimit requests in flight at which redirecting starts; null if the node never redirects
 */
export function requestFacts(
  { inFlight, perSecond, meanMs, capacity }: NodeRequestsJson,
  services: readonly ServiceRequestsJson[],
  localLimit: number | null,
): Fact[] {
  const limit = localLimit === null ? 'not redirecting' : `redirecting starts at ${localLimit}`
  const mean = meanMs === null ? '' : `, mean ${responseTime(meanMs)}`
  return [
    ['requests', `${meanCount(inFlight)} in flight (${limit}); ${meanCount(perSecond)} responses/s${mean}`],
    ...mostImportant(services, SERVICE_ROWS_MAX, ({ responses }) => responses).map((service): Fact => [
      `requests ${service.service}`,
      serviceText(service),
    ]),
    ['learned capacity', `${capacity.toFixed(2)} (the median node has 1.00)`],
  ]
}

/** Returns `requestFacts` for a node, or no rows if its status report has no request statistics. */
export function hostRequestFacts(host: KnownHost): Fact[] {
  const [figures, { own }] = [requestsOf(host), host]
  return figures && own?.requests ? requestFacts(figures, own.requests.services, own.localLimit) : []
}

function serviceText({ inFlight, responses, balancedBy = 'requests', p50Ms, p99Ms }: ServiceRequestsJson): string {
  const total = `${shortCount(responses)} responses in total`
  if (balancedBy !== 'requests')
    return `${MULTIPLEXED}, so no response times; balanced by ${SIGNALS[balancedBy]}; ${total}`
  const times =
    p50Ms === null || p99Ms === null ? 'no recent responses' : `p50 ${responseTime(p50Ms)}, p99 ${responseTime(p99Ms)}`
  return `${meanCount(inFlight)} in flight; ${times}; ${total}`
}

/**
 * Names the load source from which a node's displayed load was computed. If the nodes use different load sources, this
 * may differ from the source that the node itself uses for balancing.
 */
export function loadSourceText(host: HostWithStates, ownSource: string): string {
  if (host.isRequestScale === measuresRequests(host)) return `by ${ownSource}`
  return `${host.isRequestScale ? 'in estimated requests' : 'by flows'} (the node itself balances by ${ownSource})`
}

/** Lists the nodes by load source, if only some of them measure requests. */
export function mixedSourcesText(hosts: readonly HostWithStates[], by: string): string | undefined {
  const liveHosts = hosts.filter((host) => !isGone(host))
  if (!liveHosts.some(measuresRequests) || liveHosts.every(measuresRequests)) return undefined
  const groups = Map.groupBy(liveHosts, (host) =>
    measuresRequests(host) ? 'requests' : (host.own?.loadSource ?? 'other'),
  )
  const sources = [...groups].map(([source, some]) => `${source} on ${someOf(some.map(({ name }) => name))}`)
  const scale = liveHosts[0]!.isRequestScale
    ? `${by} estimates the load of nodes that do not measure requests (~)`
    : `${by} counts flows for the nodes that measure requests`
  return `${sources.join('; ')}. ${scale}`
}
