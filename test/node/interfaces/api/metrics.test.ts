/** Prometheus metrics: their values, the TCP endpoint, and their coverage in the reference manual. */
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { afterEach, describe, expect, test } from 'vitest'
import {
  readDatapathState,
  sharedCounters,
  sharedCountersBuffer,
  COUNTER,
  DROP,
} from '../../../../datapath/counters.ts'
import { createMetricsServer } from '../../../../node/host/http/metrics-server.ts'
import { processFigures } from '../../../../node/host/linux/resources.ts'
import { Metrics } from '../../../../node/interfaces/api/metrics.ts'
import { limitConnections } from '../../../../node/host/http/tcp-server.ts'
import { LOOP_LATE, METRICS, type MetricSource } from '../../../../node/interfaces/api/metrics-table.ts'
import { freePort } from '../../../../lab/harness/free-port.ts'
import { untilPasses } from '../../../patience.ts'
import { memberOf } from '../../members.ts'
import { MemberCounts } from '../../../../node/features/members/member-events.ts'
import { conditionJson } from '../../../../node/base/conditions/condition.ts'
import { reported } from '../../base/conditions.ts'

const endings: (() => unknown)[] = []
afterEach(async () => {
  for (const end of endings.splice(0)) await end()
})

const NODE = { name: 'h1', status: 'alive', health: 'healthy', sinceMs: null, draining: false, ejected: false } as const

function source(changes: Partial<MetricSource> = {}): MetricSource {
  const shared = sharedCounters(sharedCountersBuffer())
  shared.values[COUNTER.flowsRedirected] = 7
  shared.values[DROP['ip-ttl']] = 3
  const counts = new MemberCounts()
  counts.note({ type: 'joined', member: memberOf('h2') })
  counts.note({ type: 'status', member: memberOf('h2', {}, { status: 'dead', deadReason: 'silent' }), from: 'suspect' })
  counts.note({ type: 'stranger', address: '10.9.0.9', reason: 'another key' })
  counts.note({ type: 'twin', address: '10.9.0.9' })
  return {
    version: '0.1.0',
    name: 'h1',
    id: 'id-h1',
    policy: 'above-average',
    isSteering: true,
    handoff: { pulls: 4 },
    names: {
      addresses: 3,
      tells: { server: true },
      results: { server: { changed: 2, unchanged: 9, failed: 1 } },
    },
    providerCalls: { read: { ok: 9, failed: 1 } },
    claims: {
      claims: { home: 1, returned: 0, 'took-over': 2, drained: 0 },
      lost: 1,
      released: 0,
      givenUp: 0,
      lapses: 1,
      probesSent: 6,
      probesAnswered: 2,
    },
    control: {
      engine: readDatapathState(shared),
      load: 0.25,
      clusterLoad: 0.5,
      localLimit: Infinity,
      isStale: false,
      draining: true,
      announced: 1,
      vipCount: 4,
      anycast: 2,
      unannounced: 1,
      floatingIps: [{ address: '203.0.113.10', isOwner: true, isReceiver: false, lastMoveMs: 6_100 }],
      rounds: 600,
      conditions: reported(
        { code: 'resource-low', text: 'no space in /run/dpr' },
        { code: 'interface-unusable', text: 'eth1 is down' },
        { code: 'tun-fallback', text: 'no eBPF' },
      ).concat(
        conditionJson({ code: 'version-differs', text: 'h2 has version 0.2.0; this node has 0.1.0' }, 3_600_000, 'h1'),
      ),
      sockets: { lists: 9, fromText: 0, translated: 0, interrupted: 1, ignored: 0, incomplete: 0 },
      uptimeMs: 65_000,
      ejections: {
        ejected: [{ node: 'h2', id: 'id-h2', service: 'tcp/80', family: 'ipv6', stage: 'no-reply', sinceMs: 0 }],
        total: 3,
      },
      services: [
        { service: 'mail', protocol: 'tcp', ports: ['25'], state: 'down', healthy: 0, nodes: [] },
        { service: 'tcp/80', protocol: 'tcp', ports: ['80'], state: 'degraded', healthy: 1, nodes: [NODE, NODE] },
      ],
      ownServices: [
        { service: 'mail', health: 'refused', sinceMs: null, excluded: true },
        { service: 'tcp/80', health: 'failing', sinceMs: 0, share: 0.05, endpoints: 3 },
      ],
      paths: {
        ways: {
          mac: { up: 1, down: 1, unknown: 0 },
          ipip: { up: 2, down: 0, unknown: 1 },
          nat: { up: 0, down: 0, unknown: 0 },
        },
        peers: { mac: 1, ipip: 1, nat: 0, closed: 1 },
        rttMicros: [200, 400],
      },
    },
    members: [
      memberOf('h1', {}, { self: true }),
      memberOf('h2', {}, { report: { ageMs: 300 } }),
      memberOf('h3', {}, { report: { ageMs: 100 } }),
      memberOf('h4', {}, { status: 'dead', report: { ageMs: 9_999 } }),
    ],
    counts,
    gossip: { framesSent: 5, bytesReceived: 600, dials: 2, connections: 3, probesSent: 40 },
    lastExchangeAgeMs: 150,
    mdns: { questionsSent: 3, answersSent: 0, hints: 0, refused: 0, errors: 0 },
    neighbours: { asked: 6, answered: 4, silent: 1, failed: 1, ignored: 2 },
    process: processFigures(),
    health: { services: new Map([['tcp/80', 'failing']]), results: { passed: 3, failed: 2, refused: 0, unknown: 0 } },
    encryption: null,
    ...changes,
  }
}

async function lines(changes: Partial<MetricSource> = {}): Promise<string[]> {
  return (await new Metrics(() => source(changes)).text()).split('\n')
}

describe('the metrics text', () => {
  test('has a labeled sample for every value', async () => {
    const text = await lines()
    expect(text).toEqual(
      expect.arrayContaining([
        'dpr_build_info{version="0.1.0",name="h1",id="id-h1",policy="above-average"} 1',
        'dpr_uptime_seconds 65',
        'dpr_draining 1',
        'dpr_steering 1',
        'dpr_warnings{about="host"} 2',
        'dpr_conditions{code="resource-low",severity="warning",about="node"} 1',
        'dpr_warnings{about="differences"} 1',
        'dpr_load_ratio 0.25',
        'dpr_cluster_load_ratio 0.5',
        'dpr_local_limit_flows +Inf',
        'dpr_flows_total{placement="redirected"} 7',
        'dpr_packets_dropped_total{reason="ip-ttl"} 3',
        'dpr_socket_lists_total{event="lists"} 9',
        'dpr_published_addresses{role="announced"} 1',
        'dpr_published_addresses{role="anycast"} 2',
        'dpr_published_addresses{role="unannounced"} 1',
        'dpr_named_addresses 3',
        'dpr_names_teller{to="server"} 1',
        'dpr_names_told_total{to="server",outcome="failed"} 1',
        'dpr_claims_total{reason="took-over"} 2',
        'dpr_claims_ended_total{how="lost"} 1',
        'dpr_claim_probes_total{outcome="answered"} 2',
        'dpr_path_ways{way="mac",state="down"} 1',
        'dpr_path_ways{way="ipip",state="up"} 2',
        'dpr_path_peers{way="closed"} 1',
        'dpr_path_rtt_seconds{of="longest"} 0.0004',
        'dpr_path_rtt_seconds{of="mean"} 0.0003',
        'dpr_members{status="alive"} 3',
        'dpr_members{status="dead"} 1',
        'dpr_report_age_seconds{of="oldest"} 0.3',
        'dpr_report_age_seconds{of="mean"} 0.2',
        'dpr_last_exchange_age_seconds 0.15',
        'dpr_member_changes_total{change="dead"} 1',
        'dpr_member_deaths_total{reason="silent"} 1',
        'dpr_strangers_total 1',
        'dpr_twins_total 1',
        'dpr_gossip_frames_total{direction="out"} 5',
        'dpr_gossip_bytes_total{direction="in"} 600',
        'dpr_gossip_dials_total 2',
        'dpr_gossip_connections{of="connections"} 3',
        'dpr_gossip_events_total{event="probesSent"} 40',
        'dpr_mdns_events_total{event="questionsSent"} 3',
      ]),
    )
  })

  test('describes each service, and has no local health for a service that this node does not run', async () => {
    const services = new Map([
      ['tcp/80', 'failing'],
      ['mail', 'refused'],
    ] as const)
    const text = await lines({ health: { services, results: {} } })
    expect(text.filter((line) => line.startsWith('dpr_service_'))).toEqual([
      'dpr_service_health{service="tcp/80",health="healthy"} 0',
      'dpr_service_health{service="tcp/80",health="failing"} 1',
      'dpr_service_health{service="tcp/80",health="refused"} 0',
      'dpr_service_up{service="mail"} 0',
      'dpr_service_up{service="tcp/80"} 1',
      'dpr_service_nodes{service="mail"} 0',
      'dpr_service_nodes{service="tcp/80"} 2',
      'dpr_service_healthy_nodes{service="mail"} 0',
      'dpr_service_healthy_nodes{service="tcp/80"} 1',
      'dpr_service_fixed_share_ratio{service="tcp/80"} 0.05',
      'dpr_service_endpoints{service="tcp/80"} 3',
    ])
  })

  test('is rebuilt on each scrape, and the control loop delays accumulate', async () => {
    let scrapes = 0
    const metrics = new Metrics(() => source({ lastExchangeAgeMs: 1_000 * ++scrapes }))
    expect(await metrics.text()).toContain('dpr_last_exchange_age_seconds 1\n')
    metrics.observeLate(0.003)
    metrics.observeLate(-1)
    const text = await metrics.text()
    expect(text).toContain('dpr_last_exchange_age_seconds 2\n')
    expect(text).toContain(`${LOOP_LATE.name}_count 2\n`)
    expect(text).toContain(`${LOOP_LATE.name}_bucket{le="0.005"} 2\n`)
  })

  test('drops series that have disappeared since the last scrape', async () => {
    let members = source().members
    const metrics = new Metrics(() => source({ members }))
    expect(await metrics.text()).toContain('dpr_report_age_seconds{')
    members = members.filter(({ self }) => self)
    expect(await metrics.text()).not.toContain('dpr_report_age_seconds{')
  })

  test('has request metrics only while requests are measured', async () => {
    const histogram = { buckets: [2, 5], count: 6, sumMs: 1_500 }
    const services = [
      {
        service: 'tcp/80',
        inFlight: 1.5,
        responses: 9,
        balancedBy: 'requests' as const,
        p50Ms: 2,
        p99Ms: 9,
        histogram,
      },
    ]
    const requests = { capacity: 0.5, isRefusing: true, bucketsMs: [1, 2.5], services }
    const ofRequests = (text: string[]) =>
      text.filter((line) => /^dpr_(requests|response|learned|admission)/u.test(line))
    const text = await lines({ control: { ...source().control, requests } })
    expect(text).toContain('# TYPE dpr_response_time_seconds histogram')
    expect(ofRequests(text)).toEqual([
      'dpr_requests_in_flight{service="tcp/80"} 1.5',
      'dpr_responses_total{service="tcp/80"} 9',
      'dpr_learned_capacity_ratio 0.5',
      'dpr_admission_active 1',
      'dpr_response_time_seconds_bucket{service="tcp/80",le="0.001"} 2',
      'dpr_response_time_seconds_bucket{service="tcp/80",le="0.0025"} 5',
      'dpr_response_time_seconds_bucket{service="tcp/80",le="+Inf"} 6',
      'dpr_response_time_seconds_sum{service="tcp/80"} 1.5',
      'dpr_response_time_seconds_count{service="tcp/80"} 6',
    ])
    expect(ofRequests(await lines())).toEqual([])
  })

  test('keeps two nodes in one process separate', async () => {
    const [one, two] = [new Metrics(() => source()), new Metrics(() => source({ name: 'h2' }))]
    expect(await two.text()).toContain('name="h2"')
    expect(await one.text()).not.toContain('name="h2"')
  })

  test('omits unavailable values: no load report yet, no mDNS', async () => {
    const text = await lines({ members: [memberOf('h1', {}, { self: true })], mdns: undefined })
    expect(text.filter((line) => /^dpr_(report_age|mdns)/u.test(line))).toEqual([])
  })

  test('follows the naming conventions: prefix, base units, _total only for counters', () => {
    for (const { name, type, help } of METRICS) {
      expect(name).toMatch(/^dpr_[a-z][a-z_]*[a-z]$/u)
      expect(name.endsWith('_total'), name).toBe(type === 'counter')
      expect(name).not.toMatch(/_(?:ms|milliseconds|kib|percent)(?:_|$)/u)
      expect(help).toMatch(/^[A-Z0-9].*\.$/u)
    }
  })
})

describe('the metrics server', () => {
  async function started(text = async () => 'dpr_up 1\n') {
    // The operating system chooses a port that is free now.
    const port = await freePort()
    const server = createMetricsServer(`127.0.0.1:${port}`, { contentType: 'text/plain; version=0.0.4', text })
    await server.start()
    endings.push(() => server.stop())
    return { port, server, url: `http://127.0.0.1:${port}` }
  }

  function connections(count: number, port: number) {
    const open = Array.from({ length: count }, () => connect(port, '127.0.0.1'))
    const closed = new Set<Socket>()
    for (const socket of open) socket.on('error', () => undefined).on('close', () => closed.add(socket))
    endings.push(() => open.forEach((socket) => socket.destroy()))
    return { open, closed }
  }

  test('serves only GET /metrics', async () => {
    const { url } = await started()
    const answer = await fetch(`${url}/metrics?x=1`)
    expect(answer.headers.get('content-type')).toBe('text/plain; version=0.0.4')
    expect(await answer.text()).toBe('dpr_up 1\n')
    const codes = async (path: string, method = 'GET') => (await fetch(`${url}${path}`, { method })).status
    expect([await codes('/'), await codes('/v1/status'), await codes('/metrics', 'POST')]).toEqual([404, 404, 405])
  })

  test('caches the text for concurrent scrapes, and survives a failed read', async () => {
    let readings = 0
    const { url } = await started(async () => {
      readings++
      throw new Error('broken')
    })
    const codes = await Promise.all([1, 2, 3].map(async () => (await fetch(`${url}/metrics`)).status))
    expect(codes).toEqual([500, 500, 500])
    expect(readings).toBe(1)
  })

  test('allows 16 connections, closes the excess and keeps running', async () => {
    const { port, url } = await started()
    const { open, closed } = connections(24, port)
    // The connections for which there was room are closed too, once they have been silent for long.
    await untilPasses(() => expect(closed.size).toBeGreaterThanOrEqual(8))
    for (const socket of open) socket.destroy()
    await untilPasses(async () => expect((await fetch(`${url}/metrics`)).status).toBe(200))
  })

  test('closes only the oldest connections at the limit', async () => {
    const server = createServer()
    limitConnections(server, 16)
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
    endings.push(() => server.close())
    const { open, closed } = connections(24, (server.address() as AddressInfo).port)
    await untilPasses(() => expect(closed.size).toBe(8))
    expect(open.slice(0, 8).every((socket) => closed.has(socket))).toBe(true)
  })

  test('closes 16 clients that never read, without locking out others', { tags: 'long' }, async () => {
    // The answer is longer than what the kernel takes for a reader that sleeps.
    const { port, url } = await started(async () => 'x'.repeat(16 * 1_048_576))
    // The idle connections come from another address of this host than the scrapes do.
    const idle = Array.from({ length: 16 }, () => connect({ port, host: '127.0.0.1', localAddress: '127.0.0.2' }))
    endings.push(() => idle.forEach((socket) => socket.destroy()))
    for (const socket of idle) socket.on('error', () => undefined).pause()
    await Promise.all(idle.map((socket) => new Promise((resolve) => socket.once('connect', resolve))))
    for (const socket of idle) socket.write('GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n')
    for (let i = 0; i < 3; i++) expect((await (await fetch(`${url}/metrics`)).text()).length).toBe(16 * 1_048_576)
  })

  test('reports a port in use, with a remedy', async () => {
    const { port } = await started()
    const second = createMetricsServer(`127.0.0.1:${port}`, { contentType: '', text: async () => '' })
    await expect(second.start()).rejects.toMatchObject({
      code: 'E_METRICS_LISTEN',
      message: `cannot serve metrics at 127.0.0.1:${port}: the port is already in use`,
      remedy: expect.stringContaining(`sport = :${port}`),
    })
    await second.stop()
  })

  test('reports an address that is not configured on this host', async () => {
    const server = createMetricsServer('192.0.2.1:9600', { contentType: '', text: async () => '' })
    await expect(server.start()).rejects.toMatchObject({
      code: 'E_METRICS_LISTEN',
      message: 'cannot serve metrics at 192.0.2.1:9600: the address is not configured on this host',
    })
  })

  test('stops with an open connection, and can be stopped twice', async () => {
    const { port, server } = await started()
    const socket = connect(port, '127.0.0.1').on('error', () => undefined)
    await new Promise((resolve) => socket.once('connect', resolve))
    const closed = new Promise((resolve) => socket.resume().once('close', resolve))
    await server.stop()
    await server.stop()
    await closed
    await expect(fetch(`http://127.0.0.1:${port}/metrics`)).rejects.toMatchObject({ cause: { code: 'ECONNREFUSED' } })
  })
})
