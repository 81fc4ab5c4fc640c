/**
 * The terms by which the datapath places each new connection with load source `requests` (docs/design/requests.md).
 *
 *     score of a node = (base + live count + 1) ÷ capacity + penalty
 *
 * The datapath keeps the live counts: the requests in flight on this node, and those that it has redirected to each peer. A
 * connection stays while this node's score is at most `keepUpTo`. Otherwise the lowest score among a few candidates wins.
 */
import type { PolicySettings } from '../types.ts'
import type { LearnedCluster, LearnedNode } from './learned-capacity.ts'

export interface NodeTerms {
  /** Requests in flight that the live count does not cover. May be negative. */
  base: number
  capacity: number
  /** The cost of the distance to the node, in units of score. */
  penalty: number
}

/** What this node knows besides the reports. Nodes are named by their place in the cluster's `nodes`. */
export interface OwnFacts {
  self: number
  /** Transfers on this node, less the usual number of half-open connections in its live count. */
  uncounted: number
  /** This node's smoothed live count for a peer when the peer took its report. */
  shareAtReport: (peer: number) => number
  rttMs: (peer: number) => number
}

type Margin = Pick<PolicySettings, 'tolerance' | 'z'>

/** Round-trip time from which a peer is in another region. */
export const DISTANT_MS = 10
/** Margin above the average for each unit of `z`, in standard deviations. */
const DEVIATIONS = 0.8
/**
 * How much of a peer's reported distance below the average is believed. Other entry nodes have the same old report and fill the
 * same gap; with all of it believed, ten entry nodes overload the emptiest peers in turn.
 */
const SPARE_BELIEVED = 0.3
/** A node without any request in flight keeps a connection, however small it is, unless it is this much slower than the others. */
const IDLE_SLOWNESS = 1.5
/** Round-trip time that costs nothing. It covers the scheduling delay of the path probes. */
const LOCAL_RTT_MS = 0.5
/** Extra round trips of a redirected connection before its first response: the handshake and the request. */
const ROUND_TRIPS = 2
/** A peer with a round trip of at least this share of its response time gets only connections that would queue here. */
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
  // An idle region lowers the cluster average. That is no reason to move connections around within this one.
  const inRegion = region.capacity > 0 ? withMargin(region.load / region.capacity, margin) : 0
  const whileIdle = IDLE_SLOWNESS / self.configured
  return { terms, keepUpTo: Math.max(whileIdle, withMargin(average, margin), Math.min(inRegion, region.lowestDistant)) }
}

function withMargin(average: number, { tolerance, z }: Margin): number {
  return average * (1 + tolerance) + 1 + z * DEVIATIONS * Math.sqrt(average)
}

/**
 * A redirect pays off when this node's queue takes longer than the round trips plus the peer's own response time. By Little's
 * law, one more unit of score here adds `responseMs ÷ score` to the response time.
 */
function penaltyOf(peer: LearnedNode, self: LearnedNode, rttMs: number): number {
  const distanceMs = Math.max(0, rttMs - LOCAL_RTT_MS)
  const costMs = ROUND_TRIPS * distanceMs + Math.min(peer.responseMs, distanceMs / DISTANT_SHARE)
  return self.responseMs > 0 ? (costMs * (self.load + 1)) / self.capacity / self.responseMs : costMs
}
