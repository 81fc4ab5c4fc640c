/** The events and warnings about changes of role, in virtual time. */
import { describe, expect, it } from 'vitest'
import { serviceOfEvent, severityOfEvent } from '../../../../../node/interfaces/display/event-descriptions.ts'
import { RoleWatch } from '../../../../../node/features/ownership/roles/role-watch.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { PATRONI, PRIMARY, REPLICA, stateWith, type RoleNode } from './role-clusters.ts'
import { textsOf } from '../../../base/conditions.ts'

type Step = [nowMs: number, nodes: RoleNode[], changes?: Partial<ClusterState>]

const NEW_PRIMARY = { ...PRIMARY, term: 2 }

function watched(steps: readonly Step[], services = PATRONI) {
  const events: { type: string; why: string }[] = []
  const lines: string[] = []
  const watch = new RoleWatch({
    note: (event) => void events.push(event),
    record(event, level = 'info') {
      events.push(event)
      lines.push(`${level} ${event.why}`)
    },
  })
  for (const [nowMs, nodes, changes] of steps) watch.follow({ ...stateWith(services, nodes, nowMs), ...changes })
  return { events, lines, warnings: textsOf(watch.conditions) }
}

describe('no warning is raised', () => {
  const steady = (nodes: RoleNode[], changes = {}): Step[] => [0, 60_000].map((nowMs) => [nowMs, nodes, changes])
  it.each<[string, Step[], string[]]>([
    ['on a replica', steady([REPLICA, PRIMARY]), []],
    ['on the primary', steady([PRIMARY, REPLICA]), []],
    ['for the verdict of a dead node', steady([NEW_PRIMARY, { ...PRIMARY, member: { status: 'dead' } }]), []],
    ['for the verdict of a restarting node', steady([NEW_PRIMARY, { ...PRIMARY, restartLeaseMs: 1_000 }]), []],
    ['before the peers are known', steady([REPLICA], { isAwaiting: true }), []],
    [
      'in a switchover with an overlap',
      [
        [0, [PRIMARY, REPLICA]],
        [1_000, [PRIMARY, NEW_PRIMARY]],
        [6_900, [PRIMARY, NEW_PRIMARY]],
        [7_000, [REPLICA, NEW_PRIMARY]],
        [60_000, [REPLICA, NEW_PRIMARY]],
      ],
      ['info pg has a new primary: h2 (was h1)'],
    ],
    [
      'in a switchover with a gap',
      [
        [0, [PRIMARY, REPLICA]],
        [1_000, [{}, REPLICA]],
        [4_000, [REPLICA, NEW_PRIMARY]],
        [60_000, [REPLICA, NEW_PRIMARY]],
      ],
      ['info pg has no known primary (was h1)', 'info pg has a new primary: h2 (was h1)'],
    ],
  ])('%s', (_title, steps, lines) => {
    expect(watched(steps)).toMatchObject({ lines, warnings: [] })
  })
})

it('two primaries raise one alert on a standby too, until one is demoted', () => {
  const steps = [0, 6_000, 9_000].map((nowMs): Step => [nowMs, [REPLICA, PRIMARY, NEW_PRIMARY]])
  const { events, warnings } = watched(steps)
  expect(warnings).toEqual([expect.stringMatching(/^split brain: h2, h3 pass .* h3 gets .* does no fencing/u)])
  expect(events).toEqual([{ type: 'split-brain', why: warnings[0] }])
  const after = watched([...steps, [10_000, [REPLICA, REPLICA, NEW_PRIMARY]]])
  expect(after.warnings).toEqual([])
  expect(after.events.map(severityOfEvent)).toEqual(['bad', undefined])
  expect(after.events.map(serviceOfEvent)).toEqual(['pg', 'pg'])
})

it.each<[string, RoleNode[], string]>([
  ['no primary', [REPLICA, REPLICA], 'warn pg has no known primary after 6.0 s; new connections are refused'],
  [
    'a server that is neither primary nor replica',
    [{}, PRIMARY],
    'warn replicas is failing: the check does not pass, and this node is not the primary',
  ],
])('%s is logged once as a warning if it lasts', (_title, nodes, line) => {
  const { lines, events } = watched([0, 6_000, 9_000].map((nowMs) => [nowMs, nodes]))
  expect(lines).toEqual([line])
  expect(events.map(severityOfEvent)).toEqual(['bad'])
})

it.each([
  ['backups: [h2]', ['app is served by its backups: h2', 'app is served by its regular nodes: h1']],
  [
    'mode: active-passive, nodes: [h1], backups: [h2]',
    ['app has a new active node: h2, a backup (was h1)', 'app has a new active node: h1 (was h2)'],
  ],
])('failover and failback are events with %s', (keys, texts) => {
  const steps: Step[] = [
    [0, [{}, {}]],
    [1, [{ health: { app: 'failing' } }, {}]],
    [2, [{}, {}]],
  ]
  const { events } = watched(steps, `{ name: app, protocol: tcp, port: 80, check: { type: tcp }, ${keys} }`)
  expect(events.map(({ why }) => why)).toEqual(texts)
  expect(events.map(severityOfEvent)).toEqual(['warning', undefined])
})
