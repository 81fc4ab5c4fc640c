/** Tests the rules for clients that do not arrive on their VIP's interface (docs/design/paths.md). */
import { describe, expect, it } from 'vitest'
import { macKey } from '../../../datapath/rules/routing.ts'
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
import { C, type Harness, SELF, type SendOptions } from '../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

const MAC = Uint8Array.of(2, 0, 0, 0, 2, 1)

const verdicts = (h: Harness, options?: SendOptions): string[] => [
  ...new Set(
    [tcpPacket({}), tcpPacket({}), tcpPacket({ flags: 'A', sequence: 1_001 }), udpPacket({}), udpPacket({})].map(
      (one) => h.send(one, options),
    ),
  ),
]

export function otherNicRules(Kind: typeof Harness): void {
  function harness(clientsMac: Uint8Array, table: Partial<SnapshotTable> = {}): Harness {
    const h = new Kind({ ring: Uint16Array.of(C), hashTable: Uint16Array.of(C), ...table })
    h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, clientsMac })) })
    return h
  }

  // The eBPF programs find a VIP's interface in the delivery maps, which second-nic.test.ts covers.
  const cases = [{ has: 'lacks', mac: new Uint8Array(0) }, ...(Kind.isAlone ? [{ has: 'has', mac: MAC }] : [])]
  describe.each(cases)("a client on another NIC, if the node $has the VIP's NIC", ({ mac }) => {
    it.each([{}, { stateless: true }, { affinity: true }, { refusing: Uint16Array.of(SELF) }] as const)(
      'stays: %o',
      (table) => {
        expect(verdicts(harness(mac, table))).toEqual(['local'])
      },
    )

    it('is dropped by a node that does not run the service', () => {
      const h = harness(mac, { isRemote: true })
      expect([h.send(tcpPacket({})), h.send(udpPacket({}))]).toEqual(['drop not-backend', 'drop not-backend'])
    })

    it("is redirected if it runs on a peer's host", () => {
      expect(verdicts(harness(mac, { isRemote: true }), { isBehindPeer: true })).toEqual(['ipip c'])
    })
  })

  it("redirects a client that is not on another NIC than the VIP's", () => {
    const h = harness(MAC)
    h.core.packet.destinationMac = macKey(MAC, 0)
    expect(verdicts(h)).toEqual(['ipip c'])
  })
}
