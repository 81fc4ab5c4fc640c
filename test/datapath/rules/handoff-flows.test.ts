/** Tests flow handoff, flow lookups, and the packets that are held meanwhile. */
import { describe, expect, it, test } from 'vitest'
import { FLOW_STATES, type FlowState } from '../../../datapath/flows/flow.ts'
import { ABSENT_MS, LOOKUP_TIMEOUT_MS } from '../../../datapath/flows/limits.ts'
import { createHandoffFlows, type HandoffFlows } from '../../../datapath/flows/transfer.ts'
import type { SnapshotAddress, SnapshotMember } from '../../../datapath/snapshot.ts'
import { B, C, Harness, P1, SELF } from '../../../lab/harness/core-harness.ts'
import { pattern, tcpPacket } from '../../../lab/harness/packets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { socketsOn } from '../../system/sockets/socket-lists.ts'
import {
  FlowLookups,
  LOOKUP_RETRIES,
  LOOKUP_NOT_FOUND,
  LOOKUP_TIMED_OUT,
  LOOKUP_RATE_LIMITED,
  LOOKUP_PENDING,
  HeldPackets,
} from '../../../datapath/rules/flow-misses.ts'
import { mergeHandoffFlows } from '../../../datapath/rules/handoff-flows.ts'

const CLIENT = '10.9.0.9'
const PORTS = ((40_000 << 16) | 80) >>> 0
const fields = { source: CLIENT, sourcePort: 40_000, destination: P1, destinationPort: 80 }
const syn = tcpPacket({ ...fields, flags: 'S', id: 1 })
const ack = tcpPacket({ ...fields, flags: 'A', id: 2 })
const fin = tcpPacket({ ...fields, flags: 'FA', sequence: 1_001, id: 3 })

interface Handed {
  word?: HandoffFlows['word']
  destination?: number
  generation?: number
  state?: FlowState
  sinceMs?: number
  vip?: string
  port?: number
}

function hand(h: Harness, handed: Handed = {}): number {
  const { word = 'destination', destination = C, generation = 1, state = 'established', sinceMs = h.nowMs } = handed
  const flows = createHandoffFlows(1, word, sinceMs)
  flows.protocol[0] = 6
  flows.client[0] = parseIpv4(CLIENT)
  flows.vip[0] = parseIpv4(handed.vip ?? P1)
  flows.ports[0] = ((40_000 << 16) | (handed.port ?? 80)) >>> 0
  flows.state[0] = FLOW_STATES.indexOf(state)
  flows.destination[0] = destination
  flows.generation[0] = generation
  return mergeHandoffFlows(h.core.flows, h.core.routing, flows, h.nowMs).taken
}

describe('a handed-off flow', () => {
  const rows: [name: string, before: (h: Harness) => void, handed: Handed, then: string][] = [
    ['goes to its backend node', () => undefined, {}, 'ipip c'],
    ["is local if this node's kernel has its socket", () => undefined, { destination: SELF }, 'local'],
    ['of a backend node whose index was reassigned', () => undefined, { generation: 2 }, 'local'],
    ['of a rewriter', () => undefined, { word: 'rewriter', destination: B }, 'mac b'],
    ['opened here after the sync began: the SYN wins', (h) => void h.send(syn), { sinceMs: 500 }, 'mac b'],
    [
      'opened here long before',
      (h) => {
        h.send(syn)
        h.nowMs += 5_000
      },
      {},
      'ipip c',
    ],
    [
      'reported by an entry node and already in the table',
      (h) => {
        h.send(syn)
        h.nowMs += 5_000
      },
      { word: 'rewriter' },
      'mac b',
    ],
    [
      'whose existing entry is closed',
      (h) => {
        h.send(syn)
        h.send(ack)
        h.send(fin)
      },
      { sinceMs: 0 },
      'ipip c',
    ],
    [
      'with a half-open socket on a peer and a closed entry here',
      (h) => {
        h.send(syn)
        h.send(ack)
        h.send(fin)
      },
      { state: 'half-open', sinceMs: 0 },
      'mac b',
    ],
    [
      'that a peer has reported as half-open: neither gets it',
      (h) => void hand(h, { destination: B, state: 'half-open' }),
      {},
      'local',
    ],
    [
      'that is half-open, and that a peer has reported as established',
      (h) => void hand(h, { destination: B }),
      { state: 'half-open' },
      'local',
    ],
    [
      'that is half-open, on a port whose earlier connection a peer has reported as closed',
      (h) => void hand(h, { destination: B, state: 'fin' }),
      { state: 'half-open' },
      'local',
    ],
    ['that a second backend node also claims: neither gets it', (h) => void hand(h, { destination: B }), {}, 'local'],
    [
      'that a second backend node also claims, after a flow lookup',
      (h) => void hand(h, { destination: B }),
      { word: 'all' },
      'ipip c',
    ],
    [
      'whose entry points to another backend node that is gone',
      (h) => {
        hand(h, { destination: B })
        const members = h.snapshot.members.map((one, i) => (i === B ? { ...one!, generation: 2 } : one))
        h.change({ members })
      },
      {},
      'ipip c',
    ],
    [
      'of which this node has already forwarded a packet to another backend node',
      (h) => {
        h.send(syn)
        h.send(ack)
        h.nowMs += 5_000
      },
      {},
      'local',
    ],
    [
      'with a half-open socket on a peer, left from a SYN that was retransmitted elsewhere',
      (h) => {
        h.send(syn)
        h.nowMs += 1_000
      },
      { state: 'half-open', sinceMs: 2_000 },
      'mac b',
    ],
    [
      'with a half-open socket on a peer, although the handshake completed elsewhere',
      (h) => {
        hand(h, { destination: B, state: 'half-open' })
        h.send(ack)
      },
      { state: 'half-open' },
      'mac b',
    ],
    [
      'known only from a half-open socket, and now from a second one',
      (h) => void hand(h, { destination: B, state: 'half-open' }),
      { state: 'half-open' },
      'ipip c',
    ],
    [
      'with a closing socket on another peer, possibly stale',
      (h) => void hand(h, { destination: B }),
      { state: 'fin' },
      'mac b',
    ],
    [
      'with a closing socket on this node',
      (h) => void hand(h, { destination: B }),
      { state: 'fin', destination: SELF },
      'mac b',
    ],
    [
      'with a closing socket, while an older handshake is under way: a lookup decides',
      (h) => {
        h.send(syn)
        for (const role of ['other', 'announcer'] as const) {
          h.nowMs += 1_000
          h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role, flowMisses: { do: 'ask' } })) })
        }
      },
      { state: 'fin' },
      'hold',
    ],
    ['known only from a closing socket', (h) => void hand(h, { destination: B, state: 'fin' }), {}, 'ipip c'],
    ['with a local socket, but claimed by a peer', (h) => void hand(h, { destination: SELF }), {}, 'local'],
    [
      'whose existing entry comes from a single spoofed packet',
      (h) => {
        h.send(ack, { fromMember: true })
        h.nowMs += 1_000
      },
      {},
      'ipip c',
    ],
    [
      'where slots decide',
      (h) => h.change({ tables: [{ ...h.snapshot.tables[0]!, stateless: true, ring: Uint16Array.of(B) }] }),
      {},
      'mac b',
    ],
  ]
  it.each(rows)('%s', (_name, before, handed, then) => {
    const h = new Harness()
    before(h)
    hand(h, handed)
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe(then)
  })

  it.each<[string, Handed]>([
    ['an address that is not a VIP', { vip: '10.1.0.7' }],
    ['no service', { port: 81 }],
    ['another protocol’s state', { state: 'confirmed' }],
  ])('is rejected: %s', (_name, handed) => {
    const h = new Harness()
    expect([hand(h, handed), h.core.flows.entries]).toEqual([0, 0])
  })
})

describe.each([
  ['over', [syn, ack, fin]],
  ['half-open', [syn]],
])('an entry of a flow that was %s before this node took over the VIP', (_standing, packets) => {
  const rows: [string, Partial<SnapshotAddress>, string][] = [
    ['during flow sync', { role: 'other', flowMisses: { do: 'hold' } }, 'hold'],
    [
      "while the previous owner's host is still up",
      { role: 'announcer', flowMisses: { do: 'previous', member: B } },
      'mac b',
    ],
    ['from then on', { role: 'announcer', flowMisses: { do: 'ask' } }, 'hold'],
  ]
  it.each(rows)('is ignored %s, until the flow is handed off', (_name, now, then) => {
    const h = new Harness({ localLimit: 9 })
    for (const packet of packets) h.send(packet)
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, role: 'other', flowMisses: { do: 'hold', elsewhere: true } }, p2!] })
    h.nowMs += 1_000
    h.change({ addresses: [{ ...p1!, ...now }, p2!] })
    // The own kernel's list still has what is left of a handshake.
    hand(h, { destination: SELF, state: 'half-open' })
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe(then)
    hand(h)
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 10 }))).toBe('ipip c')
  })

  it('is ignored if it comes from a half-open socket whose SYN the datapath did not see', () => {
    const h = new Harness({ localLimit: 9 })
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'ask' } }, p2!] })
    hand(h, { destination: SELF, state: 'half-open' })
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe('hold')
    const nobodys = Uint32Array.of(parseIpv4(CLIENT), parseIpv4(P1), PORTS)
    h.core.flowMisses.asked.deny(nobodys, (...flow) => h.core.flows.hashOf(...flow, 6), h.nowMs)
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 10 }))).toBe('local')
  })

  it('is not routed by hash during a flood while a peer has yet to respond', () => {
    const h = new Harness({ localLimit: 9 })
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'wait' } }, p2!] })
    h.core.flows.crowdedMs = h.nowMs
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe('hold')
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'previous', member: B } }, p2!] })
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe('mac b')
  })

  it.each<[string, Partial<SnapshotMember>, string]>([
    ['by mac', {}, 'mac b'],
    ['by MAC although no probe succeeds', { mode: 'ipip' }, 'mac b'],
    ['only with a shared L2 segment', { mode: 'ipip', ifindex: 0 }, 'hold'],
  ])('goes to the previous owner %s', (_name, changes, then) => {
    const h = new Harness({ localLimit: 9 })
    const [p1, p2] = h.snapshot.addresses
    const members = h.snapshot.members.map((one, i) => (i === B ? { ...one!, ...changes } : one))
    h.change({ members, addresses: [{ ...p1!, flowMisses: { do: 'previous', member: B } }, p2!] })
    const send = () => h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))
    expect(send()).toBe(then)
    // The flow stays there however long it takes: the host lives.
    h.nowMs += LOOKUP_TIMEOUT_MS
    expect(send()).toBe(then)
  })

  it('triggers a flow lookup while it is forwarded to the previous owner', () => {
    const h = new Harness({ localLimit: 9 })
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'previous', member: B } }, p2!] })
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe('mac b')
    expect([...h.core.flowMisses.asked.drain()!]).toEqual([parseIpv4(CLIENT), parseIpv4(P1), PORTS])
    hand(h)
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 10 }))).toBe('ipip c')
  })

  it('is held indefinitely while this node cannot run lookups', () => {
    const h = new Harness({ localLimit: 9 })
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'ask' } }, p2!] })
    const send = () => h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))
    expect(send()).toBe('hold')
    h.core.flowMisses.asked.drain()
    h.core.leaseFresh = false
    h.nowMs += LOOKUP_TIMEOUT_MS + 1
    expect(send()).toBe('hold')
    h.core.leaseFresh = true
    h.core.flowMisses.asked.drain()
    for (let retry = 0; retry < LOOKUP_RETRIES; retry++) {
      h.nowMs += LOOKUP_TIMEOUT_MS
      expect([send(), h.core.flowMisses.asked.wanted], 'retried').toEqual(['hold', 1])
      h.core.flowMisses.asked.drain()
    }
    h.nowMs += LOOKUP_TIMEOUT_MS
    expect(send()).toBe('local')
  })

  it('is trusted if this node has owned the VIP throughout', () => {
    const h = new Harness({ localLimit: 9 })
    for (const packet of [syn, ack, fin]) h.send(packet)
    h.nowMs += 1_000
    const [p1, p2] = h.snapshot.addresses
    h.change({ addresses: [{ ...p1!, flowMisses: { do: 'ask' } }, p2!] })
    expect(h.send(tcpPacket({ ...fields, flags: 'A', id: 9 }))).toBe('local')
  })
})

describe('a flow lookup', () => {
  const treat = (asked: FlowLookups, nowMs: number, port = 1, isPatient = false): number =>
    asked.treat(port, 1, 2, port, nowMs, isPatient)
  it('is sent once, and a negative result is cached for ten seconds', () => {
    const asked = new FlowLookups()
    expect([treat(asked, 0), treat(asked, 1)]).toEqual([LOOKUP_PENDING, LOOKUP_PENDING])
    const flows = asked.drain()!
    expect([[...flows], asked.drain()]).toEqual([[1, 2, 1], undefined])
    asked.deny(flows, () => 1, 5)
    expect([treat(asked, 6), treat(asked, 4 + ABSENT_MS)]).toEqual([LOOKUP_NOT_FOUND, LOOKUP_NOT_FOUND])
    expect([treat(asked, 5 + ABSENT_MS), asked.wanted]).toEqual([LOOKUP_PENDING, 1])
  })

  it('times out after three seconds, and restarts if the flow is found and lost again', () => {
    const asked = new FlowLookups()
    treat(asked, 0)
    expect([treat(asked, LOOKUP_TIMEOUT_MS - 1), treat(asked, LOOKUP_TIMEOUT_MS)]).toEqual([
      LOOKUP_PENDING,
      LOOKUP_TIMED_OUT,
    ])
    treat(asked, 0, 2)
    asked.answered(2, 1, 2, 2)
    expect(treat(asked, 60_000, 2)).toBe(LOOKUP_PENDING)
  })

  it('does not time out while an unreachable peer may have the flow, and finishes afterward', () => {
    const asked = new FlowLookups()
    const waits = [0, LOOKUP_TIMEOUT_MS - 1, LOOKUP_TIMEOUT_MS, 20_000].map((nowMs) => {
      const treatment = treat(asked, nowMs, 1, true)
      return [treatment, asked.drain() !== undefined]
    })
    expect(waits).toEqual([true, false, true, true].map((isAsked) => [LOOKUP_PENDING, isAsked]))
    const laterMs = 20_000 + LOOKUP_TIMEOUT_MS
    // A packet that was kept is decided again when it is time to ask once more.
    expect([laterMs - 1, laterMs].map((nowMs) => asked.mayDecide(1, 1, 2, 1, nowMs, true))).toEqual([false, true])
    // The last question could not settle it: there is one more.
    expect([treat(asked, laterMs), asked.drain() !== undefined]).toEqual([LOOKUP_PENDING, true])
    expect(asked.mayDecide(1, 1, 2, 1, laterMs + LOOKUP_TIMEOUT_MS, false)).toBe(true)
    expect(treat(asked, laterMs + LOOKUP_TIMEOUT_MS)).toBe(LOOKUP_TIMED_OUT)
  })

  it('is limited to a thousand per second', () => {
    const asked = new FlowLookups(1_000)
    let waits = 0
    for (let i = 0; i < 20_000; i++) {
      if (treat(asked, i / 10, 1_000 + i) === LOOKUP_PENDING) waits++
      asked.drain()
    }
    // The burst of 250, and one for each whole millisecond.
    expect(waits).toBe(2_249)
    expect(treat(asked, 1_999.9, 5)).toBe(LOOKUP_RATE_LIMITED)
  })
})

test('the last two packets of a flow are buffered, the oldest flows are evicted, and all expire', () => {
  const held = new HeldPackets(3, 8)
  const keep = (flow: number, byte: number, nowMs: number): boolean =>
    held.keep(flow & 1, flow, 7, PORTS, Uint8Array.of(byte, byte), 0, 2, nowMs)
  for (const byte of [1, 2, 3]) keep(10, byte, 0)
  for (const flow of [11, 12, 13]) keep(flow, flow, 1)
  expect([held.waiting, held.forgotten]).toEqual([3, 3])
  keep(13, 99, 2)
  expect(held.keep(0, 1, 7, PORTS, new Uint8Array(9), 0, 9, 2)).toBe(false)
  const packets: number[] = []
  const taken = held.release(
    (_hash, client) => client === 13,
    (bytes) => packets.push(bytes[0]!),
    10,
  )
  expect([taken, packets, held.waiting]).toEqual([2, [13, 99], 2])
  held.expire(2)
  expect([held.waiting, held.forgotten]).toEqual([0, 5])
  expect(
    held.release(
      () => true,
      () => undefined,
      10,
    ),
  ).toBe(0)
})

it('a flow of a server with hidden sockets is looked up only once', () => {
  const h = new Harness({ ring: Uint16Array.of(B) })
  const [p1, p2] = h.snapshot.addresses
  h.change({ addresses: [{ ...p1!, flowMisses: { do: 'ask' } }, p2!] })
  const data = tcpPacket({ sourcePort: 7, flags: 'PA', sequence: 5, payload: pattern(9) })
  const decideAfterNobody = (): string => {
    expect(h.send(data)).toBe('hold')
    const asked = h.core.flowMisses.asked.drain()!
    h.core.flowMisses.asked.deny(asked, (...flow) => h.core.flows.hashOf(...flow, 6), h.nowMs)
    const verdict = h.send(data)
    h.nowMs += 11_000
    return verdict
  }
  expect([decideAfterNobody(), decideAfterNobody()], 'it may be anybody’s').toEqual(['local', 'local'])
  h.core.reconcileLocal(socketsOn(P1, [], h.nowMs))
  while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
  expect(decideAfterNobody()).toBe('local')
  expect(h.send(data)).toBe('local')
})

it('a held flow miss gets no entry after a retransmitted SYN has moved to this node', () => {
  const h = new Harness({ ring: Uint16Array.of(B) })
  const [p1, p2] = h.snapshot.addresses
  h.core.reconcileLocal(socketsOn(P1, [], h.nowMs))
  while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
  const syn = tcpPacket({ sourcePort: 8, flags: 'S', sequence: 1 })
  expect(h.send(syn)).not.toBe('local')
  h.change({ addresses: [{ ...p1!, flowMisses: { do: 'ask' } }, p2!] })
  h.change({ tables: h.snapshot.tables.map((table) => ({ ...table, refusing: Uint16Array.of(B) })) })
  h.nowMs += 1_000
  expect(h.send(syn)).toBe('local')
  const data = tcpPacket({ sourcePort: 7, flags: 'PA', sequence: 5, payload: pattern(9) })
  expect([h.send(data), h.send(data)]).toEqual(['hold', 'hold'])
})
