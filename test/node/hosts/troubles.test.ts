/** The cluster's problem list: texts and order. */
import { expect, test } from 'vitest'
import type { AddressJson, ClusterHostJson, HostJson } from '../../../node/api/control-api.ts'
import { troubles, troubleText } from '../../../node/hosts/troubles.ts'
import { VERSION } from '../../../node/version.ts'
import { hostJson } from '../../../node/survey/answers.ts'
import { peer, status } from '../api/control-fixtures.ts'

type Changes = Partial<Omit<ClusterHostJson, 'own'>> & { own?: Partial<HostJson> | null }
const SERVICE = { service: 'tcp/80', health: 'healthy', sinceMs: null, checked: true }
const ill = (health: 'refused' | 'failing') => [{ service: 'tcp/80', health, sinceMs: 9_000 }]

function clusterOf(hosts: readonly Changes[], addresses: AddressJson[] = []) {
  return {
    by: 'h1',
    addresses,
    hosts: hosts.map(({ own, ...changes }, at): ClusterHostJson => ({
      ...peer(`h${at + 1}`),
      self: at === 0,
      own:
        own === null ? null : { ...hostJson(status(), [], { packets: 0, lastEvent: 0 }), services: [SERVICE], ...own },
      silent: own === null ? 'no answer within 700 ms' : null,
      ...changes,
    })),
  }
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
      'bad h2, for 3.0 s: its daemon does not run; its open connections go on; start it there: systemctl start dpr',
      'bad h3, for 1 min: nothing is heard of it: it is off, or cut off; look whether it runs, and whether others reach 10.1.0.1; if it is gone for good, dpr peers forget h3',
    ],
  ],
  [
    "a stopped server, explained by the node's own warning",
    [
      {},
      {
        services: ill('refused'),
        eligible: false,
        own: {
          warnings: ['tcp/80 gets no new clients here, because nobody listens. Start it.'],
          warningsForMs: [12_000],
        },
      },
    ],
    ['bad h2, for 12.0 s: tcp/80 gets no new clients here, because nobody listens. Start it.'],
  ],
  [
    'a failing server without a warning from its node',
    [{}, { services: ill('failing'), eligible: false }],
    [
      'bad h2, for 9.0 s: its server fails: tcp/80 failing for 9.0 s; look there at the server; dpr status says what its checks find',
    ],
  ],
  [
    'drained, and forgotten',
    [
      {},
      {
        draining: true,
        drainingForMs: 7_200_000,
        eligible: false,
        own: { warnings: ['draining since 2026-12-21T14:14:36Z: dpr node undrain takes new connections again'] },
      },
    ],
    [
      'doubtful h2, for 2.0 h: it takes no new connections, since somebody drained it; when it is to serve again, there: dpr node undrain',
    ],
  ],
  [
    'overload, and a problem on several nodes listed once with the longest duration',
    [
      { own: { warnings: ['room is short'], warningsForMs: [5_000] } },
      { load: 1.5, own: { warnings: ['room is short'], warningsForMs: [9_000], overloadedForMs: 30_000 } },
    ],
    [
      'doubtful h2, for 30.0 s: it has more load than it can carry; add a host, or look there at what takes the processor',
      'doubtful h1, h2, for 9.0 s: room is short',
    ],
  ],
  [
    'a version mismatch is listed once, not once per node',
    [
      { own: { version: '2.0.0', warnings: ['h3 has version 1.0.0; this node has 2.0.0'] } },
      { own: { version: '2.0.0', warnings: ['h3 has version 1.0.0; this node has 2.0.0'] } },
      { own: { version: '1.0.0', warnings: ['h1, h2 have version 2.0.0; this node has 1.0.0'] } },
    ],
    ['doubtful h3: version 1.0.0, where most have 2.0.0; let all have the same, one host after another'],
  ],
  [
    'a version without status reports, one failed check, and an intentional TUN datapath',
    [
      {},
      { own: { services: [{ ...SERVICE, answer: 'connection refused', isDoubted: true }] } },
      { own: { datapathReason: 'datapath.workers is 2, which only it can; nothing needs to be done' } },
      { own: null, silent: 'its version cannot be asked for this', version: '0.0.1' },
    ],
    [
      'doubtful h4: version 0.0.1, where most have VERSION; let all have the same, one host after another',
      'doubtful h2: tcp/80 failed its latest check: connection refused; if that goes on, others get its clients; look there at the server',
    ],
  ],
  [
    'a fallback to the TUN datapath, and services without a health check, which come last',
    [
      { own: { services: [{ ...SERVICE, checked: false }] } },
      { own: { datapathReason: 'this kernel is too old', uptimeMs: 1_000 } },
    ],
    [
      'doubtful h2, for 1.0 s: it runs the slower engine: this kernel is too old',
      'doubtful h1: tcp/80 has no health check: if its server hangs, it goes on getting clients; add to the service in the configuration: check: { type: tcp }, or check: { type: web } for a web server',
    ],
  ],
  [
    'a node that reaches no peer is reported as isolated',
    [{}, { status: 'dead', statusForMs: 4_000 }, { status: 'dead', statusForMs: 5_000 }],
    [
      'bad h1, for 4.0 s: it hears none of the 2 others, and is probably cut off itself; look at its network, and at the console of another host',
    ],
  ],
  [
    "an unreachable peer, explained by the sender's warning",
    [
      { own: { warnings: ['packets do not reach h2 from here (no answer): it gets nothing new'] } },
      { eligible: false },
    ],
    ['doubtful h1: packets do not reach h2 from here (no answer): it gets nothing new'],
  ],
  [
    'no answer',
    [{}, { own: null }],
    ['doubtful h2: it lives, and does not say how it is: no answer within 700 ms; look there: dpr status'],
  ],
  [
    'nodes that left, are starting or were reinstalled',
    [{}, { status: 'left' }, { restarting: true }, { name: 'h1', status: 'dead' }],
    [],
  ],
])('%s', (_name, hosts, said) => {
  expect(troubles(clusterOf(hosts)).map((one) => `${one.tone} ${troubleText(one)}`)).toEqual(
    said.map((text) => text.replace('VERSION', VERSION)),
  )
})

test('a VIP without an owner comes first', () => {
  const found = troubles(clusterOf([{ status: 'suspect' }, {}], [NOBODY]))
  expect(found.map(troubleText)[0]).toBe(
    '10.1.0.102, for 4.0 s: nobody announces it (h2 is dead); dpr events --cluster says why',
  )
  expect(found[0]).toMatchObject({ about: 'address', tone: 'bad' })
})
