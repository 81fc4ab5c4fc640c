/** Tests half-open flows that share a bucket of the eBPF map. */
import { afterEach, describe, expect, it } from 'vitest'
import { SHARED } from '../../../datapath/kernel/state/layout.ts'
import { FlowHash } from '../../../datapath/kernel/state/half-open.ts'
import { parseIpv4 } from '../../../system/ip/bytes.ts'
import { B, P1 } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'

const DAY_MS = 86_400_000
const CLIENT = '192.0.2.9'

afterEach(() => KernelHarness.closeAll())

/** Client ports whose handshakes lie in the same bucket. */
function neighbours({ memory }: KernelHarness, count: number): number[] {
  const { view } = memory.shared
  const hash = new FlowHash(view, SHARED.factors)
  const buckets = view.getUint32(SHARED.buckets, true)
  const ports = Array.from({ length: 60_000 }, (_, i) => 1_024 + i)
  const groups = Map.groupBy(ports, (port) => {
    hash.of(parseIpv4(CLIENT), parseIpv4(P1), ((port << 16) | 80) >>> 0, PROTOCOL_TCP)
    return hash.high & (buckets - 1)
  })
  return [...groups.values()].find((some) => some.length >= count)!.slice(0, count)
}

// Times of 32 bits change their sign after 26 days, and again after 52.
describe.each([0, 30, 60])('on a host that has been up for %i days', (days) => {
  const syn = (sourcePort: number) => tcpPacket({ source: CLIENT, sourcePort })
  const ack = (sourcePort: number) =>
    tcpPacket({ source: CLIENT, sourcePort, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })
  const start = (): KernelHarness => {
    const h = new KernelHarness({ ring: Uint16Array.of(B) }, 1_024, { nowMs: days * DAY_MS + 1_000 })
    h.keepUp()
    return h
  }

  it('two handshakes in one bucket are both kept', () => {
    const h = start()
    const [one, other] = neighbours(h, 2) as [number, number]
    for (const packet of [syn(one), syn(other), ack(one), ack(other)]) expect(h.sendUnread(packet)).toBe('mac b')
  })

  it('a third handshake replaces an expired one', () => {
    const h = start()
    const [one, other, third] = neighbours(h, 3) as [number, number, number]
    for (const packet of [syn(one), syn(other), ack(other), syn(third), ack(one)]) {
      expect(h.sendUnread(packet)).toBe('mac b')
    }
  })
})
