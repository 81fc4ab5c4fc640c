/** Tests the forwarding rules for floating IPs (docs/design/floating-ips.md). */
import { describe, expect, it } from 'vitest'
import type { SnapshotAddress, SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, type Harness, P1, vip } from '../../../lab/harness/core-harness.ts'
import { ipipPacket, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

const CLIENT = '10.9.0.9'
const [FROM_B, FROM_C] = [{ source: '10.1.0.2' }, { source: '10.2.0.1' }]

export function floatingIpRules(Kind: typeof Harness): void {
  function cluster(fields: Partial<SnapshotAddress>, table: Partial<SnapshotTable> = {}): Harness {
    const h = new Kind({ ring: Uint16Array.of(B), ...table })
    h.change({ addresses: [{ ...vip(P1), role: 'other', isFloatingIp: true, flowMisses: { do: 'local' }, ...fields }] })
    return h
  }
  const reply = (destinationPort = 1) =>
    tcpPacket({ source: P1, destination: CLIENT, sourcePort: 80, destinationPort, flags: 'SA', acknowledgement: 1_001 })

  describe.each([
    ['the receiver', { isRouted: true }],
    ['a node that has yet to learn that it is the receiver', { entryNode: C }],
  ] as const)('%s', (_name, fields) => {
    it.each([
      ['stateful', {}],
      ['stateless', { stateless: true }],
    ])("tunnels the flows of a %s table, and relays only their backend node's replies", (_kind, table) => {
      const h = cluster(fields, table)
      expect(h.send(tcpPacket({ sourcePort: 1 }))).toBe('ipip b')
      expect(h.send(ipipPacket(FROM_C, reply()))).toBe('drop inner-reply')
      expect(h.send(ipipPacket(FROM_B, reply(2)))).toBe('drop inner-reply')
      expect(h.send(ipipPacket(FROM_B, reply()))).toBe('reply')
      expect(h.send(udpPacket({ sourcePort: 3 }))).toBe('ipip b')
      const datagram = udpPacket({ source: P1, destination: CLIENT, sourcePort: 53, destinationPort: 3 })
      expect(h.send(ipipPacket(FROM_B, datagram))).toBe('reply')
    })
  })

  describe('a backend node', () => {
    it('serves a tunneled flow, and tunnels its replies to the receiver', () => {
      const h = cluster({ entryNode: C })
      expect(h.send(ipipPacket(FROM_C, tcpPacket({ sourcePort: 1 })))).toBe('local')
      expect(h.send(reply())).toBe('ipip c')
    })

    it("tunnels the replies for a peer's own client to that peer, while it has its hook on lo", () => {
      const h = cluster({ entryNode: C })
      h.changeMember(B, { sourceAddresses: [vip(CLIENT).address] })
      expect(h.send(reply())).toBe('ipip c')
      h.changeMember(B, { hasLoopbackHook: true })
      expect(h.send(reply())).toBe('ipip b')
      h.changeMember(B, { existing: 'reset' })
      expect(h.send(reply())).toBe('ipip c')
    })

    it('does not reset its server when the receiver is confirmed down', () => {
      const h = cluster({ entryNode: C })
      h.changeMember(C, { existing: 'reset' })
      expect(h.send(tcpPacket({ source: P1, destination: CLIENT, sourcePort: 80, flags: 'PA' }))).toBe('ipip c')
    })
  })
}
