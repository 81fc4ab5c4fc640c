/** Which flow pulls start when, and how long flow misses are held for them. */
import { describe, expect, it } from 'vitest'
import type { Member } from '../../../../../gossip/types.ts'
import { memberOf } from '../../../members.ts'
import { STARTUP_HOLD_MS } from '../../../../../node/base/constants.ts'
import { HOLD_MS, PullTracker } from '../../../../../node/features/flows/sync/pull-tracker.ts'

const P = '10.1.0.101'
const SELF = memberOf('h1', {}, { self: true })
const ID = (name: string): string => memberOf(name).record.id
const view = (...others: Member[]): Member[] => [SELF, ...others]
const names = (pulls: { member: string }[]): string[] => pulls.map(({ member }) => member)

function tracker(known: string[] = []): PullTracker {
  return new PullTracker(SELF.record.id, known.map(ID), 0)
}

describe('the flow sync for an address', () => {
  it('pulls once from every live peer and from this host', () => {
    const one = tracker()
    expect(one.begin(P, 1, undefined, 0)).toBe(true)
    expect(one.begin(P, 2, undefined, 0)).toBe(false)
    const members = view(
      memberOf('h2'),
      memberOf('h3', {}, { status: 'suspect' }),
      memberOf('h4', {}, { status: 'dead' }),
    )
    expect(names(one.due(members, 0))).toEqual(['h1', 'h2', 'h3'].map(ID))
    expect(one.due(members, 10)).toEqual([])
  })

  it('is complete when all pulls have succeeded or failed', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const pulls = one.due(view(memberOf('h2'), memberOf('h3')), 0)
    expect(one.isHolding(P, 1)).toBe(true)
    one.done(pulls[0]!, 'answered', 0)
    one.done(pulls[1]!, 'given up', 0)
    expect(one.isPulled(P, 2)).toBe(false)
    one.done(pulls[2]!, 'answered', 0)
    expect([one.isPulled(P, 3), one.isHolding(P, 3)]).toEqual([true, false])
  })

  it('accepts pushed flows while the pull is running and for a limited time afterwards', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const [, pull] = one.due(view(memberOf('h2')), 0)
    const asked = (member: string, nowMs: number): boolean => one.isAskedOf(P, ID(member), 10, nowMs)
    expect([asked('h2', 60_000), asked('h3', 0), one.isAskedOf('10.1.0.102', ID('h2'), 10, 0)]).toEqual([
      true,
      false,
      false,
    ])
    one.done(pull!, 'given up', 100)
    expect([asked('h2', 110), asked('h2', 111)]).toEqual([true, false])
    one.due(view(memberOf('h2', {}, { status: 'dead' })), 200)
    for (const nowMs of [300, 800]) one.due(view(memberOf('h2')), nowMs)
    expect(asked('h2', 60_000), 'in its next life').toBe(true)
  })

  it('is complete after three seconds, even with unresponsive peers', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 100)
    one.due(view(memberOf('h2')), 100)
    expect([one.isPulled(P, 99 + HOLD_MS), one.isPulled(P, 100 + HOLD_MS)]).toEqual([false, true])
  })

  it('does not wait for a peer that is gone', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const pulls = one.due(view(memberOf('h2')), 0)
    one.done(pulls[0]!, 'answered', 0)
    one.due(view(memberOf('h2', {}, { status: 'dead' })), 5)
    expect(one.isPulled(P, 5)).toBe(true)
    expect(one.isWanted(pulls[1]!)).toBe(false)
  })

  it('pulls again from a returning peer, without holding flow misses', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const first = one.due(view(memberOf('h2')), 0)
    for (const pull of first) one.done(pull, 'answered', 0)
    one.due(view(memberOf('h2', {}, { status: 'dead' })), 5)
    expect(one.due(view(memberOf('h2')), 6), 'others may have the address: that news comes first').toEqual([])
    const again = one.due(view(memberOf('h2')), 506)
    expect(names(again)).toEqual([ID('h2')])
    expect(one.isHolding(P, 506)).toBe(false)
    one.done(first[1]!, 'given up', 0)
    expect(one.isWanted(again[0]!)).toBe(true)
  })

  it('pulls from a joining peer, and from a forgotten peer that returns', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    one.due(view(), 0)
    expect(names(one.due(view(memberOf('h2')), 5))).toEqual([ID('h2')])
    one.due(view(), 6)
    one.due(view(memberOf('h2')), 7)
    expect(names(one.due(view(memberOf('h2')), 507))).toEqual([ID('h2')])
  })

  it('pulls immediately from peers that returned before the sync started', () => {
    const one = tracker()
    for (const status of ['alive', 'dead', 'alive'] as const) one.due(view(memberOf('h2', {}, { status })), 10)
    one.begin(P, 1, undefined, 10)
    expect(names(one.due(view(memberOf('h2')), 10))).toEqual([SELF.record.id, ID('h2')])
  })

  it('does not restart when a suspicion is refuted', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    one.due(view(memberOf('h2')), 0)
    one.due(view(memberOf('h2', {}, { status: 'suspect' })), 1)
    expect(one.due(view(memberOf('h2')), 2)).toEqual([])
  })

  it('requests redirected flows from the previous VIP owner', () => {
    const one = tracker()
    one.begin(P, 2, { id: ID('h3'), name: 'h3', why: 'drained' }, 0)
    const claimant = memberOf('h4', { announces: [{ address: P, epoch: 1 }] })
    const pulls = one.due(view(memberOf('h2'), memberOf('h3'), claimant), 0)
    expect(pulls.map(({ rewritten }) => rewritten)).toEqual([false, false, true, true])
  })

  it('does not request redirected flows from a claimant with a lower epoch', () => {
    const one = tracker()
    one.begin(P, 9, undefined, 0)
    const claimants = [4, 3].map((epoch) => memberOf(`h${epoch}`, { announces: [{ address: P, epoch }] }))
    const pulls = one.due(view(...claimants), 0)
    expect(pulls.map(({ rewritten }) => rewritten)).toEqual([false, true, false])
  })

  it('is forgotten when it ends', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const [pull] = one.due(view(), 0)
    one.end(P)
    one.done(pull!, 'answered', 0)
    expect([one.isPulled(P, 5), one.isHolding(P, 5), one.isWanted(pull!)]).toEqual([false, false, false])
    expect(one.begin(P, 3, undefined, 9)).toBe(true)
    expect(one.due(view(), 9)).toHaveLength(1)
  })

  it('waits for new pulls after a restart, even within the same millisecond', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const former = one.due(view(memberOf('h2')), 0)
    one.end(P)
    one.begin(P, 3, undefined, 0)
    const pulls = one.due(view(memberOf('h2')), 0)
    expect(former.map((pull) => one.isWanted(pull))).toEqual([false, false])
    for (const pull of former) one.done(pull, 'answered', 0)
    expect(one.isHolding(P, 5)).toBe(true)
    for (const pull of pulls) one.done(pull, 'answered', 0)
    expect(one.isHolding(P, 6)).toBe(false)
  })

  it('waits for the redirected flows of a previous owner, even if an earlier pull omitted them', () => {
    const one = tracker()
    one.begin(P, 1, undefined, 0)
    const [own, plain] = one.due(view(memberOf('h2')), 0)
    one.begin(P, 2, { id: ID('h2'), name: 'h2', why: 'drained' }, 1)
    const [again] = one.due(view(memberOf('h2')), 1)
    one.done(own!, 'answered', 0)
    one.done(plain!, 'answered', 0)
    expect([again!.rewritten, one.isHolding(P, 2), one.isWanted(plain!)]).toEqual([true, true, false])
  })
})

it('waits for a live peer that has not been pulled yet, but not for a dead peer', () => {
  const one = tracker()
  one.begin(P, 1, undefined, 0)
  for (const pull of one.due(view(memberOf('h2')), 0)) one.done(pull, 'answered', 1)
  expect(one.isAwaited(P)).toBe(false)
  one.see(view(memberOf('h2', {}, { status: 'dead' })), 1)
  expect(one.isAwaited(P)).toBe(false)
  one.see(view(memberOf('h2')), 1)
  expect(one.isAwaited(P), 'it is back').toBe(true)
  for (const pull of one.due(view(memberOf('h2')), 502)) one.done(pull, 'answered', 503)
  expect(one.isAwaited(P)).toBe(false)
})

describe('after startup', () => {
  it('previously known peers may have flows for half a minute, or until they are seen', () => {
    const one = tracker(['h2', 'h3'])
    one.begin(P, 1, undefined, 0)
    expect([one.isAnyUnseen(29_999), one.isAnyUnseen(30_000)]).toEqual([true, false])
    for (const pull of one.due(view(memberOf('h2'), memberOf('h3')), 0)) one.done(pull, 'answered', 1)
    expect([one.isStarting(2), one.isAnyUnseen(3)]).toEqual([false, false])
  })

  it('a node without known peers does not wait', () => {
    expect(tracker().isStarting(0)).toBe(false)
  })

  it('a node waits at most ten seconds for all previously known peers', () => {
    const one = tracker(['h2', 'h3'])
    one.due(view(memberOf('h2'), memberOf('h3', {}, { status: 'dead' })), 10)
    expect([one.isStarting(11), one.isHolding(P, 11)]).toEqual([true, true])
    one.due(view(memberOf('h2'), memberOf('h3')), 20)
    expect(one.isStarting(21)).toBe(false)
    const other = tracker(['h2', 'h3'])
    expect([other.isStarting(STARTUP_HOLD_MS - 1), other.isStarting(STARTUP_HOLD_MS)]).toEqual([true, false])
  })

  it('a node waits for the flows of an address that it announces', () => {
    const one = tracker(['h2'])
    one.begin(P, 1, undefined, 0)
    const pulls = one.due(view(memberOf('h2')), 0)
    one.done(pulls[0]!, 'answered', 0)
    expect(one.isStarting(1)).toBe(true)
    one.done(pulls[1]!, 'answered', 0)
    expect(one.isStarting(2)).toBe(false)
  })
})
