import { expect, it } from 'vitest'
import { METER_SLOTS } from '../../../datapath/requests/request-meter.ts'
import { assignSlots, OTHER_SERVICES, type NamedSlot } from '../../../node/requests/meter-slots.ts'
import { servicesOf, type ServiceConfig } from '../../../node/services/table.ts'

const slotsOf = (services: ServiceConfig['services'], before: NamedSlot[] = []) =>
  assignSlots(servicesOf({ services }), ({ nodes }) => nodes === undefined, before)
const shown = (slots: NamedSlot[]) =>
  slots.map(({ name = '-', ports }) => [name, ...ports.map(({ port, last = '' }) => `${port}:${last}`)].join(' '))
const tcp = (port: number) => ({ protocol: 'tcp' as const, port })

it('the ports of a service share a slot, and so do the services of a port', () => {
  const slots = slotsOf([
    { name: 'mail', ...tcp(25), nodes: ['h9'] },
    { name: 'ftp', protocol: 'tcp', ports: [21, '30000-30100'] },
    { name: 'shop', ...tcp(443), vips: ['10.1.0.101'] },
    { name: 'blog', ...tcp(443), vips: ['10.1.0.102'] },
  ])
  expect(shown(slots)).toEqual(['ftp 21: 30000:30100', 'tcp/443 443: 443:', '- 25:'])
})

it('the last slot takes all services that do not fit', () => {
  const slots = slotsOf(Array.from({ length: 200 }, (_, i) => tcp(1_000 + i)))
  expect([slots.length, slots.at(-1)!.name]).toEqual([METER_SLOTS, OTHER_SERVICES])
  expect(slots.flatMap(({ ports }) => ports)).toHaveLength(200)
})

it('a reload moves no service to another slot', () => {
  const fewer = slotsOf([tcp(82), tcp(81)], slotsOf([tcp(80), tcp(81), tcp(82)]))
  expect(shown(fewer)).toEqual(['-', 'tcp/81 81:', 'tcp/82 82:'])
  expect(shown(slotsOf([tcp(82), tcp(83), tcp(81)], fewer))).toEqual(['tcp/83 83:', 'tcp/81 81:', 'tcp/82 82:'])
})
