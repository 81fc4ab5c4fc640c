/** An entry node and its backend nodes in virtual time: which clients are pinned, and when. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { SnapshotTable } from '../../../../../datapath/snapshot.ts'
import { tableOf } from '../../../../../lab/harness/core-harness.ts'
import { HeldClients } from '../../../../../node/features/flows/affinity/held-clients.ts'
import { HELD_CLIENTS_MAX, readClients, TOPIC_HELD } from '../../../../../node/features/flows/affinity/messages.ts'
import { PinnedTable } from '../../../../../node/features/flows/affinity/pinned-table.ts'
import { hashesOf } from '../../../../../node/state/services/advertised.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'

const [FTP, OTHER] = serviceTableOf({
  services: [21, 22].map((port) => ({ protocol: 'tcp', port, affinity: 'client' })),
}).all
const NODES = new Map(['a', 'b', 'c'].map((id, index) => [id, index]))
/** A client's number is its hash, so client 4 has slot 1. */
const [WHOLE, WITHOUT_B] = [Uint16Array.of(0, 1, 2), Uint16Array.of(0, 2, 2)]
const RTT_MS = 2

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

function backend() {
  const state = {
    clients: [] as number[],
    service: FTP!,
    isReleased: false,
    isUp: true,
    delayMs: RTT_MS,
    warnings: [] as string[],
  }
  let respond: (from: string, request: unknown) => Promise<Uint8Array>
  const held = new HeldClients({
    membership: {
      onAsk(_topic, handler) {
        respond = handler as never
        return () => undefined
      },
    },
    async flows(each) {
      const flow = { service: state.service, isActive: false, isSession: true, lastMs: 0 }
      for (const client of state.clients) each({ ...flow, client: [client, 0] })
    },
    hashOf: (client) => client,
    isReady: () => state.isUp,
    warn: (why) => state.warnings.push(why),
    nowMs: Date.now,
  })
  held.serve(() => state.isReleased)
  return Object.assign(state, { held, respond: respond! })
}

async function site(inherited?: Map<string, number[]>) {
  const backends = { a: backend(), b: backend(), c: backend() }
  const given = { table: tableOf({ affinity: true, fallback: inherited ? WITHOUT_B : WHOLE }), nodes: NODES }
  const [published, asked] = [[] as SnapshotTable[], [] as string[]]
  const apply = () => void published.push(pins.apply(given.table, [hashesOf(FTP!).id], given.nodes))
  const pins: PinnedTable = new PinnedTable(
    {
      async ask(id, request, timeoutMs) {
        asked.push(id)
        const { delayMs } = backends[id as 'a']
        await new Promise((resolve) => setTimeout(resolve, Math.min(delayMs, timeoutMs)))
        if (delayMs > timeoutMs) return undefined
        const parsed = TOPIC_HELD.read(Buffer.from(JSON.stringify(request)))
        return await backends[id as 'a'].respond('entry', parsed).then(readClients, () => undefined)
      },
      changed: apply,
      nowMs: Date.now,
    },
    inherited,
  )
  const pinnedAfter = async (ms: number) => {
    await vi.advanceTimersByTimeAsync(ms)
    return [...(published.at(-1)!.pinned ?? [])]
  }
  const change = (fallback: Uint16Array, nodes = NODES): void => {
    Object.assign(given, { table: { ...given.table, fallback }, nodes })
    apply()
  }
  apply()
  if (inherited === undefined) await pinnedAfter(5_000)
  asked.length = 0
  return { ...backends, published, asked, change, pinnedAfter }
}

test('the new table applies only together with the pins, and only the node that loses slots is asked', async () => {
  const { a, b, published, asked, change, pinnedAfter } = await site()
  Object.assign(a, { clients: [3] })
  Object.assign(b, { clients: [7, 4, 4] })
  change(WITHOUT_B)
  expect(await pinnedAfter(RTT_MS)).toEqual([4, 1, 7, 1])
  expect(published.filter(({ fallback, pinned }) => fallback === WITHOUT_B && pinned === undefined)).toEqual([])
  expect([published.at(-1)!.fallback, asked]).toEqual([WITHOUT_B, ['b']])
})

test('a client that connects while the table changes is pinned within 30 ms', async () => {
  const { b, change, pinnedAfter } = await site()
  change(WITHOUT_B)
  expect(await pinnedAfter(RTT_MS)).toEqual([])
  b.clients = [4]
  expect(await pinnedAfter(30)).toEqual([4, 1])
})

test.each([
  ['its connections end', { clients: [] }],
  ['a deploy releases it', { isReleased: true }],
  ['it has connections only to a service with another table', { service: OTHER }],
])('a pin lasts until %s, and then the requests end', async (_what, ending) => {
  const { b, asked, change, pinnedAfter } = await site()
  b.clients = [4]
  change(WITHOUT_B)
  expect([await pinnedAfter(600_000), b.held.pinnedCount([FTP!]), b.held.pinnedCount([OTHER!])]).toEqual([[4, 1], 1, 0])
  Object.assign(b, ending)
  expect(await pinnedAfter(1_010)).toEqual([])
  await pinnedAfter(500)
  asked.length = 0
  expect([b.held.pinnedCount([FTP!]), await pinnedAfter(60_000), asked]).toEqual([0, [], []])
})

test('clients stay on their second choice when their node returns', async () => {
  const { c, change, pinnedAfter } = await site()
  change(WITHOUT_B)
  await pinnedAfter(5_000)
  c.clients = [4, 5]
  change(WHOLE)
  expect(await pinnedAfter(RTT_MS)).toEqual([4, 2])
})

test('a failure changes the table at once and removes the pins of the failed node', async () => {
  const { b, published, change, pinnedAfter } = await site()
  b.clients = [4]
  change(WITHOUT_B)
  await pinnedAfter(100)
  const last = Uint16Array.of(0, 0, 0)
  change(last, new Map([['a', 0]]))
  expect([published.at(-1)!.fallback, await pinnedAfter(0)]).toEqual([last, []])
})

test('pins outlast a restart of the backend node, but not a minute without responses', async () => {
  const { b, change, pinnedAfter } = await site()
  b.clients = [4]
  change(WITHOUT_B)
  await pinnedAfter(100)
  b.isUp = false
  expect([await pinnedAfter(55_000), await pinnedAfter(10_000)]).toEqual([[4, 1], []])
})

test('a node that refuses the request and its repetition delays the change no further', async () => {
  const { b, published, change, pinnedAfter } = await site()
  b.isUp = false
  change(WITHOUT_B)
  await pinnedAfter(2 * RTT_MS)
  expect(published.at(-1)!.fallback).toBe(WITHOUT_B)
})

test('a busy node keeps its clients, and a drain lasts until the entry node uses the new table', async () => {
  const { b, c, published, change, pinnedAfter } = await site()
  Object.assign(c, { clients: [5], delayMs: 3_000 })
  change(Uint16Array.of(0, 0, 0))
  for (const ms of [RTT_MS, 2_900]) {
    await pinnedAfter(ms)
    expect([published.at(-1)!.fallback, b.held.pinnedCount([FTP!])]).toEqual([WHOLE, 1])
  }
  expect([await pinnedAfter(200), b.held.pinnedCount([FTP!])]).toEqual([[5, 2], 0])
})

test('a node that hangs delays the change by 5 s', async () => {
  const { b, published, change, pinnedAfter } = await site()
  b.delayMs = Infinity
  change(WITHOUT_B)
  await pinnedAfter(5_000)
  expect(published.at(-1)!.fallback).toBe(WITHOUT_B)
})

test("the previous daemon's pins apply from the first table on", async () => {
  const { pinnedAfter } = await site(new Map([['b', [4]]]))
  expect([await pinnedAfter(0), await pinnedAfter(10)]).toEqual([[4, 1], []])
})

test('a node keeps a limited number of clients, and warns', async () => {
  const { b, change, pinnedAfter } = await site()
  b.clients = Array.from({ length: HELD_CLIENTS_MAX + 1 }, (_, n) => n)
  change(WITHOUT_B)
  expect(await pinnedAfter(200)).toHaveLength(2 * HELD_CLIENTS_MAX)
  expect(b.warnings).toEqual([expect.stringContaining('only 16000 of 16001')])
})
