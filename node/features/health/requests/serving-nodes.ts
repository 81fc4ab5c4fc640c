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

/**
 * Whether load pushes may place a service's connections. All nodes in the ring are then compared, so a node in slow start
 * or on trial after an ejection would get a full share despite its few ring slots.
 */
export function allowsFreshCounts(name: string, clusterState: ClusterState, slowStartMs: number): boolean {
  const { services, known, ejections, nowMs } = clusterState
  const state = services.states.find(({ service }) => service.name === name)
  if (state?.service.protocol !== 'tcp' || state.service.affinity) return false
  return [state.group, state.ipv6Group].every((group, family) =>
    known.every((node) => {
      const backend = group?.backends.get(node.index)
      if (backend?.endpoints !== undefined) return false
      if (backend?.health !== 'healthy' || !isActive(node) || !node.policy.reachable) return true
      const share = ejections.restrictions.get(poolKey(name, family === 1))?.get(node.id)?.share
      return share === undefined
        ? Math.min(node.policy.eligibleForMs, nowMs - backend.sinceMs) >= slowStartMs
        : share === 0
    }),
  )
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
