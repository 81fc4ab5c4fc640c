/**
 * Eligibility rules shared by all policies: which nodes are in service, and which may receive new flows from this node.
 * preference.ts has already put a drained or lost node into service if it is the best that this node has.
 *
 *     dead, left ── not eligible
 *     draining ──── finishes existing flows and gets no new ones
 *     refused ───── the service port returns a TCP RST; always excluded
 *     failing ───── timeout or 5xx, possibly a faulty check or overload; excluded only while the healthy nodes can
 *                   carry the cluster's load. Otherwise it stays in service (panic mode) to avoid a cascading failure
 *     hung ──────── failing, and answers no client either; excluded while any other node can receive flows
 *     suspect ───── counts toward the average but gets no flows. If more than a third of the nodes are suspect, this
 *                   node's own connectivity is the likely cause, and suspicion is ignored
 *     unreachable ─ alive in gossip, but the forwarding path from this node is broken; gets no flows from this node
 *     ejected ───── its TCP handshakes fail; gets no flows and is left out of the average, but keeps its Maglev slots
 */
import { PolicyError } from './errors.ts'
import { averageLoad, byId, totalCapacity, type Reading } from './readings.ts'
import type { PolicyMember } from './types.ts'

export interface Eligibility {
  readonly self: Reading
  /** Whether this node may serve new flows locally. */
  readonly selfServes: boolean
  /**
   * Nodes that count toward the cluster's average load: alive or suspect, healthy enough and not draining. Sorted by
   * id.
   */
  readonly inService: readonly Reading[]
  /** Nodes that may receive new flows from this node, including this node if it is in service. Sorted by id. */
  readonly eligible: readonly Reading[]
  /**
   * `eligible` plus the suspect nodes. Maglev tables are built from this list, so that existing flows keep hashing to a
   * node that has only stalled briefly.
   */
  readonly hashTargets: readonly Reading[]
  /**
   * The nodes that served before a recent membership change: `hashTargets` without newly joined nodes, plus nodes that
   * have just started draining. The same array as `hashTargets` if there was no such change.
   */
  readonly settled: readonly Reading[]
}

/** @throws PolicyError `E_POLICY_VIEW` if the view does not contain this node, which is a bug in the caller */
export function eligibilityOf(readings: readonly Reading[]): Eligibility {
  const unrestricted = serviceOf(readings)
  if (readings.every(({ member }) => member.share === undefined)) return unrestricted
  const { hashTargets, settled } = unrestricted
  const service = serviceOf(readings.map(refusedIfEjected))
  const eligible = service.eligible.map((one) =>
    one === service.self ? one : { ...one, capacity: one.capacity * (one.member.share ?? 1) },
  )
  return { ...service, eligible, hashTargets, settled }
}

function refusedIfEjected(reading: Reading): Reading {
  return reading.member.share === 0 ? { ...reading, member: { ...reading.member, health: 'refused' } } : reading
}

function serviceOf(readings: readonly Reading[]): Eligibility {
  const self = readings.find(({ member }) => member.self)
  if (self === undefined) {
    throw new PolicyError(
      'E_POLICY_VIEW',
      'the policy view does not contain this node',
      "Set `self` on this node's entry in the view.",
    )
  }
  const liveMembers = readings.filter(({ member }) => member.status === 'alive' || member.status === 'suspect')
  const avoided = suspects(liveMembers)
  const listening = liveMembers.filter(({ member }) => !member.draining && member.health !== 'refused')
  const mayReceive = ({ member }: Reading) => member.self || (member.reachable && !avoided.has(member.id))
  const answering = listening.filter(({ member }) => !member.isHung)
  const candidates = answering.some(mayReceive) ? answering : listening

  const healthy = candidates.filter(({ member }) => member.health === 'healthy')
  const carrying = healthy.filter(({ member }) => !avoided.has(member.id))
  const panic = !healthy.some(mayReceive) || totalCapacity(carrying) < clusterLoad(liveMembers)
  // In panic mode, ignore the load reports of failing peers, unless no node is healthy. A server that only returns 503
  // looks idle, so its report would attract flows and lower the average.
  const isFresh = healthy.length === 0
  const inService = panic ? candidates.map((one) => (isFresh || one === self ? one : withoutLoad(one))) : healthy
  const eligible = inService.filter(mayReceive)
  const hashTargets = eligible.length === 0 ? [] : inService.filter(({ member }) => member.self || member.reachable)
  const settled = whoServed(liveMembers, hashTargets)
  return { self, selfServes: inService.includes(self), inService, eligible, hashTargets, settled }
}

function whoServed(liveMembers: readonly Reading[], hashTargets: readonly Reading[]): readonly Reading[] {
  const isLeaving = ({ member }: Reading) => member.draining && member.health === 'healthy' && member.served === true
  const leaving = liveMembers.filter((one) => isLeaving(one) && (one.member.self || one.member.reachable))
  const before = hashTargets.filter(({ member }) => member.served !== false)
  if (before.length + leaving.length === 0 || (before.length === hashTargets.length && leaving.length === 0))
    return hashTargets
  return [...before, ...leaving].toSorted(byId)
}

/** Discards a failing node's load report, so that it gets flows by capacity alone. */
function withoutLoad(reading: Reading): Reading {
  return reading.member.health === 'failing' ? { ...reading, freshness: 0 } : reading
}

/** Whether suspect nodes get no flows. This is the only way in which a node affects a service that it refuses. */
export function avoidsSuspects(members: readonly PolicyMember[]): boolean {
  const live = members.filter(({ status }) => status === 'alive' || status === 'suspect')
  return live.filter(({ status, self }) => status === 'suspect' && !self).length * 3 <= live.length
}

/** Ids of the suspect nodes to avoid. Never includes this node. */
function suspects(liveMembers: readonly Reading[]): ReadonlySet<string> {
  const members = liveMembers.map(({ member }) => member)
  const ids = members.filter(({ status, self }) => status === 'suspect' && !self).map(({ id }) => id)
  return new Set(ids.length > 0 && avoidsSuspects(members) ? ids : [])
}

/**
 * Total load on the cluster in capacity units: Σ load·capacity over all nodes that still serve. It decides whether the
 * healthy nodes can carry the cluster's load, or panic mode is needed. Failing and draining nodes are included, because
 * their clients reconnect to other nodes. The total does not change when flows move between nodes, so panic mode does
 * not flap. A node with a stale report is assumed to have the average load.
 */
function clusterLoad(liveMembers: readonly Reading[]): number {
  const serving = liveMembers.filter(({ member }) => member.health !== 'refused')
  return averageLoad(serving) * totalCapacity(serving)
}
