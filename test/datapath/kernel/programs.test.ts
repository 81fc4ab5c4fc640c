/** Tests how the eBPF maps are sized from memory and CPU count. */
import { expect, it } from 'vitest'
import { knownBucketsOf, processorsOf } from '../../../datapath/kernel/programs.ts'

const MIB = 2 ** 20

it.each([
  ['24 GiB and the default configuration', 1_048_576, 24_000 * MIB, 64],
  ['4 GiB, minus what the kernel reserves', 1_048_576, 3_900 * MIB, 64],
  ['1 GiB', 1_048_576, 960 * MIB, 16],
  ['512 MiB', 1_048_576, 470 * MIB, 8],
  ['enough memory for a small table', 1_024, 470 * MIB, 1 / 16],
])('a host with %s uses at most 1/64 of its memory for the flow map', (_, entries, bytes, mib) => {
  expect((knownBucketsOf(entries, bytes) * 128) / MIB).toBe(mib)
})

it.each([
  ['0', 1],
  ['0-3\n', 4],
  ['0-3,8-11\n', 12],
])('CPU list %j needs %i per-CPU counter sets', (possible, count) => {
  expect(processorsOf(possible)).toBe(count)
})
