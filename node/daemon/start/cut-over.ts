/**
 * Delays the start on a host where another program, such as keepalived, holds a VIP (docs/migrating.md). That host's
 * proxy serves the clients until steering begins, whereas DPR could only let them wait until it knows a backend node.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { lanConfig, wanConfig } from '../../../gossip/config.ts'
import { hasGate } from '../../base/config/gates.ts'
import { LOAD_SAMPLE_MS } from '../../base/constants.ts'
import type { LeftoverAddresses } from '../../host/links/host-facts.ts'
import { healthyNodesOf, servicesAt } from '../../routing/backends.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { groupAt } from '../../state/service-state.ts'

/** Time for a peer that has connected to set up the VIP. The wait is limited, because only this node may be healthy. */
const ACCEPT_MS = 3_000

/** Resolves once peers can serve the VIPs that another program holds, or have had the time for it. */
export async function awaitBackends(
  { answered, served }: LeftoverAddresses,
  latest: () => ClusterState,
  asked: AbortSignal,
): Promise<void> {
  const held = answered.filter((address) => !served.includes(address))
  if (held.length === 0) return
  let state = latest()
  // kube-proxy in IPVS mode has every VIP on a device of its own.
  if (state.config.kubernetes !== undefined) return
  const { redialMaxMs } = state.config.gossip.preset === 'wan' ? wanConfig() : lanConfig()
  const endMs = state.nowMs + redialMaxMs + ACCEPT_MS
  while (state.nowMs < endMs && held.some((address) => lacksBackend(state, address))) {
    await sleep(LOAD_SAMPLE_MS)
    asked.throwIfAborted()
    state = latest()
  }
}

/** Whether a service that this node may be unable to serve has no healthy peer at the address. */
function lacksBackend(state: ClusterState, address: string): boolean {
  return servicesAt(state, address).some((one) => {
    const group = groupAt(one, address)
    if (!group.isRemote && !hasGate(one.service)) return false
    return !healthyNodesOf(state, group).some(({ member }) => member.record.accepts.includes(address))
  })
}
