/**
 * Decides when this node claims to be the active node of a service (`MemberRecord.roles`). A claim outranks all that
 * the node knows. It lets entry nodes agree on a choice that depends on the past. Pure.
 *
 *     single-primary     claimed while the check passes, so a new primary wins against a stale verdict of the old one
 *     failback: false    claimed while this node is selected, so a recovered node does not displace it
 */
import type { Member } from '../../../../gossip/types.ts'
import { selectedOf } from '../../../routing/group-table.ts'
import { hashesOf } from '../../../state/services/advertised.ts'
import { rankOf, runsOn } from '../../../state/services/service.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { ServiceState } from '../../../state/service-state.ts'

type TermInputs = Pick<ClusterState, 'config' | 'known' | 'members' | 'nowMs' | 'own' | 'unsure' | 'isAwaiting'>

/** @param term this node's current term, or 0 without a claim */
export function nextTerm(
  state: TermInputs,
  { service, group, ipv6Group }: ServiceState,
  term: number,
  isHealthy: boolean,
): number {
  if (group.selection?.isSticky !== true) return 0
  const { id } = hashesOf(service)
  const claim = (): number =>
    term || 1 + Math.max(0, ...state.members.map(({ record }) => record.roles?.find(([one]) => one === id)?.[1] ?? 0))
  if (service.mode === 'single-primary') return isHealthy ? claim() : 0
  if (!state.own.announces || state.unsure) return term
  const isSelected = selectedOf(state, group.backends.size > 0 ? group : (ipv6Group ?? group)).some(
    ({ member }) => member.self,
  )
  if (!isSelected) return 0
  // A node that has just started may not know the active node yet, unless it has met a preferred one.
  const { rank } = rankOf(service, state.config)
  const isPreferred = ({ status, record }: Member): boolean =>
    status === 'alive' && runsOn(service, record) && rankOf(service, record).rank < rank
  return state.isAwaiting && !state.members.some(isPreferred) ? term : claim()
}
