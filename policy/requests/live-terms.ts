/**
 * Computes the score parameters that the datapath uses to place each new connection with load source `requests`
 * (docs/design/requests.md).
 *
 *     score of a node = (base + live count + 1) ÷ capacity + penalty + connection term (open-connections.ts)
 *
 * The datapath maintains the live counts: requests in flight on this node, and requests redirected to each peer. A
 * connection stays local while this node's score is at most `keepUpTo`. Otherwise it goes to the lowest-scoring of a
 * few candidates.
 */
import type { PolicySettings } from '../types.ts'
import type { LearnedCluster, LearnedNode } from './learned-capacity.ts'

export interface NodeTerms {
  /**
   * Correction that is added to the datapath's live count to get the node's total requests in flight. May be negative.
   */
  base: number
  capacity: number
  /** Score penalty for the round-trip time to the node. */
  penalty: number
  /** Open connections above the node's fair share, and the weight of one in the score. */
  openExcess?: number
  openCost?: number
}

export interface ScoreLimits {
  keepUpTo: number
  /** Replaces `keepUpTo` while this node's connection term exceeds `openTolerance`. It has no margin for noise. */
  fullKeepUpTo?: number
  openTolerance?: number
  /** Limit of this node's connection term, and of its difference from a peer's. */
  openMax?: number
}

export interface LiveTerms {
  terms: NodeTerms[]
  limits: ScoreLimits
}

/**
 * Local measurements that complement the load reports. Nodes are identified by their index in the cluster's `nodes`.
 */
export interface OwnFacts {
  self: number
  /**
   * Correction to this node's live count: the load that the count omits, such as large transfers, minus the average
   * number of half-open connections, which it includes.
   */
  uncounted: number
  /** See `ServerSilence.durationMs`. */
  silentMs?: number
  /** Smoothed number of requests that this node had in flight on a peer when that peer sent its load report. */
  shareAtReport: (peer: number) => number
  rttMs: (peer: number) => number
}

type Margin = Pick<PolicySettings, 'tolerance' | 'z'>

/** A peer with at least this round-trip time is considered to be in another region. */
export const DISTANT_MS = 10
/** Each unit of the setting `z` raises the redirect threshold by this many standard deviations of the average load. */
const DEVIATIONS = 0.8
/**
 * That margin is phased in between these averages. Below them it would make a second request share a one-core server
 * with the first while a peer is idle, which doubles both response times.
 */
const MARGIN_FROM = 1
const MARGIN_FULL = 3
/**
 * Fraction of a peer's reported spare capacity that this node assumes it can use. It is below 1 because other entry
 * nodes see the same delayed report and send connections to the same peer. With a value of 1, ten entry nodes would
 * overload the least loaded peers in turn.
 */
const SPARE_BELIEVED = 0.3
/**
 * An idle node serves a new connection locally regardless of its configured capacity, unless it is slower than its
 * peers by this factor.
 */
export const IDLE_SLOWNESS = 1.5
/**
 * Round-trip times up to this value add no score penalty, because scheduling delay alone can add this much to a path
 * probe.
 */
const LOCAL_RTT_MS = 0.5
/** Extra round trips of a redirected connection before its first response: the handshake and the request. */
const ROUND_TRIPS = 2
/**
 * If a peer's round-trip time is at least this fraction of its response time, the peer gets only connections that would
 * have to queue on this node.
 */
const DISTANT_SHARE = 1 / 8

export function liveTerms(cluster: LearnedCluster, facts: OwnFacts, margin: Margin): LiveTerms {
  const { nodes, average } = cluster
  const self = nodes[facts.self]!
  const region = { load: 0, capacity: 0, lowestDistant: Infinity }
  const terms = nodes.map((node, i): NodeTerms => {
    const { load, capacity, inService } = node
    const rttMs = node === self ? 0 : facts.rttMs(i)
    const penalty = penaltyOf(node, self, rttMs, facts.silentMs)
    if (inService && rttMs >= DISTANT_MS) {
      region.lowestDistant = Math.min(region.lowestDistant, (load + 1) / capacity + penalty)
    } else if (inService) {
      region.load += load
      region.capacity += capacity
    }
    if (node === self) return { base: self.padding + facts.uncounted, capacity, penalty }
    const spare = Math.max(0, average * capacity - load)
    return { base: load + (1 - SPARE_BELIEVED) * spare - facts.shareAtReport(i), capacity, penalty }
  })
  // Also compute the threshold from this region's average load. An idle remote region lowers the cluster-wide average,
  // which would otherwise cause needless redirects between the nodes of this region.
  const inRegion = region.capacity > 0 ? withMargin(region.load / region.capacity, margin) : 0
  const whileIdle = IDLE_SLOWNESS / self.configured
  const keepUpTo = Math.max(whileIdle, withMargin(average, margin), Math.min(inRegion, region.lowestDistant))
  return { terms, limits: { keepUpTo } }
}

export function withMargin(average: number, { tolerance, z }: Margin): number {
  const share = Math.min(1, Math.max(0, (average - MARGIN_FROM) / (MARGIN_FULL - MARGIN_FROM)))
  return average * (1 + tolerance) + 1 + share * z * DEVIATIONS * Math.sqrt(average)
}

/**
 * Converts the round-trip time to a peer into a score penalty. Redirecting helps only if the local queueing delay
 * exceeds the extra round trips plus the peer's own response time. The conversion uses Little's law: one unit of this
 * node's score corresponds to `responseMs ÷ score` of response time. A hung server still has its last response time,
 * with which the penalty would grow faster than its score, so its silence counts instead.
 */
function penaltyOf(peer: LearnedNode, self: LearnedNode, rttMs: number, silentMs = 0): number {
  const distanceMs = Math.max(0, rttMs - LOCAL_RTT_MS)
  const costMs = ROUND_TRIPS * distanceMs + Math.min(peer.responseMs, distanceMs / DISTANT_SHARE)
  return self.responseMs > 0 ? (costMs * (self.load + 1)) / self.capacity / Math.max(self.responseMs, silentMs) : costMs
}
