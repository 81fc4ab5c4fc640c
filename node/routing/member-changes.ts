/** Finds out what has changed in the inputs that all routing tables have in common. */
import { isDeepStrictEqual } from 'node:util'
import { avoidsSuspects } from '../../policy/eligibility.ts'
import type { PolicyMember } from '../../policy/types.ts'
import type { TableInputs } from './group-table.ts'

export class MemberChanges {
  /** Increases whenever a load, a flow count, the weight of a report or a slow start has moved. */
  loadsVersion = 0
  /** The highest load of any node. */
  peakLoad = 0
  #last: TableInputs | undefined

  /** Returns the indices of the members whose eligibility or weight may have changed, or `all` if every table may. */
  follow(inputs: TableInputs): readonly number[] | 'all' {
    const last = this.#last
    this.#last = inputs
    const { members, localLimit } = inputs.view
    this.peakLoad = members.reduce((peak, { load }) => (load > peak ? load : peak), 0)
    if (last === undefined || !isSameCluster(last, inputs)) return 'all'
    const before = last.view.members
    const isSameLoad = members.every((member, place) => hasSameLoad(member, before[place]!, inputs))
    if (!isSameLoad || localLimit !== last.view.localLimit) this.loadsVersion++
    const changed = members.filter((member, place) => !hasSameState(member, before[place]!))
    if (changed.length === 0) return []
    return avoidsSuspects(members) === avoidsSuspects(before) ? changed.map(({ index }) => index) : 'all'
  }
}

function isSameCluster(a: TableInputs, b: TableInputs): boolean {
  const [was, is] = [a.view.members, b.view.members]
  return (
    a.view.isLive === b.view.isLive &&
    a.view.isRefusing === b.view.isRefusing &&
    a.hasAnycast === b.hasAnycast &&
    (a.settings === b.settings || isDeepStrictEqual(a.settings, b.settings)) &&
    was.length === is.length &&
    was.every(({ id, index }, place) => id === is[place]!.id && index === is[place]!.index)
  )
}

function hasSameState(a: PolicyMember, b: PolicyMember): boolean {
  return (
    a.status === b.status &&
    a.draining === b.draining &&
    a.reachable === b.reachable &&
    a.capacity === b.capacity &&
    a.capacityFlows === b.capacityFlows &&
    a.served === b.served &&
    a.forwarding === b.forwarding &&
    a.isLeased === b.isLeased &&
    a.lacksOnlyGossip === b.lacksOnlyGossip &&
    a.isDistant === b.isDistant
  )
}

/** Ages change all the time, so they count only while a report is losing its weight, and during slow start. */
function hasSameLoad(a: PolicyMember, b: PolicyMember, { settings }: TableInputs): boolean {
  const { reportFreshMs, reportStaleMs, slowStartMs } = settings
  const weightedAge = (ageMs: number): number => Math.min(Math.max(ageMs, reportFreshMs), reportStaleMs)
  return (
    // A broken load source can produce NaN.
    Object.is(a.load, b.load) &&
    a.myFlows === b.myFlows &&
    a.myFlowsAtReport === b.myFlowsAtReport &&
    weightedAge(a.reportAgeMs) === weightedAge(b.reportAgeMs) &&
    Math.min(a.eligibleForMs, slowStartMs) === Math.min(b.eligibleForMs, slowStartMs)
  )
}
