/**
 * The default policy, `above-average`. It is the DPR paper's improved policy (section 4.2: "only redirect requests that
 * arrive when the host is loaded above the system average"). New flows stay local until this node reaches the cluster's
 * average load. Further flows are redirected to nodes below the average.
 *
 *     A          mean load of the nodes in service, weighted by capacity and report freshness
 *     C          this node's capacity in flows
 *     localLimit ceil(max(minLoad, A·(1 + tolerance))·C + z·√(A·C))
 *     weight_j   max(0, A − estimate_j + KEPT·mine_j)·capacity_j, where mine_j is the load that this node sent to j;
 *                if the load source is not a flow count, max(0, A·(1 + BAND) − estimate_j)·capacity_j
 *
 * The √ term is the Poisson noise of a count around A·C. With random arrivals, half of the nodes are above the average
 * at any time, and redirecting for that alone would not improve the balance. tolerance = z = 0 gives the paper's exact
 * policy.
 *
 * The ring (the round-robin list of backend nodes) is built from the weights. Let share_j be capacity_j ÷ the capacity
 * of all eligible nodes, including this one:
 * 1. A node with an aging load report (freshness f < 1) gets (1 − f)·share_j regardless of its load.
 * 2. The remainder is distributed in proportion to f·weight_j, but no node gets more than 2·share_j in total. Without
 *    this cap, all entry nodes would pick the least loaded node (herding). Any excess over the cap goes to the other
 *    nodes below the average. If this node kept the excess instead, it would carry twice the mean load when it
 *    is the only entry node among 16 nodes.
 * 3. For a node in slow start, the amount from step 1, the weight and the cap are multiplied by its slow start factor.
 * 4. Any remainder is this node's share of the ring.
 *
 * While this node is in slow start, its local limit and its share of the ring are those of a node with less capacity, and
 * `minLoad` does not apply.
 *
 * A node that must not serve has localLimit 0 and redirects to the eligible peers by capacity, regardless of load.
 */
import { eligibilityOf } from './eligibility.ts'
import { maglevTables } from './hash-table.ts'
import {
  averageLoad,
  byCapacity,
  ownRamp,
  readView,
  totalCapacity,
  withRelativeRamps,
  type Reading,
} from './readings.ts'
import { candidates } from './requests/candidates.ts'
import { weightedRing, type WeightedMember } from './weighted-ring.ts'
import type { Policy, PolicySettings, PolicyView, RoutingTable } from './types.ts'

/**
 * Cap on a peer's share of this node's redirected flows, as a multiple of its capacity share. A lower value reduces
 * herding but balances more slowly.
 */
const SHARES_MAX = 2
/**
 * Differences from the average load below this value are treated as zero, because equal loads can differ by rounding
 * errors.
 */
const DEFICIT_MIN = 1e-9
/**
 * Weight of a peer's existing redirected flows in its share of the ring, so that a peer at the average load gets new
 * flows as its old ones end.
 *
 * Without this term, the ring would oscillate when flows are shorter than the delay of the load reports: all new flows
 * would go to the peers that got none in the previous cycle. With it, a deviation is multiplied by (1 − KEPT) ÷ KEPT
 * per cycle, so it decays if KEPT > ½. The closer the value is to 1, the longer an idle peer takes to fill up with
 * long-lived flows.
 */
const KEPT = 0.6
/**
 * Peers up to this fraction above the average load still get some flows. It applies only if the load source is not a
 * flow count. Such load reports are smoothed over seconds, so with short flows a hard cutoff at the average would make
 * the load oscillate. The margin makes shares change gradually with load. A larger value is more stable but balances
 * more slowly.
 */
const BAND = 0.25

export const aboveAverage: Policy = (view, settings, seed) => {
  const service = eligibilityOf(readView(view, settings))
  const { self, eligible } = service
  const { ramp } = ownRamp(eligible)
  const tableOf = (localLimit: number, weights: WeightedMember[]): RoutingTable => ({
    localLimit,
    ring: weightedRing(weights, settings.ringSlotsMax, seed),
    stateless: false,
    ...(ramp !== undefined && { ramp }),
    ...maglevTables(service, settings),
  })
  if (!service.selfServes) return tableOf(0, byCapacity(eligible))
  // With least-requests balancing, `localLimit` is only a flag: 1 if this node may serve new flows, 0 if not.
  if (view.isLive === true) return tableOf(1, candidates(eligible, view.isRefusing === true))
  const average = averageLoad(service.inService)
  const needOf =
    view.localLimit === undefined
      ? ({ estimate, mine }: Reading) => average - estimate + KEPT * mine
      : ({ estimate }: Reading) => average * (1 + BAND) - estimate
  const shares = sharesByNeed(eligible, needOf)
  if (ramp === undefined) return tableOf(view.localLimit ?? limitAt(average, self.capacityFlows, settings), shares)
  // The other load sources do not show how many flows the reduced capacity holds.
  const flows = view.localLimit === undefined ? limitAt(average, self.capacityFlows, { ...settings, minLoad: 0 }) : 0
  const isFull = self.load > Math.max(settings.minLoad, average * (1 + settings.tolerance))
  return tableOf(Math.floor(ramp * flows), inSlowStart(shares, byCapacity(eligible), self.member.index, isFull))
}

/** Returns the utilization above which this node starts redirecting, and the equivalent number of flows. */
export function targetOf(view: PolicyView, settings: PolicySettings): { load: number; flows: number } {
  const { self, inService } = eligibilityOf(readView(view, settings))
  const average = averageLoad(inService)
  const load = Math.max(settings.minLoad, average * (1 + settings.tolerance), DEFICIT_MIN)
  return { load, flows: Math.max(1, limitAt(average, self.capacityFlows, settings)) }
}

/** Number of active flows at which a node with this capacity starts redirecting. */
function limitAt(average: number, capacityFlows: number, { minLoad, tolerance, z }: PolicySettings): number {
  const level = Math.max(minLoad, average * (1 + tolerance)) * capacityFlows
  return Math.ceil(level + z * Math.sqrt(average * capacityFlows))
}

/**
 * Gives this node its part of the reduced `capacities`, however many flows the peers need, so that its server warms up
 * gradually. The peers take over its remainder in `shares`.
 */
function inSlowStart(shares: WeightedMember[], capacities: WeightedMember[], self: number, isFull: boolean) {
  const capacityOf = new Map(capacities.map(({ index, weight }) => [index, weight]))
  const ofPeers = capacities.reduce((sum, { index, weight }) => (index === self ? sum : sum + weight), 0)
  const remainder = shares.find(({ index }) => index === self)!.weight
  return shares.map(({ index, weight }) => {
    const relative = capacityOf.get(index)! / ofPeers
    return { index, weight: index !== self ? weight + remainder * relative : isFull ? 0 : relative }
  })
}

/**
 * Returns each node's share of the weighted round robin. The shares sum to one, and this node gets whatever the peers
 * do not.
 */
function sharesByNeed(eligible: readonly Reading[], needOf: (peer: Reading) => number): WeightedMember[] {
  const capacity = totalCapacity(eligible)
  const self = eligible.find(({ member }) => member.self)!
  const peers = withRelativeRamps(eligible)
    .filter(({ member }) => !member.self)
    .map((peer) => {
      const share = (peer.ramp * peer.capacity) / capacity
      const blind = (1 - peer.freshness) * share
      const load = needOf(peer)
      const need = load > DEFICIT_MIN ? peer.freshness * peer.ramp * load * peer.capacity : 0
      return { index: peer.member.index, blind, need, headroom: SHARES_MAX * share - blind }
    })
  const left = 1 - peers.reduce((sum, { blind }) => sum + blind, 0)
  const filled = waterFill(peers, left)
  const weights = peers.map(({ index, blind }, p) => ({ index, weight: blind + filled[p]! }))
  const given = weights.reduce((sum, { weight }) => sum + weight, 0)
  return [...weights, { index: self.member.index, weight: Math.max(0, 1 - given) }]
}

/**
 * Water-filling: distributes `amount` in proportion to `need`, capped at each taker's `room`. Each taker gets min(room,
 * λ·need), with λ chosen to distribute everything. If the caps sum to less, each taker gets its cap. Takers are
 * processed in the order in which they reach their caps as λ grows.
 */
function waterFill(takers: readonly { need: number; headroom: number }[], amount: number): number[] {
  const filled = takers.map(() => 0)
  const order = [...takers.keys()]
    .filter((t) => takers[t]!.need > 0)
    .sort((a, b) => takers[a]!.headroom * takers[b]!.need - takers[b]!.headroom * takers[a]!.need)
  // Precompute the remaining need as suffix sums. Subtracting from a running total instead would accumulate rounding
  // errors, which would dominate the divisor for the last takers.
  const needFrom = order.map((t) => takers[t]!.need)
  for (let place = order.length - 2; place >= 0; place--) needFrom[place]! += needFrom[place + 1]!
  let left = amount
  order.forEach((t, place) => {
    const { need, headroom } = takers[t]!
    const taken = Math.min(headroom, left * (need / needFrom[place]!))
    filled[t] = taken
    left -= taken
  })
  return filled
}
