/**
 * Adds open connections to the score as future load (docs/design/requests.md#open-connections).
 *
 *     connection term = weight × (connections ÷ capacity − the region's average)
 *
 * The datapath limits the difference between two nodes' terms to `openMax`, so waiting clients outweigh idle ones.
 */
import type { PolicySettings } from '../types.ts'
import type { LearnedCluster, ReportingNode } from './learned-capacity.ts'
import { DISTANT_MS, type LiveTerms, type OwnFacts } from './live-terms.ts'
import { smooth } from './request-load.ts'

/** How much the open connections of a service say about its future load. The numbers are from 0 to 1. */
export interface ConnectionOutlook {
  /** See `ServiceLoad.persistence`. */
  persistence: number
  /** Near 1 if connections stay open and almost nothing is in flight, as when a pool connects. */
  quiet: number
  /** Whether connections last and are kept busy, like gRPC channels. Their number then decides a node's load. */
  isHeavy?: boolean
  /** Added to `openMax` during a connection storm. */
  stormMargin?: number
}

/** From this many requests in flight per node on, a service is not quiet. */
const BUSY_IN_FLIGHT = 0.25
/** The few requests of a quiet service are handshakes and pings. Their times differ by this much between equal nodes. */
const QUIET_SLACK_MS = 50
/** From this value of `quiet` on, distances within a region are ignored. Beside a ping's time, any looks long. */
const QUIET_IGNORES_DISTANCE = 0.25
/** From this persistence on, most connections last. */
export const MOSTLY_LONG_LIVED = 0.6
/** Long-lived connections are heavy from this many requests in flight, or per second, on each. Browsers stay below both. */
const HEAVY_IN_FLIGHT = 0.25
const HEAVY_RATE = 10
/** `openMax` of an idle cluster. It is below 1, the weight of one waiting client. */
const IDLE_TERM_MAX = 0.9
/** A node's term reaches `openMax` at the latest with this many more connections, plus a share of the average. */
const SPAN = 3
const SPAN_SHARE = 0.1
/** In a storm, idle connections per node exceed their mean over this time by this many, plus some standard deviations. */
const STORM_MS = 2_000
const STORM_GROWTH = 32
const STORM_DEVIATIONS = 4

/**
 * Detects a connection storm: a fast growth of idle connections, as when the clients of a broker reconnect. Its
 * handshakes and greetings would outweigh the connection term, although they say nothing about the load that follows.
 */
export class StormWatch {
  #usual = Infinity

  /**
   * @param opening this node's connections that have sent no request yet
   * @returns the outlook during a storm
   */
  follow(
    reporting: readonly ReportingNode[],
    connections: readonly (number | undefined)[],
    opening: number,
    elapsedMs: number,
  ): ConnectionOutlook | undefined {
    let [sum, count] = [0, 0]
    for (const [i, { inService, requests }] of reporting.entries()) {
      if (!inService || connections[i] === undefined) continue
      // Requests in flight are smoothed, so they lag behind the connections of a growing queue.
      sum += Math.max(0, connections[i] - 2 * (requests?.inFlight ?? 0))
      count++
    }
    const idle = sum / Math.max(1, count)
    this.#usual = idle < this.#usual ? idle : smooth(this.#usual, idle, elapsedMs, STORM_MS)
    const growth = idle - this.#usual
    if (growth <= STORM_GROWTH + STORM_DEVIATIONS * Math.sqrt(this.#usual)) return undefined
    // A redirected connection without a request counts twice as long as a local one.
    return { persistence: 1, quiet: 1, stormMargin: 2 * opening + Math.sqrt(growth) }
  }
}

export function connectionOutlook(reporting: readonly ReportingNode[], persistence: number): ConnectionOutlook {
  let [inFlight, rate, connections, count] = [0, 0, 0, 0]
  for (const { inService, requests, flows = 0 } of reporting) {
    if (!inService || requests === undefined) continue
    inFlight += requests.inFlight
    rate += requests.rate
    connections += flows
    count++
  }
  const isBusy = inFlight >= HEAVY_IN_FLIGHT * connections || rate >= HEAVY_RATE * connections
  // A single connection cannot be spread.
  const isHeavy = persistence >= MOSTLY_LONG_LIVED && connections > 1 && isBusy
  return { persistence, isHeavy, quiet: persistence * Math.max(0, 1 - inFlight / Math.max(1, count) / BUSY_IN_FLIGHT) }
}

/** The argument `slackMs` of `CapacityLearner.learn`. */
export function slackMsOf({ quiet }: ConnectionOutlook): number {
  return QUIET_SLACK_MS * quiet ** 2
}

/**
 * Returns the part of a nearby peer's distance cost that counts. The cost grows with this node's load, so with short calls
 * on heavy connections it would outweigh any difference in their number.
 */
export function nearPenalty(penalty: number, { quiet, isHeavy }: ConnectionOutlook): number {
  return isHeavy ? 0 : Math.max(0, 1 - quiet / QUIET_IGNORES_DISTANCE) * penalty
}

/** @param connections of each node, now; undefined if unknown */
export function withConnections(
  { terms, limits }: LiveTerms,
  { nodes, average }: LearnedCluster,
  connections: readonly (number | undefined)[],
  outlook: ConnectionOutlook,
  facts: Pick<OwnFacts, 'self' | 'rttMs'>,
  { tolerance }: Pick<PolicySettings, 'tolerance'>,
): LiveTerms {
  const { persistence, quiet, isHeavy, stormMargin = 0 } = outlook
  const isNear = (i: number): boolean => i === facts.self || facts.rttMs(i) < DISTANT_MS
  const region = { connections: 0, capacity: 0 }
  nodes.forEach(({ inService, capacity }, i) => {
    if (!inService || !isNear(i) || connections[i] === undefined) return
    region.connections += connections[i]
    region.capacity += capacity
  })
  const fair = region.capacity > 0 ? region.connections / region.capacity : 0
  const openMax = persistence * (IDLE_TERM_MAX + Math.sqrt(average)) + stormMargin
  // A connection weighs as much as it has in flight on average.
  const weight = Math.max((persistence * average) / Math.max(1, average, fair), openMax / (SPAN + SPAN_SHARE * fair))
  // The score's own request, 1 ÷ capacity, would put all connections of a quiet service on the largest node.
  const levelling = (i: number): number => quiet * (1 - 1 / nodes[i]!.configured)
  const own = nodes[facts.self]!
  // A node with too many heavy connections is above the average, even in a pause between their requests.
  const usualLoad = isHeavy ? 0 : (1 - quiet) * average
  return {
    terms: terms.map(({ base, capacity, penalty }, i) => {
      const excess = (connections[i] ?? fair * capacity) - fair * capacity
      return {
        base,
        capacity,
        penalty: (isNear(i) ? nearPenalty(penalty, outlook) : penalty) + levelling(i),
        openExcess: excess,
        // Another region gets only overflow traffic, however few connections it has.
        openCost: nodes[i]!.inService && isNear(i) ? weight / capacity : 0,
      }
    }),
    limits: {
      keepUpTo: Math.max(limits.keepUpTo, limits.keepUpTo + levelling(facts.self)),
      fullKeepUpTo: Math.min(limits.keepUpTo, usualLoad + 1 / Math.max(1, own.configured) ** (1 - quiet)),
      openTolerance: weight * tolerance * fair,
      openMax,
    },
  }
}
