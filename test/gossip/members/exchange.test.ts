/** Gossip messages stay within the receiver's limits, however many updates are pending. */
import { beforeAll, describe, expect, test } from 'vitest'
import {
  decodeMessage,
  encodeMessage,
  type Delta,
  type DigestEntry,
  RECORDS_MAX,
  STATUS_UPDATES_MAX,
} from '../../../gossip/members/messages.ts'
import { OwnMember } from '../../../gossip/members/own-member.ts'
import { MemberTable, type MemberState } from '../../../gossip/members/member-table.ts'
import { recordOf, signerOf } from './fixtures.ts'
import { difference, fillDelta, fullUpdate } from '../../../gossip/members/exchange.ts'

const MEMBERS = 600
const nothing = (key: number): DigestEntry => ({
  key,
  incarnation: 0,
  recordVersion: 0,
  status: 'alive',
  evidence: 0,
})

let states: MemberState[]

beforeAll(async () => {
  const signers = await Promise.all(Array.from({ length: MEMBERS }, (_, i) => signerOf(i)))
  states = signers.map((signer, i) => new OwnMember(signer, 'test 1', recordOf(i), 1, 0).state)
})

/** Table of a host that saw 599 others die. */
function lastOne(): MemberTable {
  const [self, ...others] = states as [MemberState, ...MemberState[]]
  const table = new MemberTable(self, MEMBERS, () => true)
  for (const { signed } of others) {
    const { record } = states.find((state) => state.signed === signed)!
    table.admit({ record, version: 1, left: false }, signed, 0)
    const state = table.get(record.id)!
    Object.assign(state, { status: 'dead', deadReason: 'silent' })
    table.changed(state)
  }
  return table
}

const isReadable = (delta: Delta): boolean => decodeMessage(encodeMessage({ type: 'push', delta, wants: [] })).ok

describe('a single message', () => {
  test('stays decodable after hundreds of deaths, and the rest follows later', () => {
    let owed = lastOne().all.map((state) => ({ state, record: false, statusUpdate: true }))
    let [messages, told] = [0, 0]
    while (owed.length > 0) {
      const { delta, rest } = fillDelta(owed, Infinity, 0)
      expect(delta.statusUpdates.length).toBeLessThanOrEqual(STATUS_UPDATES_MAX)
      expect(isReadable(delta)).toBe(true)
      told += delta.statusUpdates.length
      messages++
      owed = rest
    }
    expect([messages, told]).toEqual([3, MEMBERS - 1])
  })

  test('stays decodable if the peer lacks all records', () => {
    const { delta, rest } = fillDelta(lastOne().all.map(fullUpdate), Infinity, 0)
    expect([delta.records.length, rest.length]).toEqual([RECORDS_MAX, MEMBERS - RECORDS_MAX])
    expect(isReadable(delta)).toBe(true)
  })

  test('includes a member once, however often it was requested', () => {
    const { key } = states[7]!
    const entries = Array.from({ length: 500 }, () => nothing(key))
    const { owed, wants } = difference(lastOne(), { complete: false, entries })
    expect(owed.map(({ state }) => state.key)).toEqual([key])
    expect(wants).toEqual([])
  })

  test('requests an unknown member once', () => {
    const entries = [nothing(5), nothing(6), nothing(5)]
    const table = new MemberTable(states[0]!, MEMBERS, () => true)
    expect(difference(table, { complete: false, entries }).wants.map(({ key }) => key)).toEqual([5, 6])
  })
})
