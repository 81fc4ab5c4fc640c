/** The replication of bans between whole daemons, whose monotonic clocks differ. */
import { expect, it } from 'vitest'
import type { BansJson } from '../../node/base/schema/ban-api.ts'
import { BANS_MAX } from '../../node/features/access/ban-list.ts'
import { type Cluster, inCluster } from './cluster.ts'

const [A, B, C] = ['192.0.2.10/32', '192.0.2.11/32', '2001:db8:bad::/48']

const ban = (c: Cluster, name: string, blocks: string[], forMs = 3_600_000) =>
  c.post(name, 'ban', { blocks, forMs, reason: 'spam' })
const bansOf = async (c: Cluster, name: string) => (await c.get<BansJson>(name, 'bans')).bans

/** Lets time pass. @returns the distinct lists that the nodes then have */
async function listsAfter(c: Cluster, ms: number): Promise<string[][]> {
  await c.pass(ms)
  const lists = await Promise.all(
    c.running.map(async (name) => (await bansOf(c, name)).map(({ block }) => block).toSorted()),
  )
  return [...new Map(lists.map((list) => [list.join(), list])).values()]
}

it('concurrent bans hold on all nodes, and expire on all', () =>
  inCluster({}, async (c) => {
    await Promise.all([ban(c, 'h2', [A], 5_000), ban(c, 'h3', [C], 9_000)])
    expect(await listsAfter(c, 500)).toEqual([[A, C]])
    expect(await bansOf(c, 'h1')).toContainEqual(
      expect.objectContaining({ block: A, writer: 'h2', reason: 'spam', leftMs: expect.closeTo(4_500, -2) }),
    )
    expect([await c.request(), await c.request(undefined, 1)]).toEqual([undefined, expect.any(String)])
    expect([await listsAfter(c, 1_300), await c.request()]).toEqual([[[C]], expect.any(String)])
    expect(await listsAfter(c, 4_000)).toEqual([[]])
    expect(await c.events('ban', ['h2'])).toEqual([`banned ${A} for 5.0 s: spam`])
  }))

it('a ban reaches nodes beyond the six neighbors within a second', { tags: 'long' }, () =>
  inCluster({ nodes: 16 }, async (c) => {
    await ban(c, 'h7', [A])
    expect(await listsAfter(c, 1_000)).toEqual([[A]])
  }),
)

it('both sides of a partition merge, and the stale side does not undo an unban', () =>
  inCluster({}, async (c) => {
    await ban(c, 'h3', [A])
    await c.pass(500)
    const heal = c.isolate('h3')
    await Promise.all([c.post('h1', 'unban', { blocks: [A] }), ban(c, 'h2', [B]), ban(c, 'h3', [C])])
    expect(await listsAfter(c, 61_000)).toEqual([[B], [A, C]])
    heal()
    expect(await c.watch(10_000, async () => (await bansOf(c, 'h1')).some(({ block }) => block === A))).toEqual([false])
    expect(await listsAfter(c, 0)).toEqual([[B, C]])
  }))

it('a rebooted node keeps its bans, and a node that was down fetches them', () =>
  inCluster({}, async (c) => {
    const boot = c.powerOff('h3')
    await ban(c, 'h1', [A, C])
    await c.pass(10_000)
    c.powerOff('h1')
    c.powerOff('h2')()
    boot()
    expect(await listsAfter(c, 5_000)).toEqual([[A, C]])
  }))

it('bans beyond the limit are refused, and the lists converge after two partitions filled it', { tags: 'long' }, () =>
  inCluster({}, async (c) => {
    const fill = async (name: string, count: number): Promise<void> => {
      const blocks = Array.from({ length: count }, (_, n) => `10${name[1]}.64.${n >> 8}.${n & 255}`)
      while (blocks.length > 0) await ban(c, name, blocks.splice(0, 1_000))
    }
    const heal = c.isolate('h2')
    await c.pass(5_000)
    await fill('h1', BANS_MAX)
    await expect(ban(c, 'h1', [A])).rejects.toMatchObject({ code: 'E_BANS_FULL' })
    // An extension needs no space.
    await ban(c, 'h1', ['101.64.0.0'], 7_200_000)
    await fill('h2', BANS_MAX / 2)
    heal()
    expect((await listsAfter(c, 20_000)).map(({ length }) => length)).toEqual([BANS_MAX])
  }),
)
