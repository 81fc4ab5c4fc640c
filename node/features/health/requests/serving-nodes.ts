/** Decides which nodes belong to the average load of a service, and to that of the whole cluster. */
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import { poolKey } from '../../../state/inputs.ts'
import type { ServiceGroup, ServiceState } from '../../../state/service-state.ts'

/**
 * Queueing delay that is treated as 100 % load. policy/eligibility.ts uses that load to decide whether the healthy
 * nodes can absorb the traffic of the failing nodes. Health checks start to time out at about twice this delay.
 */
export const FULL_QUEUE_MS = 1_000

export class ServingNodes {
  /** By member index, the place of a service that the node served last time, which saves a search; −1 if none. */
  readonly #servedAt: number[] = []

  /** Returns, in the order of `known`, whether each node serves any service. */
  ofCluster(clusterState: ClusterState): boolean[] {
    const { states } = clusterState.services
    return clusterState.known.map((known) => {
      const { index } = known.policy
      if (!isActive(known)) return false
      if (states.length === 0) return true
      if (known.hasServer && !serves(known, states[this.#servedAt[index] ?? 0], clusterState))
        this.#servedAt[index] = states.findIndex((state) => serves(known, state, clusterState))
      return known.hasServer && this.#servedAt[index] !== -1
    })
  }

  /** The same for one service. Returns undefined if no service has this name. */
  ofService(name: string, clusterState: ClusterState): boolean[] | undefined {
    const state = clusterState.services.states.find(({ service }) => service.name === name)
    return state && clusterState.known.map((known) => isActive(known) && serves(known, state, clusterState))
  }
}

function isActive({ member: { status }, policy }: KnownMember): boolean {
  return (status === 'alive' || status === 'suspect') && !policy.draining
}

function serves(
  { member, policy }: KnownMember,
  state: ServiceState | undefined,
  { ejections }: ClusterState,
): boolean {
  if (state === undefined) return false
  // Include a node that fails its health checks because requests are queueing, since it still serves traffic (panic
  // mode). Exclude a node that fails quickly, because it would lower the cluster average.
  const isQueueing = (member.report.requests?.responseMs ?? 0) >= FULL_QUEUE_MS / 2
  const servesIn = (group: ServiceGroup | undefined, isIpv6: boolean): boolean => {
    const health = group?.backends.get(policy.index)?.health
    if (health === undefined || (health === 'failing' && !isQueueing)) return false
    return ejections.restrictions.get(poolKey(state.service.name, isIpv6))?.get(policy.id)?.share !== 0
  }
  return servesIn(state.group, false) || servesIn(state.ipv6Group, true)
}
