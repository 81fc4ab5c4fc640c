/**
 * Computes the score parameters that the datapath uses to place each new connection with load source `requests`
 * (docs/design/requests.md).
 *
 *     score of a node = (base + live count + 1) ÷ capacity + penalty
 *
 * The datapath maintains the live counts: requests in flight on this node, and requests redirected to each peer. A
 * connection stays local while this node's score is at most `keepUpTo`. Otherwise it goes to the lowest-scoring of a
 * few candidates.
 */
import type { PolicySettings } from '../types.ts'
import type { LearnedCluster, LearnedNode } from './learned-capacity.ts'

export interface NodeTerms {
  /** Requests in flight that the live count does not cover. May be negative. */
  base: number
  capacity: number
  /** Score penalty for the round-trip time to the node. */
  penalty: number
}

/**
 * Local measurements that complement the load reports. Nodes are identified by their index in the cluster's `nodes`.
 */
export interface OwnFacts {
  self: number
  /** Large transfers on this node, minus the typical number of half-open connections in its live count. */
  uncounted: number
  /** This node's smoothed live count for a peer at the time of the peer's report. */
  shareAtReport: (peer: number) => number
  rttMs: (peer: number) => number
}

type Margin = Pick<PolicySettings, 'tolerance' | 'z'>

/** A peer with at least this round-trip time is considered to be in another region. */
export const DISTANT_MS = 10
/** Margin above the average for each unit of `z`, in standard deviations. */
const DEVIATIONS = 0.8
/**
 * Share of a peer's reported spare capacity that this node assumes it can use. Other entry nodes see the same delayed
 * report and fill the same gap. With a value of 1, ten entry nodes would overload the least loaded peers in turn.
 */
const SPARE_BELIEVED = 0.3
/**
 * An idle node serves a new connection locally regardless of its configured capacity, unless it is slower than its
 * peers by this factor.
 */
const IDLE_SLOWNESS = 1.5
/** Round-trip time that carries no penalty. It covers the scheduling delay of the path probes. */
const LOCAL_RTT_MS = 0.5
/** Extra round trips of a redirected connection before its first response: the handshake and the request. */
const ROUND_TRIPS = 2
/**
 * A peer whose round-trip time is at least this share of its response time gets only connections that would otherwise
 * queue on this node.
 */
const DISTANT_SHARE = 1 / 8

export function liveTerms(
  cluster: LearnedCluster,
  facts: OwnFacts,
  margin: Margin,
): { terms: NodeTerms[]; keepUpTo: number } {
  const { nodes, average } = cluster
  const self = nodes[facts.self]!
  const region = { load: 0, capacity: 0, lowestDistant: Infinity }
  const terms = nodes.map((node, i): NodeTerms => {
    const { load, capacity, inService } = node
    const rttMs = node === self ? 0 : facts.rttMs(i)
    const penalty = penaltyOf(node, self, rttMs)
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
  // An idle remote region lowers the cluster average, which should not cause redirects within this region.
  const inRegion = region.capacity > 0 ? withMargin(region.load / region.capacity, margin) : 0
  const whileIdle = IDLE_SLOWNESS / self.configured
  return { terms, keepUpTo: Math.max(whileIdle, withMargin(average, margin), Math.min(inRegion, region.lowestDistant)) }
}

function withMargin(average: number, { tolerance, z }: Margin): number {
  return average * (1 + tolerance) + 1 + z * DEVIATIONS * Math.sqrt(average)
}

/**
 * A redirect pays off when this node's queue takes longer than the round trips plus the peer's own response time.
 * By Little's law, one more unit of score here adds `responseMs ÷ score` to the response time.
 */
function penaltyOf(peer: LearnedNode, self: LearnedNode, rttMs: number): number {
  const distanceMs = Math.max(0, rttMs - LOCAL_RTT_MS)
  const costMs = ROUND_TRIPS * distanceMs + Math.min(peer.responseMs, distanceMs / DISTANT_SHARE)
  return self.responseMs > 0 ? (costMs * (self.load + 1)) / self.capacity / self.responseMs : costMs
}
