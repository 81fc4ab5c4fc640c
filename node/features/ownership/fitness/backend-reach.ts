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
    const { known, services, membershipState } = clusterState
    const closed = known.filter(
      ({ status, path, member }) => path?.open === false && status !== 'dead' && member.record.restartLeaseMs === 0,
    )
    if (closed.length + this.#closed.size === 0) return []
    this.#closed = new Map(closed.map(({ id }) => [id, this.#closed.get(id) ?? nowMs]))
    const lost = new Set(this.#closed.keys().filter((id) => nowMs - this.#closed.get(id)! >= CLOSED_MS))
    if (lost.size === 0) return []
    return this.#lacking.get([services, membershipState, vips, [...lost].join()], () => {
      const isLost = (group: ServiceGroup): boolean => {
        const backends = backendsOf(clusterState, group)
        return backends.length > 0 && backends.every(({ id }) => lost.has(id))
      }
      const all = vips.map(({ address }) => address)
      const lacking = services.states.flatMap((state) => {
        const byGroup = Map.groupBy(state.service.vips ?? all, (address) => groupAt(state, address))
        return [...byGroup].flatMap(([group, addresses]) => (isLost(group) ? addresses : []))
      })
      const found = new Set(lacking)
      return all.filter((address) => found.has(address))
    })
  }
}
