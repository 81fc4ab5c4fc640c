/** Fuzzes 200,000 packets with fixed seeds for CI. `npm run fuzz` runs ten million with a random seed. */
import { describe, expect, it } from 'vitest'
import { DROP_REASONS } from '../../../datapath/counters.ts'
import { PacketFuzzer } from './packet-fuzzer.ts'

const SEEDS = [1, 2, 3, 4, 5, 6, 7, 8]
const PACKETS_EACH = 25_000
/** Drop reasons that are counted where packets are read or sent, not in the core. */
const ELSEWHERE = new Set([
  'frame-short',
  'fragment-early',
  'mtu-exceeded',
  'send-queue-full',
  'send-failed',
  'local-write-failed',
  'vnet-header',
  'device-queue-full',
  'change-failed',
  // It needs the request meter, which the fuzzer lacks: see ../requests/meter.kernel.test.ts.
  'admission',
])

describe('fuzzing', () => {
  it('200,000 packets: no exception, one verdict each, no stray writes, valid output packets', { tags: 'long' }, () => {
    const reached = new Set<string>()
    for (const seed of SEEDS) {
      const fuzzer = new PacketFuzzer(seed)
      fuzzer.run(PACKETS_EACH)
      for (const name of fuzzer.reached.keys()) reached.add(name)
    }
    const missed = DROP_REASONS.filter((reason) => !reached.has(reason) && !ELSEWHERE.has(reason))
    expect(missed, 'drop reasons that no packet met').toEqual([])
    for (const verdict of ['1', '2', '3', '5', '6', '7', '8', '10'])
      expect(reached, `verdict ${verdict}`).toContain(verdict)
  })

  it('is deterministic for a given seed', () => {
    const [a, b] = [new PacketFuzzer(9), new PacketFuzzer(9)]
    a.run(3_000)
    b.run(3_000)
    expect(a.reached).toEqual(b.reached)
  })
})
