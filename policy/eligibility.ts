/**
 * Members that may serve, and members that may receive new flows from here: the rules that all policies share, panic included.
 *
 *     dead, left ── never
 *     draining ──── finishes what it has, takes nothing new
 *     refused ───── a fact (the port answers with a RST): never ignored
 *     failing ───── timeout or 5xx, may be the checker's fault or plain overload: sheds load only while the healthy
 *                   members can carry the cluster's load, else shedding would bring down one after the other
 *     suspect ───── counts for the average, receives nothing; unless more than a third of the view is suspect, when
 *                   it is probably this node that hears badly and suspicion changes nothing
 *     unreachable ─ alive by gossip, but the packet path from here is broken: receives nothing from here
 *     ejected ───── its handshakes fail: receives nothing and does not count for the average, but keeps its Maglev slots
 */
import { PolicyError } from './errors.ts'
import { averageLoad, byId, totalCapacity, type Reading } from './readings.ts'

export interface Service {
  readonly self: Reading
  /** Whether new flows may stay on this host. */
  readonly selfServes: boolean
  /** Members whose loads make the cluster's average: alive or suspect, healthy enough, not draining. Ordered by id. */
  readonly inService: readonly Reading[]
  /** Members that may receive new flows from here, self included if it serves. Ordered by id. */
  readonly eligible: readonly Reading[]
  /** `eligible` with suspects, for tables that must find flows again: a member that only stood still has them all. */
  readonly lasting: readonly Reading[]
  /**
   * `lasting` without members that have joined lately, and with those that have just begun to drain; `lasting` itself if there
   * are none.
   */
  readonly settled: readonly Reading[]
}

/** @throws PolicyError `E_POLICY_VIEW` if no member is self, which is the caller's bug */
export function whoServes(readings: readonly Reading[]): Service {
  const unrestricted = serviceOf(readings)
  if (readings.every(({ member }) => member.share === undefined)) return unrestricted
  const { lasting, settled } = unrestricted
  const service = serviceOf(readings.map(refusedIfEjected))
  const eligible = service.eligible.map((one) =>
    one === service.self ? one : { ...one, capacity: one.capacity * (one.member.share ?? 1) },
  )
  return { ...service, eligible, lasting, settled }
}

function refusedIfEjected(reading: Reading): Reading {
  return reading.member.share === 0 ? { ...reading, member: { ...reading.member, health: 'refused' } } : reading
}

function serviceOf(readings: readonly Reading[]): Service {
  const self = readings.find(({ member }) => member.self)
  if (self === undefined) {
    throw new PolicyError('E_POLICY_VIEW', 'no member of the view is self', 'Mark this node in the view it builds.')
  }
  const living = readings.filter(({ member }) => member.status === 'alive' || member.status === 'suspect')
  const avoided = suspects(living)
  const candidates = living.filter(({ member }) => !member.draining && member.health !== 'refused')
  const mayReceive = ({ member }: Reading) => member.self || (member.reachable && !avoided.has(member.id))

  const healthy = candidates.filter(({ member }) => member.health === 'healthy')
  const carrying = healthy.filter(({ member }) => !avoided.has(member.id))
  const panic = !healthy.some(mayReceive) || totalCapacity(carrying) < clusterLoad(living)
  // A server that only says 503 is idle: its load must not attract flows, nor lower the average.
  const isFresh = healthy.length === 0
  const inService = panic ? candidates.map((one) => (isFresh || one === self ? one : withoutLoad(one))) : healthy
  const eligible = inService.filter(mayReceive)
  const lasting = eligible.length === 0 ? [] : inService.filter(({ member }) => member.self || member.reachable)
  const settled = whoServed(living, lasting)
  return { self, selfServes: inService.includes(self), inService, eligible, lasting, settled }
}

function whoServed(living: readonly Reading[], lasting: readonly Reading[]): readonly Reading[] {
  const isLeaving = ({ member }: Reading) => member.draining && member.health === 'healthy' && member.served === true
  const leaving = living.filter((one) => isLeaving(one) && (one.member.self || one.member.reachable))
  const before = lasting.filter(({ member }) => member.served !== false)
  if (before.length + leaving.length === 0 || (before.length === lasting.length && leaving.length === 0)) return lasting
  return [...before, ...leaving].toSorted(byId)
}

/** Returns a failing member as if it had not reported: it gets flows by its capacity. */
function withoutLoad(reading: Reading): Reading {
  return reading.member.health === 'failing' ? { ...reading, freshness: 0 } : reading
}

/** Ids of the members to avoid for being suspect. Nobody suspects itself. */
function suspects(living: readonly Reading[]): ReadonlySet<string> {
  const ids = living.filter(({ member }) => member.status === 'suspect' && !member.self).map(({ member }) => member.id)
  return new Set(ids.length * 3 > living.length ? [] : ids)
}

/**
 * Load that the cluster has to carry, in units of capacity: Σ load·capacity of all who still serve anybody, failing and draining
 * ones included since their clients come back elsewhere. It does not change when flows move between members, so panic does not
 * switch itself off. A member whose report is too old is taken for average.
 */
function clusterLoad(living: readonly Reading[]): number {
  const serving = living.filter(({ member }) => member.health !== 'refused')
  return averageLoad(serving) * totalCapacity(serving)
}
