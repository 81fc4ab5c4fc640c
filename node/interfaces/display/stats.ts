/**
 * Per-node and cluster-wide statistics, computed the same way for every view. This module does no I/O and also runs in
 * the browser.
 */
import type { ClusterHostJson, RatesJson } from '../../base/schema/cluster-api.ts'
import { shortCount } from '../../base/format.ts'
import { hasRequests, requestsOf } from './requests.ts'
import type { KnownHost } from './states.ts'

/** Number of flows that this entry node has redirected to peers. */
export function sentFlows({ own }: KnownHost): number {
  return (own?.sent ?? []).reduce((sum, { flows }) => sum + flows, 0)
}

/** Formats flow counts per node as `h3 12, h4 3, +2`, where `+2` is the number of nodes omitted. */
export function sentText(sent: readonly { to: string; flows: number }[], most: number): string {
  const more = sent.length > most ? [`+${sent.length - most}`] : []
  return [...sent.slice(0, most).map(({ to, flows }) => `${to} ${shortCount(flows)}`), ...more].join(', ')
}

/** New flows per second that a node serves, both local and received from peers. */
export function newPerSecond({ local, received }: Pick<RatesJson, 'local' | 'received'>): number {
  return local + received
}

export interface ClusterStats {
  /** `flows` is the number of active flows, and `sentOn` is the number of redirected flows among them. */
  flows: number
  sentOn: number
  newPerSecond: number
  packetsPerSecond: number
  /** Requests in flight; undefined if no node measures them. */
  inFlight: number | undefined
}

/** Sums the statistics of all nodes that responded. */
export function clusterStats(hosts: readonly ClusterHostJson[]): ClusterStats {
  const sum = (of: (host: ClusterHostJson) => number): number => hosts.reduce((total, host) => total + of(host), 0)
  return {
    flows: sum(({ own }) => own?.activeFlows ?? 0),
    sentOn: sum(sentFlows),
    newPerSecond: sum(({ perSecond }) => (perSecond ? newPerSecond(perSecond) : 0)),
    packetsPerSecond: sum(({ perSecond }) => perSecond?.packets ?? 0),
    inFlight: hasRequests(hosts) ? sum((host) => requestsOf(host)?.inFlight ?? 0) : undefined,
  }
}
