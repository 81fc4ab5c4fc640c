/** Finds the addresses with a service whose backend nodes are alive and healthy, but have no path from this node. Pure. */
import { Memo } from '../../../base/memo.ts'
import { backendsOf } from '../../../routing/backends.ts'
import type { Vip } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { groupAt, type ServiceGroup } from '../../../state/service-state.ts'

/** A path also closes while a peer fails or applies new addresses. Both end within this time. */
const CLOSED_MS = 5_000

export class BackendReach {
  readonly #lacking = new Memo<string[]>()
  /** Time since which the path to each live peer has been closed. */
  #closed = new Map<string, number>()

  lacking(clusterState: ClusterState, vips: readonly Vip[], nowMs: number): string[] {
    const { services, membershipState } = clusterState
    const closed = closedPeers(clusterState)
    if (closed.length + this.#closed.size === 0) return []
    this.#closed = new Map(closed.map((id) => [id, this.#closed.get(id) ?? nowMs]))
    const lost = closed.filter((id) => nowMs - this.#closed.get(id)! >= CLOSED_MS)
    if (lost.length === 0) return []
    return this.#lacking.get([services, membershipState, vips, lost.join()], () =>
      servedOnlyBy(
        clusterState,
        new Set(lost),
        vips.map(({ address }) => address),
      ),
    )
  }
}

/** Whether an address lacks a backend node at this moment, however briefly the paths have been closed. */
export function lacksBackendNow(clusterState: ClusterState, address: string): boolean {
  const closed = closedPeers(clusterState)
  return closed.length > 0 && servedOnlyBy(clusterState, new Set(closed), [address]).length > 0
}

function closedPeers({ known }: ClusterState): string[] {
  return known
    .filter(
      ({ status, path, member }) => path?.open === false && status !== 'dead' && member.record.restartLeaseMs === 0,
    )
    .map(({ id }) => id)
}

/** Returns the addresses with a service whose backend nodes are all among the peers. */
function servedOnlyBy(clusterState: ClusterState, peers: ReadonlySet<string>, all: readonly string[]): string[] {
  const isLost = (group: ServiceGroup): boolean => {
    const backends = backendsOf(clusterState, group)
    return backends.length > 0 && backends.every(({ id }) => peers.has(id))
  }
  const lacking = clusterState.services.states.flatMap((state) => {
    const byGroup = Map.groupBy(state.service.vips ?? all, (address) => groupAt(state, address))
    return [...byGroup].flatMap(([group, addresses]) => (isLost(group) ? addresses : []))
  })
  const found = new Set(lacking)
  return all.filter((address) => found.has(address))
}
