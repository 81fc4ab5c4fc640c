/** Tests packets that still reach the previous VIP owner because a router has a stale ARP cache. */
import { describe, expect, it } from 'vitest'
import type { SnapshotAddress, SnapshotTable } from '../../../datapath/snapshot.ts'
import { type Harness, B, C, P1, P2, vip, SELF } from '../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

/** @param Kind what decides about packets: the core alone, or behind the programs in the kernel */
export function formerVipOwnerRules(Kind: typeof Harness): void {
  function former(newVipOwner: number | undefined, table: Partial<SnapshotTable> = {}): Harness {
    const h = new Kind({ ring: Uint16Array.of(C), ...table })
    h.change({ addresses: addressesWith(h, newVipOwner) })
    return h
  }

  function addressesWith(h: Harness, newVipOwner: number | undefined): SnapshotAddress[] {
    return [
      {
        ...vip(P1),
        role: 'former',
        ...(newVipOwner === undefined ? {} : { newVipOwner }),
        flowMisses: { do: 'local' },
      },
      h.snapshot.addresses[1]!,
    ]
  }

  const syn = (sourcePort: number, destination = P1) => tcpPacket({ sourcePort, destination })

  describe('a previous VIP owner', () => {
    it('serves new flows below its local limit and sends the rest to the new owner', () => {
      const h = former(B, { localLimit: 2 })
      const open = (port: number): string => {
        const verdict = h.send(syn(port))
        h.send(tcpPacket({ sourcePort: port, flags: 'A' }))
        return verdict
      }
      expect([1, 2, 3, 4].map(open)).toEqual(['local', 'local', 'mac b', 'mac b'])
      expect(h.send(tcpPacket({ sourcePort: 3, flags: 'AP' })), 'and there they stay').toBe('mac b')
      expect(h.count('toNewAnnouncer')).toBe(2)
    })

    it('uses the ring if the new owner is ineligible', () => {
      const h = former(B)
      h.changeMember(B, { eligible: false })
      expect(h.send(syn(1))).toBe('ipip c')
      expect(former(9).send(syn(1)), 'or is nobody').toBe('ipip c')
      expect(former(SELF).send(syn(1)), 'or is this host again').toBe('ipip c')
      expect(former(undefined).send(syn(1)), 'or is not known').toBe('ipip c')
    })

    it('places the flows of its other VIPs as usual', () => {
      const h = former(B)
      h.change({ addresses: [h.snapshot.addresses[0]!, { ...h.snapshot.addresses[1]!, role: 'announcer' }] })
      expect(h.send(syn(1, P2))).toBe('ipip c')
    })

    it('keeps known flows on their backend nodes', () => {
      const h = new Kind({ ring: Uint16Array.of(C) })
      expect(h.send(syn(1))).toBe('ipip c')
      h.change({ addresses: addressesWith(h, B) })
      expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))).toBe('ipip c')
      expect(h.send(syn(1)), 'a repeated SYN, too').toBe('ipip c')
    })

    it('does the same for UDP, but not for stateless services', () => {
      expect(former(B).send(udpPacket({ destination: P1 }))).toBe('mac b')
      expect(former(B, { stateless: true }).send(syn(1))).toBe('ipip c')
    })

    it('behaves normally once it owns the VIP again', () => {
      const h = former(B)
      h.change({ addresses: [{ ...h.snapshot.addresses[0]!, role: 'announcer' }, h.snapshot.addresses[1]!] })
      expect(h.send(syn(1))).toBe('ipip c')
    })
  })
}
