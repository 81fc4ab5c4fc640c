/**
 * Sanitizes each node's reported values and estimates its current load. Load reports arrive unsigned by gossip, and
 * operators can write their own load sources. Every number is therefore clamped here, so that policies never see NaN, a
 * negative load or an infinite capacity.
 */
import type { PolicyMember, PolicySettings, PolicyView, RoutingTable } from './types.ts'
import type { WeightedMember } from './weighted-ring.ts'

/** Maximum utilization: a million flows on a node whose full load is 100 flows. */
const LOAD_MAX = 10_000
const CAPACITY_MIN = 0.001
const CAPACITY_MAX = 1_000_000
const CAPACITY_FLOWS_MIN = 1
const CAPACITY_FLOWS_MAX = 1_000_000_000

/** A member with its values clamped to safe ranges. */
export interface Reading {
  readonly member: PolicyMember
  /** Relative weight, CAPACITY_MIN to CAPACITY_MAX. */
  readonly capacity: number
  /** Number of flows at full load, CAPACITY_FLOWS_MIN to CAPACITY_FLOWS_MAX. */
  readonly capacityFlows: number
  /** Reported utilization, 0 to LOAD_MAX; 0 if `freshness` is 0. */
  readonly load: number
  /** Weight of the report by age: 1 up to reportFreshMs, then falling linearly to 0 at reportStaleMs. */
  readonly freshness: number
  /** Estimated current utilization: load + (myFlows − myFlowsAtReport) ÷ capacityFlows, at least 0. */
  readonly estimate: number
  /** The part of `estimate` due to flows that this node redirected. 0 for this node. */
  readonly mine: number
  /**
   * Slow start factor: eligibleForMs ÷ slowStartMs, 0 to 1. Always 1 for a failing node, which serves only in panic
   * mode.
   */
  readonly ramp: number
}

/** Returns a reading for every member, sorted by id so that the order is the same on all nodes. */
export function readView(view: PolicyView, settings: PolicySettings): Reading[] {
  return view.members.map((member) => readMember(member, settings)).sort(byId)
}

/** Mean load, weighted by capacity and report freshness. 0 if all reports are stale. */
export function averageLoad(readings: readonly Reading[]): number {
  let sum = 0
  let weights = 0
  for (const { capacity, freshness, load } of readings) {
    sum += capacity * freshness * load
    weights += capacity * freshness
  }
  return weights > 0 ? sum / weights : 0
}

export function totalCapacity(readings: readonly Reading[]): number {
  return readings.reduce((sum, { capacity }) => sum + capacity, 0)
}

/**
 * Makes the slow start factors relative to the node that has been healthy for longest. Nodes that start together, and a
 * node without usable peers, thus get their full share.
 */
export function withRelativeRamps(readings: readonly Reading[]): readonly Reading[] {
  if (readings.every(({ ramp }) => ramp === 1)) return readings
  const usable = readings.filter(({ member }) => member.health === 'healthy' && member.share === undefined)
  const highest = Math.max(0, ...usable.map(({ ramp }) => ramp))
  return readings.map((one) => ({ ...one, ramp: one.ramp >= highest ? 1 : one.ramp / highest }))
}

/** Weights the nodes by capacity, reduced during slow start. */
export function byCapacity(readings: readonly Reading[]): WeightedMember[] {
  return withRelativeRamps(readings).map(({ member, capacity, ramp }) => ({
    index: member.index,
    weight: capacity * ramp,
  }))
}

/** Returns `RoutingTable.ramp` for these eligible nodes. */
export function ownRamp(eligible: readonly Reading[]): Pick<RoutingTable, 'ramp'> {
  const ramp = withRelativeRamps(eligible).find(({ member }) => member.self)?.ramp ?? 1
  return ramp < 1 ? { ramp } : {}
}

function readMember(member: PolicyMember, settings: PolicySettings): Reading {
  const capacityFlows = clamp(member.capacityFlows, CAPACITY_FLOWS_MIN, CAPACITY_FLOWS_MAX)
  const known = Number.isFinite(member.load)
  const load = known ? clamp(member.load, 0, LOAD_MAX) : 0
  const sinceReport = member.myFlows - member.myFlowsAtReport
  const estimate = Math.max(0, load + (Number.isFinite(sinceReport) ? sinceReport / capacityFlows : 0))
  return {
    member,
    capacity: clamp(member.capacity, CAPACITY_MIN, CAPACITY_MAX),
    capacityFlows,
    load,
    freshness: known ? freshness(member, settings) : 0,
    estimate,
    mine: clamp(member.myFlows / capacityFlows, 0, estimate),
    ramp: rampOf(member, settings),
  }
}

function rampOf({ health, eligibleForMs }: PolicyMember, { slowStartMs }: PolicySettings): number {
  // Compare first, to avoid dividing 0 by 0 or ∞ by ∞.
  return health === 'failing' || eligibleForMs >= slowStartMs ? 1 : clamp(eligibleForMs / slowStartMs, 0, 1)
}

function freshness(member: PolicyMember, { reportFreshMs, reportStaleMs }: PolicySettings): number {
  const age = member.reportAgeMs
  if (member.self || age <= reportFreshMs) return 1
  return age < reportStaleMs ? (reportStaleMs - age) / (reportStaleMs - reportFreshMs) : 0
}

/** Clamps a value. NaN becomes the minimum. */
function clamp(value: number, least: number, most: number): number {
  return value > least ? Math.min(value, most) : least
}

/** Compares readings by id in UTF-16 code units, so that the order does not depend on the locale. */
export function byId(a: Reading, b: Reading): number {
  return a.member.id < b.member.id ? -1 : a.member.id > b.member.id ? 1 : 0
}
