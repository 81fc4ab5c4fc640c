/**
 * Decides whether `dpr peers forget` would break connections. A host's kernel keeps its connections open without the
 * daemon, but peers stop forwarding packets to a member that they have forgotten. Pure.
 */
import type { ClusterState } from '../../../state/cluster-state.ts'
import { AMBIGUOUS_MS } from '../../reachability/hosts.ts'

/** Returns why the host of a dead member may still serve connections, or undefined. */
export function whyServing(
  { known, engine: datapath, nowMs }: Pick<ClusterState, 'known' | 'engine' | 'nowMs'>,
  id: string,
): string | undefined {
  const found = known.find((one) => one.id === id)
  if (found?.status !== 'dead' || found.existing === 'reset') return undefined
  if (found.isReturning) return 'is restarting'
  const flows = datapath.flowsByMember[found.index] ?? 0
  if (found.existing === 'forward' && flows > 0)
    return `sends no gossip, but its host answers and serves ${flows} of this node's flows`
  // Other nodes may forward flows to the host, and a supervisor restarts a crashed daemon within seconds.
  const { deadReason, statusSinceMs, report } = found.member
  if (deadReason !== 'daemon-only' || report.load === 0 || nowMs - statusSinceMs >= AMBIGUOUS_MS) return undefined
  return `stopped gossiping ${Math.ceil((nowMs - statusSinceMs) / 1_000)} s ago, but its host answered`
}
