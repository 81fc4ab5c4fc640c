/** One node's bans: requests to peers, unbans, limits and invalid input. test/world/bans.test.ts has whole clusters. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import { BAN_MS_MAX } from '../../../../node/base/schema/ban-api.ts'
import type { Ban } from '../../../../node/features/access/ban-list.ts'
import {
  encodePage,
  PAGE_ROWS,
  TOPIC_BANS_PULL,
  TOPIC_BANS_PUSH,
  type Row,
} from '../../../../node/features/access/ban-messages.ts'
import { banRoutes } from '../../../../node/interfaces/api/ban-routes.ts'
import type { Member, MemberRecord, MembershipEvent } from '../../../../gossip/types.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { Bans } from '../../../../node/features/access/bans.ts'
import { FakeMembership } from '../../fake-membership.ts'
import { memberOf } from '../../members.ts'

const [A, B, WIDE] = ['203.0.113.7/32', '2001:db8:bad::/48', '203.0.113.0/24']
const HOUR_MS = 3_600_000

let membership: FakeMembership
let notify: ((event: MembershipEvent) => void) | undefined
let bans: Bans
let warnings: Warnings
let saved: { all: Ban[]; recent: Ban[] }
let savedRows: number
/** Every list that was passed to the datapath. */
let enforced: (readonly string[])[]

beforeEach(async () => {
  vi.useFakeTimers()
  membership = new FakeMembership([memberOf('h1', { id: 'h1', offers: new Uint8Array() })])
  membership.onEvent = (listener) => {
    notify = listener
    return () => (notify = undefined)
  }
  saved = { all: [], recent: [] }
  savedRows = 0
  setMember('h2')
  start()
  await after(1_000)
  membership.asks.asked.length = 0
})
afterEach(async () => {
  await bans.close()
  const timers = await vi.advanceTimersByTimeAsync(10).then(() => vi.getTimerCount())
  vi.useRealTimers()
  expect(timers, 'timers left').toBe(0)
})

function start(): void {
  enforced = []
  warnings = new Warnings()
  bans = new Bans({
    membership,
    name: 'h1',
    file: {
      load: () => [[...saved.all, ...saved.recent]],
      async save(entries, _nowMs, _wallMs, part = 'all') {
        saved = { all: saved.all, recent: [], [part]: [...entries] }
        savedRows += entries.length
      },
    },
    enforce: (blocks) => enforced.push(blocks),
    emit: () => undefined,
    log: { warn: () => undefined },
    warnings,
    now: () => performance.now(),
    wall: () => Date.now(),
  })
}

/** Adds or replaces a peer that has no bans. */
function setMember(id: string, record: Partial<MemberRecord> = {}, status: Member['status'] = 'alive'): void {
  const member = memberOf(id, { id, ...record }, { status })
  membership.change([...membership.list.filter((one) => one.record.id !== id), member])
  for (const { name } of [TOPIC_BANS_PULL, TOPIC_BANS_PUSH]) membership.asks.prepare(id, name, () => encodePage([]))
  notify?.({ type: 'facts', member })
}

/** Advances the time. @returns the list that the datapath then has */
async function after(ms: number): Promise<string[]> {
  await vi.advanceTimersByTimeAsync(ms)
  return (enforced.at(-1) ?? []).toSorted()
}

const post = async (path: string, body: Record<string, unknown>) => await banRoutes(bans)[path]!.post!(body)
const push = (rows: unknown[], from = 'h2') =>
  membership.asks.ask(from, TOPIC_BANS_PUSH.name, encodePage(rows as Row[]))
const banOnPeer = (blocks: string[], reason: string) =>
  push(blocks.map((block) => [block, 'h2', 1, reason, HOUR_MS, HOUR_MS]))
const pushes = () => membership.asks.asked.filter(({ topic }) => topic === TOPIC_BANS_PUSH.name)
const addresses = (count: number, first = 100): string[] =>
  Array.from({ length: count }, (_, n) => `${first}.64.${n >> 8}.${n & 255}/32`)

describe('propagation', () => {
  it('of 300 members, only six get a new ban, and none gets it twice', async () => {
    for (let n = 3; n <= 300; n++) setMember(`h${n}`)
    await after(1_000)
    for (const from of ['h7', 'h8']) {
      await push([[A, 'h2', 1, '', HOUR_MS, HOUR_MS]], from)
      await after(100)
      expect(pushes()).toHaveLength(6)
    }
  })

  it('an idle node sends two requests a minute and leaves the datapath alone', async () => {
    await banOnPeer([A], '')
    await after(60_000)
    expect(membership.asks.asked.map(({ topic }) => topic)).toEqual([TOPIC_BANS_PULL.name, TOPIC_BANS_PULL.name])
    expect(enforced).toEqual([[A]])
  })

  it('batches rapid changes for the datapath', async () => {
    for (const block of addresses(100)) await Promise.all([bans.ban([block], HOUR_MS, ''), after(5)])
    expect(await after(500)).toEqual(addresses(100).toSorted())
    expect(enforced.length).toBeLessThanOrEqual(5)
  })

  it('retries after a failure that membership did not notice', async () => {
    membership.asks.prepare('h2', TOPIC_BANS_PUSH.name, () =>
      pushes().length < 3 ? Promise.reject(new Error('no connection')) : new Uint8Array(),
    )
    await bans.ban([A], HOUR_MS, '')
    await after(5_000)
    expect(pushes().map(({ question }) => TOPIC_BANS_PUSH.read(question)!.rows[0]![0])).toEqual([A, A, A])
  })

  it('a longer ban changes the end for nftables, and leaves the datapath alone', async () => {
    for (const forMs of [HOUR_MS, 2 * HOUR_MS]) {
      const untilMs = Date.now() + forMs
      await bans.ban([A], forMs, '')
      await after(1_000)
      expect(bans.enforced).toEqual([[A, untilMs]])
    }
    expect(enforced).toEqual([[A]])
  })

  it('a restarted node enforces its saved bans before any timer runs', async () => {
    for (const block of [A, B]) await Promise.all([banOnPeer([block], ''), after(100)])
    await bans.close()
    start()
    expect(enforced).toEqual([[A, B]])
  })
})

describe('saving', () => {
  const savedBlocks = () => new Set([...saved.all, ...saved.recent].map(({ block }) => block))

  it('a burst of single bans and unbans does not rewrite a long list each time', async () => {
    await bans.ban(addresses(1_000), HOUR_MS, '')
    await after(100)
    savedRows = 0
    for (const block of addresses(10, 101)) {
      await bans.ban([block], HOUR_MS, '')
      expect(savedBlocks()).toContain(block)
      await bans.unban([block])
    }
    expect(savedRows).toBeLessThan(1_000)
    await after(1_000)
    expect([saved.all.length, saved.recent.length]).toEqual([1_010, 0])
  })

  it('the recent bans of a crashed daemon survive the first ban of the next', async () => {
    await bans.ban([A], HOUR_MS, '')
    const atCrash = saved
    await bans.close()
    saved = atCrash
    start()
    await bans.ban([B], HOUR_MS, '')
    expect(savedBlocks()).toEqual(new Set([A, B]))
  })
})

describe('unban', () => {
  it('lifts the bans of all writers, and reports a wider ban', async () => {
    await Promise.all([bans.ban([A], HOUR_MS, ''), banOnPeer([A, WIDE], '')])
    await after(500)
    expect(await post('/v1/unban', { blocks: ['203.0.113.7', '192.0.2.1'] })).toMatchObject({
      lifted: [{ writer: 'h1' }, { writer: 'h2' }],
      unmatched: ['192.0.2.1/32'],
      stillBanned: [{ block: A, by: { block: WIDE, writer: 'h2' } }],
    })
    expect(await after(500)).toEqual([WIDE])
    await post('/v1/unban', { blocks: 'all' })
    expect(await after(500)).toEqual([])
  })

  it("with a reason lifts only this node's bans that have the reason", async () => {
    await bans.ban([A], HOUR_MS, 'jail')
    await bans.ban([B], HOUR_MS, 'manual')
    await banOnPeer([A], 'jail')
    await after(500)
    const { lifted, stillBanned } = await bans.unban([A, B], 'jail')
    expect(lifted).toMatchObject([{ block: A, writer: 'h1' }])
    expect(stillBanned.map(({ by }) => by.writer)).toEqual(['h2', 'h1'])
  })
})

describe('IPv6 subnets', () => {
  const [ONE, TWO, SUBNET] = ['2001:db8:5::1/128', '2001:db8:5::2/128', '2001:db8:5::/64']
  const ban = (block: string, forMs = HOUR_MS) =>
    post('/v1/ban', { blocks: [block], forMs, reason: 'jail', ipv6Subnet: true })
  const unban = (block: string) => post('/v1/unban', { blocks: [block], ownReason: 'jail', ipv6Subnet: true })

  it.each([
    [ONE, TWO],
    [TWO, ONE],
  ])('a /64 stays banned after the unban of %s, until the unban of %s', async (first, last) => {
    await ban(ONE)
    await ban(TWO, 2 * HOUR_MS)
    expect(await unban(first)).toMatchObject({ stillBanned: [{ block: first, by: { block: SUBNET } }] })
    expect(await after(500)).toEqual([SUBNET, last])
    await unban(last)
    expect(await after(500)).toEqual([])
  })

  it("an unban leaves the operator's ban of the /64", async () => {
    await bans.ban([SUBNET], 2 * HOUR_MS, 'manual')
    await ban(ONE)
    await unban(ONE)
    expect(await after(500)).toEqual([SUBNET])
  })

  it.each([
    ['an address in the /64 of a node', '2001:db8:7::1/128'],
    ['a NAT64 address', '64:ff9b::cb00:7107/128'],
    ['an IPv4 address', A],
    ['a block', '2001:db8:5::/80'],
  ])('%s is banned alone', async (_name, block) => {
    setMember('h2', { gossipIpv6: '2001:db8:7::2' })
    await ban(block)
    expect(await after(500)).toEqual([block])
  })
})

describe('limits', () => {
  it.each([
    [{ blocks: ['0.0.0.0/0'] }, 'E_BAN_REFUSED', 'too wide'],
    [{ blocks: ['::/0'] }, 'E_BAN_REFUSED', 'too wide'],
    [{ blocks: ['::/64'] }, 'E_BAN_REFUSED', 'too wide'],
    [{ blocks: ['2000::/15'] }, 'E_BAN_REFUSED', 'too wide'],
    [{ blocks: [A, '10.1.0.1'] }, 'E_BAN_REFUSED', '10.1.0.1/32 covers 10.1.0.1, an address of the node h1'],
    [{ blocks: ['198.51.100.0/24'] }, 'E_BAN_REFUSED', '198.51.100.2, an address of the node h2'],
    [{ blocks: ['10.1.0.2'] }, 'E_BAN_REFUSED', 'node h2'],
    [{ blocks: ['2001:DB8:2::/48'] }, 'E_BAN_REFUSED', '2001:db8:2::5, an address of the node h2'],
    [{ blocks: [A, 'example.org'] }, 'E_USAGE', '"example.org" is not a valid'],
    [{ blocks: ['203.0.113.7/24'] }, 'E_USAGE', 'not a valid'],
    [{ blocks: [] }, 'E_USAGE', 'blocks'],
    [{ blocks: addresses(1_001) }, 'E_USAGE', '1001 addresses'],
    [{ blocks: [A], forMs: 0 }, 'E_USAGE', 'too short'],
    [{ blocks: [A], forMs: BAN_MS_MAX + 1 }, 'E_USAGE', 'too long'],
    [{ blocks: [A], reason: 'a\nb' }, 'E_USAGE', 'reason'],
    [{ blocks: [A], reason: 'ä'.repeat(65) }, 'E_USAGE', 'reason'],
  ])('refuses request %# and bans nothing', async (body, code, text) => {
    setMember('h2', { gossipAddress: '198.51.100.2', sourceAddresses: ['2001:db8:2::5'] }, 'dead')
    await expect(post('/v1/ban', body)).rejects.toMatchObject({ code, message: expect.stringContaining(text) })
    expect(bans.list().bans).toEqual([])
  })

  it('suspends a ban while it covers a member', async () => {
    await push([['10.1.0.0/24', 'h2', 1, '', HOUR_MS, HOUR_MS]])
    await bans.ban([A, B], HOUR_MS, '')
    expect(await after(500)).toEqual([B, A])
    expect(enforced.flat()).not.toContain('10.1.0.0/24')
    setMember('h2', { gossipIpv6: '2001:db8:bad::1' })
    expect(await after(500)).toEqual([A])
    expect(bans.list(B).bans).toMatchObject([{ coversMember: 'h2' }])
    expect(warnings.texts).toEqual([expect.stringContaining(`${B} (h2)`)])
    setMember('h2')
    expect(await after(500)).toEqual([B, A])
  })

  it('skips invalid rows from a peer, and rejects an unknown sender', async () => {
    const valid: Row = [A, 'h2', 1, '', HOUR_MS, HOUR_MS]
    const invalid: unknown[][] = [
      ['0.0.0.0/0', '203.0.113.8', '203.0.113.7/24', '2001:DB8::/32', '::ffff:a00:1/128', 7],
      ['two words', '', null],
      [-1, 1.5, VERSION_MAX + 1],
      ['\u001B[2J', 'x'.repeat(129)],
      [-1, BAN_MS_MAX + 1, '1'],
      [HOUR_MS - 1, 2 * BAN_MS_MAX],
    ]
    await push([null, ...invalid.flatMap((values, at) => values.map((one) => (valid as unknown[]).with(at, one)))])
    await expect(push([valid], 'h9')).rejects.toThrow('unknown member')
    expect(bans.list().bans).toEqual([])
    await push([valid])
    expect(bans.list().bans).toHaveLength(1)
  })

  it('says so if a forged version blocks a ban, and can still lift the forged ban', async () => {
    await push([[A, 'h1', VERSION_MAX, '', 5_000, 5_000]])
    await expect(bans.ban([A], HOUR_MS, '')).rejects.toThrow('forged')
    await bans.unban('all')
    expect(await after(500)).toEqual([])
  })

  it('fits the longest rows into a message', async () => {
    const block = `${'abcd:'.repeat(7)}abcd/128`
    const row: Row = [block, 'n'.repeat(63), VERSION_MAX, 'r'.repeat(128), BAN_MS_MAX, BAN_MS_MAX]
    const rows = Array.from({ length: PAGE_ROWS }, () => row)
    const bytes = encodePage(rows, { bucket: 255, key: `${block} ${row[1]}` })
    expect(bytes.length).toBeLessThan(TOPIC_BANS_PUSH.requestBytes)
    expect(TOPIC_BANS_PUSH.read(bytes)?.rows).toEqual(rows)
  })

  it('limits the rate of entries from one member', { tags: 'long' }, async () => {
    const rows = Array.from({ length: PAGE_ROWS }, () => [A, 'h2', 1, '', HOUR_MS, HOUR_MS])
    const flood = async () => {
      for (let page = 0; page < 200; page++) await push(rows)
    }
    await expect(flood()).rejects.toThrow('too many bans')
  })
})
