/** `dpr flows` and `dpr trace`: output, requests and errors for invalid input. */
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { FlowJson, FlowsJson, TracedPacketJson, TraceJson, VerdictJson } from '../../node/base/schema/flow-api.ts'
import { createControlServer } from '../../node/host/http/control-server.ts'
import { NodeError } from '../../node/base/errors.ts'
import type { HttpServer } from '../../node/host/servers.ts'
import type { FlowsRequest, TraceRequest } from '../../node/interfaces/api/flow-request.ts'
import { path, status } from '../node/interfaces/api/control-fixtures.ts'
import { temporaryDirectory } from '../temporary.ts'
import { runDpr } from './run-dpr.ts'
import { queryRoutes } from '../../node/interfaces/api/routes.ts'
import { renderClusterFlows, renderCount, renderFlows } from '../../cli/commands/flows.ts'
import { renderSighting, renderTrace } from '../../cli/commands/trace.ts'

const plain = (_tone: string, text: string): string => text
const toned = (tone: string, text: string): string => `<${tone}>${text}`

function flow(changes: Partial<FlowJson> = {}): FlowJson {
  return {
    protocol: 'tcp',
    client: '10.9.0.9:40000',
    published: '10.1.0.101:80',
    state: 'established',
    to: 'h3',
    here: false,
    mode: 'mac',
    held: false,
    active: true,
    seenMs: 1_200,
    ageMs: 300_000,
    ...changes,
  }
}

const LIMITS = { active: { here: 4, elsewhere: 1 }, entries: { used: 3, max: 1_024 }, unproven: { used: 1, max: 256 } }

function list(flows: FlowJson[], matched = flows.length): FlowsJson {
  return { flows, matched, shown: flows.length, ...LIMITS }
}

const STAYS: VerdictJson = { verdict: 'local', reason: 'below-limit', to: null }

function trace(changes: Partial<TraceJson> = {}): TraceJson {
  return {
    picture: 1,
    protocol: 'tcp',
    client: '10.9.0.9:40000',
    published: '10.1.0.101:80',
    steering: 'on',
    isPublished: true,
    announcer: 'h1',
    isService: true,
    leaseFresh: true,
    snapshotVersion: 7,
    mssClamp: null,
    entry: { state: 'established', to: 'h3', here: false, seenMs: 1_200, ageMs: 300_000, bypasses: false },
    packet: { verdict: 'mac', reason: 'entry', to: 'h3' },
    opening: { verdict: 'mac', reason: 'entry', to: 'h3' },
    repeated: null,
    fromMember: { verdict: 'drop', reason: 'loop', to: null },
    table: {
      stateless: false,
      activeFlows: 12,
      localLimit: 10,
      ringSlots: 3,
      nextSlots: ['h3', 'h2', 'h3'],
      shares: [
        { name: 'h3', slots: 2 },
        { name: 'h2', slots: 1 },
      ],
      slot: null,
      stable: 'h2',
    },
    entries: { used: 3, max: 1_024 },
    members: [
      {
        name: 'h3',
        status: 'alive',
        eligible: true,
        why: '',
        existing: 'forward',
        path: path('h3'),
        mtu: 1_500,
        mss: 1_460,
        flows: 9,
      },
    ],
    ...changes,
  }
}

describe('flow table output', () => {
  test('prints one line per flow and the number of omitted flows', () => {
    const flows = [
      flow(),
      flow({ to: 'h1', here: true, mode: 'self', state: 'half-open', ageMs: 40 }),
      flow({ to: null, mode: null }),
      flow({ held: true, protocol: 'udp', state: 'confirmed' }),
    ]
    // Colours count as letters in this test, so widths are off.
    const lines = renderFlows(list(flows, 104), toned).split('\n')
    expect(lines.map((line) => line.replaceAll(/ {2,}/gu, '  '))).toEqual([
      'PROTOCOL  CLIENT  SERVICE  STATE  BACKEND  MODE  SEEN  AGE',
      'tcp  10.9.0.9:40000  10.1.0.101:80  established  h3  mac  1.2 s ago  5 min',
      'tcp  10.9.0.9:40000  10.1.0.101:80  half-open  here  self  1.2 s ago  40 ms',
      'tcp  10.9.0.9:40000  10.1.0.101:80  established  <bad>gone  -  1.2 s ago  5 min',
      'udp  10.9.0.9:40000  10.1.0.101:80  confirmed  h3  <warning>held  1.2 s ago  5 min',
      '100 more: add a filter or raise --limit',
    ])
  })

  test.each([
    ['none', 0, 'no flow matches; 5 active connections, 4 local; flow table: 3 of 1024 entries, 1 of 256 unverified'],
    ['one', 1, '1 flow matches; 5 active connections, 4 local; flow table: 3 of 1024 entries, 1 of 256 unverified'],
    ['many', 7, '7 flows match; 5 active connections, 4 local; flow table: 3 of 1024 entries, 1 of 256 unverified'],
  ])('a count: %s', (_name, matched, text) => {
    expect(renderCount({ matched, shown: 0, ...LIMITS })).toBe(text)
    if (matched === 0) expect(renderFlows(list([]), plain)).toBe(text)
  })

  test.each([
    [12, '\n12 active connections'],
    [1, '\n1 active connection'],
  ])('cluster-wide flows, %s of them active', (active, text) => {
    const answer = { flows: [], matched: 30, shown: 0, silent: [], active }
    expect(renderClusterFlows(answer, plain)).toBe(`30 flows match${text}`)
  })
})

describe('trace output', () => {
  test('shows the flow entry, the verdict and the reason', () => {
    expect(renderTrace(trace({ mssClamp: 1_440 }), plain)).toBe(
      `flow         tcp 10.9.0.9:40000 to 10.1.0.101:80
address      10.1.0.101, announced by h1
service      tcp/80
entry        established, served by h3, last seen 1.2 s ago, created 5 min ago
next packet  forwarded to h3 by mac: matches a flow entry
new SYN      forwarded to h3 by mac: matches a flow entry
from a peer  dropped: this node redirects the flow to another node, so forwarding the packet could create a loop
ring         next h3, h2, h3; 3 slots: h3 2, h2 1
flow table   3 of 1024 entries
MSS          clamped to 1440 for connections that this node serves on this address
node h3      alive; accepts new flows; 9 flows from this node; mac, 0.12 ms (common segment); client packet MTU 1500 (MSS 1460)`,
    )
  })

  test('shows IPv6 addresses without brackets', () => {
    const text = renderTrace(trace({ client: '[2001:db8::9]:40000', published: '[2001:db8::101]:80' }), plain)
    expect(text.split('\n').slice(0, 3)).toEqual([
      'flow         tcp [2001:db8::9]:40000 to [2001:db8::101]:80',
      'address      2001:db8::101, announced by h1',
      'service      tcp/80',
    ])
  })

  test('uses the singular for one flow', () => {
    const [member] = trace().members
    const text = renderTrace(trace({ members: [{ ...member!, flows: 1 }] }), plain)
    expect(text).toContain('accepts new flows; 1 flow from this node; mac')
  })

  test('a port that is not a service', () => {
    const local: VerdictJson = { verdict: 'local', reason: 'no-service', to: null }
    const text = renderTrace(
      trace({
        published: '10.1.0.101:81',
        isService: false,
        entry: null,
        packet: local,
        opening: null,
        fromMember: local,
        table: null,
        members: [],
      }),
      plain,
    )
    expect(text).toBe(`flow         tcp 10.9.0.9:40000 to 10.1.0.101:81
address      10.1.0.101, announced by h1
service      not a service: tcp/81
entry        none
next packet  delivered locally: tcp/81 is not a configured service; the local network stack handles the packet`)
  })

  test.each<[name: string, changes: Partial<TraceJson>, text: string | RegExp]>([
    ['steering is open', { steering: 'open' }, '<bad>open (fail open): packets bypass the datapath'],
    ['no VIP owner', { announcer: null }, '<bad>10.1.0.101: no node announces this address'],
    ['not a VIP', { isPublished: false, isService: false }, 'is not a service address of this cluster'],
    ['an unresponsive control plane', { leaseFresh: false }, '<bad>unresponsive for more than a second'],
    ['below the limit', { opening: STAYS }, /new SYN +delivered locally: 12 active flows, local limit 10\n/u],
    [
      'the next slot',
      { opening: { verdict: 'ipip', reason: 'ring', to: 'h2' } },
      /new SYN +forwarded to h2 by ipip: 12 active flows, local limit 10; next slot in the ring\n/u,
    ],
    [
      'an unresponsive backend node',
      { packet: { verdict: 'hold', reason: 'entry-held', to: 'h3' } },
      /next packet +<warning>held: h3 is unresponsive; packets are silently dropped until it recovers/u,
    ],
    [
      'a flow miss',
      { packet: { verdict: 'local', reason: 'orphan-local', to: null } },
      'flow miss; the local network stack sends a RST',
    ],
    [
      'a retransmitted SYN',
      { repeated: { verdict: 'mac', reason: 'entry', to: 'h3' } },
      /retransmitted SYN +forwarded to h3 by mac/u,
    ],
    [
      'the bypass',
      { entry: { state: 'established', to: 'h1', here: true, seenMs: 1, ageMs: 1, bypasses: true } },
      /entry +established, served locally, .*; most packets bypass the datapath/u,
    ],
    [
      'a node that accepts no new flows',
      { members: [{ ...trace().members[0]!, eligible: false, why: 'it is suspect', status: 'suspect' }] },
      '<warning>accepts no new flows (it is suspect)',
    ],
    ['an empty ring', { table: { ...trace().table!, ringSlots: 0, nextSlots: [], shares: [] } }, /ring +empty\n/u],
  ])('%s', (_name, changes, text) => {
    expect(renderTrace(trace(changes), toned)).toMatch(text)
  })

  const sighting: TracedPacketJson = {
    at: Date.UTC(2026, 0, 2, 3, 4, 5, 678),
    verdict: 'mac',
    to: 'h3',
    reason: null,
    flags: 'S',
    bytes: 60,
    fromMember: false,
    tunnelled: false,
    missed: 0,
  }
  test.each<[name: string, changes: Partial<TracedPacketJson>, text: string]>([
    ['a SYN', {}, '03:04:05.678  S       60 bytes  forwarded to h3 by mac'],
    [
      'from a tunnel',
      { verdict: 'local', to: null, flags: 'PA', bytes: 1_400, fromMember: true, tunnelled: true },
      '03:04:05.678  PA    1400 bytes  delivered locally (from a peer, tunneled)',
    ],
    [
      'dropped, and more',
      { verdict: 'drop', to: null, reason: 'loop', missed: 3 },
      '03:04:05.678  S       60 bytes  dropped: loop\n3 more packets not shown',
    ],
  ])('a traced packet: %s', (_name, changes, text) => {
    expect(renderSighting({ ...sighting, ...changes })).toBe(text)
  })
})

describe('querying a daemon', () => {
  const dir = temporaryDirectory('flows')
  let socketPath: string
  let server: HttpServer
  const asked: FlowsRequest[] = []
  const traced: TraceRequest[] = []

  beforeAll(async () => {
    socketPath = join(dir, 'control.sock')
    server = createControlServer(
      socketPath,
      queryRoutes({
        peers: () => [],
        status: () =>
          status({
            serviceSettings: [{ service: 'shop/dns:udp/53', protocol: 'udp', ports: ['53'], vips: ['10.1.0.101'] }],
          }),
        flows: {
          async flows(request) {
            asked.push(request)
            if (request.to === 'h33') {
              throw new NodeError('E_USAGE', 'there is no member "h33"', { remedy: 'did you mean h3?' })
            }
            if (request.to === 'busy')
              throw new NodeError('E_CONTROL_FAILED', 'too many lists', { remedy: 'try later' })
            if (request.to === 'broken') return Readable.from(['{"flows":[\n', JSON.stringify(flow())])
            const { flows, ...tail } = list([flow(), flow({ to: 'h1', here: true })], 5)
            const rows = flows.map((each) => JSON.stringify(each)).join(',\n')
            return Readable.from([`{"flows":[\n${rows}`, `],\n${JSON.stringify(tail).slice(1)}\n`])
          },
          async trace(request) {
            traced.push(request)
            return trace()
          },
          async follow() {
            const seen: TracedPacketJson = {
              at: 0,
              verdict: 'mac',
              to: 'h3',
              reason: null,
              flags: 'S',
              bytes: 60,
              fromMember: false,
              tunnelled: false,
              missed: 0,
            }
            return Readable.from(['\n', `${JSON.stringify(seen)}\n`, '\n'])
          },
        },
      }),
    )
    await server.start()
  })
  afterAll(() => server.stop())
  const dpr = (line: string) => runDpr(line.split(' '), { DPR_SOCKET: socketPath })

  test('passes every filter to the daemon', async () => {
    const line = 'flows --client 10.9.0.0/16:4242 --service 10.1.0.101:80 --to h3 --state fin,rst --protocol tcp'
    const answer = await dpr(`${line} --sort seen --reverse --limit 20`)
    expect(answer).toMatchObject({ exitCode: 0, stderr: [] })
    expect(answer.stdout.trimEnd().split('\n').at(-1)).toBe('3 more: add a filter or raise --limit')
    expect(asked.at(-1)).toEqual({
      protocol: 6,
      client: { base: 0x0a09_0000, prefixLength: 16 },
      clientPort: 4_242,
      vip: 0x0a01_0065,
      servicePort: 80,
      states: ['fin', 'rst'],
      to: 'h3',
      sort: 'seen',
      isReversed: true,
      limit: 20,
    })
    await dpr('flows --service udp/53')
    expect(asked.at(-1)).toEqual({ protocol: 17, servicePort: 53, isReversed: false, limit: 100 })
  })

  test('looks up the name of a service', async () => {
    await dpr('flows --service shop/dns:udp/53')
    expect(asked.at(-1)).toMatchObject({ protocol: 17, vip: 0x0a01_0065, servicePort: 53 })
  })

  test('--count, --json and a trace', async () => {
    expect((await dpr('flows --count')).stdout).toMatch(/^5 flows match; /u)
    expect(asked.at(-1)).toEqual({ isReversed: false, limit: 0 })
    expect(JSON.parse((await dpr('flows --json')).stdout)).toEqual(list([flow(), flow({ to: 'h1', here: true })], 5))
    expect((await dpr('trace 10.9.0.9:40000 10.1.0.101:80')).stdout).toContain(
      'forwarded to h3 by mac: matches a flow entry',
    )
    expect(traced.at(-1)).toEqual({
      protocol: 6,
      client: { address: 0x0a09_0009, port: 40_000 },
      published: { address: 0x0a01_0065, port: 80 },
    })
    expect(JSON.parse((await dpr('trace 10.9.0.9:40000 10.1.0.101:80 --json')).stdout)).toEqual(trace())
  })

  test('--follow prints the trace and then packets; with --json, only packets', async () => {
    const shown = await dpr('trace 10.9.0.9:40000 10.1.0.101:80 --follow --seconds 1')
    expect(shown.stdout.trimEnd().split('\n').at(-1)).toBe('00:00:00.000  S       60 bytes  forwarded to h3 by mac')
    const { stdout } = await dpr('trace 10.9.0.9:40000 10.1.0.101:80 --follow --json')
    expect(
      stdout
        .trimEnd()
        .split('\n')
        .map((line) => (JSON.parse(line) as TracedPacketJson).bytes),
    ).toEqual([60])
  })

  test.each<[line: string, exitCode: number, stderr: string]>([
    [
      'flows --client 10.9',
      2,
      '--client is "10.9"; use an address such as 10.9.0.9, 10.9.0.0/16, 10.9.0.9:40000 or [2001:db8::9]:40000',
    ],
    ['flows --client 10.9.0.9/33', 2, '--client is "10.9.0.9/33"; use a prefix length from 0 to 32'],
    ['flows --client 10.9.0.9/16', 2, '--client is "10.9.0.9/16"; did you mean 10.9.0.0/16?'],
    ['flows --client 10.9.0.9:70000', 2, '--client is "10.9.0.9:70000"; use a port from 0 to 65535'],
    ['flows --client 10.9.0.256', 2, '--client is "10.9.0.256"; use an address'],
    ['flows --service http', 2, '--service is "http"; use a service such as tcp/80'],
    [
      'flows --service udp/53 --protocol tcp',
      2,
      '--service is "udp/53"; use a service whose protocol matches --protocol',
    ],
    ['flows --service shop/dns:udp/53 --protocol tcp', 2, 'is a udp service; omit --protocol'],
    ['flows --state establised', 2, '--state is "establised"; did you mean established?'],
    ['flows --protocol icmp', 2, '--protocol is "icmp"; use one of tcp, udp'],
    ['flows --sort when', 2, '--sort is "when"; use one of client, service, state, to, seen, age'],
    ['flows --limit 0', 2, '--limit is "0"; use an integer from 1 to 16777216'],
    ['events --since 1,5min', 2, '"1,5min"; use a duration with a unit, such as 500ms, 2s or 1min, without a comma'],
    ['flows --limit many', 2, '--limit is "many"; use an integer'],
    ['flows --limit 20000', 2, '--limit is "20000"; use at most 10000, or add --json'],
    ['flows --limit 20000 --sort seen --json', 2, '--limit is "20000"; use at most 10000 with --sort'],
    ['flows --count --limit 3', 2, 'dpr flows: --limit=3 cannot be combined with --count; see dpr flows --help'],
    ['flows --to h33', 2, 'there is no member "h33"; did you mean h3?'],
    ['flows --to busy', 22, 'status 503: too many lists; try later'],
    ['flows --to broken', 22, 'was truncated'],
    ['flows --clent x', 2, 'unknown flag --clent; did you mean --client?'],
    ['trace', 2, 'missing CLIENT PUBLISHED'],
    ['trace 10.9.0.9 10.1.0.101', 2, 'PUBLISHED is "10.1.0.101"; use an address and a port, such as 10.1.0.101:80'],
    ['trace 10.9.0.9 10.1.0.101:80 --follow', 2, "following a flow needs the client's port"],
    ['trace 10.9.0.9:1 10.1.0.101:http', 2, 'PUBLISHED is "10.1.0.101:http"; use an address and a port'],
    ['trace 10.9.0.9:1 10.1.0.101:80 --protocol sctp', 2, '--protocol is "sctp"; use one of tcp, udp'],
    ['trace 10.9.0.9:1 10.1.0.101:80 --seconds 5', 2, 'dpr trace: --seconds needs --follow; see dpr trace --help'],
    ['trace 10.9.0.9:1 10.1.0.101:80 --follow --seconds 0', 2, '--seconds is "0"; use an integer from 1 to 3600'],
    ['flows --socket /nowhere/s', 20, 'GET /v1/flows on /nowhere/s: the socket does not exist'],
    ['trace 10.9.0.9:1 10.1.0.101:80 --socket /nowhere/s', 20, 'the socket does not exist'],
  ])('dpr %s', async (line, exitCode, stderr) => {
    const answer = await dpr(line)
    expect(answer.exitCode).toBe(exitCode)
    expect(answer.stderr).toHaveLength(line.includes('--json') ? 2 : 1)
    expect(answer.stderr[0]).toContain(stderr)
  })

  test('the API returns the same errors as 400 and 503, with code and remedy', async () => {
    const { controlGet } = await import('../../node/interfaces/api/control-client.ts')
    await expect(controlGet(socketPath, '/v1/flows?client=x')).rejects.toMatchObject({
      code: 'E_USAGE',
      message: 'client is "x"',
    })
    await expect(controlGet(socketPath, '/v1/flows?sort=seen&sort=age')).rejects.toMatchObject({
      message: 'sort is given twice',
    })
    await expect(controlGet(socketPath, '/v1/flows?clent=10.9.0.9')).rejects.toMatchObject({
      message: 'unknown parameter clent',
      remedy: 'did you mean client?',
    })
    await expect(controlGet(socketPath, '/v1/trace?client=10.9.0.9:1')).rejects.toMatchObject({
      message: 'published is missing',
    })
  })
})
