/** The sessions of a primary that has lost its role. */
import { setImmediate as settle } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { StandbySessions } from '../../../../../node/features/ownership/roles/standby-sessions.ts'
import { TOO_OLD } from '../../../members.ts'
import { A } from '../../../state/services/fixtures.ts'
import { PG, PRIMARY, stateWith } from './role-clusters.ts'

it.each([
  ['are ended after a promotion', {}, [0, 0]],
  ['are only counted if the successor is too old', TOO_OLD, [2, 1]],
])('%s', async (_, record, expected) => {
  let open = 2
  const sessions = new StandbySessions({
    peers: { keysOf: () => undefined },
    countSessions: async () => open,
    endSessions: async () => void (open = 0),
  })
  const state = stateWith(PG, [PRIMARY, { ...PRIMARY, term: 32, record }])
  const cluster = { ...state, own: { ...state.own, accepts: [A] } }
  for (const nowMs of [0, 1_000]) sessions.tick(cluster, cluster.services.states, nowMs)
  await settle()
  expect([open, sessions.conditions.length]).toEqual(expected)
})
