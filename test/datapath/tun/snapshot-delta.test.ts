/** Tests that workers get each snapshot in full, although unchanged parts are not sent. */
import { serialize } from 'node:v8'
import { expect, it } from 'vitest'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { SnapshotDecoder, SnapshotEncoder } from '../../../datapath/tun/snapshot-delta.ts'
import { tableOf } from '../../../lab/harness/core-harness.ts'

it('unchanged parts are not sent, and keep their identity in the worker', () => {
  const [encoder, decoder] = [new SnapshotEncoder(), new SnapshotDecoder()]
  const [large, other] = [new Uint16Array(16_381).fill(1), new Uint16Array(16_381).fill(2)]
  const first: Snapshot = {
    version: 1,
    self: 0,
    members: [],
    addresses: [],
    services: Array.from({ length: 500 }, (_, port) => ({ protocol: 6, port, table: 0 })),
    bans: ['10.0.0.1/32'],
    tables: [tableOf({ hashTable: large }), tableOf({ hashTable: other }), tableOf({ hashTable: large })],
    leaseUntilMs: 0,
  }
  const tables = [tableOf({ hashTable: other, settled: large, localLimit: 3 })]
  const second: Snapshot = { ...first, version: 2, access: [{ allow: [] }], tables }
  const deltas = [first, second].map((snapshot) => structuredClone(encoder.encode(snapshot)))
  expect(serialize(deltas[1]).length).toBeLessThan(500)
  const [one, two] = deltas.map((delta) => decoder.decode(delta)) as [Snapshot, Snapshot]
  expect([one, two]).toEqual([first, second])
  expect(two.services).toBe(one.services)
  expect(two.bans).toBe(one.bans)
  expect(two.tables[0]!.settled).toBe(one.tables[0]!.hashTable)
})
