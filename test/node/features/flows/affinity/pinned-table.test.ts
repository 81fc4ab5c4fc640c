/** An entry node's table with scripted responses, in virtual time: which clients are pinned, and when. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { SnapshotTable } from '../../../../../datapath/snapshot.ts'
import { tableOf } from '../../../../../lab/harness/core-harness.ts'
import { HELD_CLIENTS_MAX } from '../../../../../node/features/flows/affinity/messages.ts'
import { PinnedTable } from '../../../../../node/features/flows/affinity/pinned-table.ts'

const NODES = new Map(['a', 'b', 'c'].map((id, index) => [id, index]))
/** A client's number is its hash, so client 4 has slot 1. */
const [WHOLE, WITHOUT_B] = [Uint16Array.of(0, 1, 2), Uint16Array.of(0, 2, 2)]
const RTT_MS = 2

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/** A node's response, and the number of pins that the last request has reported to it. */
function backend() {
  return { clients: [] as number[], isUp: true, delayMs: RTT_MS, pinned: 0 }
}

async function entryNode(inherited?: Map<string, number[]>) {
  const backends = { a: backend(), b: backend(), c: backend() }
  const given = { table: tableOf({ affinity: true, hashTable: inherited ? WITHOUT_B : WHOLE }), nodes: NODES }
  const [published, asked] = [[] as SnapshotTable[], [] as string[]]
  const restarting: string[] = []
  const apply = () => void published.push(pins.apply(given.table, [1], given.nodes, restarting))
  const pins: PinnedTable = new PinnedTable(
    {
      async ask(id, request, timeoutMs) {
        asked.push(id)
        const node = backends[id as 'a']
        node.pinned = request.pinned
        await new Promise((resolve) => setTimeout(resolve, Math.min(node.delayMs, timeoutMs)))
        return node.isUp && node.delayMs <= timeoutMs ? node.clients : undefined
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
  const change = (hashTable: Uint16Array, nodes = NODES): void => {
    Object.assign(given, { table: { ...given.table, hashTable }, nodes })
    apply()
  }
  apply()
  if (inherited === undefined) await pinnedAfter(5_000)
  asked.length = 0
  return { ...backends, restarting, published, asked, change, pinnedAfter }
}

test('the new table applies only together with the pins, and only the node that loses slots is asked', async () => {
  const { a, b, published, asked, change, pinnedAfter } = await entryNode()
  Object.assign(a, { clients: [3] })
  Object.assign(b, { clients: [4, 7] })
  change(WITHOUT_B)
  expect(await pinnedAfter(RTT_MS)).toEqual([4, 1, 7, 1])
  expect(published.filter(({ hashTable, pinned }) => hashTable === WITHOUT_B && pinned === undefined)).toEqual([])
  expect([published.at(-1)!.hashTable, asked]).toEqual([WITHOUT_B, ['b']])
})

test('a node that returns with dead sockets does not get back the clients that have connected elsewhere', async () => {
  const { b, c, change, pinnedAfter } = await entryNode()
  change(WITHOUT_B, new Map([...NODES].filter(([id]) => id !== 'b')))
  b.clients = [4, 7]
  c.clients = [4]
  change(WITHOUT_B)
  await pinnedAfter(RTT_MS)
  change(WHOLE)
  expect(await pinnedAfter(RTT_MS)).toEqual([4, 2, 7, 1])
})

test('a restarting node that refuses all requests delays the new table by at most 5 s', async () => {
  const { b, restarting, published, change, pinnedAfter } = await entryNode()
  b.isUp = false
  restarting.push('b')
  change(WITHOUT_B)
  await pinnedAfter(4_500)
  expect(published.at(-1)!.hashTable).toBe(WHOLE)
  await pinnedAfter(500)
  expect(published.at(-1)!.hashTable).toBe(WITHOUT_B)
})

test('a client that connects while the table changes is pinned within 30 ms', async () => {
  const { b, change, pinnedAfter } = await entryNode()
  change(WITHOUT_B)
  expect(await pinnedAfter(RTT_MS)).toEqual([])
  b.clients = [4]
  expect(await pinnedAfter(30)).toEqual([4, 1])
})

test('a pin lasts while the node lists the client, and then the requests end', async () => {
  const { b, asked, change, pinnedAfter } = await entryNode()
  b.clients = [4]
  change(WITHOUT_B)
  expect([await pinnedAfter(600_000), b.pinned]).toEqual([[4, 1], 1])
  b.clients = []
  expect(await pinnedAfter(1_010)).toEqual([])
  await pinnedAfter(500)
  asked.length = 0
  expect([b.pinned, await pinnedAfter(60_000), asked]).toEqual([0, [], []])
})

test('a failure changes the table at once and removes the pins of the failed node', async () => {
  const { b, published, change, pinnedAfter } = await entryNode()
  b.clients = [4]
  change(WITHOUT_B)
  await pinnedAfter(100)
  const last = Uint16Array.of(0, 0, 0)
  change(last, new Map([['a', 0]]))
  expect([published.at(-1)!.hashTable, await pinnedAfter(0)]).toEqual([last, []])
})

test('pins outlast a restart of the backend node, but not a minute without responses', async () => {
  const { b, change, pinnedAfter } = await entryNode()
  b.clients = [4]
  change(WITHOUT_B)
  await pinnedAfter(100)
  b.isUp = false
  expect([await pinnedAfter(55_000), await pinnedAfter(10_000)]).toEqual([[4, 1], []])
})

test('a node that refuses the request and its repetition delays the change no further', async () => {
  const { b, published, change, pinnedAfter } = await entryNode()
  b.isUp = false
  change(WITHOUT_B)
  await pinnedAfter(2 * RTT_MS)
  expect(published.at(-1)!.hashTable).toBe(WITHOUT_B)
})

test('a busy node keeps its clients, and a drain lasts until the entry node uses the new table', async () => {
  const { b, c, published, change, pinnedAfter } = await entryNode()
  Object.assign(c, { clients: [5], delayMs: 3_000 })
  change(Uint16Array.of(0, 0, 0))
  for (const ms of [RTT_MS, 2_900]) {
    await pinnedAfter(ms)
    expect([published.at(-1)!.hashTable, b.pinned]).toEqual([WHOLE, 1])
  }
  expect([await pinnedAfter(200), b.pinned]).toEqual([[5, 2], 0])
})

test('a node that hangs delays the change by 5 s', async () => {
  const { b, published, change, pinnedAfter } = await entryNode()
  b.delayMs = Infinity
  change(WITHOUT_B)
  await pinnedAfter(5_000)
  expect(published.at(-1)!.hashTable).toBe(WITHOUT_B)
})

test("the previous daemon's pins apply from the first table on", async () => {
  const { pinnedAfter } = await entryNode(new Map([['b', [4]]]))
  expect([await pinnedAfter(0), await pinnedAfter(10)]).toEqual([[4, 1], []])
})

test('pins stay while the old table applies, up to the limit of a node', async () => {
  const { b, c, change, pinnedAfter } = await entryNode()
  b.clients = Array.from({ length: HELD_CLIENTS_MAX }, (_, n) => n + 1)
  change(WITHOUT_B)
  const pinned = await pinnedAfter(200)
  expect(pinned).toHaveLength(2 * HELD_CLIENTS_MAX)
  b.clients = [0]
  c.delayMs = 1_000
  change(WHOLE)
  expect((await pinnedAfter(900)).join()).toBe(pinned.join())
  expect(await pinnedAfter(1_200)).toEqual([0, 1])
})
