/** Slot assignment on plain memory. translation.kernel.test.ts covers the lookup in the eBPF programs. */
import { expect, it } from 'vitest'
import { DELIVERY } from '../../../datapath/delivery/layout.generated.ts'
import { TRANSPARENT } from '../../../datapath/delivery/routes.ts'
import { CELLS, isSharedSlot, type ServicePort, ServiceSlots } from '../../../datapath/delivery/service-slots.ts'
import { CELL, SERVICE_SLOTS } from '../../../datapath/kernel/state/layout.ts'

const [A, B] = [0x0a01_0065, 0xfa01_0066]
const FALLBACK = { entrance: 'device', keepsAlias: true } as const

function memory(bytes: number) {
  const buffer = new ArrayBuffer(bytes)
  return { view: new DataView(buffer), bytes: new Uint8Array(buffer), words: new Int32Array(buffer) }
}

/** Returns a function that starts a daemon on the same maps. */
function host(): () => ServiceSlots {
  const [state, cells] = [memory(DELIVERY.bytes), memory(CELLS * CELL.bytes)]
  return () => new ServiceSlots(state, cells)
}

const tcp = (port: number, ...addresses: number[]): ServicePort => ({
  protocol: 'tcp',
  port,
  ...(addresses.length > 0 && { addresses }),
})
const udp = (port: number): ServicePort => ({ protocol: 'udp', port })
const many = (count: number, first = 1) => Array.from({ length: count }, (_, i) => tcp(first + i))

it.each<[string, before: ServicePort[], after: ServicePort[], slots: number[]]>([
  ['the order changes', [tcp(80), udp(80), tcp(80, A)], [tcp(80, A), udp(80), tcp(80)], [3, 2, 1]],
  ['a service replaces another', [tcp(80), tcp(81)], [tcp(82), tcp(81)], [3, 2]],
  ['a service gets another VIP', [tcp(443), tcp(443, B)], [tcp(443, A, B)], [2]],
  ['a service takes a VIP from the service of all VIPs', [tcp(443)], [tcp(443, A), tcp(443)], [2, 1]],
  ['a service is split', [tcp(443, A, B)], [tcp(443, A), tcp(443, B)], [1, 2]],
  ['a range grows', [udp(1), { ...tcp(80), last: 90 }], [{ ...tcp(80), last: 99 }], [2]],
])('ports keep their slots when %s', (_, before, after, slots) => {
  for (const restarts of [false, true]) {
    const start = host()
    const first = start()
    first.assign(before)
    expect((restarts ? start() : first).assign(after)).toEqual(slots)
  }
})

it('a restarted daemon finds the slots of the largest configuration, whichever list is active', () => {
  const start = host()
  const ports = Array.from({ length: 1_024 }, (_, i) =>
    tcp(443, ...Array.from({ length: 8 }, (_vip, n) => B + 8 * i + n)),
  )
  const slots = start().assign(ports)
  for (const count of [1_000, 1_024, 500, 1_024, 1_024]) {
    const restarted = start()
    expect(ports.slice(0, 500).map((port) => restarted.slotOf(port, port.addresses![7]))).toEqual(slots.slice(0, 500))
    restarted.assign(ports.slice(0, count))
  }
})

it('a new slot starts with the delivery methods that its port had, and then has its own', () => {
  const slots = host()()
  const variants = (slot: number) => slots.routesOf(slot).map(({ variant }) => variant)
  slots.routesOf(slots.assign([tcp(443)])[0]!)[1]!.variant = FALLBACK
  const [all, listed, other] = slots.assign([tcp(443), tcp(443, A), tcp(80, A)])
  expect(variants(listed!)).toEqual([TRANSPARENT, FALLBACK, TRANSPARENT, TRANSPARENT])
  slots.routesOf(listed!)[1]!.variant = TRANSPARENT
  expect([all, listed, other].map((slot) => variants(slot!)[1])).toEqual([FALLBACK, TRANSPARENT, TRANSPARENT])
})

it('further ports share a slot per protocol until a slot is free, which is then reset', () => {
  const slots = host()()
  const own = many(SERVICE_SLOTS - 3)
  const rest = [...many(2, 5_000), udp(53)]
  const assigned = slots.assign([...own, ...rest])
  expect(new Set(assigned).size).toBe(SERVICE_SLOTS - 1)
  expect(assigned.filter(isSharedSlot)).toEqual([SERVICE_SLOTS - 2, SERVICE_SLOTS - 2, SERVICE_SLOTS - 1])
  slots.routesOf(1)[0]!.variant = FALLBACK
  expect(slots.assign([...rest, ...own.slice(1)]).slice(0, 4)).toEqual([1, SERVICE_SLOTS - 2, SERVICE_SLOTS - 1, 2])
  expect(slots.routesOf(1)[0]!.variant).toEqual(TRANSPARENT)
})
