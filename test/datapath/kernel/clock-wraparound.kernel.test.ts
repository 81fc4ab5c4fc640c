/** Tests tick wraparound in the timestamps that the worker shares with the eBPF programs. */
import { afterEach, expect, test } from 'vitest'
import { ticksToMs } from '../../../datapath/kernel/state/layout.ts'
import { B } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { pattern, udpPacket } from '../../../lab/harness/packets.ts'

const DAY_MS = 86_400_000
/** Time after which "a quarter of a round ago", which is how never is written, is now again. */
const AGAIN_MS = ticksToMs(3 * 2 ** 30)

afterEach(() => KernelHarness.closeAll())

test.each([
  ['while a daemon runs', DAY_MS],
  ['after a previous daemon left the timestamp unchanged', AGAIN_MS - DAY_MS],
])('a flow table that never overflowed does not look recently full: %s', (_name, firstMs) => {
  const h = new KernelHarness({ localLimit: Infinity, hashTable: Uint16Array.of(B) })
  const againMs = h.nowMs + AGAIN_MS
  for (h.nowMs += firstMs; h.nowMs < againMs; h.nowMs += DAY_MS) h.keepUp()
  h.nowMs = againMs + 60_000
  expect(h.send(udpPacket({ sourcePort: 7, payload: pattern(30) }))).toBe('local')
  expect(h.core.flows.crowdedMs).toBe(-Infinity)
})
