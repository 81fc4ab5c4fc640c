/** Tests close notifications from the backend node to the entry node, for connections that end without a client FIN. */
import { describe, expect, it } from 'vitest'
import { ENDED_WORDS } from '../../../datapath/flows/transfer.ts'
import { FlowNotificationQueue, endFlows } from '../../../datapath/rules/ended-flows.ts'
import { B, C, Harness, P1, SELF } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { socketsOn } from '../../system/sockets/socket-lists.ts'

const CLIENT = parseIpv4('10.9.0.9')
const VIP = parseIpv4(P1)
const PORTS = ((1 << 16) | 80) >>> 0
const INITIAL = 1_000

/** Makes a host that passes one connection on to B. */
function passingOn(): Harness {
  const h = new Harness({ ring: Uint16Array.of(B) })
  h.send(tcpPacket({ sourcePort: 1, flags: 'S', sequence: INITIAL }))
  h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: INITIAL + 1 }))
  expect(h.shared.flowsByMember[B]).toBe(1)
  h.nowMs += 10_000
  return h
}

function end(
  h: Harness,
  changes: { ports?: number; initial?: number; index?: number; generation?: number; sinceMs?: number } = {},
): number {
  const { ports = PORTS, initial = INITIAL, index = B, generation = 1, sinceMs = Infinity } = changes
  const ended = Uint32Array.of(CLIENT, VIP, ports, initial)
  return endFlows(h.core.flows, ended, { index, generation }, sinceMs, h.nowMs)
}

describe('a close notification', () => {
  it.each([
    { name: 'of its host', changes: {}, counted: 0 },
    {
      name: 'from the backend node, which has restarted and lacks the initial sequence number',
      changes: { initial: 0 },
      counted: 0,
    },
    { name: 'from the backend node, in response to a query', changes: { initial: 0, sinceMs: 5_000 }, counted: 0 },
    {
      name: 'from the backend node, about an earlier connection on the same port',
      changes: { initial: 7 },
      counted: 1,
    },
    { name: 'from the backend node, about another port', changes: { ports: PORTS + 1 }, counted: 1 },
    { name: "from a query that is older than the flow's last packet", changes: { sinceMs: 1_000 }, counted: 1 },
    { name: 'of another member', changes: { index: C }, counted: 1 },
    { name: 'from another node that now has the same index', changes: { generation: 2 }, counted: 1 },
  ])('$name', ({ changes, counted }) => {
    const h = passingOn()
    expect(end(h, changes)).toBe(1 - counted)
    expect(h.shared.flowsByMember[B]).toBe(counted)
    expect(h.shared.movedByMember[B], 'it has ended, and not moved').toBe(0)
    expect(end(h, changes), 'told again').toBe(0)
  })

  it('is harmless if wrong: the flow keeps its backend node, and data reactivates it', () => {
    const h = passingOn()
    end(h)
    expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: INITIAL + 1 }))).toBe('mac b')
    const data = tcpPacket({ sourcePort: 1, flags: 'A', sequence: INITIAL + 1, payload: new Uint8Array(9) })
    expect(h.send(data)).toBe('mac b')
    expect(h.shared.flowsByMember[B]).toBe(1)
  })
})

describe('a local connection that ends without a client FIN or RST', () => {
  it.each([
    {
      name: 'is reported if another node owns its VIP',
      address: { role: 'other' as const },
      told: [[CLIENT, VIP, PORTS, INITIAL]],
    },
    {
      name: 'is reported if its VIP is anycast',
      address: { isAnycast: true as const, isRouted: true as const },
      told: [[CLIENT, VIP, PORTS, INITIAL]],
    },
    { name: 'is not reported if this node owns its VIP', address: {}, told: [] },
  ])('$name', ({ address, told }) => {
    const h = new Harness({ ring: Uint16Array.of(SELF) })
    h.change({
      addresses: h.snapshot.addresses.map((one) => (one.address === VIP ? { ...one, ...address } : one)),
    })
    h.send(tcpPacket({ sourcePort: 1, flags: 'S', sequence: INITIAL }), { fromMember: true })
    h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: INITIAL + 1 }), { fromMember: true })
    h.nowMs += 10_000
    // The kernel shows another connection of the service.
    h.core.reconcileLocal(socketsOn(P1, [{ port: 2 }], h.nowMs))
    while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
    const flows = [...(h.core.ended.drain() ?? [])]
    expect(
      Array.from({ length: flows.length / ENDED_WORDS }, (_, i) => flows.slice(i * ENDED_WORDS, (i + 1) * ENDED_WORDS)),
    ).toEqual(told)
  })
})

it('the notification queue keeps its order and its size limit', () => {
  const queue = new FlowNotificationQueue(ENDED_WORDS)
  expect(queue.drain()).toBeUndefined()
  const { flows: table } = passingOn().core
  for (let i = 0; i < 70_000; i++) {
    table.client[0] = i
    queue.add(table, 0)
  }
  const flows = queue.drain()!
  expect(flows.length).toBe(65_536 * ENDED_WORDS)
  expect([...flows.subarray(1_000 * ENDED_WORDS, 1_001 * ENDED_WORDS)]).toEqual([1_000, VIP, PORTS, INITIAL])
  expect(queue.drain()).toBeUndefined()
})
