/** Bans in a simulated cluster whose clocks disagree: propagation, expiry, partitions, limits and invalid input. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import { BAN_MS_MAX } from '../../../../node/base/schema/ban-api.ts'
import { BANS_MAX } from '../../../../node/features/access/ban-list.ts'
import {
  encodePage,
  PAGE_ROWS,
  TOPIC_BANS_PULL,
  TOPIC_BANS_PUSH,
  type Row,
} from '../../../../node/features/access/ban-messages.ts'
import { banRoutes } from '../../../../node/interfaces/api/ban-routes.ts'
import { BanCluster } from './ban-cluster.ts'

const [A, B, WIDE] = ['203.0.113.7/32', '2001:db8:bad::/48', '203.0.113.0/24']
const HOUR_MS = 3_600_000

let cluster: BanCluster

beforeEach(() => void vi.useFakeTimers())
afterEach(async () => {
  await cluster.close()
  const timers = await vi.advanceTimersByTimeAsync(10).then(() => vi.getTimerCount())
  vi.useRealTimers()
  expect(timers, 'timers left').toBe(0)
})

async function started(size: number): Promise<void> {
  cluster = new BanCluster(size)
  await cluster.after(1_000)
  cluster.requests.length = 0
}

const at = (name: string) => cluster.node(name).bans
const post = async (path: string, body: Record<string, unknown>) => await banRoutes(at('h1'))[path]!.post!(body)
const push = (rows: unknown[], from = 'h2') => {
  const asked = cluster.ask(from, 'h1', TOPIC_BANS_PUSH, encodePage(rows as Row[]))
  return Promise.all([asked, vi.advanceTimersByTimeAsync(2)])
}
const addresses = (count: number, first = 100): string[] =>
  Array.from({ length: count }, (_, n) => `${first}.64.${n >> 8}.${n & 255}/32`)

describe('propagation', () => {
  it('concurrent bans hold on all nodes, and expire on all', async () => {
    await started(3)
    await Promise.all([at('h1').ban([A], 5_000, 'spam'), at('h3').ban([B], 9_000, '')])
    expect(await cluster.after(500)).toEqual([[B, A]])
    const [seen] = at('h2').list(A).bans
    expect(seen).toMatchObject({ block: A, writer: 'h1', reason: 'spam', leftMs: expect.closeTo(4_500, -2) })
    expect(await cluster.after(4_800)).toEqual([[B]])
    expect(await cluster.after(4_000)).toEqual([[]])
    expect(cluster.node('h1').events).toEqual([{ type: 'ban', why: `banned ${A} for 5.0 s: spam` }])
  })

  it('reaches 300 nodes within a second, with at most six requests per node', { tags: 'long' }, async () => {
    await started(300)
    await at('h7').ban([A], HOUR_MS, '')
    expect(await cluster.after(1_000)).toEqual([[A]])
    expect(cluster.requests.length).toBeLessThanOrEqual(6 * 300)
  })

  it('an idle node sends two requests a minute and leaves the datapath alone', async () => {
    await started(3)
    await at('h1').ban([A], HOUR_MS, '')
    await cluster.after(1_000)
    cluster.requests.length = 0
    await cluster.after(60_000)
    expect(cluster.requests.map(({ topic }) => topic)).toEqual(Array.from({ length: 6 }, () => TOPIC_BANS_PULL.name))
    expect(cluster.node('h2').enforced).toEqual([[A]])
  })

  it('batches rapid changes for the datapath', async () => {
    await started(2)
    for (const block of addresses(100)) await Promise.all([at('h1').ban([block], HOUR_MS, ''), cluster.after(5)])
    expect(await cluster.after(500)).toEqual([addresses(100).toSorted()])
    for (const { enforced } of cluster.nodes.values()) expect(enforced.length).toBeLessThanOrEqual(5)
  })

  it('merges both sides of a partition, and the stale side does not undo an unban', async () => {
    await started(3)
    await at('h3').ban([A], HOUR_MS, '')
    await cluster.after(500)
    cluster.isolated.add('h3')
    cluster.setMember('h3', {}, 'dead')
    await cluster.after(500)
    await Promise.all([
      at('h1').unban([A]),
      at('h2').ban([B], HOUR_MS, ''),
      at('h3').ban(['192.0.2.0/24'], HOUR_MS, ''),
    ])
    expect(await cluster.after(61_000)).toHaveLength(2)
    const updates = cluster.node('h1').enforced.length
    cluster.isolated.clear()
    cluster.setMember('h3', { incarnation: 2 })
    expect(await cluster.after(1_000)).toEqual([['192.0.2.0/24', B]])
    expect(cluster.node('h1').enforced.slice(updates).flat()).not.toContain(A)
  })

  it('retries after an outage that membership did not notice', async () => {
    await started(2)
    cluster.isolated.add('h2')
    await at('h1').ban([A], HOUR_MS, '')
    expect(await cluster.after(500)).toEqual([[A], []])
    cluster.isolated.clear()
    expect(await cluster.after(1_000)).toEqual([[A]])
  })

  it('a restarted node enforces its saved bans before any timer runs, and a new node fetches them', async () => {
    await started(2)
    await at('h1').ban([A], HOUR_MS, '')
    await cluster.after(100)
    await at('h1').ban([B], HOUR_MS, '')
    await cluster.after(100)
    await cluster.close()
    expect(cluster.start('h2').enforced).toEqual([[A, B]])
    cluster.nodes.delete('h1')
    cluster.setMember('h3')
    cluster.start('h3')
    expect(await cluster.after(1_000)).toEqual([[B, A]])
  })

  it('sends nothing to older nodes, routes around them and names them', async () => {
    await started(2)
    const older = Array.from({ length: 40 }, (_, n) => `old${n}`)
    for (const name of older) cluster.setMember(name, {}, 'alive', true)
    expect((await at('h1').ban([A], HOUR_MS, '')).olderNodes).toEqual(older)
    expect(await cluster.after(500)).toEqual([[A]])
    await cluster.after(60_000)
    expect(new Set(cluster.requests.map(({ to }) => to))).toEqual(new Set(['h1', 'h2']))
  })
})

describe('unban', () => {
  it('lifts the bans of all writers, and reports a wider ban', async () => {
    await started(2)
    await Promise.all([at('h1').ban([A], HOUR_MS, ''), at('h2').ban([A, WIDE], HOUR_MS, '')])
    await cluster.after(500)
    expect(await post('/v1/unban', { blocks: ['203.0.113.7', '192.0.2.1'] })).toMatchObject({
      lifted: [{ writer: 'h1' }, { writer: 'h2' }],
      unmatched: ['192.0.2.1/32'],
      stillBanned: [{ block: A, by: { block: WIDE, writer: 'h2' } }],
    })
    expect(await cluster.after(500)).toEqual([[WIDE]])
    await post('/v1/unban', { blocks: 'all' })
    expect(await cluster.after(500)).toEqual([[]])
  })

  it("with a reason lifts only this node's bans that have the reason", async () => {
    await started(2)
    await at('h1').ban([A], HOUR_MS, 'jail')
    await at('h1').ban([B], HOUR_MS, 'manual')
    await at('h2').ban([A], HOUR_MS, 'jail')
    await cluster.after(500)
    const { lifted, stillBanned } = await at('h1').unban([A, B], 'jail')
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
    await started(2)
    await ban(ONE)
    await ban(TWO, 2 * HOUR_MS)
    expect(await unban(first)).toMatchObject({ stillBanned: [{ block: first, by: { block: SUBNET } }] })
    expect(await cluster.after(500)).toEqual([[SUBNET, last]])
    await unban(last)
    expect(await cluster.after(500)).toEqual([[]])
  })

  it("an unban leaves the operator's ban of the /64", async () => {
    await started(1)
    await at('h1').ban([SUBNET], 2 * HOUR_MS, 'manual')
    await ban(ONE)
    await unban(ONE)
    expect(await cluster.after(500)).toEqual([[SUBNET]])
  })

  it.each([
    ['an address in the /64 of a node', '2001:db8:7::1/128'],
    ['a NAT64 address', '64:ff9b::cb00:7107/128'],
    ['an IPv4 address', A],
    ['a block', '2001:db8:5::/80'],
  ])('%s is banned alone', async (_name, block) => {
    await started(2)
    cluster.setMember('h2', { gossipIpv6: '2001:db8:7::2' })
    await ban(block)
    expect(await cluster.after(500)).toEqual([[block]])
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
    await started(2)
    cluster.setMember('h2', { gossipAddress: '198.51.100.2', sourceAddresses: ['2001:db8:2::5'] }, 'dead')
    await expect(post('/v1/ban', body)).rejects.toMatchObject({ code, message: expect.stringContaining(text) })
    expect(at('h1').list().bans).toEqual([])
  })

  it('suspends a ban while it covers a member', async () => {
    await started(2)
    await push([['10.1.0.0/24', 'h2', 1, '', HOUR_MS, HOUR_MS]])
    await at('h1').ban([A, B], HOUR_MS, '')
    expect(await cluster.after(500)).toEqual([[B, A]])
    expect(cluster.node('h1').enforced.flat()).not.toContain('10.1.0.0/24')
    cluster.setMember('h2', { gossipIpv6: '2001:db8:bad::1' })
    expect(await cluster.after(500)).toEqual([[A]])
    expect(at('h1').list(B).bans).toMatchObject([{ coversMember: 'h2' }])
    expect(cluster.node('h1').warnings.texts).toEqual([expect.stringContaining(`${B} (h2)`)])
    cluster.setMember('h2')
    expect(await cluster.after(500)).toEqual([[B, A]])
  })

  it('skips invalid rows from a peer, and rejects an unknown sender', async () => {
    await started(2)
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
    expect(at('h1').list().bans).toEqual([])
    await push([valid])
    expect(at('h1').list().bans).toHaveLength(1)
  })

  it('says so if a forged version blocks a ban, and can still lift the forged ban', async () => {
    await started(2)
    await push([[A, 'h1', VERSION_MAX, '', 5_000, 5_000]])
    await expect(at('h1').ban([A], HOUR_MS, '')).rejects.toThrow('forged')
    await at('h1').unban('all')
    expect(await cluster.after(500)).toEqual([[]])
  })

  it('fits the longest rows into a message', async () => {
    await started(1)
    const block = `${'abcd:'.repeat(7)}abcd/128`
    const row: Row = [block, 'n'.repeat(63), VERSION_MAX, 'r'.repeat(128), BAN_MS_MAX, BAN_MS_MAX]
    const rows = Array.from({ length: PAGE_ROWS }, () => row)
    const bytes = encodePage(rows, { bucket: 255, key: `${block} ${row[1]}` })
    expect(bytes.length).toBeLessThan(TOPIC_BANS_PUSH.questionBytes)
    expect(TOPIC_BANS_PUSH.read(bytes)?.rows).toEqual(rows)
  })

  it('limits the rate of entries from one member', { tags: 'long' }, async () => {
    await started(2)
    const rows = Array.from({ length: PAGE_ROWS }, () => [A, 'h2', 1, '', HOUR_MS, HOUR_MS])
    const flood = async () => {
      for (let page = 0; page < 200; page++) await push(rows)
    }
    await expect(flood()).rejects.toThrow('too many bans')
  })

  it('refuses bans beyond the limit, and converges after two partitions filled it', { tags: 'long' }, async () => {
    await started(2)
    cluster.isolated.add('h2')
    await at('h1').ban(addresses(BANS_MAX), HOUR_MS, '')
    await expect(at('h1').ban([A], HOUR_MS, '')).rejects.toMatchObject({ code: 'E_BANS_FULL' })
    await at('h1').ban(addresses(1), 2 * HOUR_MS, 'an extension needs no space')
    await at('h2').ban(addresses(BANS_MAX / 2, 101), HOUR_MS, '')
    cluster.isolated.clear()
    cluster.setMember('h3')
    cluster.start('h3')
    expect((await cluster.after(10_000)).map((list) => list.length)).toEqual([BANS_MAX])
  })
})
