/**
 * Selects the services for which a cut-off node stops being a backend node, because its replies would not reach the
 * clients. It advertises them as a drain does. Pure.
 *
 * A service is yielded only while other nodes are known to be connected, so an outage of the router changes nothing.
 */
import { hasGate } from '../../../base/config/gates.ts'
import { healthyNodesOf } from '../../../routing/backends.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { isConnected } from '../../../state/fitness.ts'
import type { DrainedServices } from '../../../state/own-record.ts'
import { groupAt } from '../../../state/service-state.ts'
import { isGossiped } from '../../../state/services/service.ts'

/** Time for an entry node to advertise that it is cut off too, after its next test has begun. */
const VERDICT_MS = 2_000

export class YieldedServices {
  #sinceMs = new Map<string, number>()

  get isEmpty(): boolean {
    return this.#sinceMs.size === 0
  }

  /**
   * @param isWaiting whether an address's failback is delayed. A role that was yielded does not return before it.
   * @param testMs the interval between an entry node's tests
   */
  update(
    clusterState: ClusterState,
    cut: ReadonlySet<string>,
    isWaiting: (address: string) => boolean,
    testMs: number,
    nowMs: number,
  ): DrainedServices {
    const { addresses, services } = clusterState
    // Roles, sticky clients and UDP sessions do not move back for free, so they wait for that verdict.
    const isCertain = (name: string): boolean => nowMs - (this.#sinceMs.get(name) ?? nowMs) >= testMs + VERDICT_MS
    const taken = addresses.filter(
      ({ address, vipOwners }) =>
        (cut.has(address) || isWaiting(address)) && vipOwners.some((owner) => isConnected(owner, address)),
    )
    const elsewhere = new Set(taken.map(({ address }) => address))
    const all = addresses.map(({ address }) => address)
    const yielded = (taken.length === 0 ? [] : services.states).flatMap((state) => {
      const vips = state.service.vips ?? all
      if (!isGossiped(state.service) || !vips.every((vip) => elsewhere.has(vip))) return []
      const isHeld = hasGate(state.service) && isCertain(state.service.name)
      if (!isHeld && !vips.every((vip) => cut.has(vip))) return []
      const others = healthyNodesOf(clusterState, groupAt(state, vips[0]!))
      return others.some(({ member }) => isConnected(member, vips[0]!)) ? state.service : []
    })
    this.#sinceMs = new Map(yielded.map(({ name }) => [name, this.#sinceMs.get(name) ?? nowMs]))
    return {
      paused: yielded.flatMap((service) => (isCertain(service.name) || !hasGate(service) ? service.name : [])),
      withdrawn: yielded.flatMap((service) => (isCertain(service.name) && !hasGate(service) ? service.name : [])),
    }
  }
}
