/** Node states: the label, severity and text that all views share. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import type { ClusterHostJson } from '../../../../node/base/schema/cluster-api.ts'
import {
  isOverloaded,
  HOST_STATES,
  statesText,
  withStates,
  type KnownHost,
} from '../../../../node/interfaces/display/states.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { peer, status } from '../api/control-fixtures.ts'

const own = (changes: Parameters<typeof status>[0] = {}): Partial<ClusterHostJson> => ({
  own: hostJson(status(changes), [], { packets: 0, lastEvent: 0 }),
  silent: null,
})
const WEB = { service: 'tcp/80', health: 'healthy', sinceMs: null } as const
const REFUSED = { ...WEB, health: 'refused', sinceMs: 12_000 } as const
const FAILING = { service: 'tcp/443', health: 'failing', sinceMs: 60_000 } as const

describe('a node', () => {
  test.each<[name: string, changes: Partial<KnownHost>, tone: string, text: string]>([
    ['that is well', {}, 'good', 'alive'],
    ['whose daemon is dead', { status: 'dead', deadReason: 'daemon-only' }, 'bad', 'no gossip (connection refused)'],
    [
      'that is dead has no other state',
      { status: 'dead', load: 3, draining: true, services: [REFUSED] },
      'bad',
      'dead (no answer)',
    ],
    ['that left', { status: 'left', draining: true }, 'warning', 'left'],
    ['that misses its probes', { status: 'suspect', eligible: false }, 'warning', 'suspect'],
    ['that starts', { restarting: true, draining: true, eligible: false }, 'warning', 'restarting'],
    ['that drains', { draining: true, drainingForMs: 180_000, eligible: false }, 'warning', 'draining (for 3 min)'],
    [
      'that is draining with its server stopped',
      { draining: true, services: [REFUSED] },
      'warning',
      'draining (tcp/80 refused for 12.0 s)',
    ],
    [
      'without its only server',
      { services: [REFUSED], eligible: false },
      'bad',
      'refusing (tcp/80 refused for 12.0 s)',
    ],
    ['that fails a health check', { services: [FAILING] }, 'bad', 'failing (tcp/443 failing for 1 min)'],
    [
      'without one of its servers',
      {
        services: [
          { ...REFUSED, sinceMs: null },
          { ...FAILING, health: 'healthy' },
        ],
      },
      'warning',
      'partly refusing (tcp/80 refused)',
    ],
    [
      'that lacks a service of this node',
      { services: [WEB, { ...REFUSED, service: 'tcp/25', missing: true }] },
      'warning',
      'partly refusing (tcp/25 not configured)',
    ],
    ['with no working path', { eligible: false, mode: null }, 'warning', 'unreachable'],
    ['that is this node, alone', { eligible: false, self: true }, 'good', 'alive'],
    ['that is full', { load: 1 }, 'good', 'alive'],
    ['that is overloaded', { load: 2.271 }, 'warning', 'overloaded (load 2.27)'],
    [
      'that did not report its status',
      { own: null, silent: 'node is unreachable' },
      'warning',
      'unresponsive (node is unreachable)',
    ],
    ['that has failed open', own({ steering: 'open' }), 'bad', 'fail-open'],
    ['that stalled', own({ unsure: true }), 'warning', 'stalled'],
    [
      'with several problems, most severe first',
      { ...own({ steering: 'open' }), load: 1.2, services: [WEB, FAILING] },
      'bad',
      'fail-open, overloaded (load 1.20), partly failing (tcp/443 failing for 1 min)',
    ],
  ])('%s', (_name, changes, tone, text) => {
    const [host] = withStates([peer('h1', changes)])
    expect([host!.states[0].tone, statesText(host!)]).toEqual([tone, text])
  })
})

test.each([
  ['numbers', '0.10.0', ['0.2.0', '0.10.0+2d37f33', '0.11.0'], ['older version (0.2.0)', 'alive', 'alive']],
  [
    'days of packages',
    '0.1.0+20261222.0a91c51',
    ['0.1.0+20261220.2d37f33', '0.1.0+20261223.2d37f33'],
    ['older version (0.1.0+20261220.2d37f33)', 'alive'],
  ],
  ['commits, which have no order', '0.1.0+2d37f33', ['0.1.0+0a91c51'], ['alive']],
  [
    'build times',
    '0.1.0+202612201405.2d37f33a',
    ['0.1.0+202612200900.aaaaaaaa', '0.1.0+20261220.2d37f33', '0.1.0'],
    ['older version (0.1.0+202612200900.aaaaaaaa)', 'alive', 'alive'],
  ],
  ['an invalid version', '0.1.0', ['?'], ['alive']],
])("detects a version older than the queried node's: by %s", (_name, asked, versions, texts) => {
  const hosts = versions.map((version, at) => peer(`h${at}`, own({ version })))
  const [, ...others] = withStates([peer('asked', { self: true, ...own({ version: asked }) }), ...hosts])
  expect(others.map(statesText)).toEqual(texts)
})

test('a starting daemon reports no peer as unreachable', () => {
  const hosts = [peer('h1', { self: true, restarting: true }), peer('h2', { eligible: false })]
  expect(withStates(hosts).map(statesText)).toEqual(['restarting', 'alive'])
})

test('a load displayed as 1.00 is not overload', () => {
  expect([1.004, 1.006].map(isOverloaded)).toEqual([false, true])
})

test('the manual explains every state', () => {
  const manual = readFileSync(join(import.meta.dirname, '../../../../docs/troubleshooting.md'), 'utf8')
  const rows = [...manual.matchAll(/^\| (`[^|]+`) \|/gmu)].flatMap(([, words]) => words!.split(', '))
  const isExplained = (word: string): boolean =>
    rows.some((row) => row === `\`${word}\`` || row.startsWith(`\`${word} (`))
  expect(Object.keys(HOST_STATES).filter((word) => !isExplained(word))).toEqual([])
})
