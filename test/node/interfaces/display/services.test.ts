/** The status of services in the headline, the problem list and the node states, from real cluster states. */
import { describe, expect, test } from 'vitest'
import type { ClusterJson } from '../../../../node/base/schema/cluster-api.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { faultConditions } from '../../../../node/features/health/checks/faults.ts'
import { headline } from '../../../../node/interfaces/display/headline.ts'
import { hostServiceGroups } from '../../../../node/interfaces/display/node-services.ts'
import { packServices, unpackServices } from '../../../../node/interfaces/display/packed-services.ts'
import { problems, problemText } from '../../../../node/interfaces/display/problems.ts'
import { healthyCountText, notesText, stateText } from '../../../../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../../../../node/interfaces/display/services.ts'
import { status } from '../api/control-fixtures.ts'
import { A, B } from '../../state/services/fixtures.ts'
import { clusterWith, failing, IPV6, manyServices, refusingAt, type TestNode } from './service-clusters.ts'
import { reported, textsOf } from '../../base/conditions.ts'

const web = (keys = ''): string => `{ name: web, protocol: tcp, port: 443, ${keys} }`
const HTTP = '{ protocol: tcp, port: 80 }'
const BOTH_VIPS = `vips: [${A}, ${B}]`
const EJECTION = { node: 'h2', id: 'id-h2', service: 'web', family: 'ipv4', stage: 'no-reply', forMs: 0 } as const

const headlineOf = (cluster: ClusterJson): string =>
  headline(cluster)
    .map(({ tone, text }) => `${tone}: ${text}`)
    .join('; ')

test.each<[name: string, services: string, nodes: TestNode[], expected: string]>([
  ['all nodes are healthy', web(), [{}, {}], 'up|up|2 of 2 healthy|'],
  ['one node fails', web(), [{}, failing('web'), {}], 'degraded|degraded|2 of 3 healthy|h2 failing'],
  ['all nodes fail', web(), [failing('web'), failing('web')], 'down|down|0 of 2 healthy|h1, h2 failing'],
  [
    'only the selected nodes count',
    web('nodes: [role=web]'),
    [{}, { labels: { role: 'web' } }],
    'up|up|1 of 1 healthy|',
  ],
  ['no node is selected', web('nodes: [role=web]'), [{}, {}], 'down|down|no node runs it|no node runs it'],
  [
    'its only node is dead',
    web('nodes: [h2]'),
    [{}, { status: 'dead' }],
    'down|unknown from here|0 of 1 healthy|h2 without gossip',
  ],
  ['its only node has left', web('nodes: [h2]'), [{}, { status: 'left' }], 'down|down|no node runs it|no node runs it'],
  [
    'a draining node is a last resort',
    web(),
    [failing('web'), { draining: true }],
    'degraded|degraded|0 of 2 healthy|h1 failing; h2 draining',
  ],
  [
    'a node is ejected',
    web(),
    [{}, { seen: { ejections: [EJECTION] } }],
    'degraded|degraded|1 of 2 healthy|h2 ejected',
  ],
  ['a node has a fixed share', web(), [{}, { shares: { web: 0.05 } }], 'up|up|2 of 2 healthy|h2 share 5%'],
  ['an older node lacks it', web(), [{}, { isOlder: true }], 'degraded|degraded|1 of 2 healthy|h2 not configured'],
  ['an older node is not selected', web('nodes: [h1]'), [{}, { isOlder: true }], 'up|up|1 of 1 healthy|'],
  [
    'all nodes refuse at one of its VIPs',
    web(BOTH_VIPS),
    [refusingAt('web', B), refusingAt('web', B)],
    `down|down at ${B}|0 of 2 healthy|h1, h2 refused at ${B}`,
  ],
  [
    'all nodes refuse at a VIP that it does not list',
    web(`vips: [${A}]`),
    [refusingAt('web', B)],
    'up|up|1 of 1 healthy|',
  ],
  [
    'without vips, it may be absent from a VIP on purpose',
    web(),
    [refusingAt('web', B)],
    `degraded|down at ${B}|0 of 1 healthy|h1 refused at ${B}`,
  ],
  [
    'each VIP has a different healthy node',
    web(BOTH_VIPS),
    [refusingAt('web', A), refusingAt('web', B)],
    `degraded|degraded|1 of 2 healthy|h1 refused at ${A}; h2 refused at ${B}`,
  ],
  [
    'another service has its port at the refusing VIP',
    `${web()}, { protocol: tcp, port: 443, vips: [${B}] }`,
    [refusingAt('web', B)],
    'up|up|1 of 1 healthy|',
  ],
])('service status: %s', (_name, services, nodes, expected) => {
  const one = serviceStatuses(clusterWith(services, nodes)).find(({ service }) => service === 'web')!
  expect([one.state, stateText(one), healthyCountText(one), notesText(one)].join('|')).toBe(expected)
})

test('a service that fails only over IPv6 is down at its IPv6 VIP', () => {
  const nodes = [{ ipv6Health: new Map([['web', 'failing' as const]]) }]
  const [one] = serviceStatuses(clusterWith(web(`vips: [${A}, "${IPV6}"]`), nodes, [A, IPV6]))
  expect(one).toMatchObject({ state: 'down', downAt: [IPV6], nodes: [{ health: 'failing', unhealthyAt: [IPV6] }] })
})

test.each<[name: string, services: string, nodes: TestNode[], expected: string]>([
  [
    'a service is down while another works',
    `${HTTP}, ${web()}`,
    [failing('web'), failing('web')],
    'bad: web is down (0 of 2 healthy); warning: partly failing web: h1, h2',
  ],
  ['no node runs a service', `${HTTP}, ${web('nodes: [h9]')}`, [{}, {}], 'bad: web is down (no node runs it)'],
  [
    'a service is down at one VIP',
    web(BOTH_VIPS),
    [refusingAt('web', B), refusingAt('web', B)],
    `bad: web is down at ${B} (0 of 2 healthy)`,
  ],
  [
    'nodes run different services',
    `{ protocol: tcp, port: 80, nodes: [h1] }, ${web('nodes: [h2]')}`,
    [{}, {}],
    'good: all 2 nodes serving',
  ],
  ['a peer runs no service', web('nodes: [h1]'), [{}, {}], 'good: all 2 nodes serving'],
  [
    'the only service of a node fails',
    `{ protocol: tcp, port: 80, nodes: [h1] }, ${web()}`,
    [{}, failing('web')],
    'warning: 1 of 2 nodes serving; bad: failing web: h2',
  ],
])('headline: %s', (_name, services, nodes, expected) => {
  expect(headlineOf(clusterWith(services, nodes))).toBe(expected)
})

test('a node that does not run a service has no problem, and says so', () => {
  const cluster = clusterWith(`${HTTP}, ${web('nodes: [h1]')}`, [{}, {}])
  expect(problems(cluster)).toEqual([])
  expect(cluster.hosts[1]!.healthy).toBe(true)
  expect(hostServiceGroups(cluster.hosts[1]!)).toEqual([
    { text: 'tcp/80 healthy', tone: 'good' },
    { text: 'web not run on this node', tone: 'good' },
  ])
})

test('a service that is down is the first problem', () => {
  const cluster = clusterWith(`${HTTP}, ${web('nodes: [role=web]')}`, [{}, { status: 'dead' }])
  expect(problemText(problems(cluster)[0]!)).toBe(
    'web: the service is down: no node runs it; start or label a node that matches role=web',
  )
})

test("a node's warnings give the reason without a health check, and only a few of them become problems", () => {
  const names = Array.from({ length: 10 }, (_, i) => `s${i}`)
  const warnings = faultConditions(
    names.map((service) => ({ service, why: 'nothing is listening', remedy: 'Start it.' })),
  )
  const own = hostJson(status({ conditions: reported(...warnings) }), [], { packets: 0, lastEvent: 0 })
  const cluster = clusterWith(manyServices(11), [{}, { ...failing(...names), seen: { own } }])
  expect(notesText(serviceStatuses(cluster)[9]!)).toBe('h2 failing (nothing is listening)')
  expect(problems(cluster).map(({ what }) => what)).toEqual([
    ...textsOf(warnings).slice(0, 3),
    expect.stringMatching(/^some services are unhealthy: .* and 7 more$/u),
  ])
})

test('a few services are not packed, because older clients read them', () => {
  const cluster = clusterWith(manyServices(64), [{}])
  expect(packServices(cluster)).toBe(cluster)
})

describe('1,024 services', () => {
  const names = Array.from({ length: 500 }, (_, i) => `s${i + 100}`)
  const cluster = clusterWith(manyServices(1_024), [
    failing(...names),
    { ...failing(...names, 's7'), shares: { s1: 0.1 } },
  ])

  test('the headline, the problems and the node details stay short', () => {
    expect(headlineOf(cluster)).toMatch(/^bad: 500 services are down: s100, s101, s102 and 497 more; /u)
    const texts = [headlineOf(cluster), ...problems(cluster).map(problemText)]
    texts.push(...hostServiceGroups(cluster.hosts[1]!).map(({ text }) => text))
    expect(texts.length).toBeLessThan(10)
    expect(Math.max(...texts.map(({ length }) => length))).toBeLessThan(300)
  })

  test('packing shrinks the live view and loses nothing', () => {
    const packed = JSON.stringify(packServices(cluster))
    expect(unpackServices(JSON.parse(packed) as ClusterJson)).toEqual(cluster)
    expect(JSON.stringify(packServices(cluster).hosts).length).toBeLessThan(JSON.stringify(cluster.hosts).length / 10)
  })
})

test.each<[name: string, published: number, expected: string]>([
  ['all', 2, 'up|'],
  ['one', 1, `down at ${B}|no node announces ${B}`],
  ['none', 0, `down|no node announces ${A}, ${B}`],
])('a service is up only at the VIPs that a node publishes: %s', (_name, published, expected) => {
  const ports = [{ first: 80, last: 80 }]
  const cluster = clusterWith([{ name: 'web', protocol: 'tcp', port: 80, ports, vips: [A, B] }], [{}])
  const [service] = serviceStatuses({ ...cluster, addresses: cluster.addresses.slice(0, published) })
  expect(`${stateText(service!)}|${notesText(service!)}`).toBe(expected)
})

test.each<[name: string, owners: (string | null)[], expected: string]>([
  ['all VIPs have an owner', ['h1', 'h1'], 'up|'],
  ['one VIP has no owner', ['h1', null], `down at ${B}|no node announces ${B}`],
  ['no VIP is listed', [], `down|no node announces ${A}, ${B}`],
])('a Kubernetes Service is up only where it is announced: %s', (_name, owners, expected) => {
  const ports = [{ first: 80, last: 80 }]
  const backends = new Map([['h1', {}]])
  const cluster = clusterWith([{ name: 'shop/web', protocol: 'tcp', port: 80, ports, vips: [A, B], backends }], [{}])
  const addresses = owners.map((announcer, at) => ({ ...cluster.addresses[at]!, announcer }))
  const [service] = serviceStatuses({ ...cluster, addresses })
  expect(`${stateText(service!)}|${notesText(service!)}`).toBe(expected)
})
