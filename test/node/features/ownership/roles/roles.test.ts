/** What the status views say about primaries, standbys and backups. */
import { describe, expect, it } from 'vitest'
import { renderPeers } from '../../../../../cli/commands/peers.ts'
import { renderStatus } from '../../../../../cli/commands/status.ts'
import { serviceDetails } from '../../../../../cli/service-table.ts'
import { METRICS, type MetricSource } from '../../../../../node/interfaces/api/metrics-table.ts'
import { hostJson } from '../../../../../node/interfaces/cluster-query/responder.ts'
import { plain, type Paint } from '../../../../../node/base/format.ts'
import { headline } from '../../../../../node/interfaces/display/headline.ts'
import { packServices, unpackServices } from '../../../../../node/interfaces/display/packed-services.ts'
import { problems, problemText } from '../../../../../node/interfaces/display/problems.ts'
import { splitBrainText } from '../../../../../node/base/role-texts.ts'
import { SERVICE_STATUS_COLUMNS } from '../../../../../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../../../../../node/interfaces/display/services.ts'
import type { ClusterJson } from '../../../../../node/base/schema/cluster-api.ts'
import { withConditions } from '../../../../../node/interfaces/status/cluster-conditions.ts'
import { manyServices } from '../../../interfaces/display/service-clusters.ts'
import { clusterOf, PATRONI, PG, PRIMARY, REPLICA, stateWith, statusOf, type RoleNode } from './role-clusters.ts'
import { reported } from '../../../base/conditions.ts'

const FAILING: RoleNode = { health: { app: 'failing' } }
const NO_DAEMON = { status: 'dead', deadReason: 'daemon-only' } as const
const app = (keys: string): string => `{ name: app, protocol: tcp, port: 80, check: { type: tcp }, ${keys} }`
const marked: Paint = (tone, text) => (tone === 'good' ? text : `<${tone}>${text}`)

function rowsOf(cluster: ClusterJson): string[] {
  return serviceStatuses(cluster).map((one) => `${one.service} ${one.state}: ${SERVICE_STATUS_COLUMNS.notes.text(one)}`)
}

function headlineOf(cluster: ClusterJson): string {
  return headline(cluster)
    .map(({ text, tone }) => marked(tone, text))
    .join('; ')
}

describe('a correct cluster has no problem', () => {
  it.each<[string, string, RoleNode[], string, string[]]>([
    ['single-primary', PG, [REPLICA, PRIMARY, REPLICA], 'primary: h2', ['pg up: primary: h2; standby: h1, h3']],
    [
      'with a service for the replicas',
      PATRONI,
      [REPLICA, PRIMARY, REPLICA],
      'primary: h2',
      ['pg up: primary: h2; standby: h1, h3', 'replicas up: idle on the primary: h2'],
    ],
    [
      'active-passive',
      app('mode: active-passive, nodes: [h2, h1], backups: [h3]'),
      [{}, {}, {}],
      'active: h2',
      ['app up: active: h2; standby: h1; backup: h3'],
    ],
    ['backups', app('backups: [h3]'), [{}, {}, {}], '', ['app up: active: h1, h2; backup: h3']],
  ])('%s', (_title, services, nodes, active, rows) => {
    const state = stateWith(services, nodes)
    const cluster = clusterOf(state)
    expect(rowsOf(cluster)).toEqual(rows)
    expect(headlineOf(cluster)).toBe(['all 3 nodes serving', active].filter(Boolean).join('; '))
    expect(problems(cluster)).toEqual([])
    expect(statusOf(state).warnings).toEqual([])
    expect(cluster.hosts.map(({ healthy }) => healthy)).toEqual([true, true, true])
  })
})

describe('a fault is visible', () => {
  it.each<[string, string, RoleNode[], string[], string]>([
    [
      'nothing listens on a standby',
      PG,
      [REPLICA, PRIMARY, { health: { pg: 'refused' } }],
      ['pg degraded: primary: h2; standby: h1; h3 refused'],
      '<bad>refusing pg: h3',
    ],
    [
      'a standby fails both checks',
      PATRONI,
      [REPLICA, PRIMARY, {}],
      ['replicas degraded: idle on the primary: h2; h3 failing', 'pg up: primary: h2; standby: h1, h3'],
      '<bad>failing replicas: h3',
    ],
    [
      'the primary fails the check of another server',
      `${PG}, ${app('failClosed: true')}`,
      [{ health: { app: 'healthy' } }, PRIMARY],
      ['app degraded: h2 failing', 'pg up: primary: h2; standby: h1'],
      '<warning>partly failing app: h2',
    ],
    [
      'the passive node of an active-passive service fails its check',
      app('mode: active-passive, nodes: [h1, h2]'),
      [{}, FAILING],
      ['app degraded: active: h1; h2 failing'],
      '<bad>failing app: h2',
    ],
    [
      'backups serve',
      app('backups: [h3]'),
      [FAILING, FAILING, {}],
      ['app degraded: active: h3 (backup); h1, h2 failing'],
      '<warning>active: h3 (backup)',
    ],
    [
      'no primary',
      PG,
      [REPLICA, REPLICA],
      ['pg down: no known primary; h1, h2 failing'],
      '<bad>pg is down (no known primary)',
    ],
    [
      'two primaries',
      PG,
      [PRIMARY, { ...PRIMARY, term: 2 }, REPLICA],
      ['pg degraded: primary: h2; check passes on h1, h2; standby: h3'],
      '<warning>primary: h2, but the check passes on h1, h2',
    ],
    [
      'the old primary has no daemon, and a stale verdict',
      PG,
      [
        { ...PRIMARY, term: 2 },
        { ...PRIMARY, member: NO_DAEMON },
      ],
      ['pg degraded: primary: h1; h2 without gossip'],
      'primary: h1; <bad>no gossip: h2',
    ],
  ])('%s', (_title, services, nodes, rows, phrase) => {
    const cluster = clusterOf(stateWith(services, nodes))
    expect(rowsOf(cluster)).toEqual(rows)
    expect(headlineOf(cluster)).toContain(phrase)
  })

  it('a primary without a daemon serves until its lease ends', () => {
    const nodes = [REPLICA, { ...PRIMARY, member: NO_DAEMON, restartLeaseMs: 1_000 }]
    expect(rowsOf(clusterOf(stateWith(PG, nodes, 1)))).toEqual(['pg degraded: primary: h2; standby: h1; h2 restarting'])
    expect(rowsOf(clusterOf(stateWith(PG, nodes, 3_600_000)))).toEqual([
      'pg down: primary unknown from here; h1 failing; h2 without gossip',
    ])
  })

  it.each([
    ['the only entry node', ['h2'], 'pg', 'degraded: primary: h3'],
    ['the only known entry node', ['h2', null], 'pg', 'degraded: primary: h3'],
    ['the entry node, for another service', ['h2'], 'other', 'down'],
    ['one of two entry nodes', ['h2', 'h1'], 'pg', 'down'],
    ['a node without clients', [null], 'pg', 'down'],
  ])('a dead primary is still selected by %s', (_title, owners, service, shown) => {
    const state = stateWith(PG, [REPLICA, REPLICA, { ...PRIMARY, member: { status: 'dead' } }], 3_600_000)
    const cluster = clusterOf(state)
    const dead = cluster.hosts[2]!
    const peers = [{ ...dead, services: [{ ...dead.services[0]!, service, selected: true as const }] }]
    const own = hostJson(statusOf(state), peers, { packets: 0, lastEvent: 0 })
    const hosts = cluster.hosts.with(1, { ...cluster.hosts[1]!, own })
    const addresses = owners.map((announcer, i) => ({
      ...cluster.addresses[0]!,
      address: `10.1.0.${101 + i}`,
      announcer,
    }))
    expect(rowsOf({ ...cluster, hosts, addresses })[0]).toContain(`pg ${shown}`)
  })

  it('no primary is one critical problem', () => {
    const found = problems(clusterOf(stateWith(PG, [REPLICA, REPLICA])))
    expect(found.map(({ tone }) => tone)).toEqual(['bad'])
    expect(problemText(found[0]!)).toContain('no primary is known, so clients are refused')
  })

  it.each([NO_DAEMON, { status: 'dead' }, { status: 'left' }] as const)('a primary may still run on %o', (member) => {
    const found = problems(clusterOf(stateWith(PG, [REPLICA, { ...PRIMARY, member }], 3_600_000)))
    expect(found.find(({ about }) => about === 'service')!.remedy).toMatch(/on h2 is unknown from here;.* no roles/u)
  })

  it('the split brain warnings of all nodes are one critical problem', () => {
    const state = stateWith(PG, [PRIMARY, PRIMARY])
    const cluster = clusterOf(state)
    const conditions = reported({ code: 'split-brain', subject: 'pg', text: splitBrainText('pg', ['h1', 'h2'], 'h1') })
    const own = hostJson({ ...statusOf(state), conditions }, [], { packets: 0, lastEvent: 0 })
    const found = problems(withConditions({ ...cluster, hosts: cluster.hosts.map((host) => ({ ...host, own })) }))
    expect(found).toMatchObject([{ tone: 'bad', who: ['h1', 'h2'], what: expect.stringContaining('no fencing') }])
  })
})

describe('the views of a Patroni cluster', () => {
  const state = stateWith(PATRONI, [REPLICA, PRIMARY, REPLICA])
  const cluster = clusterOf(state)

  it('dpr status names the primary and the settings, and marks nothing', () => {
    const check = { service: 'pg', address: '10.1.0.101', tested: true, sinceMs: 5_000, why: 'status 503' }
    const text = renderStatus({ ...statusOf(state), checks: [{ ...check, health: 'failing' }] }, marked)
    expect(text).toMatch(/^services +pg on standby; replicas healthy$/mu)
    expect(text).toMatch(
      /^service pg +primary: h2 \(single-primary, target port 5432, fail closed, shutdown-sessions\)$/mu,
    )
    expect(text).toMatch(/^service replicas +served by h1, h3 \(target port 5432, fail closed\)$/mu)
    expect(text).toMatch(/^check pg +10.1.0.101: not selected for 5.0 s \(status 503\)$/mu)
    expect(text).not.toContain('<bad>')
  })

  it('dpr peers has a role column', () => {
    expect(renderPeers(cluster.hosts, marked)).toMatch(/STATUS +ROLE.*\n.*alive +standby.*\nh2 +alive +primary/u)
  })

  it('dpr services NAME has the settings and the roles', () => {
    const text = serviceDetails(serviceStatuses(cluster)[0]!, { policy: 'ring', paint: plain, width: Infinity })
    expect(text).toMatch(/^state +up, primary: h2\nports +tcp\/5000 to 5432$/mu)
    expect(text).toMatch(/^policy +single-primary\noptions +fail closed, shutdown-sessions$/mu)
    expect(text).toMatch(/^h1 +standby +not selected.*\nh2 +primary +healthy/mu)
  })

  it('the metrics have the role, the primaries and the use of backups', () => {
    const other = stateWith(`${PG}, ${app('backups: [h2]')}`, [FAILING, PRIMARY])
    const source = { control: { services: serviceStatuses(clusterOf(other)), ownServices: statusOf(other).services } }
    const read = (name: string) => METRICS.find((row) => row.name === name)!.read(source as unknown as MetricSource)
    expect(read('dpr_service_role')).toEqual([[1, 'pg', 'standby']])
    expect(read('dpr_service_primaries')).toEqual([[1, 'pg']])
    expect(read('dpr_service_on_backups')).toEqual([[1, 'app']])
  })

  it('the live view of many services keeps the roles', () => {
    const many = clusterOf(stateWith(`${manyServices(70)}, ${PG}`, [REPLICA, PRIMARY]))
    expect(rowsOf(unpackServices(packServices(many))).at(-1)).toBe('pg up: primary: h2; standby: h1')
  })
})
