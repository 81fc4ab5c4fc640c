/** The one-line summary of cluster health. */
import { expect, test } from 'vitest'
import type { ClusterHostJson, HostJson } from '../../../../node/base/schema/cluster-api.ts'
import { headline } from '../../../../node/interfaces/display/headline.ts'
import { withConditions } from '../../../../node/interfaces/status/cluster-conditions.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { peer, status, WEB } from '../api/control-fixtures.ts'

type Changes = Partial<ClusterHostJson>
const REFUSED: Changes = { services: [{ service: 'tcp/80', health: 'refused', sinceMs: 9_000 }], eligible: false }
const DEAD: Changes = { status: 'dead', eligible: false }
const tellsOf = (version: string): HostJson => hostJson(status({ version }), [], { packets: 0, lastEvent: 0 })
const version = (text: string): Changes => ({ own: tellsOf(text) })
const clusterOf = (hosts: readonly Changes[]): ClusterHostJson[] =>
  hosts.map((changes, at) => ({
    ...peer(`h${at + 1}`),
    self: at === 0,
    own: tellsOf('0.1.0'),
    silent: null,
    ...changes,
  }))

test.each<[name: string, hosts: Changes[], text: string]>([
  ['all healthy', [{}, {}, {}], 'good: all 3 nodes serving'],
  ['one healthy node', [{}], 'good: 1 node serving'],
  [
    'a single node whose server is down',
    [REFUSED],
    'bad: tcp/80 is down (0 of 1 healthy); bad: 0 of 1 node serving; bad: refusing tcp/80: h1',
  ],
  ['one dead', [{}, {}, DEAD], 'warning: 2 of 3 nodes serving; bad: dead: h3'],
  [
    'all nodes but one refuse connections',
    [REFUSED, REFUSED, REFUSED, REFUSED, { load: 2.27 }],
    'warning: 1 of 5 nodes serving; bad: refusing tcp/80: h1, h2, h3, h4; warning: overloaded: h5 (load 2.27)',
  ],
  [
    'all refuse',
    [REFUSED, REFUSED],
    'bad: tcp/80 is down (0 of 2 healthy); bad: 0 of 2 nodes serving; bad: refusing tcp/80: h1, h2',
  ],
  [
    'overloaded nodes, highest load first',
    [{ load: 1.1 }, { load: 1.5 }],
    'good: all 2 nodes serving; warning: overloaded: h2 (load 1.50), h1 (load 1.10)',
  ],
  ['draining', [{}, { draining: true, eligible: false }], 'warning: 1 of 2 nodes serving; warning: draining: h2'],
  [
    'some nodes did not respond',
    [{}, { own: null, silent: 'late' }, { own: null, silent: 'later' }],
    'good: all 3 nodes serving; warning: unresponsive: h2, h3',
  ],
  [
    'the queried node is isolated',
    [{}, DEAD, { status: 'suspect', eligible: false }],
    'bad: h1 cannot reach any of its 2 peers; warning: 1 of 3 nodes serving; bad: dead: h2; warning: suspect: h3',
  ],
  [
    'one of two nodes is dead, which does not indicate isolation',
    [{}, DEAD],
    'warning: 1 of 2 nodes serving; bad: dead: h2',
  ],
  ['a peer is unreachable', [{}, {}, { eligible: false }], 'warning: 2 of 3 nodes serving; warning: unreachable: h3'],
  ['an older version', [{}, version('0.0.9')], 'good: all 2 nodes serving; warning: older version: h2'],
  ['a newer version', [{}, version('0.2.0')], 'good: all 2 nodes serving; warning: mixed versions: 0.1.0, 0.2.0'],
  [
    'versions that cannot be ordered',
    [version('0.1.0+aaaaaaa'), version('0.1.0+bbbbbbb')],
    'good: all 2 nodes serving; warning: mixed versions: 0.1.0+aaaaaaa, 0.1.0+bbbbbbb',
  ],
  [
    'one commit from npm, a package and a checkout',
    [version('0.1.0'), version('0.1.0+202612201405.2d37f33a'), version('0.1.0+2d37f33')],
    'good: all 3 nodes serving',
  ],
  [
    'two commits beside an npm installation',
    [version('0.1.0'), version('0.1.0+aaaaaaa'), version('0.1.0+bbbbbbb')],
    'good: all 3 nodes serving; warning: mixed versions: 0.1.0+aaaaaaa, 0.1.0+bbbbbbb',
  ],
  ['a node that left is not counted', [{}, { status: 'left' }], 'good: 1 node serving'],
  ['the old id of a reinstalled node is not counted', [{}, { name: 'h1', ...DEAD }], 'good: 1 node serving'],
  [
    'a long list of nodes is truncated',
    [{}, ...Array.from({ length: 99 }, () => DEAD)],
    'bad: h1 cannot reach any of its 99 peers; warning: 1 of 100 nodes serving; bad: dead: h2, h3, h4, h5, h6 and 94 more',
  ],
])('%s', (_name, hosts, text) => {
  const phrases = headline(withConditions({ hosts: clusterOf(hosts), addresses: [], services: [WEB] }))
  expect(phrases.map(({ tone, text: part }) => `${tone}: ${part}`).join('; ')).toBe(text)
})
