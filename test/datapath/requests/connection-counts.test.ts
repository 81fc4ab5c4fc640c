import { expect, it } from 'vitest'
import { METER } from '../../../datapath/requests/layout.generated.ts'
import { LivePlacement } from '../../../datapath/requests/live-placement.ts'
import { Harness, tableOf } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'

it('counts open local connections by slot, and follows a service to its new slot', () => {
  const words = new Int32Array(METER.bytes / 4)
  const harness = new Harness({}, 1_024, { live: new LivePlacement(words, () => 0) })
  const serveIn = (slot: number) =>
    harness.change({
      services: [{ protocol: 6, port: 80, slot, table: 0 }],
      tables: [tableOf({ localLimit: Infinity })],
    })
  const counts = () => [...words.subarray(METER.connections / 4 + 1, METER.connections / 4 + 3)]
  serveIn(1)
  for (const sourcePort of [1, 2, 3]) harness.send(tcpPacket({ sourcePort, sequence: 1 }))
  expect(counts(), 'half-open').toEqual([0, 0])
  for (const sourcePort of [1, 2, 3]) harness.send(tcpPacket({ sourcePort, sequence: 2, flags: 'A' }))
  expect(counts()).toEqual([3, 0])
  serveIn(2)
  for (const flags of ['FA', 'FA', 'R']) harness.send(tcpPacket({ sourcePort: 1, sequence: 2, flags }))
  expect(counts()).toEqual([0, 2])
})
