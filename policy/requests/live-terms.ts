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

/** Margin above the average for each unit of `z`, in standard deviations. */
const DEVIATIONS = 0.8
/**
 * How much of a peer's reported distance below the average is believed. Other entry nodes have the same old report and fill the
 * same gap; with all of it believed, ten entry nodes overload the emptiest peers in turn.
 */
const SPARE_BELIEVED = 0.3
/** Round-trip time up to which a peer counts as local. It covers the scheduling delay of the path probes. */
const LOCAL_RTT_MS = 0.5
/** Extra round trips of a redirected connection before its first response: the handshake and the request. */
const ROUND_TRIPS = 2
/** A peer with a round trip of at least this share of its response time gets only connections that would queue here. */
const DISTANT_SHARE = 1 / 8

/** The highest score at which this node keeps a connection: the cluster average, plus the tolerated noise. */
export function keepUpTo(
  { average }: LearnedCluster,
  { tolerance, z }: Pick<PolicySettings, 'tolerance' | 'z'>,
): number {
  return average * (1 + tolerance) + 1 + z * DEVIATIONS * Math.sqrt(average)
}

/** @param uncounted transfers on this node, less the usual number of half-open connections in its live count */
export function ownTerms({ padding, capacity }: LearnedNode, uncounted: number): NodeTerms {
  return { base: padding + uncounted, capacity, penalty: 0 }
}

/** What this node knows about a peer besides its report. */
export interface PeerFacts {
  /** This node's smoothed live count for the peer when the peer took its report. */
  shareAtReport: number
  rttMs: number
}

export function peerTerms(
  peer: LearnedNode,
  self: LearnedNode,
  average: number,
  { shareAtReport, rttMs }: PeerFacts,
): NodeTerms {
  const spare = Math.max(0, average * peer.capacity - peer.load)
  const base = peer.load + (1 - SPARE_BELIEVED) * spare - shareAtReport
  return { base, capacity: peer.capacity, penalty: penaltyOf(peer, self, rttMs) }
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
