/** Which clients are probed after a network partition, and when. */
import { expect, it } from 'vitest'
import type { ProbedConnection } from '../../../../../datapath/flows/flow.ts'
import type { FlowPage } from '../../../../../datapath/flows/pages.ts'
import { B, Harness, P1, vip } from '../../../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../../../lab/harness/packets.ts'
import { parseIpv6 } from '../../../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../../../system/ip/ipv6-number.ts'
import { FIN } from '../../../../../datapath/rules/flow-states.ts'
import { VanishedClients } from '../../../../../node/features/flows/sync/vanished-clients.ts'
import { memberOf } from '../../../members.ts'
import type { Member } from '../../../../../gossip/types.ts'

/** A host where one connection goes on, one is over and one lives elsewhere; and where a client of UDP is being served. */
function scene(ownAliases: number[] = []) {
  const h = new Harness({ ring: Uint16Array.of(B), localLimit: 3 })
  h.send(udpPacket({ sourcePort: 4 }))
  for (const sourcePort of [1, 2, 3]) {
    h.send(tcpPacket({ sourcePort }))
    h.send(tcpPacket({ sourcePort, flags: 'A' }))
  }
  h.send(tcpPacket({ sourcePort: 2, flags: 'FA', sequence: 1_001 }))
  const asked: number[] = []
  const clock = { nowMs: 0 }
  const vanished = new VanishedClients({
    datapath: { exportFlows: async (query) => h.core.exportFlows(query, h.nowMs) },
    self: () => h.snapshot.self,
    publishedIpv6: () => undefined,
    ownAliases: () => ownAliases,
    // The port of a redirected connection is negative.
    ask: ({ ports, isRedirected }) => void asked.push(isRedirected ? -(ports >>> 16) : ports >>> 16),
    now: () => clock.nowMs,
  })
  const see = (changes: Partial<Member>, record: Partial<Member['record']> = {}): void =>
    vanished.see([memberOf('h1', {}, { self: true }), memberOf('h2', record, changes)])
  const at = async (ms: number): Promise<number[]> => {
    clock.nowMs = ms
    await vanished.tick()
    return asked.splice(0)
  }
  return { h, clock, see, at, vanished }
}

/** A host with many connections, listed by an engine that only notes what it is asked. */
function crowd(pages: readonly FlowPage[]) {
  const clock = { nowMs: 0 }
  const lists: { limit: number; atMs: number }[] = []
  const asked: ProbedConnection[] = []
  const vanished = new VanishedClients({
    datapath: {
      async exportFlows({ from, limit }) {
        lists.push({ limit, atMs: performance.now() })
        return { ...pages[from]!, next: from + 1 < pages.length ? from + 1 : -1 }
      },
    },
    self: () => 0,
    publishedIpv6: () => PUBLISHED_IPV6,
    ask: (connection) => void asked.push(connection),
    now: () => clock.nowMs,
  })
  for (const status of ['dead', 'alive'] as const) {
    vanished.see([memberOf('h1', {}, { self: true }), memberOf('h2', {}, { status })])
  }
  return { clock, lists, asked, vanished }
}

const PUBLISHED_IPV6 = parseIpv6('2001:db8::101')!

function pageOf(clients: readonly Uint8Array[]): FlowPage {
  const count = clients.length
  return {
    matched: count,
    active: count,
    activeHere: count,
    next: -1,
    protocol: new Uint8Array(count).fill(6),
    client: Uint32Array.from(clients, (client) => ipv6Number(client, 0)),
    ipv6: Uint8Array.from(clients.flatMap((client) => [...client])),
    published: new Uint32Array(count).fill(ipv6Number(PUBLISHED_IPV6, 0)),
    ports: new Uint32Array(count),
    state: new Uint8Array(count),
    destination: new Uint16Array(count),
    generation: new Uint32Array(count),
    seenMs: new Float64Array(count),
    createdMs: new Float64Array(count),
    isActive: new Uint8Array(count).fill(1),
  }
}

it('probes the clients of local connections three times after an unresponsive peer returns', async () => {
  const { see, at, vanished } = scene()
  see({ status: 'dead', deadReason: 'silent' })
  expect(await at(10_000)).toEqual([])
  see({ status: 'alive' })
  expect(await at(10_500)).toEqual([])
  expect(await at(11_000)).toEqual([1])
  // The member is still there, which is no other return.
  see({ status: 'alive' })
  expect(await at(12_000)).toEqual([])
  expect(await at(15_000)).toEqual([1])
  expect(await at(25_000)).toEqual([])
  expect(await at(26_000)).toEqual([1])
  expect(await at(60_000)).toEqual([])
  expect(vanished.asked).toBe(3)
})

it('also probes the connections that were redirected from the node IP', async () => {
  const { see, at } = scene([vip(P1).address])
  see({ status: 'dead', deadReason: 'silent' })
  see({ status: 'alive' })
  expect(await at(1_000)).toEqual([1, -3])
})

it('probes a redirected flow that its backend node reported as ended after the partition', async () => {
  const { h, clock, see, at } = scene([vip(P1).address])
  const { flows } = h.core
  const entry = flows.ports.findIndex((ports) => ports >>> 16 === 3)
  clock.nowMs = h.nowMs + 2_000
  see({ status: 'dead', deadReason: 'silent' })
  clock.nowMs += 8_000
  flows.setState(entry, FIN, clock.nowMs)
  see({ status: 'alive' })
  expect(await at(clock.nowMs + 1_000)).toEqual([1, -3])
  // The next outage begins after the flow has ended.
  await at(clock.nowMs + 60_000)
  await at(clock.nowMs)
  see({ status: 'dead', deadReason: 'silent' })
  see({ status: 'alive' })
  expect(await at(clock.nowMs + 1_000)).toEqual([1])
})

it('probes an ended flow that was opened between two partitions in quick succession', async () => {
  const { h, clock, see, at } = scene([vip(P1).address])
  const { flows } = h.core
  const entry = flows.ports.findIndex((ports) => ports >>> 16 === 3)
  for (const sinceMs of [h.nowMs - 3_000, h.nowMs + 1_000]) {
    clock.nowMs = sinceMs
    see({ status: 'dead', deadReason: 'silent' })
    clock.nowMs += 2_000
    see({ status: 'alive' })
  }
  flows.setState(entry, FIN, clock.nowMs)
  expect(await at(clock.nowMs + 1_000)).toEqual([1, -3])
})

it('also probes after a suspicion long enough for the peer to have declared this node dead', async () => {
  const { see, at } = scene()
  see({ status: 'suspect' })
  await at(600)
  see({ status: 'alive' })
  expect(await at(1_600)).toEqual([1])
})

it('probes again after the next return, when due', async () => {
  const { see, at } = scene()
  for (const [backMs, expected] of [
    [10_000, [1]],
    [50_000, [1]],
  ] as const) {
    see({ status: 'dead', deadReason: 'silent' })
    expect(await at(backMs)).toEqual([])
    see({ status: 'alive' })
    expect(await at(backMs + 900)).toEqual([])
    expect(await at(backMs + 1_000)).toEqual(expected)
    expect(await at(backMs + 5_000)).toEqual(expected)
    expect(await at(backMs + 16_000)).toEqual(expected)
  }
})

it('does not probe for a peer that was forgotten in the meantime', async () => {
  const { see, at, vanished } = scene()
  see({ status: 'dead', deadReason: 'silent' })
  vanished.see([memberOf('h1', {}, { self: true })])
  see({ status: 'alive' })
  expect(await at(5_000)).toEqual([])
})

it('probes IPv6 clients by their full addresses, in small batches and never concurrently', async () => {
  const clients = ['2001:db8:1::1', '2001:db8:1::2', '2001:db8:1::3'].map((text) => parseIpv6(text)!)
  const { clock, lists, asked, vanished } = crowd([pageOf(clients.slice(0, 2)), pageOf(clients.slice(2))])
  clock.nowMs = 1_000
  const first = vanished.tick()
  clock.nowMs = 5_000
  await vanished.tick()
  await first
  expect(asked.map(({ ipv6 }) => ipv6)).toEqual(clients.map((client) => ({ client, published: PUBLISHED_IPV6 })))
  expect(lists.map(({ limit }) => limit)).toEqual([40, 40])
  expect(lists[1]!.atMs - lists[0]!.atMs).toBeGreaterThan(90)
  await vanished.tick()
  expect(asked).toHaveLength(6)
})

it('does not probe when an unresponsive peer leaves', async () => {
  const { see, at } = scene()
  see({ status: 'dead', deadReason: 'silent' })
  see({ status: 'left' })
  expect(await at(5_000)).toEqual([])
})

it.each<[string, Partial<Member>, Partial<Member['record']>]>([
  ['whose daemon alone was down', { status: 'dead', deadReason: 'daemon-only' }, {}],
  ['that was only briefly suspect', { status: 'suspect' }, {}],
  ['whose host has rebooted', { status: 'dead', deadReason: 'silent' }, { bootId: 'another' }],
])('does not probe after the return of a peer %s', async (_what, before, after) => {
  const { see, at } = scene()
  see(before)
  see({ status: 'alive' }, after)
  expect(await at(5_000)).toEqual([])
})
