import { expect, it } from 'vitest'
import { aboveAverage } from '../../../policy/above-average.ts'
import type { PolicyMember } from '../../../policy/types.ts'
import { settingsWith, memberWith } from '../views.ts'

const SETTINGS = settingsWith({
  tolerance: 0,
  z: 0,
  minLoad: 0,
  slowStartMs: 10_000,
  ringSlotsMax: 1_024,
  maglevSlots: 101,
})

/** The local limit, and each member's share of the ring. The first member is this node. */
function tableOf(...changes: Partial<PolicyMember>[]): [number, number[]] {
  const members = changes.map((change, index) => memberWith(index, { load: 0, reportAgeMs: 0, ...change }))
  const { localLimit, ring } = aboveAverage({ members, isLive: true }, SETTINGS, 1)
  return [
    localLimit,
    members.map(({ index }) => Math.round((100 * ring.filter((slot) => slot === index).length) / ring.length)),
  ]
}

const FAR = { isDistant: true }

it.each<[string, Partial<PolicyMember>[], [number, number[]]]>([
  ['peers are weighted by capacity, regardless of load', [{}, { load: 0.9 }, { capacity: 3 }], [1, [0, 25, 75]]],
  ['no unhealthy peer', [{}, {}, { health: 'failing' }, { health: 'refused' }], [1, [0, 100, 0, 0]]],
  ['distant peers get a third at most', [{}, {}, FAR, FAR, FAR], [1, [0, 67, 11, 11, 11]]],
  ['distant peers get everything if there are no nearby ones', [{}, FAR, FAR], [1, [0, 50, 50]]],
  ['the only peer ramps up', [{}, { eligibleForMs: 2_500 }], [1, [91, 9]]],
  ['this node ramps up like a peer', [{ eligibleForMs: 2_500 }, {}], [1, [9, 91]]],
  ['nodes that start together are equal', [{ eligibleForMs: 0 }, { eligibleForMs: 0 }], [1, [0, 100]]],
  ['a draining node spares a peer in slow start', [{ draining: true }, { eligibleForMs: 2_500 }, {}], [0, [0, 20, 80]]],
  ['a draining node is not a candidate', [{ draining: true }, {}, {}], [0, [0, 50, 50]]],
  [
    'failing nodes stay candidates while the others queue',
    [{ load: 1 }, { load: 1 }, { load: 1, health: 'failing' }],
    [1, [0, 50, 50]],
  ],
])('%s', (_title, members, expected) => {
  expect(tableOf(...members)).toEqual(expected)
})
