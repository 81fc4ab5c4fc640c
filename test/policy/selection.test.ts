/** Which nodes a primary, active/passive, backup or fail-closed service selects. */
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { selectedNodes, withSelection } from '../../policy/selection.ts'
import type { PolicyMember, Selection } from '../../policy/types.ts'
import { PROPERTY_RUNS, views } from './arbitrary-views.ts'
import { viewOf } from './views.ts'

const OPEN: Selection = { failsClosed: false, isSingle: false, isSticky: false }
const ACTIVE = { ...OPEN, isSingle: true }
const PRIMARY = { failsClosed: true, isSingle: true, isSticky: true, needsTerm: true }
const role = (rank: number, more = {}) => ({ role: { rank, isBackup: false, term: 0, ...more } })
const backup = (rank: number) => role(rank, { isBackup: true })
const failing = { health: 'failing' } as const

test.each<[string, Selection, Partial<PolicyMember>[], number[]]>([
  ['no primary', PRIMARY, [failing, failing], []],
  ['the higher term', PRIMARY, [role(0, { term: 1 }), role(0, { term: 2 })], [1]],
  ['no term of a failing node', PRIMARY, [role(0, { term: 1 }), { ...role(0, { term: 2 }), ...failing }], [0]],
  ['a drained primary', PRIMARY, [failing, { draining: true }], [1]],
  [
    'a drained primary before a server without a term',
    PRIMARY,
    [role(0), { ...role(0, { term: 1 }), draining: true }],
    [1],
  ],
  ['an unreachable primary', PRIMARY, [role(0, { term: 1 }), { ...role(0, { term: 2 }), reachable: false }], [1]],
  ['no dead primary', PRIMARY, [failing, { status: 'dead' }], []],
  ['the first healthy node in order', ACTIVE, [role(2), { ...role(0), ...failing }, role(1)], [2]],
  [
    'a failing node before a hung one',
    ACTIVE,
    [
      { ...role(0), ...failing, isHung: true },
      { ...role(1), ...failing },
    ],
    [1],
  ],
  ['failback', ACTIVE, [role(1, { term: 3 }), role(0)], [1]],
  ['no failback', { ...ACTIVE, isSticky: true }, [role(1, { term: 3 }), role(0)], [0]],
  ['the next node during a drain', ACTIVE, [{ ...role(0), draining: true }, role(1)], [1]],
  ['only regular nodes', OPEN, [backup(2), role(0), role(1)], [1, 2]],
  ['all backups', OPEN, [backup(1), { ...role(0), ...failing }, backup(2)], [0, 2]],
  ['regular nodes in panic mode', OPEN, [backup(1), role(0)].map((one) => ({ ...one, ...failing })), [1]],
])('selects %s', (_, selection, members, indices) => {
  expect(selectedNodes(viewOf(...members).members, selection).map(({ index }) => index)).toEqual(indices)
})

test('a fail-closed service refuses every unhealthy node, and the order of the members does not matter', async () => {
  const property = fc.property(views, fc.boolean(), (view, isSingle) => {
    const selection = { ...PRIMARY, isSingle }
    for (const [place, { health }] of withSelection(view, selection).members.entries())
      if (view.members[place]!.health !== 'healthy') expect(health).toBe('refused')
    expect(selectedNodes(view.members.toReversed(), selection)).toEqual(selectedNodes(view.members, selection))
  })
  await fc.assert(property, PROPERTY_RUNS)
})
