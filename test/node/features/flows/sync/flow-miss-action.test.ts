/** Where a new VIP owner sends flow misses while the previous owner's host is up. */
import { expect, it } from 'vitest'
import { flowMissAction } from '../../../../../node/features/flows/sync/flow-miss-action.ts'
import { HOLD_MS, PullTracker } from '../../../../../node/features/flows/sync/pull-tracker.ts'
import { memberOf } from '../../../members.ts'

const VIP = '10.1.0.101'
const LATER_MS = 5 * HOLD_MS

it.each([
  ['dead', 'synced', 'previous'],
  ['dead', 'dead', 'previous'],
  ['alive', 'synced', 'previous'],
  ['alive', 'dead', 'wait'],
  ['alive', 'not synced', 'wait'],
  ['alive', 'not seen yet', 'wait'],
] as const)('the previous owner is %s, and another peer is %s: %s', (status, other, action) => {
  const self = memberOf('h3', {}, { self: true })
  const previous = memberOf('h1', {}, { status })
  const peer = memberOf('h2', {}, { status: other === 'dead' ? 'dead' : 'alive' })
  const pulls = new PullTracker(self.record.id, [peer.record.id], 0)
  pulls.begin(VIP, 1, { id: previous.record.id, name: 'h1', why: 'dead' }, 0)
  const members = other === 'not seen yet' ? [self, previous] : [self, previous, peer]
  for (const pull of pulls.due(members, 0)) {
    if (other === 'synced' && pull.member === peer.record.id) pulls.done(pull, 'answered', 0)
  }
  const chosen = flowMissAction(VIP, {
    nowMs: LATER_MS,
    view: { isAnycast: () => false, isOwn: () => false, indexOf: () => ({ index: 1, generation: 1 }) },
    pulls,
    previous: { stateOf: () => 'answers' } as never,
    isAnyLiving: true,
    isAlone: false,
    isJoining: false,
    isAnyUndecided: status === 'dead' || other === 'dead',
    isAnyLate: true,
  })
  expect(chosen.do).toBe(action)
})
