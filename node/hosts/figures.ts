/** Numbers of one host, and of all together, worked out in one way for all that show them. Pure, and run by browsers as well. */
import type { ClusterHostJson, RatesJson } from '../api/control-api.ts'
import { shortCount } from '../words.ts'
import { hasRequests, requestsOf } from './requests.ts'
import type { KnownHost } from './states.ts'

/** Number of flows whose packets come by a host and that others serve. */
export function sentFlows({ own }: KnownHost): number {
  return (own?.sent ?? []).reduce((sum, { flows }) => sum + flows, 0)
}

/** List such as `h3 12, h4 3, +2`: the first ones, then how many others there are. */
export function sentText(sent: readonly { to: string; flows: number }[], most: number): string {
  const more = sent.length > most ? [`+${sent.length - most}`] : []
  return [...sent.slice(0, most).map(({ to, flows }) => `${to} ${shortCount(flows)}`), ...more].join(', ')
}

/** Number of new flows that a host serves, whoever sent them. */
export function newPerSecond({ local, received }: Pick<RatesJson, 'local' | 'received'>): number {
  return local + received
}

export interface ClusterFigures {
  /** Flows that are served at the moment, and those of them that come by another host. */
  flows: number
  sentOn: number
  newPerSecond: number
  packetsPerSecond: number
  /** Requests in flight; undefined if no node measures them. */
  inFlight: number | undefined
}

/** Sums of what the hosts say; of those that do not answer nothing is known. */
export function clusterFigures(hosts: readonly ClusterHostJson[]): ClusterFigures {
  const sum = (of: (host: ClusterHostJson) => number): number => hosts.reduce((total, host) => total + of(host), 0)
  return {
    flows: sum(({ own }) => own?.activeFlows ?? 0),
    sentOn: sum(sentFlows),
    newPerSecond: sum(({ perSecond }) => (perSecond ? newPerSecond(perSecond) : 0)),
    packetsPerSecond: sum(({ perSecond }) => perSecond?.packets ?? 0),
    inFlight: hasRequests(hosts) ? sum((host) => requestsOf(host)?.inFlight ?? 0) : undefined,
  }
}
