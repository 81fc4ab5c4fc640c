/** Tests half-open flows in the eBPF maps. */
import { afterEach, describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import { createHandoffFlows } from '../../../datapath/flows/transfer.ts'
import { SHARED } from '../../../datapath/kernel/state/layout.ts'
import { FlowHash } from '../../../datapath/kernel/state/half-open.ts'
import { mergeHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'
import type { SnapshotAddress } from '../../../datapath/snapshot.ts'
import { B, Harness, P1, P2, SELF } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'
import { socketsOn } from '../../system/sockets/socket-lists.ts'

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

function scan(h: Harness): void {
  h.core.reconcileLocal(socketsOn(P1, [{ client: CLIENT, port: 7, state: 'handshake' }], h.nowMs))
  while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
}

function sync(h: Harness, newAddress = P2): void {
  const flows = createHandoffFlows(1, 'destination', h.nowMs)
  flows.protocol[0] = PROTOCOL_TCP
  flows.client[0] = parseIpv4(CLIENT)
  flows.vip[0] = parseIpv4(P1)
  flows.ports[0] = (7 << 16) | 80
  flows.state[0] = FLOW_STATES.indexOf('half-open')
  flows.destination[0] = SELF
  mergeHandoffFlows(
    h.core.flows,
    h.core.routing,
    { ...flows, newAddresses: Uint32Array.of(parseIpv4(newAddress)) },
    h.nowMs,
  )
}

describe.each([
  ['a socket scan', 'user space', scan, Harness],
  ['a socket scan', 'eBPF', scan, KernelHarness],
  ['a flow sync', 'user space', sync, Harness],
  ['a flow sync', 'eBPF', sync, KernelHarness],
])('a half-open socket that %s finds, in %s', (_finder, _datapath, find, Datapath) => {
  const fields = { source: CLIENT, sourcePort: 7 }
  const syn = tcpPacket({ ...fields, sequence: 1_000 })
  const ack = tcpPacket({ ...fields, sequence: 1_001, acknowledgement: 5_000, flags: 'A' })

  function setRole(h: Harness, role: SnapshotAddress['role'], flowMisses: SnapshotAddress['flowMisses']): void {
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, role, flowMisses }, p2!] })
    h.nowMs += 1_000
  }

  // The reply to the SYN was lost, and the retransmission has opened the connection on the previous VIP owner.
  it.each([
    [{ do: 'previous', member: B }, 'mac b'],
    [{ do: 'wait' }, 'hold'],
  ] as const)('does not capture a connection after a failover: %j', (flowMisses, verdict) => {
    const h = new Datapath({ ring: Uint16Array.of(B) })
    setRole(h, 'other', { do: 'wait' })
    expect(h.send(syn, { fromMember: true })).toBe('local')
    h.nowMs += 30_000
    setRole(h, 'announcer', flowMisses)
    for (let round = 0; round < 2; round++) {
      find(h)
      expect(h.send(ack)).toBe(verdict)
    }
  })

  it('keeps a handshake from before the first start, although its hash selects a peer', () => {
    const h = new Datapath({ stateless: true, ring: Uint16Array.of(B), hashTable: Uint16Array.of(B) })
    find(h)
    expect(h.send(ack)).toBe('local')
  })

  it('does not disturb a handshake in progress', () => {
    const h = new Datapath({ ring: Uint16Array.of(SELF) })
    setRole(h, 'announcer', { do: 'previous', member: B })
    expect(h.send(syn)).toBe('local')
    find(h)
    expect(h.send(ack)).toBe('local')
  })
})

it.each([
  ['user space', Harness],
  ['eBPF', KernelHarness],
])('a retransmitted SYN stays with a half-open socket from before the first start, in %s', (_datapath, Datapath) => {
  const h = new Datapath({ ring: Uint16Array.of(B) })
  sync(h, P1)
  expect([7, 8].map((sourcePort) => h.send(tcpPacket({ source: CLIENT, sourcePort })))).toEqual(['local', 'mac b'])
})
