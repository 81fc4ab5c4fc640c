/** A floating IP's replies to a peer's own clients are tunneled to that peer. Its prober would never see such a reply. */
import { afterEach, describe, expect, it } from 'vitest'
import { ADDRESS_PROBE_SEQUENCE, ARRIVAL_FIRST_PORT } from '../../../datapath/packet/probes-layout.generated.ts'
import type { SnapshotAddress } from '../../../datapath/snapshot.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, Harness, P1, vip } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'

const PEER = '10.9.0.9'

function configure(h: Harness, fields: Partial<SnapshotAddress>): void {
  h.change({ addresses: [{ ...vip(P1), role: 'other', isFloatingIp: true, flowMisses: { do: 'local' }, ...fields }] })
  h.changeMember(C, { sourceAddresses: [vip(PEER).address], hasLoopbackHook: true })
}

afterEach(() => KernelHarness.closeAll())

describe.each(['SA', 'RA'])("the reply to a peer's address probe (%s)", (flags) => {
  const fields = { source: P1, destination: PEER, sourcePort: 80, destinationPort: ARRIVAL_FIRST_PORT, flags }
  const toProber = tcpPacket({ ...fields, acknowledgement: ADDRESS_PROBE_SEQUENCE + 1 })
  const toClient = tcpPacket({ ...fields, acknowledgement: 1_001 })

  it('leaves the receiver without a tunnel', { tags: 'long' }, () => {
    const h = new KernelHarness()
    configure(h, { isRouted: true })
    h.keepUp()
    const addedBytes = (packet: Uint8Array): number =>
      runBpfProgram(h.programs.fd('dpr_egress')!, frameOf(packet)).frame.length - frameOf(packet).length
    expect([toProber, toClient].map(addedBytes)).toEqual([0, 20])
  })

  it("goes from another node's worker to the receiver", () => {
    const h = new Harness()
    configure(h, { entryNode: B })
    expect([h.send(toProber), h.send(toClient)]).toEqual(['ipip b', 'ipip c'])
  })
})
