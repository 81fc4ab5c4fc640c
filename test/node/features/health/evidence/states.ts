/** The cluster state of a single node that owns one VIP. */
import type { Health } from '../../../../../node/state/services/service.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { ServiceStore } from '../../../../../node/state/services/store.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

export const VIP = '10.1.0.101'

export function stateWith(services: readonly object[], health: Health = 'healthy'): ClusterState {
  const text = JSON.stringify({ name: 'h1', nodeAddress: '10.1.0.1', publishedRanges: ['10.1.0.96/28'], services })
  const stored = new ServiceStore(serviceTableOf(parseConfig(text, 'c.yaml')).all).current
  const record = {
    services: stored.table.all.map(({ protocol, port }) => ({ protocol, port, health })),
    accepts: [VIP],
    homes: [VIP],
    announces: [{ address: VIP, epoch: 1 }],
  }
  return clusterStateOf({ members: [memberOf('h1', record, { self: true })], stored })
}
