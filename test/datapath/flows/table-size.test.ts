import { expect, it } from 'vitest'
import { flowTableEntriesFor } from '../../../datapath/flows/table-size.ts'
import { translationEntriesFor } from '../../../datapath/delivery/table-size.ts'

const GIB = 2 ** 30

it.each([
  ['a tiny host', 0.45, 0, 65_536],
  ['a host that reports a little less than 4 GiB', 3.7, 0, 131_072],
  ['a cgroup without a limit', 15.5, 2 ** 34, 524_288],
  ['a cgroup with a limit', 64, 4, 131_072],
  ['a large host', 512, 0, 1_048_576],
])('sizes the flow table for %s', (_, hostGib, limitGib, entries) => {
  expect(flowTableEntriesFor(hostGib * GIB, limitGib * GIB)).toBe(entries)
})

it.each([
  ['two slots per flow for a small flow table', 131_072, true, 4, 262_144],
  ['the released size by default', 1_048_576, true, 64, 1_048_576],
  ['the released size for a large flow table', 4_194_304, true, 64, 4_194_304],
  ['the released size with only VIPs', 1_048_576, false, 64, 65_536],
  ['no more than a small host can afford', 1_048_576, true, 15 / 16, 262_144],
])('the translation table has %s', (_, flows, mayTranslateAll, hostGib, entries) => {
  expect(translationEntriesFor(flows, mayTranslateAll, hostGib * GIB)).toBe(entries)
})
