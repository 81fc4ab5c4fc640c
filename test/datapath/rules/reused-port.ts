/** A client reuses its port through another entry node, while this node has an entry of the earlier connection. */
import { describe, expect, it } from 'vitest'
import { WorkerFlowTransfer } from '../../../datapath/tun/flow-transfer.ts'
import { B, C, type Harness, tableOf } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { answer } from './retransmitted-syn.ts'

const [EARLIER, LATER] = [1_000, 400_000_000]
const segment = (flags: string, sequence: number) => tcpPacket({ sourcePort: 1, flags, sequence })

export function reusedPortRules(Kind: typeof Harness): void {
  const after = (flags: readonly string[], address = {}, fromMember = false): Harness => {
    const h = new Kind()
    h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, flowMisses: { do: 'wait' }, ...address })) })
    for (const one of flags) h.send(segment(one, one === 'S' ? EARLIER - 1 : EARLIER), { fromMember })
    return h
  }

  describe('a packet with the sequence number of another connection', () => {
    it('is looked up if the flow is closed', () => {
      const h = after(['S', 'A', 'AF'])
      expect(h.send(segment('A', LATER))).toBe('hold')
      answer(h, C, 'established')
      expect(h.send(segment('A', LATER))).toBe('ipip c')
    })

    it('is looked up if an anycast peer sends it to the backend node of the closed flow', () => {
      const h = after(['S', 'A', 'AF'], { isAnycast: true }, true)
      expect(h.send(segment('A', LATER), { fromMember: true })).toBe('hold')
    })

    it('is looked up if another node has owned the VIP since the last packet', () => {
      const h = after(['S', 'A'])
      for (const role of ['other', 'announcer'] as const) {
        h.nowMs += 5_000
        h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role })) })
      }
      expect([h.send(segment('A', LATER)), h.send(segment('A', EARLIER))]).toEqual(['hold', 'mac b'])
    })

    it('does not affect an open flow', () => {
      expect(after(['S', 'A']).send(segment('A', LATER))).toBe('mac b')
    })

    it('does not end a half-closed connection', () => {
      const h = after(['S', 'A', 'AF'])
      h.send(segment('A', LATER))
      expect(h.send(segment('A', EARLIER + 1))).toBe('mac b')
    })

    it('follows the entry if its backend node has the new connection half-open', () => {
      const h = after(['S', 'A', 'AF'])
      h.send(segment('A', LATER))
      answer(h, B, 'half-open')
      expect(h.send(segment('A', LATER))).toBe('mac b')
    })

    it('does not decide the lookup of a half-closed connection without an entry', () => {
      const h = after([])
      h.send(segment('A', LATER))
      new WorkerFlowTransfer(h.core, h.shared.values, () => h.nowMs).deny(h.core.flowMisses.asked.drain()!, h.nowMs)
      expect(h.send(segment('A', LATER))).toBe('local')
      expect(h.send(segment('A', EARLIER + 1))).toBe('hold')
      answer(h, B, 'half-open')
      expect(h.send(segment('A', EARLIER + 1))).toBe('mac b')
    })
  })

  it('a SYN on the port of an idle synced flow avoids a draining node', () => {
    const h = after(['A'])
    answer(h, C, 'established')
    h.changeMember(C, { eligible: false })
    h.nowMs += 6_000
    expect(h.send(segment('S', LATER))).toBe('mac b')
  })

  it('a SYN does not move the synced flow of a sticky client that has sent since', () => {
    const h = after(['A'])
    h.change({ tables: h.snapshot.tables.map(() => tableOf({ affinity: true, hashTable: Uint16Array.of(B) })) })
    answer(h, C, 'established')
    expect([h.send(segment('A', EARLIER)), h.send(segment('S', LATER))]).toEqual(['ipip c', 'ipip c'])
  })

  it.each([
    ['follows the entry', {}, 'ipip c'],
    ['of a sticky client goes to its node', { affinity: true }, 'mac b'],
  ] as const)('a SYN on the port of a synced flow %s', (_title, options, then) => {
    const h = after(['A'])
    h.change({ tables: h.snapshot.tables.map(() => tableOf({ ...options, hashTable: Uint16Array.of(B) })) })
    answer(h, C, 'half-open')
    expect(h.send(segment('S', LATER))).toBe(then)
  })
}
