import { expect, it } from 'vitest'
import type { MemberStatus } from '../../../gossip/types.ts'
import { Quorum, shareOf, votersOf, type Share } from '../../../node/state/quorum.ts'
import { memberOf } from '../members.ts'

const node = (i: number, status: MemberStatus, reportVersion = 0) =>
  memberOf(`h${i + 1}`, { gossipAddress: `10.1.0.${i + 1}` }, { status, reportVersion, self: i === 0 })

it.each<[MemberStatus[], Share]>([
  [[], 'majority'],
  [['left'], 'majority'],
  [['dead'], 'half'],
  [['alive', 'dead'], 'majority'],
  [['suspect', 'dead'], 'minority'],
  [['alive', 'dead', 'dead'], 'half'],
])('with the peers %j, the share is %s', (peers, share) => {
  expect(shareOf(votersOf([node(0, 'alive'), ...peers.map((status, i) => node(i + 1, status))]))).toBe(share)
})

it('gives a reinstalled host one vote, unless the feature selects its voters', () => {
  const members = [node(0, 'alive'), memberOf('h2', { gossipAddress: '10.1.0.1' }, { status: 'dead', self: false })]
  expect([votersOf(members).length, votersOf(members, () => true).length]).toEqual([1, 2])
})

it('confirms a majority only when more than half of the voters have sent a new load report', () => {
  const quorum = new Quorum()
  const voters = (...versions: number[]) => versions.map((version, i) => node(i, 'alive', version))
  quorum.update(voters(0, 0, 0, 0), 0)
  const baseline = quorum.reports
  quorum.update(voters(0, 1, 0, 0), 100)
  expect([quorum.share, quorum.confirmedMs, quorum.isConfirmedSince(baseline)]).toEqual(['majority', -Infinity, false])
  quorum.update(voters(0, 1, 1, 0), 200)
  expect([quorum.confirmedMs, quorum.isConfirmedSince(baseline)]).toEqual([100, true])
})
