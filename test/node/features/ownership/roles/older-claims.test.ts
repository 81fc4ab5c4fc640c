/** Claims and sessions next to a node of an older version, which adds 1 to the highest term that it knows. */
import { setImmediate as settle } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { StandbySessions } from '../../../../../node/features/ownership/roles/standby-sessions.ts'
import { RoleClaim } from '../../../../../node/features/ownership/roles/terms.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { A } from '../../../state/services/fixtures.ts'
import { PG, PRIMARY, stateWith } from './role-clusters.ts'

const APP = '{ name: app, protocol: tcp, port: 80, mode: active-passive, nodes: [h1, h2], failback: false }'
const DEAD = { member: { status: 'dead' } } as const

function termAfter(term: number, cluster: ClusterState, reach: 'nothing' | 'witness', wasStandby = false): number {
  const claim = new RoleClaim(term)
  const isIsolated = reach === 'nothing'
  const contact = { reach, isIsolated, isCatchingUp: false, hasOutlastedPeer: () => !isIsolated }
  claim.update({ cluster, state: cluster.services.states[0]!, contact, isHealthy: true, wasStandby, nowMs: 0 })
  return claim.term
}

it.each([1, 2, 31])('a takeover outranks the term %i only with a witness', (term) => {
  const cluster = stateWith(APP, [{}, { ...DEAD, term }], 3_600_000)
  expect(termAfter(0, cluster, 'nothing')).toBeLessThan(term)
  expect(termAfter(0, cluster, 'witness')).toBeGreaterThan(term)
})

it('the active node outranks an older standby that is cut off', () => {
  expect(termAfter(31, stateWith(APP, [{ term: 31 }, DEAD]), 'witness')).toBeGreaterThan(32)
})

it('a primary ends its sessions after a promotion, but only counts them after an older claim', async () => {
  const promoted = termAfter(0, stateWith(PG, [{ ...PRIMARY, term: 0 }, PRIMARY]), 'witness', true)
  const outcomes = [promoted, promoted + 1].map(async (term) => {
    let open = 2
    const sessions = new StandbySessions({
      peers: { keysOf: () => undefined },
      countSessions: async () => open,
      endSessions: async () => void (open = 0),
    })
    const state = stateWith(PG, [PRIMARY, { ...PRIMARY, term }])
    const cluster = { ...state, own: { ...state.own, accepts: [A] } }
    for (const nowMs of [0, 1_000]) sessions.tick(cluster, cluster.services.states, nowMs)
    await settle()
    return [open, sessions.conditions.length]
  })
  expect(await Promise.all(outcomes)).toEqual([
    [0, 0],
    [2, 1],
  ])
})
