/** Tests which flows count as active on which node, and the unanswered SYN counts that trigger path probes. */
import { describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { createHandoffFlows, TUPLE_WORDS } from '../../../datapath/flows/transfer.ts'
import { B, C, Harness } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { mergeHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'
import type { SnapshotAddress } from '../../../datapath/snapshot.ts'

describe('SYNs without a following ACK', () => {
  it('are counted per backend node, including retransmissions, until an ACK follows', () => {
    const h = new Harness()
    const silent = () => [h.core.unanswered.count[B], h.core.unanswered.count[C]]
    for (let i = 0; i < 3; i++) h.send(tcpPacket({ sourcePort: 1 }))
    h.send(tcpPacket({ sourcePort: 2 }))
    expect(silent()).toEqual([3, 1])
    h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
    expect(silent()).toEqual([0, 1])
  })

  it('are not counted for local flows', () => {
    const h = new Harness({ localLimit: 100 })
    for (let port = 1; port < 9; port++) h.send(tcpPacket({ sourcePort: port }))
    expect(h.core.unanswered.count.every((count) => count === 0)).toBe(true)
  })
})

describe('redirected flows', () => {
  const FLOWS = 4
  const SECOND_MS = 1_000

  /** A cluster in which this host has sent connections to B, and then lost their address to C. */
  function moved(changes: Partial<SnapshotAddress> = { role: 'former', newVipOwner: C }) {
    const h = new Harness({ ring: Uint16Array.of(B) })
    for (let port = 1; port <= FLOWS; port++) {
      h.send(tcpPacket({ sourcePort: port }))
      h.send(tcpPacket({ sourcePort: port, flags: 'A' }))
    }
    expect(counts(h)).toEqual({ sentOn: FLOWS, listed: FLOWS })
    h.nowMs += 60 * SECOND_MS
    h.core.tick(h.nowMs)
    expect(counts(h), 'though they are silent').toEqual({ sentOn: FLOWS, listed: FLOWS })
    const isMoved = (address: number): boolean => address === h.snapshot.addresses[0]!.address
    const change = (to: Partial<SnapshotAddress>): void => {
      h.change({ addresses: h.snapshot.addresses.map((one) => (isMoved(one.address) ? { ...one, ...to } : one)) })
      h.core.tick(h.nowMs)
    }
    change({ flowMisses: { do: 'wait' }, ...changes })
    return { h, change }
  }

  /** Numbers of flows that policies and people are told, and of those in a list of the active ones. */
  function counts(h: Harness) {
    const { active, activeHere } = h.core.exportFlows({ filter: {}, from: 0, limit: 0 }, h.nowMs)
    const listed = h.core.exportFlows({ filter: { active: true }, from: 0, limit: 100 }, h.nowMs)
    expect([listed.matched, listed.isActive.length]).toEqual([active, active])
    return { sentOn: h.shared.flowsByMember[B]!, listed: active - activeHere }
  }

  function wait(h: Harness, ms: number): void {
    for (let passed = 0; passed < ms; passed += 100) {
      h.nowMs += 100
      h.core.tick(h.nowMs)
    }
  }

  it('stop counting once another node owns their VIP', () => {
    const { h } = moved()
    expect(counts(h)).toEqual({ sentOn: 0, listed: 0 })
    expect(h.core.flows.entries, 'what still comes finds its way').toBe(FLOWS)
    expect(h.shared.movedByMember[B], 'no flow has ended').toBe(-FLOWS)
  })

  it('keep counting while stale ARP caches still send their packets here', () => {
    const { h } = moved()
    h.send(tcpPacket({ sourcePort: 1, flags: 'A' }))
    wait(h, SECOND_MS)
    expect(counts(h)).toEqual({ sentOn: 1, listed: 1 })
    wait(h, 3 * SECOND_MS)
    expect(counts(h)).toEqual({ sentOn: 0, listed: 0 })
  })

  it('count again when the VIP returns', () => {
    const { h, change } = moved()
    change({ role: 'announcer' })
    expect(counts(h)).toEqual({ sentOn: FLOWS, listed: FLOWS })
    expect(h.shared.movedByMember[B]).toBe(0)
    for (let port = 1; port <= FLOWS; port++) h.send(tcpPacket({ sourcePort: port, flags: 'FA', sequence: 1_001 }))
    expect(counts(h)).toEqual({ sentOn: 0, listed: 0 })
    expect(h.shared.movedByMember[B], 'those have ended').toBe(0)
  })

  it('keep counting while a node with stale cluster state briefly stops announcing', () => {
    const { h, change } = moved({ role: 'other' })
    expect(counts(h).sentOn).toBe(FLOWS)
    wait(h, 2 * SECOND_MS)
    change({ role: 'announcer' })
    wait(h, 5 * SECOND_MS)
    expect(counts(h).sentOn).toBe(FLOWS)
    change({ role: 'other' })
    wait(h, 5 * SECOND_MS)
    expect(counts(h)).toEqual({ sentOn: 0, listed: 0 })
  })

  it('count for an anycast VIP while its route is advertised', () => {
    const { h, change } = moved({ role: 'other', isAnycast: true, isRouted: true })
    wait(h, 5 * SECOND_MS)
    expect(counts(h).sentOn).toBe(FLOWS)
    // The field is deleted, not undefined, since snapshots lack it then.
    const withdrawn = h.snapshot.addresses.map((address) => ({ ...address }))
    for (const address of withdrawn) delete address.isRouted
    h.change({ addresses: withdrawn })
    wait(h, 2 * SECOND_MS)
    expect(counts(h)).toEqual({ sentOn: 0, listed: 0 })
    change({ isRouted: true })
    wait(h, 2 * SECOND_MS)
    expect(counts(h), 'they may go on coming by others').toEqual({ sentOn: 0, listed: 0 })
    expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 1_001 })), 'the same way as before').toBe('mac b')
    expect(counts(h)).toEqual({ sentOn: 1, listed: 1 })
    expect(h.shared.movedByMember[B], 'no flow has ended or begun').toBe(1 - FLOWS)
    expect([...(h.core.back.drain() ?? [])], 'who had it is asked').toHaveLength(TUPLE_WORDS)
  })

  it('count as moved, not as new, after a handoff', () => {
    const { h } = moved()
    const { members } = h.snapshot
    const handed = createHandoffFlows(1, 'destination', h.nowMs)
    handed.protocol[0] = 6
    handed.client[0] = h.clientNumber('10.9.0.8')
    handed.vip[0] = h.snapshot.addresses[0]!.address
    handed.ports[0] = (7 << 16) | 80
    handed.state[0] = FLOW_STATES.indexOf('established')
    handed.destination[0] = C
    handed.generation[0] = members[C]!.generation
    expect(h.core.duringHandoff(() => mergeHandoffFlows(h.core.flows, h.core.routing, handed, h.nowMs))).toMatchObject({
      taken: 1,
    })
    expect([h.shared.flowsByMember[C], h.shared.movedByMember[C]]).toEqual([1, 1])
  })
})
