/** The Events about VIPs that clients cannot reach, in virtual time. */
import { expect, it } from 'vitest'
import { Announcements, type AnnouncementState } from '../../../../node/features/kubernetes/announcements.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { memberOf } from '../../members.ts'
import { servicesOf } from './fixtures.ts'

const VIP = '10.1.0.97'
const ATTACHMENT = { ...memberOf('n1').record.attachments[0]!, subnets: ['10.1.0.1/24'] }
const MEMBER = memberOf('n1', { attachments: [ATTACHMENT] })
const ROW = {
  address: VIP,
  preferredOwners: [MEMBER],
  vipOwners: [MEMBER],
  gone: undefined,
  epoch: 1,
  sinceMs: 0,
  why: '',
}
const WORKING: AnnouncementState = {
  nowMs: 0,
  members: [MEMBER],
  addresses: [ROW],
  own: { withheld: new Set() },
  engine: { conflict: undefined },
}
const conflictWith = (mac: string) => ({ engine: { conflict: { address: ipNumber(VIP), mac, atMs: 0 } } })

function watcher(isLeader = true) {
  const announcements = new Announcements()
  return (nowMs: number, state: Partial<AnnouncementState>): string =>
    announcements
      .problems(servicesOf({ at: [VIP] }), { ...WORKING, ...state, nowMs }, isLeader)
      .map(({ reason }) => reason)
      .join()
}

it.each<[name: string, state: Partial<AnnouncementState>, atOnce: string, later: string]>([
  ['is announced', {}, '', ''],
  ['has no owner', { addresses: [{ ...ROW, vipOwners: [] }] }, '', 'AddressNotAnnounced'],
  ['is listed by no node', { addresses: [] }, '', 'AddressNotAnnounced'],
  ['is in no subnet', { members: [memberOf('n1')] }, '', 'AddressNotOnLink'],
  ['is withheld', { addresses: [], own: { withheld: new Set([VIP]) } }, 'AddressInUse', 'AddressInUse'],
  ['is also used by another host', conflictWith('02:00:00:00:99:99'), 'AddressInUse', 'AddressInUse'],
  ['moves between nodes', conflictWith(ATTACHMENT.mac), '', ''],
])('a VIP that %s', (_name, state, atOnce, later) => {
  const [leader, other] = [watcher(), watcher(false)]
  expect([leader(0, state), leader(10_000, state)]).toEqual([atOnce, later])
  expect([other(0, state), other(10_000, state)]).toEqual([atOnce, atOnce])
})

it('separate failovers do not add up', () => {
  const at = watcher()
  expect([at(0, { addresses: [] }), at(1_000, {}), at(10_000, { addresses: [] })]).toEqual(['', '', ''])
})
