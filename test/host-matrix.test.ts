/** The host matrix (integration/matrix) covers its dimensions pairwise. */
import { expect, it } from 'vitest'
import { CLUSTERS, INTERFACE_KINDS, isNodeIp, MODES, type Mode } from './integration/matrix/clusters.ts'
import {
  BINDS,
  chooseRows,
  combinationsIn,
  LOCATIONS,
  OWN_SERVERS,
  type Combination,
} from './integration/matrix/rows.ts'

const DIMENSIONS = {
  mode: ({ cluster }) => [cluster.mode],
  datapath: ({ cluster }) => [cluster.datapath],
  family: ({ cluster }) => (MODES[cluster.mode].family === 'both' ? ['IPv4', 'IPv6'] : ['IPv4']),
  protocol: ({ setUp }) => [setUp.protocol],
  setUp: ({ setUp }) => [setUp.name],
  kind: ({ cluster }) => [cluster.kind],
  location: ({ location }) => [location],
  ownServer: ({ ownServer }) => [ownServer],
  client: ({ location, ownServer }) => [`${location}, ${ownServer}`],
  bind: ({ bind }) => [bind],
  sourceFilter: ({ sourceFilter }) => [sourceFilter],
  offload: ({ offload }) => [offload],
} satisfies Record<string, (one: Combination) => string[]>
type Dimension = keyof typeof DIMENSIONS

const ROWS = chooseRows()
const SUPPORTED = combinationsIn(
  (Object.keys(MODES) as Mode[]).flatMap((mode) =>
    INTERFACE_KINDS.flatMap((kind) => (['bpf', 'tun'] as const).map((datapath) => ({ mode, kind, datapath }))),
  ),
)

function pairs(all: readonly Combination[], a: Dimension, b: Dimension): Set<string> {
  return new Set(all.flatMap((one) => DIMENSIONS[a](one).flatMap((x) => DIMENSIONS[b](one).map((y) => `${x} + ${y}`))))
}

it.each<[Dimension, Dimension[]]>([
  ['kind', ['mode', 'datapath', 'family', 'protocol', 'client', 'bind']],
  ['client', ['mode', 'datapath', 'family', 'protocol', 'bind']],
  ['bind', ['mode', 'datapath', 'family', 'protocol']],
  ['setUp', ['kind', 'location', 'ownServer', 'bind']],
  ['sourceFilter', ['mode', 'datapath', 'family', 'protocol', 'kind', 'client', 'bind', 'setUp', 'offload']],
  ['offload', ['mode', 'datapath', 'family', 'protocol', 'kind', 'client', 'bind', 'setUp']],
])('every supported pair of %s and %j has a row', (one, others) => {
  expect(others.flatMap((other) => [...pairs(SUPPORTED, one, other).difference(pairs(ROWS, one, other))])).toEqual([])
})

it.each<Dimension>(['client', 'bind', 'setUp', 'offload'])('a source filter on a MAC path meets every %s', (other) => {
  const filtered = (all: readonly Combination[]) =>
    all.filter(({ cluster, sourceFilter }) => cluster.mode.endsWith('MAC') && sourceFilter === 'source filter')
  expect(pairs(filtered(ROWS), 'mode', other)).toEqual(pairs(filtered(SUPPORTED), 'mode', other))
})

it('every client meets every bind address and every kind of interface', () => {
  const clients = LOCATIONS.length * OWN_SERVERS.length
  expect(pairs(ROWS, 'client', 'bind').size).toBe(clients * BINDS.length)
  expect(pairs(ROWS, 'client', 'kind').size).toBe(clients * INTERFACE_KINDS.length)
})

it('every kind of interface has a cluster that runs all set-ups', () => {
  const complete = CLUSTERS.filter((cluster) => cluster.comparesClients && isNodeIp(cluster))
  expect(new Set(complete.map(({ kind }) => kind))).toEqual(new Set(INTERFACE_KINDS))
})

it('fewer clusters could not cover the pairs', () => {
  expect(CLUSTERS).toHaveLength(pairs(SUPPORTED, 'mode', 'kind').size)
})
