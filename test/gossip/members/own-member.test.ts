/** How a node reacts to records with its own id that it did not create in this run. */
import { beforeEach, describe, expect, test } from 'vitest'
import { lanConfig } from '../../../gossip/config.ts'
import { readRecord } from '../../../gossip/members/member-record.ts'
import { verifySignature } from '../../../gossip/members/identity.ts'
import { OwnMember, Refutation } from '../../../gossip/members/own-member.ts'
import { recordOf, signerOf } from './fixtures.ts'
import { Awareness, StallDetector } from '../../../gossip/members/local-health.ts'
import { zeroCounters } from '../../../gossip/counters.ts'

const signer = await signerOf(0)
const config = lanConfig()
let own: OwnMember
let stallDetector: StallDetector
let refutation: Refutation
let changed: number
let duplicateIds: string[]

beforeEach(() => {
  own = new OwnMember(signer, 'test', recordOf(0), 100, 0)
  stallDetector = new StallDetector(config)
  changed = 0
  duplicateIds = []
  const noted = { changed: () => void changed++, duplicateId: (address: string) => void duplicateIds.push(address) }
  const parts = { own, stallDetector, verify: verifySignature, awareness: new Awareness(4), counters: zeroCounters() }
  refutation = new Refutation({ config, ...parts, ...noted })
})

/** Hands us a record of ours with an incarnation that is one above. Returns whether we jumped past it. */
function meet(nowMs: number): boolean {
  const { incarnation } = own.state.record
  const rival = new OwnMember(signer, 'test', recordOf(0), incarnation + 1, 0)
  const reading = readRecord(rival.state.signed)
  if (!reading.ok) throw new Error('the record is refused')
  refutation.onOwnRecord(reading.parsed, reading.signed, nowMs)
  return own.state.record.incarnation > incarnation
}

describe("a record with this node's id from another run", () => {
  test('is superseded by a higher incarnation', () => {
    expect([meet(0), changed, own.state.record.incarnation, stallDetector.mayAccuse(0)]).toEqual([true, 1, 102, true])
  })

  test('is reported as a duplicate node id after three jumps, and further jumps are limited to one per 5 s', () => {
    expect([meet(0), meet(0), meet(0), duplicateIds.length]).toEqual([true, true, true, 0])
    expect([meet(0), meet(0), stallDetector.mayAccuse(0)]).toEqual([false, false, false])
    expect(duplicateIds).toEqual(['10.1.0.1:7600'])
    expect([meet(4_999), meet(5_000), meet(5_001)]).toEqual([false, true, false])
    expect([meet(60_000), meet(60_000), meet(60_000), meet(60_000)]).toEqual([true, true, true, false])
    expect(duplicateIds).toHaveLength(2)
  })
})
