/** The cluster's problem list: texts and order. */
import { expect, test } from 'vitest'
import { conditionJson, type Condition } from '../../../../node/base/conditions/condition.ts'
import type { ClusterHostJson, HostJson } from '../../../../node/base/schema/cluster-api.ts'
import type { AddressJson } from '../../../../node/base/schema/control-api.ts'
import { notes, problems, problemText } from '../../../../node/interfaces/display/problems.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { peer, status, WEB } from '../api/control-fixtures.ts'
import { reported } from '../../base/conditions.ts'
import { headline } from '../../../../node/interfaces/display/headline.ts'
import { readClusterQueryResponse } from '../../../../node/interfaces/cluster-query/messages.ts'
import { withConditions } from '../../../../node/interfaces/status/cluster-conditions.ts'

type Changes = Partial<Omit<ClusterHostJson, 'own'>> & { own?: Partial<HostJson> | null }
const SERVICE = { service: 'tcp/80', health: 'healthy', sinceMs: null, checked: true }
const unhealthy = (health: 'refused' | 'failing') => [{ service: 'tcp/80', health, sinceMs: 9_000 }]

function raising(code: Condition['code'], text: string, forMs: number | null, more: Partial<Condition> = {}) {
  return { conditions: [conditionJson({ code, text, remedy: '', ...more }, forMs, 'h2')] }
}

function clusterOf(hosts: readonly Changes[], addresses: AddressJson[] = []) {
  return withConditions({
    by: 'h1',
    addresses,
    services: [WEB],
    hosts: hosts.map(({ own, ...changes }, at): ClusterHostJson => ({
      ...peer(`h${at + 1}`),
      self: at === 0,
      own:
        own === null
          ? null
          : {
              ...hostJson(status(), [], { packets: 0, lastEvent: 0 }),
              services: [SERVICE],
              ...own,
            },
      silent: own === null ? 'no response within 700 ms' : null,
      ...changes,
    })),
  })
}

const NOBODY: AddressJson = {
  address: '10.1.0.102',
  homes: ['h2'],
  announcer: null,
  here: false,
  epoch: 3,
  forMs: 4_000,
  why: 'h2 is dead',
}

test.each<[name: string, hosts: Changes[], said: string[]]>([
  ['all is well', [{}, {}, {}], []],
  [
    'a dead daemon and a dead host',
    [
      {},
      { status: 'dead', deadReason: 'daemon-only', statusForMs: 3_000 },
      { status: 'dead', deadReason: 'silent', statusForMs: 61_000 },
      {},
    ],
    [
      'bad h2, for 3.0 s: no gossip: its gossip port refuses connections; whether it serves is unknown from here; check systemctl status dpr or the DPR container on that node, and whether a firewall rejects the gossip port',
      'bad h3, for 1 min: no gossip: gossip probes time out; whether it serves is unknown from here; check the host, and the network and firewalls on the way to 10.1.0.1; if it was removed permanently, run dpr peers forget h3, which retires any VIP that only it lists',
    ],
  ],
  [
    "a stopped server, explained by the node's own warning",
    [
      {},
      {
        services: unhealthy('refused'),
        eligible: false,
        own: raising('server-refusing', 'tcp/80 gets no new clients here, because nobody listens. Start it.', 12_000, {
          related: { service: ['tcp/80'] },
        }),
      },
    ],
    ['bad h2, for 12.0 s: tcp/80 gets no new clients here, because nobody listens. Start it.'],
  ],
  [
    'a failing server without a warning from its node',
    [{}, { services: unhealthy('failing'), eligible: false }],
    [
      'bad h2, for 9.0 s: all services are unhealthy: tcp/80 failing for 9.0 s; check the backend server on that node; dpr status shows the health check results',
    ],
  ],
  [
    'drained for a long time',
    [
      {},
      {
        draining: true,
        drainingForMs: 7_200_000,
        eligible: false,
        own: raising('drain-active', 'draining', null),
      },
    ],
    ['warning h2, for 2.0 h: the node is drained; to return it to service, run dpr node undrain on that node'],
  ],
  [
    'overload, and a problem on several nodes listed once with the longest duration',
    [
      { own: raising('file-unsaved', 'the disk is full', 5_000, { subject: 'h1' }) },
      { load: 1.5, own: { ...raising('file-unsaved', 'the disk is full', 9_000), overloadedForMs: 30_000 } },
    ],
    [
      'warning h2, for 30.0 s: the node is overloaded; add a node, or check what is using the CPU on that node',
      'warning h1, h2, for 9.0 s: the disk is full',
    ],
  ],
  [
    'one commit from npm, a package and a checkout is no mismatch',
    ['0.1.0', '0.1.0+202612201405.2d37f33a', '0.1.0+2d37f33'].map((version) => ({ version })),
    [],
  ],
  ['a rolling upgrade is no problem', ['2.0.0', '2.0.0', '1.0.0'].map((version) => ({ version })), []],
  [
    'a version mismatch is listed once, not once per node',
    ['2.0.0', '2.0.0', '1.0.0'].map((version) => ({
      version,
      statusForMs: 3_600_000,
      own: raising('version-differs', 'differs', 3_600_000),
    })),
    [
      'warning h3, for 1.0 h: running version 1.0.0, while most nodes run 2.0.0; bring all nodes to the same version, one node at a time',
    ],
  ],
  [
    'one failed check',
    [{}, { own: { services: [{ ...SERVICE, answer: 'connection refused', isDoubted: true }] } }],
    [
      'warning h2: tcp/80 failed its last health check: connection refused; check the backend server on that node; if the failures continue, its traffic goes to other nodes',
    ],
  ],
  [
    'a fallback to the TUN datapath is a problem, and a service without a health check is none',
    [
      { own: { services: [{ ...SERVICE, checked: false }] } },
      { own: raising('tun-fallback', 'using the slower TUN datapath: this kernel is too old', 1_000) },
    ],
    ['warning h2, for 1.0 s: using the slower TUN datapath: this kernel is too old'],
  ],
  [
    'a node that reaches no peer is reported as isolated',
    [{}, { status: 'dead', statusForMs: 4_000 }, { status: 'dead', statusForMs: 5_000 }],
    [
      'bad h1, for 4.0 s: the node gets no gossip from any of its 2 peers (h2: gossip probes time out); check its network, and view the cluster from another node',
    ],
  ],
  [
    "an unreachable peer, explained by the sender's warning",
    [
      {
        own: raising('path-down', 'packets do not reach h2 from here (no answer): it gets nothing new', null, {
          subject: 'h1',
          related: { node: ['h2'] },
        }),
      },
      { eligible: false },
    ],
    ['warning h1: packets do not reach h2 from here (no answer): it gets nothing new'],
  ],
  [
    'no answer',
    [{}, { own: null }],
    [
      'warning h2: the node is alive but did not report its status: no response within 700 ms; run dpr status on that node',
    ],
  ],
  [
    'nodes that left, are starting or were reinstalled',
    [{}, { status: 'left' }, { restarting: true }, { name: 'h1', status: 'dead' }],
    [],
  ],
])('%s', (_name, hosts, said) => {
  expect(problems(clusterOf(hosts)).map((one) => `${one.tone} ${problemText(one)}`)).toEqual(said)
})

test('a VIP without an owner comes first', () => {
  const found = problems(clusterOf([{ status: 'suspect' }, {}], [NOBODY]))
  expect(found.map(problemText)[0]).toBe(
    '10.1.0.102, for 4.0 s: no node announces this VIP (h2 is dead); run dpr events --cluster to see why',
  )
  expect(found[0]).toMatchObject({ about: 'address', tone: 'bad' })
})

test('a VIP is not called down while an unreachable node may announce it', () => {
  const found = problems(clusterOf([{}, { status: 'dead' }], [NOBODY]))
  expect(found.map(({ code, tone }) => `${tone} ${code}`)).toEqual(['bad node-dead', 'warning address-owner-unknown'])
})

test('a VIP that has only just lost its owner is no problem yet, even if a peer reports no status', () => {
  const found = problems(clusterOf([{}, { own: null, silent: 'no response' }], [{ ...NOBODY, forMs: 100 }]))
  expect(found.filter(({ about }) => about === 'address')).toEqual([])
})

test.each([
  ['alive', 'no response within 2000 ms', 'address-owner-unknown'],
  ['suspect', 'no response within 2000 ms', 'address-owner-unknown'],
  ['left', 'node has left the cluster', 'address-unannounced'],
] as const)('a VIP without an owner, while a peer reports no status (%s, %s): %s', (status, silent, code) => {
  const found = problems(clusterOf([{}, { status, own: null, silent }], [NOBODY]))
  expect(found.filter(({ about }) => about === 'address')).toMatchObject([{ code }])
})

const FAILING = { services: unhealthy('failing') }
const ENTRY = { ...FAILING, own: { clientsAt: [NOBODY.address] } }
test.each<[string, Changes[], string, string]>([
  ['no node gets clients', [FAILING, FAILING], 'service-unknown', 'warning web: the service is unknown from here;'],
  ['this node gets clients', [ENTRY, FAILING], 'service-down', 'bad web: the service is down for the clients that'],
  ['a peer gets clients', [FAILING, ENTRY], 'service-down', 'bad h2: web is down for the clients that arrive at h2'],
])('only a dead node may have a server, and %s', (_, hosts, code, text) => {
  const cluster = clusterOf([...hosts, { status: 'dead' }], [{ ...NOBODY, announcer: 'h1' }])
  const found = problems(cluster).filter((one) => one.code.startsWith('service-'))
  expect(found.map((one) => [one.code, `${one.tone} ${one.who[0]}: ${one.what}`])).toEqual([
    [code, expect.stringContaining(text.replaceAll('web', WEB.service))],
  ])
  expect(headline(cluster)[0]!.text).toMatch(code === 'service-down' ? / is down/u : /^unknown from here: /u)
})

test('the node IP of a stopped node is no problem, but prevents an all-clear', () => {
  const cluster = clusterOf([{}, { status: 'left', own: null, ownAddresses: ['10.1.0.2'] }])
  expect(problems(cluster)).toEqual([])
  expect(headline(cluster)).toEqual([{ text: 'unknown from here: 10.1.0.2', tone: 'warning' }])
})

const FUTURE = {
  code: 'address-lost',
  about: 'address',
  subject: '10.1.0.101',
  text: 'lost',
  remedy: '',
  forMs: 0,
} as const

test('the headline names critical addresses instead of "all nodes serving", also with the code of a newer node', () => {
  const report = hostJson(status({ conditions: [{ ...FUTURE, severity: 'critical' }] }), [], {
    packets: 0,
    lastEvent: 0,
  })
  const own = readClusterQueryResponse('host', Buffer.from(JSON.stringify(report)))!
  expect(headline(clusterOf([{}, { own }, { own }], [NOBODY]))).toEqual([
    { text: 'no owner: 10.1.0.102', tone: 'bad' },
    { text: 'address lost: 10.1.0.101', tone: 'bad' },
  ])
})

test('info of several nodes is one note, and neither a problem nor a warning', () => {
  const conditions = ['a', 'b'].map((subject) => ({ ...FUTURE, severity: 'info' as const, subject }))
  const cluster = clusterOf([
    { own: { conditions, evidence: undefined } },
    { own: { conditions, evidence: undefined } },
  ])
  expect([problems(cluster), notes(cluster.conditions)]).toEqual([[], ['lost (also b)']])
  expect(hostJson(status({ conditions }), [], { packets: 0, lastEvent: 0 }).warnings).toEqual([])
})

test('a peer cannot hide a dead node by reporting a derived condition', () => {
  const own = { conditions: reported({ code: 'node-isolated', text: '' }) }
  expect(problems(clusterOf([{}, { own }, { status: 'dead' }])).map(({ code }) => code)).toEqual(['node-dead'])
})
