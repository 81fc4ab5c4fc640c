import { expect, it } from 'vitest'
import { nextHolders, type SetHolders } from '../../../../../node/features/health/requests/set-holders.ts'

type Service = { name: number; activity: number }
const servicesOf = (count: number) => Array.from({ length: count }, (_, name) => ({ name, activity: 0 }))
const next = (before: SetHolders<Service>, all: Service[]) =>
  nextHolders(
    before,
    all.filter(({ activity }) => activity > 0).toSorted((a, b) => b.activity - a.activity),
    all,
    (service) => all.includes(service),
  )
const names = (holders: SetHolders<Service>) => holders.map((service) => service?.name ?? '-').join(' ')

it('idle services get the free sets, and a removed service frees its set', () => {
  const all = servicesOf(3)
  expect(names(next([], all))).toBe('- 0 1 2 - - - -')
  expect(names(next(next([], all), all.slice(1)))).toBe('- - 1 2 - - - -')
})

it('among 1,024 services, one takes a set only from a much less active one', () => {
  const all = servicesOf(1_024)
  for (const service of all.slice(0, 7)) service.activity = service.name === 4 ? 1 : 1.5
  const holders = next([], all)
  all[900]!.activity = 1.9
  expect(next(holders, all)).toBe(holders)
  all[900]!.activity = 2.1
  expect(names(next(holders, all))).toBe(names(holders).replace('4', '900'))
})
