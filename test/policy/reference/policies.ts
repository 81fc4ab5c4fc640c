/**
 * Reference implementations of the policies, straight from their definitions. They return each member's share of the
 * redirected flows instead of a ring, and find λ by numeric search.
 */
import { asUsed, belief, isInService, isHashTarget, mayReceive, meanLoad, sum } from './service.ts'
import { naiveMaglev } from './maglev.ts'
import type { PolicyMember, PolicyName, PolicySettings, PolicyView } from '../../../policy/types.ts'

/** Part of a host's flows at a member that the host replaces there as they end. */
const REPLACED = 0.6

/** Load of a member that came from the viewer, given all of its load. */
export function mine({ myFlows, capacityFlows }: PolicyMember, load: number): number {
  return Math.min(load, myFlows / capacityFlows)
}

/** Load from which on a member gets nothing more. */
export function fullFrom(member: PolicyMember, load: number, A: number): number {
  return A + REPLACED * mine(member, load)
}

export interface Expected {
  localLimit: number
  /** Part of the redirected flows by member index; sums to one, or nobody is in it. */
  shares: Map<number, number>
  /** The exact Maglev table of every policy. */
  table: number[]
}

export function expected(name: PolicyName, view: PolicyView, settings: PolicySettings): Expected {
  const self = view.members.find((member) => member.self)!
  const receivers = view.members
    .filter((member) => mayReceive(member, view, settings))
    .map((member) => asUsed(member, view))
  const hashTargets = view.members.filter((member) => isHashTarget(member, view, settings))
  const peers = receivers.filter((member) => member !== self)
  const table = hashTargets.length > 0 ? naiveMaglev(hashTargets, settings.maglevSlots) : [self.index]
  if (name === 'local') return { localLimit: Infinity, shares: new Map(), table: [self.index] }
  if (name === 'above-average' && receivers.includes(self)) {
    return { ...aboveAverage(self, receivers, average(view, settings), settings), table }
  }
  const all = name === 'ring' || name === 'hash'
  return { localLimit: 0, shares: byRampedCapacity(all ? receivers : peers, settings), table }
}

/** A member's slow start factor, relative to the warmest of the healthy members that are not on trial. */
export function rampAmong(members: readonly PolicyMember[], member: PolicyMember, settings: PolicySettings): number {
  const own = (j: PolicyMember) => (j.health === 'failing' ? 1 : Math.min(1, j.eligibleForMs / settings.slowStartMs))
  const warmest = Math.max(...members.filter((j) => j.health === 'healthy' && j.share === undefined).map(own))
  return warmest > 0 ? Math.min(1, own(member) / warmest) : 1
}

function byRampedCapacity(members: readonly PolicyMember[], settings: PolicySettings): Map<number, number> {
  return byCapacity(members.map((j) => ({ ...j, capacity: j.capacity * rampAmong(members, j, settings) })))
}

/** A of the view: the mean load of everybody in service. */
export function average(view: PolicyView, settings: PolicySettings): number {
  return meanLoad(
    view.members.filter((member) => isInService(member, view, settings)).map((member) => asUsed(member, view)),
    settings,
  )
}

function byCapacity(members: readonly PolicyMember[]): Map<number, number> {
  const whole = sum(members.map((member) => member.capacity))
  return new Map(members.map((member) => [member.index, member.capacity / whole]))
}

function aboveAverage(self: PolicyMember, receivers: readonly PolicyMember[], A: number, settings: PolicySettings) {
  const C = self.capacityFlows
  const level = A * (1 + settings.tolerance) > settings.minLoad ? A * (1 + settings.tolerance) : settings.minLoad
  const localLimit = Math.ceil(level * C + settings.z * Math.sqrt(A * C))

  const capacityShare = byCapacity(receivers)
  const peers = receivers.filter((member) => member !== self)
  const ramp = (j: PolicyMember) => rampAmong(receivers, j, settings)
  const estimate = (j: PolicyMember) => Math.max(0, j.load + (j.myFlows - j.myFlowsAtReport) / j.capacityFlows)
  const blind = (j: PolicyMember) => (1 - belief(j, settings)) * ramp(j) * capacityShare.get(j.index)!
  const need = (j: PolicyMember) => Math.max(0, A - estimate(j) + REPLACED * mine(j, estimate(j)))
  const weight = (j: PolicyMember) => belief(j, settings) * ramp(j) * need(j) * j.capacity
  const most = (j: PolicyMember) => 2 * ramp(j) * capacityShare.get(j.index)!
  const shareAt = (lambda: number) => (j: PolicyMember) => Math.min(most(j), blind(j) + lambda * weight(j))

  // λ is the largest one at which the shares do not exceed the whole, found by bisection over its order of magnitude.
  let low = -60
  let high = 60
  for (let step = 0; step < 200; step++) {
    const middle = (low + high) / 2
    if (sum(peers.map(shareAt(2 ** middle))) <= 1) low = middle
    else high = middle
  }
  const shares = new Map(peers.map((j) => [j.index, shareAt(2 ** low)(j)]))
  shares.set(self.index, 1 - sum([...shares.values()]))
  if (ramp(self) === 1) return { localLimit, shares }

  // In its own slow start, this node takes its reduced share first, and the peers divide what it would have kept.
  const ramped = byRampedCapacity(receivers, settings)
  const own = self.load > level ? 0 : ramped.get(self.index)!
  const kept = shares.get(self.index)!
  for (const { index } of peers)
    shares.set(index, (1 - own) * (shares.get(index)! + (kept * ramped.get(index)!) / (1 - ramped.get(self.index)!)))
  shares.set(self.index, own)
  const atAverage = Math.ceil(A * (1 + settings.tolerance) * C + settings.z * Math.sqrt(A * C))
  return { localLimit: Math.floor(ramp(self) * atAverage), shares }
}
