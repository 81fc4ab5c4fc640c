/** Kubernetes Services in `dpr services`, `dpr status`, `dpr top` and the problem list, from real cluster states. */
import { expect, test } from 'vitest'
import { linuxCompression } from '../../node/host/linux/compression.ts'
import { clusterTable } from '../../cli/cluster-table.ts'
import { findService, renderServices } from '../../cli/commands/services.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { serviceDetails } from '../../cli/service-table.ts'
import { textOf } from '../../cli/top/lines.ts'
import { servicePanelLines } from '../../cli/top/services.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import { decodeResponse, encodeResponse } from '../../node/interfaces/cluster-query/messages.ts'
import { hostJson } from '../../node/interfaces/cluster-query/responder.ts'
import { plain } from '../../node/base/format.ts'
import { flowFilterOf } from '../../node/interfaces/display/flow-filter.ts'
import { packServices, unpackServices } from '../../node/interfaces/display/packed-services.ts'
import { problems, problemText } from '../../node/interfaces/display/problems.ts'
import { serviceStatuses } from '../../node/interfaces/display/services.ts'
import type { SourcedService } from '../../node/state/services/store.ts'
import { requests, status } from '../node/interfaces/api/control-fixtures.ts'
import { clusterWith, IPV6, type TestNode } from '../node/interfaces/display/service-clusters.ts'
import { A, B } from '../node/state/services/fixtures.ts'

/** @param pods by node name; 0 for a node of a Service with `externalTrafficPolicy: Cluster` */
function serviceOf(
  name: string,
  port: number,
  pods: Record<string, number>,
  more: Partial<SourcedService> = {},
): SourcedService {
  const backends = new Map(Object.entries(pods).map(([node, endpoints]) => [node, endpoints > 0 ? { endpoints } : {}]))
  return { name, protocol: 'tcp', port, ports: [{ first: port, last: port }], vips: [A], backends, ...more }
}

const clusterOf = (services: SourcedService[], nodes: TestNode[] = [{}, {}, {}]): ClusterJson =>
  clusterWith(services, nodes)
const cells = (text: string): string[] => text.split('\n').map((line) => line.trim().replaceAll(/ {2,}/gu, '|'))
const longName = (i: number): string => `${'n'.repeat(63)}/${`s${i}-`.padEnd(63, 'x')}:tcp/65535`

/** Returns the status of h1. */
function statusOf({ hosts, services }: ClusterJson, more: Partial<StatusJson> = {}): StatusJson {
  const own = hosts[0]!.services.map((one) => ({ ...one, checked: false }))
  return status({ services: own, serviceSettings: services, ...more })
}

const WEB = serviceOf('shop/web', 80, { h1: 1, h2: 3 })
const PROXIED = serviceOf('shop/api', 81, { h1: 0, h2: 0 })
const EMPTY = serviceOf('shop/dns:udp/53', 53, {}, { protocol: 'udp' })
const mixed = clusterOf([WEB, PROXIED, EMPTY])
const many = clusterOf(Array.from({ length: 500 }, (_, i) => serviceOf(longName(i), 1_000 + i, { h1: 1 + (i % 20) })))

test('services shows pods, and the policy that applies', () => {
  expect(cells(renderServices(serviceStatuses(mixed), 'ring', plain)).slice(1, 4)).toEqual([
    `shop/dns:udp/53|down|0 of 0|udp/53|${A}|-|-|no node has a ready pod`,
    `shop/web|up|2 of 2|tcp/80|${A}|by pods|-|4 pods`,
    `shop/api|up|2 of 2|tcp/81|${A}|ring|-|-`,
  ])
})

test.each([
  ['shop/web', 'Local', ['NODE|HEALTH|PODS', 'h1|healthy|1', 'h2|healthy|3']],
  ['shop/api', 'Cluster', ['NODE|HEALTH', 'h1|healthy', 'h2|healthy']],
])('the details of %s name the traffic policy %s', (name, policy, rows) => {
  const service = findService(serviceStatuses(mixed), name)
  const text = serviceDetails(service, { policy: 'ring', paint: plain, width: Infinity })
  expect(text).toContain(`externalTrafficPolicy: ${policy}`)
  expect(cells(text).slice(-3)).toEqual(rows)
})

test('a name without its namespace gets a suggestion', () => {
  expect(() => findService(serviceStatuses(mixed), 'web')).toThrow(
    expect.objectContaining({ remedy: 'did you mean shop/web?' }),
  )
})

test('status shows the pods on the node', () => {
  expect(cells(renderStatus(statusOf(mixed), plain))).toContain(
    'services|shop/web healthy with 1 pod; shop/api healthy; shop/dns:udp/53 not run on this node',
  )
})

test('neither a node without a pod nor a missing health check is a problem', () => {
  const cluster = clusterOf([WEB])
  cluster.hosts[0]!.own = hostJson(statusOf(cluster), [], { packets: 0, lastEvent: 0 })
  expect(problems(cluster)).toEqual([])
  expect(clusterTable(cluster, plain)).toMatch(/^all 3 nodes serving\n/u)
})

test('remedies use kubectl, and many outages share one', () => {
  const empty = Array.from({ length: 9 }, (_, i) => serviceOf(`a/s${i}`, 90 + i, {}))
  const found = problems(clusterOf([EMPTY, ...empty], [{}, { status: 'dead' }])).map(problemText)
  expect(found.map((text) => /kubectl [^;]*?(?= shows| lists)/u.exec(text)?.[0])).toEqual([
    'kubectl -n shop describe service dns',
    'kubectl -n a describe service s0',
    'kubectl -n a describe service s1',
    'kubectl -n NAMESPACE describe service NAME',
    'kubectl get pods -A -o wide -l app.kubernetes.io/name=dpr',
  ])
})

test('a cluster without services has no problem', () => {
  const none = clusterOf([])
  expect(clusterTable(none, plain)).toMatch(/^all 3 nodes serving\n[^]*^no services$/mu)
  expect(renderServices([], 'ring', plain)).toBe('no services')
  expect(cells(renderStatus(statusOf(none), plain))).toContain('services|none')
  expect(servicePanelLines(none, 80).map(textOf)).toEqual(['none'])
})

test('500 services with the longest names fit a status report', async () => {
  const figures = many.services.map(({ service }) => ({ service, inFlight: 0, responses: 1, p50Ms: 1, p99Ms: 1 }))
  const report = hostJson(statusOf(many, { requests: requests({ services: figures }) }), [], {
    packets: 0,
    lastEvent: 0,
  })
  expect(
    await decodeResponse(linuxCompression, 'host', await encodeResponse(linuxCompression, JSON.stringify(report))),
  ).toEqual(report)
})

test('500 services on 250 VIPs do not flood status', () => {
  const vips = Array.from({ length: 250 }, (_, i) => `10.1.1.${i}`)
  expect(renderStatus(statusOf(many, { announces: vips, homes: vips }), plain).length).toBeLessThan(4_000)
})

test('the live view keeps the numbers of pods', () => {
  const podsOf = ({ hosts }: ClusterJson) => hosts[0]!.services.map(({ endpoints }) => endpoints)
  expect(podsOf(unpackServices(packServices(many)))).toEqual(podsOf(many))
})

const TWO_PORTS = { ports: [443, 444].map((port) => ({ first: port, last: port })) }
const remedy = (frontends: string) => ({ remedy: `use one of its addresses and ports: ${frontends}` })

test.each<[name: string, keys: Partial<SourcedService>, filter: object]>([
  ['one VIP and port', {}, { service: `${A}:443`, protocol: 'tcp' }],
  ['an IPv6 VIP', { vips: [IPV6] }, { service: `[${IPV6}]:443`, protocol: 'tcp' }],
  ['node IPs', { vips: undefined }, { service: ':443', protocol: 'tcp' }],
  ['two ports at its own VIP', { ...TWO_PORTS, vips: [B] }, { service: B, protocol: 'tcp' }],
  ['two ports at a shared VIP', TWO_PORTS, remedy(`${A}:443, ${A}:444`)],
  ['two VIPs', { vips: [A, B] }, remedy(`${A}:443, ${B}:443`)],
])('the flow filter of a service with %s', (_name, keys, filter) => {
  expect(flowFilterOf('a/b', clusterOf([WEB, serviceOf('a/b', 443, {}, keys)]).services)).toEqual(filter)
})
