/** Warnings about address conflicts: another host uses a VIP that this node announces. */
import { beforeEach, expect, it } from 'vitest'
import { ConflictWatch } from '../../../../../node/features/ownership/vips/conflicts.ts'
import type { RecordedEvent } from '../../../../../node/base/event-log.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { memberOf } from '../../../members.ts'

const P = '10.1.0.101'
const OUTSIDER = '02:99:00:00:00:01'
const members = [memberOf('h1', {}, { self: true }), memberOf('h2')]
const MEMBER = members[1]!.record.attachments[0]!.mac
let warnings: Warnings
let events: RecordedEvent[]
let watch: ConflictWatch

beforeEach(() => {
  warnings = new Warnings()
  events = []
  watch = new ConflictWatch(warnings, { note: (event) => events.push(event) })
})

function claim(mac: string, atMs: number): void {
  watch.check({ conflict: { address: 1, mac, atMs }, members, addressOf: () => P }, atMs + 100)
}

it('a host outside the cluster is reported immediately and once, with address and MAC', () => {
  for (const atMs of [1_000, 2_000, 60_000]) claim(OUTSIDER, atMs)
  const why = `address conflict: ${OUTSIDER}, a host outside the cluster, also uses VIP ${P}, which this node announces; some clients reach that host instead`
  expect(events).toEqual([{ type: 'address-conflict', address: P, why }])
  expect(warnings.texts).toEqual([why])
})

it('a conflict with a peer is tolerated only during a failover', () => {
  claim(MEMBER, 1_000)
  claim(MEMBER, 9_000)
  expect(events).toEqual([])
  claim(MEMBER, 12_000)
  expect(events).toMatchObject([{ type: 'address-conflict', address: P, member: 'h2' }])
})

it('a conflict is cleared after five minutes without conflicting packets', () => {
  claim(OUTSIDER, 1_000)
  const quiet = { conflict: { address: 1, mac: OUTSIDER, atMs: 1_000 }, members, addressOf: () => P }
  watch.check(quiet, 300_000)
  expect(warnings.texts).toHaveLength(1)
  watch.check(quiet, 301_000)
  expect(warnings.texts).toEqual([])
})
