/** How a node reacts to records and status updates about itself. */
import { describe, expect, test } from 'vitest'
import { lanConfig } from '../../../gossip/config.ts'
import { parseRecord, signRecord } from '../../../gossip/members/member-record.ts'
import { EMPTY_DELTA, shortId } from '../../../gossip/members/messages.ts'
import { recordOf } from './fixtures.ts'
import { ReportTable } from '../../../gossip/members/load-reports.ts'
import { ReportBatch, ReportWriter } from '../../../gossip/members/load-report-codec.ts'
import { a, b, parsedRecord, codeOf, coreOf, deliver, incarnationOf, sends } from './trust-fixtures.ts'

describe('a node that receives gossip about itself', () => {
  test.each([
    { name: 'supersedes a valid record with a higher incarnation', signer: () => a, incarnation: 9, expected: 10 },
    { name: 'ignores a valid record with a lower incarnation', signer: () => a, incarnation: 4, expected: 5 },
    { name: 'ignores a record signed by another member', signer: () => b, incarnation: 9, expected: 5 },
  ])('$name', ({ signer, incarnation, expected }) => {
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [signRecord(parsedRecord(a, { incarnation }), signer())] })
    expect(incarnationOf(core)).toBe(expected)
  })

  test('refutes a suspicion immediately and broadcasts the refutation', () => {
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [signRecord(parsedRecord(b), b)] })
    const statusUpdate = {
      key: shortId(a.id),
      incarnation: 5,
      status: 'suspect',
      deadReason: null,
      ageMs: 0,
      accusations: [],
    }
    deliver(core, { ...EMPTY_DELTA, statusUpdates: [{ ...statusUpdate, status: 'suspect' }] })
    expect(incarnationOf(core)).toBe(6)
    const dueMs = 1 + lanConfig().urgentDelayMs
    expect(core.nextTickMs).toBeLessThanOrEqual(dueMs)
    const told = sends(core.tick(dueMs)).flatMap((message) => (message.type === 'push' ? message.delta.records : []))
    expect(told.map(({ bytes }) => parseRecord(bytes))).toMatchObject([{ parsed: { record: { incarnation: 6 } } }])
  })

  test('jumps past the version of a load report that it never sent', () => {
    const core = coreOf(a)
    core.setLoad(1, { load: 0.5, source: 'flows', ageMs: 0 })
    const table = new ReportTable()
    table.append(shortId(a.id), 5, 0)
    table.set(0, 700, 5_000, 1, 0)
    const writer = new ReportWriter(100)
    const batch = new ReportBatch()
    table.gather(Int32Array.of(0), 1, 0, batch)
    writer.add(batch, 0, undefined)
    core.receive(1, b.id, {
      type: 'ping',
      seq: 1,
      view: 0,
      settingsHash: 0,
      reports: writer.take(),
      delta: EMPTY_DELTA,
    })
    expect(core.members(1)[0]?.reportVersion).toBeGreaterThan(700)
  })

  test('an invalid local record is rejected with the field name', () => {
    expect(codeOf(() => coreOf(a).setRecord(1, recordOf(0, { gossipPort: 0 })))).toBe('E_GOSSIP_FACTS')
  })
})
