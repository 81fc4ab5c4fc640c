/** Local connections that open and close between two turns of the worker. */
import { afterEach, describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../datapath/flows/flow.ts'
import type { FlowFilter } from '../../../datapath/flows/pages.ts'
import { Entries, HashMap } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { EVENT, KEY, KNOWN, SHARED } from '../../../datapath/kernel/state/layout.ts'
import { ENDED, OPENED, RST } from '../../../datapath/rules/flow-table.ts'
import { B, P1, vip } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { ipv6Of, pattern, tcpPacket, useFamily } from '../../../lab/harness/packets.ts'

const CLIENT = '10.9.0.9'
const LOCAL_ONLY = { localLimit: Infinity }
/** The hash of the harness crowds consecutive ports into few buckets. */
const spread = (port: number) => ((port & 0xff) << 8) | (port >>> 8)
const segment = (sourcePort: number, flags: string, sequence: number, bytes = 0) =>
  tcpPacket({
    sourcePort: spread(sourcePort),
    flags,
    sequence,
    acknowledgement: flags === 'S' ? 0 : 5_000,
    payload: pattern(bytes),
  })

function connect(h: KernelHarness, port: number, initial = 1_000, steps = ['S', 'A', 'FA']): void {
  for (const flags of steps) expect(h.sendUnread(segment(port, flags, initial + Number(flags !== 'S')))).toBe('local')
}

function withShortFlows(count: number, capacity = 1_024): KernelHarness {
  const h = new KernelHarness(LOCAL_ONLY, capacity)
  pass(h, 1_000)
  for (let port = 1; port <= count; port++) connect(h, port)
  pass(h, 0)
  return h
}

function pass(h: KernelHarness, ms: number): void {
  h.nowMs += ms
  h.keepUp()
  h.core.tick(h.nowMs)
}

const stateOf = (h: KernelHarness, port: number) =>
  h.core.flows.state[h.core.find(h.clientNumber(CLIENT), vip(P1).address, spread(port) * 2 ** 16 + 80, h.nowMs)]
const pageOf = (h: KernelHarness, filter: FlowFilter) => h.core.exportFlows({ filter, from: 0, limit: 2_000 }, h.nowMs)

afterEach(() => {
  KernelHarness.closeAll()
  useFamily(4)
})

describe('a short local flow', () => {
  it('is counted but gets no entry, even if its port is reused', () => {
    const h = withShortFlows(3)
    connect(h, 1, 90_000_000)
    pass(h, 50)
    expect([h.count('flowsLocal'), h.count('flowEntries'), h.count('activeFlows')]).toEqual([4, 3, 0])
    for (const filter of [{ active: true }, { withoutShort: true }, { states: ['rst'] }] as const) pageOf(h, filter)
    expect(h.core.flows.entries).toBe(0)
  })

  it('does not hide an open connection that stays silent', () => {
    const h = withShortFlows(1)
    for (const port of [1, 2]) connect(h, port, 90_000_000, ['S', 'A'])
    pass(h, 0)
    expect([h.count('activeFlows'), h.count('flowEntries')]).toEqual([2, 2])
  })

  it.each([4, 6] as const)('is found by a lookup and by a listing: IPv%i', (family) => {
    useFamily(family)
    const h = withShortFlows(2)
    expect([stateOf(h, 1), h.core.flows.entries]).toEqual([ENDED, 1])
    const page = pageOf(h, { clientPort: spread(2) })
    expect(Array.from(page.state, (state) => FLOW_STATES[state])).toEqual(['fin'])
    expect(page.ipv6).toEqual(family === 6 ? ipv6Of(CLIENT) : undefined)
  })

  it.each([
    ['stays half-closed during a download', 'A', 0, ENDED],
    ['is reopened by data', 'A', 10, OPENED],
    ['is reset', 'R', 0, RST],
  ])('%s', (_, flags, bytes, state) => {
    const h = withShortFlows(1)
    pass(h, 9_000)
    expect(h.send(segment(1, flags, 1_002, bytes))).toBe('local')
    expect([h.core.flows.entries, h.core.activeFlows(0), stateOf(h, 1)]).toEqual([1, Number(state === OPENED), state])
  })

  it('expires, unlike a redirected connection that has taken its port', () => {
    const h = withShortFlows(2)
    h.change({ tables: [{ ...h.snapshot.tables[0]!, localLimit: 0, ring: Uint16Array.of(B) }] })
    for (const packet of [segment(1, 'S', 7_000), segment(1, 'A', 7_001)]) expect(h.sendUnread(packet)).toBe('mac b')
    pass(h, 119_000)
    expect(h.count('flowEntries')).toBe(2)
    pass(h, 2_000)
    expect([h.sendUnread(segment(1, 'A', 7_001)), h.sendUnread(segment(2, 'A', 1_002))]).toEqual(['mac b', 'punted'])
  })

  it('leaves no copy in the overflow map if two CPUs have added it', () => {
    const h = withShortFlows(0)
    connect(h, 1)
    // The second CPU found the bucket full. Its event takes the place of the FIN's.
    const { bytes } = h.memory.shared
    const [first, second] = [SHARED.events, SHARED.events + EVENT.bytes]
    bytes.copyWithin(second, first, first + EVENT.stamp)
    bytes[second + EVENT.isApart] = 1
    const [overflow, copy] = [new HashMap(h.memory.maps.flows), new Entries(1, KEY.bytes, KNOWN.bytes)]
    copy.keys.bytes.set(bytes.subarray(first + EVENT.key, first + EVENT.key + KEY.bytes))
    overflow.addOne(copy, 0)
    pass(h, 0)
    expect(overflow.find(copy, 0)).toBe(true)
    for (const ms of [8_200_000, 0]) pass(h, ms)
    expect([h.count('flowEntries'), overflow.find(copy, 0)]).toEqual([0, false])
  })

  it('is inherited by the next daemon', () => {
    const before = withShortFlows(1)
    connect(before, 2)
    const after = new KernelHarness(LOCAL_ONLY, 1_024, { nowMs: before.nowMs }, 'tc', before)
    expect(Array.from(pageOf(after, {}).state, (state) => FLOW_STATES[state])).toEqual(['fin', 'fin'])
  })

  it('is evicted from a full table, oldest first', () => {
    const h = withShortFlows(70, 64)
    expect([stateOf(h, 1), stateOf(h, 70), h.count('endedEvicted')]).toEqual([undefined, ENDED, 6])
  })

  it('is listed in steps among many', { tags: 'long' }, () => {
    const h = withShortFlows(1_500, 4_096)
    expect([pageOf(h, {}), pageOf(h, {})]).toMatchObject([
      { matched: 0, next: 0 },
      { matched: 1_500, next: -1 },
    ])
  })
})
