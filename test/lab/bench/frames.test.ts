/** Tests that the rewriting core classifies each generated frame type of short-lived clients as intended. */
import { expect, it } from 'vitest'
import { Churn, CHURN_KINDS, CHURN_SLOT_BYTES, type ChurnKind, orderOfTurn } from '../../../lab/bench/frames.ts'
import { Harness } from '../../../lab/harness/core-harness.ts'

const ETHERNET_BYTES = 14
const churn = new Churn(new Uint8Array(6).fill(1), new Uint8Array(6).fill(2), '10.1.0.101', 80)

/** Packet of a frame, without the padding of short ones. */
function packetOf(kind: ChurnKind, turn: number): Uint8Array {
  const slot = new Uint8Array(CHURN_SLOT_BYTES)
  const bytes = churn.write(kind, turn, slot)
  expect(bytes).toBeGreaterThanOrEqual(60)
  return slot.slice(ETHERNET_BYTES, bytes)
}

it('the frames open flows, close flows and cause flow misses', () => {
  const harness = new Harness({ ring: Uint16Array.of(1) }, 4_096)
  const verdicts: Record<string, Set<string>> = {}
  for (let turn = 0; turn < 400; turn++) {
    harness.nowMs++
    for (const kind of orderOfTurn(turn)) {
      const verdict = harness.send(packetOf(kind, turn))
      // The first FINs and RSTs are of connections older than the first turn, which are not there.
      if (turn > 100) (verdicts[kind] ??= new Set()).add(verdict)
    }
  }
  expect(Object.keys(verdicts).toSorted()).toEqual([...CHURN_KINDS].toSorted())
  for (const kind of ['syn', 'handshake', 'fin', 'rst', 'icmp'] as const) {
    expect([kind, ...verdicts[kind]!]).toEqual([kind, 'mac b'])
  }
  expect([...verdicts['flowMiss']!]).toEqual(['local'])
  // Later pieces of a datagram go where its first one went; those that come before it wait.
  expect(verdicts['tail']).toContain('wait')
  expect([...verdicts['head']!]).toEqual(['local'])
  expect(harness.count('flowsRedirected')).toBe(400)
  expect(harness.count('orphansLocal')).toBeGreaterThan(400)
})
