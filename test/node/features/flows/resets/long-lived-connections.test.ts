import { expect, it } from 'vitest'
import { LISTED_MAX } from '../../../../../node/features/flows/resets/list-messages.ts'
import {
  LongLivedConnections,
  type LongLivedConnectionsOptions,
} from '../../../../../node/features/flows/resets/long-lived-connections.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'

const connectionOf = (i: number) => ({ client: 0x0a00_0000 + i, vip: 0x0b00_0001, ports: 80 })

it('replaces the closed connections of a full list with open ones in one scan', async () => {
  let open = Array.from({ length: LISTED_MAX }, (_, i) => connectionOf(i))
  let nowMs = 0
  const longLived = new LongLivedConnections({
    datapath: { activity: () => ({ activeFlows: 1, flowsStarted: 0 }), state: () => ({ counters: { events: {} } }) },
    connections: { pages: () => [open] },
    nowMs: () => nowMs,
  } as unknown as LongLivedConnectionsOptions)
  const state = { config: {} } as ClusterState
  await longLived.scan(state)
  open = [connectionOf(LISTED_MAX)]
  nowMs += 60_000
  await longLived.scan(state)
  expect([...longLived.all.values()]).toEqual(open)
})
