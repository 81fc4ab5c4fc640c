/**
 * Selects which pushed count places a service's connections (docs/design/requests.md#fresh-counts). Pure.
 *
 *     connections   weighted least connections, where open connections predict the load and the nodes behave alike
 *     requests      the usual score with pushed requests in flight, where one request more makes a difference
 *     reports       the usual score with load reports
 */
import type { LearnedNode } from './learned-capacity.ts'
import { MOSTLY_LONG_LIVED } from './open-connections.ts'
import type { ServiceLoad } from './service-load.ts'

export type FreshRule = 'connections' | 'requests' | 'reports'

export interface RuleNode {
  learned: LearnedNode
  reported: ServiceLoad
  /** The freshest count of open connections. */
  connections: number
  /** See `connectionWeights`. */
  weight: number
  /** The distance cost, unless the score ignores it. */
  penalty: number
  isPushing: boolean
}

export interface RuleFacts {
  /** The nodes of this region that serve the service. */
  nodes: readonly RuleNode[]
  hasDistantNodes: boolean
  /** See `ConnectionOutlook`. */
  isHeavy: boolean
  /** New connections per second at this node. */
  arrivals: number
}

/** Below this many requests in flight per node, a new request rarely meets another. */
const IDLE_IN_FLIGHT = 0.1
/** Below this persistence, too few connections last to be worth counting. */
const PERSISTENCE_MIN = 0.1
/** With this many requests per new connection, the moment of its first request hardly matters. */
const POOLED_REQUESTS = 100
/** Nodes are alike up to this ratio of learned speeds, and this distance cost. */
const SLOWNESS_MAX = 1.5
const PENALTY_MAX = 0.5
/** A node that lacks more connections than this, as after a restart, must not get all waiting clients. */
const SPREAD_MAX = 8
/** During a burst, reports of different ages make equal nodes look different for about this long. */
const SETTLING_MS = 1_000
/** Per node. With more requests in flight a report is accurate enough, and more responses would use up the push rate. */
const IN_FLIGHT_MAX = 6
const RATE_MAX = 60
/** Smoothed response rates that differ by less than this may be the remains of earlier traffic. */
const RATE_NOISE = 0.2

export class RuleSelector {
  #unsuitedSinceMs: number | undefined = -Infinity

  select(facts: RuleFacts, nowMs: number): FreshRule {
    if (facts.nodes.length === 0) return 'reports'
    if (connectionsPredictLoad(facts) && areAlike(facts.nodes)) this.#unsuitedSinceMs = undefined
    else this.#unsuitedSinceMs ??= nowMs
    const unsuitedMs = nowMs - (this.#unsuitedSinceMs ?? nowMs)
    const isSuited = unsuitedMs < SETTLING_MS && !hasHungNode(facts.nodes)
    const levels = facts.nodes.map(({ connections, weight }) => connections / weight)
    if (isSuited && Math.max(...levels) - Math.min(...levels) <= SPREAD_MAX) return 'connections'
    return hasFewShortRequests(facts) ? 'requests' : 'reports'
  }
}

/**
 * Returns the nodes' weights under the rule *connections*. A multiplexed connection counts as one request in flight, so
 * the usual score knows no more about it. A slow node then gets a lower weight, instead of ending the rule.
 */
export function connectionWeights(nodes: readonly LearnedNode[], isMultiplexed: boolean): number[] {
  const fastest = Math.max(
    ...nodes.map(({ inService, capacity, configured }) => (inService ? capacity / configured : 0)),
  )
  return nodes.map(({ capacity, configured }) =>
    isMultiplexed && (SLOWNESS_MAX * capacity) / configured < fastest ? capacity / fastest : configured,
  )
}

/**
 * Returns the load that a node's live count omits. Load far above rate × response time (Little's law) consists of large
 * transfers, or of requests that a hung server's clients have abandoned.
 */
export function paddingOf({ padding }: LearnedNode, { inFlight, rate, responseMs }: ServiceLoad): number {
  return padding + Math.max(0, inFlight - (2 * rate * responseMs) / 1_000)
}

function connectionsPredictLoad({ nodes, hasDistantNodes, isHeavy, arrivals }: RuleFacts): boolean {
  const [inFlight, persistence] = [meanOf(nodes, 'inFlight'), leastPersistence(nodes)]
  if (inFlight < IDLE_IN_FLIGHT) return persistence >= PERSISTENCE_MIN
  // Only the usual score lets a busy region overflow into another.
  if (hasDistantNodes || persistence < MOSTLY_LONG_LIVED) return false
  return isHeavy || meanOf(nodes, 'rate') >= POOLED_REQUESTS * arrivals
}

function areAlike(nodes: readonly RuleNode[]): boolean {
  const fastest = Math.max(...nodes.map(({ learned, weight }) => learned.capacity / weight))
  return (
    queueingNodes(nodes).length === 0 &&
    nodes.every(
      ({ learned, weight, penalty }) => penalty <= PENALTY_MAX && (SLOWNESS_MAX * learned.capacity) / weight >= fastest,
    )
  )
}

/** Returns the nodes with far more waiting clients per connection than the others. */
function queueingNodes(nodes: readonly RuleNode[]): RuleNode[] {
  const inFlight = nodes.length * meanOf(nodes, 'inFlight')
  const connections = nodes.length * meanOf(nodes, 'connections')
  return nodes.filter(({ learned, reported }) => {
    const busyShare = (inFlight - reported.inFlight) / Math.max(1, connections - reported.connections)
    return learned.load > 0.5 + 2 * busyShare * Math.max(1, reported.connections)
  })
}

/** During a burst, the newest report has the most waiting clients, but not also the fewest responses. */
function hasHungNode(nodes: readonly RuleNode[]): boolean {
  const rateMax = meanOf(nodes, 'rate') / 2 - RATE_NOISE
  // With fewer responses per second than waiting clients, the mean wait is over a second.
  return queueingNodes(nodes).some(({ reported }) => reported.rate < Math.min(rateMax, reported.inFlight))
}

function hasFewShortRequests({ nodes, hasDistantNodes }: RuleFacts): boolean {
  const inFlight = meanOf(nodes, 'inFlight')
  const isFew = inFlight >= IDLE_IN_FLIGHT && inFlight <= IN_FLIGHT_MAX && meanOf(nodes, 'rate') <= RATE_MAX
  return (
    isFew &&
    !hasDistantNodes &&
    leastPersistence(nodes) < MOSTLY_LONG_LIVED &&
    nodes.every(({ isPushing }) => isPushing)
  )
}

function leastPersistence(nodes: readonly RuleNode[]): number {
  return Math.min(...nodes.map(({ reported }) => reported.persistence))
}

function meanOf(nodes: readonly RuleNode[], field: keyof ServiceLoad): number {
  return nodes.reduce((sum, { reported }) => sum + reported[field], 0) / nodes.length
}
