/**
 * Computes the load shown by `dpr status` and `dpr peers`, in metrics and in the load history. If this node balances by
 * requests, the load is derived from request counts. Otherwise it is the load that each node reports.
 */
import type { LearnedNode } from '../../../policy/requests/learned-capacity.ts'
import type { NodeRequestsJson, RequestsJson, StatusJson } from '../../base/schema/control-api.ts'
import { valueFullAt } from '../../features/health/load/own-load.ts'
import { RESPONSE_BUCKETS_MS, type ServiceFigures } from '../../features/health/requests/service-times.ts'
import type { ClusterState, KnownMember } from '../../state/cluster-state.ts'

/** Returns a node's utilization; 1.0 = full. */
export function loadOf({ id, member }: KnownMember, { requests, config }: ClusterState): number {
  const node = requests?.nodes.get(id)
  return node === undefined ? member.report.load : node.load / node.capacity / valueFullAt(config.load)
}

export function loadSourceOf({ self, requests }: ClusterState): string {
  return requests === undefined ? self.member.report.source : 'requests'
}

/** Returns the capacity-weighted mean load of the live nodes, which the policy uses as the cluster average. */
export function clusterLoad({ known, requests, config }: ClusterState): number {
  if (requests !== undefined) return requests.average / valueFullAt(config.load)
  let weighted = 0
  let capacity = 0
  for (const { policy } of known) {
    if (policy.draining || policy.health !== 'healthy') continue
    if (policy.status !== 'alive' && policy.status !== 'suspect') continue
    weighted += policy.load * policy.capacity
    capacity += policy.capacity
  }
  return capacity === 0 ? 0 : weighted / capacity
}

/** Returns a node's request statistics; undefined unless both that node and this node measure requests. */
export function nodeRequestsJson(
  { id, member }: KnownMember,
  { requests }: ClusterState,
): NodeRequestsJson | undefined {
  const node: LearnedNode | undefined = requests?.nodes.get(id)
  const reported = member.report.requests
  if (node === undefined || reported === undefined || member.status === 'dead' || member.status === 'left')
    return undefined
  const meanMs = reported.detail?.meanMs ?? reported.responseMs
  return {
    inFlight: round(reported.inFlight),
    perSecond: round(reported.rate),
    meanMs: meanMs > 0 ? round(meanMs) : null,
    capacity: round(node.capacity),
  }
}

export function requestsJson(
  clusterState: ClusterState,
  services: readonly ServiceFigures[],
): RequestsJson | undefined {
  const own = nodeRequestsJson(clusterState.self, clusterState)
  return (
    own && {
      ...own,
      refusing: clusterState.requests!.isRefusing,
      services: services.map(({ service, inFlight, responses, balancedBy, p50Ms, p99Ms }) => ({
        service,
        inFlight: round(inFlight),
        responses,
        balancedBy,
        p50Ms: p50Ms === undefined ? null : round(p50Ms),
        p99Ms: p99Ms === undefined ? null : round(p99Ms),
      })),
    }
  )
}

/** This node's request statistics, for metrics. */
export interface RequestMetrics {
  capacity: number
  isRefusing: boolean
  /** Upper limits of the buckets in each service's `histogram`. */
  bucketsMs: readonly number[]
  services: readonly ServiceFigures[]
}

/** Returns the request metrics; undefined while this node is not balancing by requests. */
export function requestMetrics(
  { self, requests }: ClusterState,
  services: readonly ServiceFigures[],
): RequestMetrics | undefined {
  const node = requests?.nodes.get(self.id)
  return node && { capacity: node.capacity, isRefusing: requests!.isRefusing, bucketsMs: RESPONSE_BUCKETS_MS, services }
}

/**
 * Whether a node is overloaded, which normally means a load above 1.0. With load source `requests`, that value is only
 * a display scale, so a node is overloaded while admission control refuses connections.
 */
export function isNodeOverloaded({
  load,
  loadSource,
  requests,
}: Pick<StatusJson, 'load' | 'loadSource' | 'requests'>): boolean {
  return loadSource === 'requests' ? requests?.refusing === true : load > 1
}

function round(value: number): number {
  return Math.round(value * 100) / 100
}
