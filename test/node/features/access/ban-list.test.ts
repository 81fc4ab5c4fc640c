/** Properties of the ban list's merge: order independence, convergence with and without overflow, and tombstones. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { BanList, BUCKETS, GRACE_MS, keyOf, type Ban, type Cursor } from '../../../../node/features/access/ban-list.ts'

const RUNS = { seed: 45, numRuns: 40 }
const BLOCK = '203.0.113.7/32'

const ban = (fields: Partial<Ban> = {}): Ban => {
  const { untilMs = 1_000 } = fields
  return { block: BLOCK, writer: 'h1', version: 1, reason: '', untilMs, keepUntilMs: untilMs + GRACE_MS, ...fields }
}

const anyBan = fc
  .record({
    block: fc.nat(5).map((host) => `203.0.113.${host}/32`),
    writer: fc.constantFrom('h1', 'h2'),
    version: fc.nat(3),
    reason: fc.constantFrom('', 'spam'),
    untilMs: fc.constantFrom(0, 1_000, 2_000),
  })
  .map(ban)
const anyBans = fc.array(anyBan, { maxLength: 30, size: 'max' })

function listOf(bans: readonly Ban[], bansMax?: number): BanList {
  const list = new BanList(bansMax)
  for (const one of bans) list.merge([one], 0)
  return list
}

const sorted = (bans: Ban[]): Ban[] => bans.toSorted((a, b) => keyOf(a).localeCompare(keyOf(b)))
const versions = (list: BanList): string[] => sorted(list.active(0)).map((one) => `${keyOf(one)} ${one.version}`)

/** Runs a complete pull in pages of three. @returns whether it changed the bans */
function pull(into: BanList, from: BanList, nowMs = 0): boolean {
  let [after, isChanged]: [Cursor | undefined, boolean] = [undefined, false]
  do {
    const page = from.differing(into.digest(nowMs), after, 3, nowMs)
    isChanged = into.merge(page.bans, nowMs).length > 0 || isChanged
    after = page.next
  } while (after !== undefined)
  return isChanged
}

/** Lets every list pull from every other until nothing changes. */
function settle(lists: readonly BanList[]): void {
  for (let round = 0; round < 20; round++) {
    if (!lists.flatMap((into) => lists.map((from) => pull(into, from))).includes(true)) return
  }
  throw new Error('the lists keep changing')
}

describe('merging', () => {
  it('gives the same entries in any order, in any batches and with repetitions', async () => {
    const orders = anyBans.chain((bans) =>
      fc.tuple(fc.constant(bans), fc.shuffledSubarray([...bans, ...bans], { minLength: 2 * bans.length })),
    )
    const property = fc.property(orders, ([bans, shuffled]) => {
      const batched = new BanList()
      batched.merge(shuffled, 0)
      expect(sorted(batched.entries(0))).toEqual(sorted(listOf(bans).entries(0)))
      expect(batched.merge(bans, 0)).toEqual([])
    })
    await fc.assert(property, RUNS)
  })

  it('makes three nodes converge on the bans of a node that received everything', async () => {
    const property = fc.property(fc.tuple(anyBans, anyBans, anyBans), (parts) => {
      const lists = parts.map((bans) => listOf(bans))
      settle(lists)
      // Tombstones are exchanged only where the bans differ, which is enough to end every ban that one supersedes.
      for (const list of lists) expect(versions(list)).toEqual(versions(listOf(parts.flat())))
    })
    await fc.assert(property, RUNS)
  })

  it('makes three nodes converge on one list within the limit when their bans overflow it', async () => {
    const property = fc.property(fc.tuple(anyBans, anyBans, anyBans), (parts) => {
      const lists = parts.map((bans) => listOf(bans, 3))
      settle(lists)
      expect(lists[0]!.active(0).length).toBeLessThanOrEqual(3)
      for (const list of lists) expect(versions(list)).toEqual(versions(lists[0]!))
    })
    await fc.assert(property, RUNS)
  })

  it('keeps the newest bans when the list overflows', () => {
    const list = listOf(
      [3, 1, 4, 2].map((version) => ban({ block: `203.0.113.${version}/32`, version })),
      2,
    )
    expect([list.active(0).map(({ version }) => version), list.evicted]).toEqual([[3, 4], 2])
  })

  it('keeps concurrent bans of one address, each for its own duration', () => {
    const list = listOf([ban({ untilMs: 9_000 }), ban({ writer: 'h2', version: 99 })])
    expect([0, 1_000, 9_000].map((nowMs) => list.active(nowMs).length)).toEqual([2, 1, 0])
  })
})

describe('tombstones', () => {
  it('keep a stale peer from restoring a ban at any time, even after a shorter ban', async () => {
    const long = ban({ untilMs: 10 * GRACE_MS })
    const property = fc.property(fc.integer({ min: 100, max: 12 * GRACE_MS }), fc.boolean(), (nowMs, isBannedAgain) => {
      const [list, stale] = [listOf([long, { ...long, untilMs: 0 }]), listOf([long])]
      if (isBannedAgain) list.merge([list.draft({ ...long, untilMs: 100 }, 0)], 0)
      list.entries(nowMs)
      pull(list, stale, nowMs)
      pull(stale, list, nowMs)
      expect([list.active(nowMs), stale.active(nowMs)]).toEqual([[], []])
    })
    await fc.assert(property, RUNS)
  })

  it('do not block a new ban from a writer whose clock went back', () => {
    const list = listOf([ban({ version: 5_000, untilMs: 0 })])
    list.merge([list.draft(ban(), 7)], 0)
    expect(list.active(0)).toMatchObject([{ version: 5_001 }])
  })

  it('end after the grace period, and are limited in number', () => {
    const list = new BanList(10, 2)
    list.merge(
      [1, 2, 3].map((host) => ban({ block: `203.0.113.${host}/32` })),
      0,
    )
    expect(list.entries(1_000).map(({ block }) => block)).toEqual(['203.0.113.2/32', '203.0.113.3/32'])
    expect(list.entries(1_000 + GRACE_MS)).toEqual([])
  })
})

it('a draft never shortens the current ban', () => {
  const list = listOf([ban({ reason: 'first' })])
  expect(list.draft(ban({ untilMs: 500 }), 9)).toMatchObject({ reason: 'first', untilMs: 1_000, version: 1 })
  expect(list.draft(ban({ untilMs: 2_000 }), 9)).toMatchObject({ reason: '', untilMs: 2_000, version: 9 })
})

it('pages list every entry exactly once, and equal lists exchange nothing', () => {
  const list = listOf(Array.from({ length: 600 }, (_, n) => ban({ block: `10.9.${n >> 8}.${n & 255}/32` })))
  const empty = Array.from({ length: BUCKETS }, () => 0)
  const listed: Ban[] = []
  let next: Cursor | undefined
  do {
    const page = list.differing(empty, next, 50, 0)
    listed.push(...page.bans)
    next = page.next
  } while (next !== undefined)
  expect(sorted(listed)).toEqual(sorted(list.active(0)))
  expect(list.differing(list.digest(0), undefined, 50, 0).bans).toEqual([])
})
