/** `dpr services`, and the services in `dpr status`, `dpr peers` and `dpr top`. */
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { clusterTable } from '../../cli/cluster-table.ts'
import { renderPeers } from '../../cli/commands/peers.ts'
import { findService, renderServices } from '../../cli/commands/services.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { serviceDetails } from '../../cli/service-table.ts'
import { pressed, type PressedKey } from '../../cli/top/keys.ts'
import { textOf } from '../../cli/top/lines.ts'
import { viewOf } from '../../cli/top/screen.ts'
import { beginning, withLive } from '../../cli/top/state.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { hostJson } from '../../node/interfaces/cluster-query/responder.ts'
import { plain } from '../../node/base/format.ts'
import { packServices } from '../../node/interfaces/display/packed-services.ts'
import { serviceStatuses } from '../../node/interfaces/display/services.ts'
import { status } from '../node/interfaces/api/control-fixtures.ts'
import { clusterWith, failing, manyServices } from '../node/interfaces/display/service-clusters.ts'
import { A } from '../node/state/services/fixtures.ts'
import { runDpr } from './run-dpr.ts'

const own = {
  ...hostJson(status(), [], { packets: 0, lastEvent: 0 }),
  services: [{ service: 'ftp', health: 'failing', sinceMs: 0, checked: true, answer: 'timed out' }],
}
const cluster = clusterWith(
  `{ protocol: tcp, port: 80, policy: hash, nodes: [h1] },
   { name: ftp, protocol: tcp, ports: [21, 30000-30100], vips: [${A}], nodes: [role=ftp], affinity: client,
     allow: [198.51.100.0/24, 203.0.113.0/24], deny: [203.0.113.7] }`,
  [
    {},
    { labels: { role: 'ftp' }, shares: { ftp: 0.05 } },
    { labels: { role: 'ftp' }, ...failing('ftp'), seen: { own } },
    { labels: { role: 'ftp' }, draining: true },
  ],
)
const services = serviceStatuses(cluster)
const many = clusterWith(manyServices(1_024), [failing('s900', 's901'), failing('s901')])

/** Splits a table into cells. */
const cells = (text: string): string[] => text.split('\n').map((line) => line.replaceAll(/ {2,}/gu, '|'))

test('lists the services with problems first', () => {
  expect(cells(renderServices(services, 'ring', plain))).toEqual([
    'SERVICE|STATE|HEALTHY|PORTS|VIPS|POLICY|ACCESS|NOTES',
    `ftp|degraded|1 of 3|tcp/21, 30000-30100|${A}|client affinity|2 allow, 1 deny|h3 failing (timed out); h4 draining; h2 share 5%`,
    'tcp/80|up|1 of 1|tcp/80|all|hash|-|-',
    '',
    '2 services: 1 degraded, 1 up',
  ])
})

test('shows one service with a row for each node that runs it', () => {
  expect(
    cells(serviceDetails(findService(services, 'ftp'), { policy: 'ring', paint: plain, width: Infinity })),
  ).toEqual([
    'service|ftp',
    'state|degraded, 1 of 3 healthy',
    'ports|tcp/21, 30000-30100',
    `VIPs|${A}`,
    'nodes|role=ftp',
    'policy|client affinity',
    'access|2 allow, 1 deny',
    '',
    'NODE|HEALTH|DURATION|FIXED SHARE|REASON',
    'h3|failing|0 ms|-|timed out',
    'h4|draining|-|-|-',
    'h2|healthy|-|5%|-',
  ])
})

test.each([
  ['fpt', 'did you mean ftp?'],
  ['tcp/21', 'did you mean ftp?'],
  ['80', 'did you mean tcp/80?'],
  ['database', 'the services are ftp, tcp/80'],
])('the unknown name %s gets a suggestion', (name, remedy) => {
  expect(() => findService(services, name)).toThrow(expect.objectContaining({ code: 'E_USAGE', remedy }))
})

test('names the step for a daemon of 0.3.0', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-services-'))
  const socket = join(directory, 'control.sock')
  const server = createServer((_, response) => response.end('{"hosts":[]}'))
  await new Promise<void>((resolve) => server.listen(socket, resolve))
  onTestFinished(() => {
    server.close()
    rmSync(directory, { recursive: true })
  })
  const stderr: unknown[] = [expect.stringMatching(/before 0\.4\.0.*dpr node stop/u)]
  expect(await runDpr(['services', '--socket', socket])).toMatchObject({ exitCode: 113, stderr })
})

test('peers has a column for labels only if a node has any', () => {
  expect(renderPeers(cluster.hosts, plain)).toMatch(/LABELS\n.* -\n.* role=ftp\n/u)
  expect(renderPeers(many.hosts, plain)).not.toContain('LABELS')
})

test('status --cluster lists only the problems among many services', () => {
  const lines = cells(clusterTable(many, plain))
  expect(lines[0]).toMatch(/^s901 is down/u)
  expect(lines.slice(-5, -1)).toEqual([
    expect.stringMatching(/^s901\|down\|0 of 2/u),
    expect.stringMatching(/^s900\|degraded\|1 of 2/u),
    '1022 other services: 1022 up; see dpr services',
    '',
  ])
})

test('status lists only the failing checks among many', () => {
  const states = many.hosts[1]!.services.map((one) => ({ ...one, checked: true }))
  const checks = states.map(({ service, health }) => ({
    service,
    health,
    address: A,
    tested: true,
    sinceMs: 0,
    why: null,
  }))
  expect(
    cells(renderStatus(status({ services: states, checks }), plain)).filter((line) =>
      /^(?:services|check|other)/u.test(line),
    ),
  ).toEqual([
    'services|s0, s1, s2, s3, s4, s5, s6, s7 and 1015 more healthy; s901 failing for 0 ms',
    "services from|this node's file",
    `check s901|${A}: failing for 0 ms`,
    'other checks|1023 healthy',
  ])
})

function screen(shown: ClusterJson, ...keys: PressedKey[]): string {
  const first = withLive(beginning(100, 24), { cluster: packServices(shown) })
  const last = keys.reduce((state, key) => pressed(state, key).state, first)
  return viewOf(last).lines.map(textOf).join('\n')
}

test('top counts many services, and opens the list and a service', () => {
  expect(screen(many)).toMatch(/^s901 is down[^]*^services +1024 services: 1 down, 1 degraded, 1022 up \(press v\)/mu)
  expect(screen(many, { text: 'v' })).toMatch(/^> s901 +down .*\n +s900 +degraded .*\n +s0 +up/mu)
  expect(screen(many, { text: 'v' }, { key: 'down' }, { key: 'enter' })).toMatch(/^h1 +failing .*\nh2 +healthy/mu)
})
