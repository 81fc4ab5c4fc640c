/** The first lease of an `active-passive` service's gate, on plain memory. */
import { expect, it } from 'vitest'
import type { GateSettings } from '../../../datapath/delivery/gates.ts'
import { DELIVERY } from '../../../datapath/delivery/layout.generated.ts'
import { CELLS, ServiceSlots } from '../../../datapath/delivery/service-slots.ts'
import { CELL } from '../../../datapath/kernel/state/layout.ts'
import { SlotAssigner } from '../../../node/routing/slots.ts'
import type { Service } from '../../../node/state/services/service.ts'
import { ServiceTable } from '../../../node/state/services/table.ts'

const NOW_MS = 100_000
const LEASE_MS = 5_000
const PORT = { protocol: 'udp', port: 53 } as const
const SERVICE = { ...PORT, name: 'dns', ports: [{ first: 53, last: 53 }], mode: 'active-passive' } as Service
const UNLEASED: GateSettings = { failsClosed: false, targetPort: undefined }

function memory(bytes: number) {
  const buffer = new ArrayBuffer(bytes)
  return { view: new DataView(buffer), bytes: new Uint8Array(buffer), words: new Int32Array(buffer) }
}

it.each<[string, inherited: GateSettings | undefined, tables: Service[][], isOpen: boolean]>([
  ['a start inherits a gate without a lease', UNLEASED, [[SERVICE]], true],
  ['a reload adds the service', undefined, [[], [SERVICE]], true],
  ['a start inherits no gate', undefined, [[SERVICE]], false],
  ['a start inherits a closed gate', { ...UNLEASED, failsClosed: true }, [[SERVICE]], false],
  ['a reload finds the gate closed', undefined, [[SERVICE], [SERVICE]], false],
  ['the service needs a passing check', UNLEASED, [[{ ...SERVICE, failClosed: true }]], false],
])('only a gate that was open gets a first lease: %s', (_, inherited, tables, isOpen) => {
  const [state, cells] = [memory(DELIVERY.bytes), memory(CELLS * CELL.bytes)]
  if (inherited) new ServiceSlots(state, cells).assign([{ ...PORT, gate: inherited }])
  const slots = new ServiceSlots(state, cells)
  const assigner = new SlotAssigner(slots)
  const self = { name: 'h1', exits: { restartLeaseMs: LEASE_MS } } as Parameters<SlotAssigner['update']>[1]
  for (const services of tables) assigner.update({ table: new ServiceTable(services), backends: [] }, self, NOW_MS)
  const gate = slots.gateOf(slots.slotOf(PORT))
  for (const isIpv6 of [false, true])
    expect([gate.isOpen(isIpv6, NOW_MS + LEASE_MS), gate.isOpen(isIpv6, NOW_MS + 2 * LEASE_MS)]).toEqual([
      isOpen,
      false,
    ])
})
