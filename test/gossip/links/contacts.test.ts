/** The dial table: addresses, their members, redial backoff, and when a closed connection counts as a failure. */
import { describe, expect, test } from 'vitest'
import { ADDRESSES_MAX, DialTable, IDS_PER_ADDRESS_MAX } from '../../../gossip/links/dial-table.ts'
import { Contacts } from '../../../gossip/links/contacts.ts'
import { lanConfig } from '../../../gossip/config.ts'
import { Dialler } from '../../../gossip/links/dialler.ts'
import type { Network } from '../../../gossip/network.ts'

const A = '10.0.0.1:7600'
const B = '10.0.0.2:7600'
const newDialTable = (): DialTable => new DialTable(100, 2_000, () => 0.5)

describe('dial table', () => {
  test('backs off exponentially up to a maximum', () => {
    const dialTable = newDialTable()
    const { entry } = dialTable.note(A, 'member', 'x', 0)
    const delays = Array.from({ length: 8 }, () => {
      dialTable.failed(entry, 1_000)
      return entry.nextAtMs - 1_000
    })
    expect(delays).toEqual([100, 200, 400, 800, 1_600, 2_000, 2_000, 2_000])
    for (let i = 0; i < 1_000; i++) dialTable.failed(entry, 1_000)
    expect(entry.nextAtMs).toBe(3_000)
  })

  test('redials immediately on demand, unless the address keeps failing', () => {
    const dialTable = newDialTable()
    const { entry } = dialTable.note(A, 'member', 'x', 0)
    dialTable.failed(entry, 0)
    dialTable.hurry(entry, 10)
    expect(entry.nextAtMs).toBe(10)
    dialTable.failed(entry, 10)
    dialTable.hurry(entry, 20)
    expect(entry.nextAtMs).toBe(210)
    dialTable.recordConnected(entry, 'x', 20)
    dialTable.lasted(entry, 30)
    expect(entry).toMatchObject({ nextAtMs: 30, failures: 0 })
  })

  test('finds all addresses of a member', () => {
    const dialTable = newDialTable()
    dialTable.note(A, 'seed', undefined, 0)
    dialTable.note(B, 'member', 'x', 0)
    dialTable.recordConnected(dialTable.get(A)!, 'x', 0)
    expect(dialTable.byId('x').map(({ address }) => address)).toEqual([B, A])
    dialTable.note(B, 'member', 'x', 0)
    expect(dialTable.byId('x')).toHaveLength(2)
  })

  test('drops the address of a departed member, but keeps a seed', () => {
    const dialTable = newDialTable()
    dialTable.note(A, 'member', 'x', 0)
    dialTable.note(B, 'seed', 'y', 0)
    dialTable.drop(A, 'somebody else')
    expect(dialTable.byId('x')).toHaveLength(1)
    dialTable.drop(A, 'x')
    dialTable.drop(B, 'y')
    expect([dialTable.byId('x'), dialTable.byId('y')]).toEqual([[], []])
    expect([dialTable.get(A), dialTable.get(B)?.ids.size]).toEqual([undefined, 0])
  })

  test("a member that advertises another's address does not displace it", () => {
    const dialTable = newDialTable()
    const { entry } = dialTable.note(A, 'member', 'victim', 0)
    for (let i = 0; i < IDS_PER_ADDRESS_MAX - 1; i++) dialTable.note(A, 'member', `liar-${i}`, 0)
    expect(dialTable.byId('victim')).toEqual([entry])
    dialTable.note(A, 'member', 'one too many', 0)
    expect(entry.ids.size).toBe(IDS_PER_ADDRESS_MAX)
  })

  test('evicts discovered addresses first, then unneeded ones, and keeps seeds and live members', () => {
    const dialTable = newDialTable()
    const living = (id: string): boolean => id.startsWith('living')
    dialTable.note('seed:1', 'seed', undefined, 0, living)
    dialTable.note('living:1', 'member', 'living', 0, living)
    dialTable.note('dead:1', 'member', 'dead', 0, living)
    dialTable.note('found:1', 'found', undefined, 0, living)
    dialTable.note('dead:2', 'member', 'dead', 0, living)
    for (let i = 0; i < ADDRESSES_MAX - 5; i++) dialTable.note(`10.0.0.1:${i}`, 'member', `living-${i}`, 0, living)
    expect(dialTable.size).toBe(ADDRESSES_MAX)
    const evictions = ['a:1', 'b:1'].map(
      (address) => dialTable.note(address, 'member', 'new', 0, living).evicted?.address,
    )
    expect(evictions).toEqual(['found:1', 'dead:1'])
    for (let i = 0; i < 2 * ADDRESSES_MAX; i++) dialTable.note(`10.0.0.2:${i}`, 'member', `new-${i}`, 0, living)
    expect(dialTable.size).toBe(ADDRESSES_MAX)
    expect([dialTable.get('seed:1')?.origin, dialTable.get('living:1')?.origin]).toEqual(['seed', 'member'])
  })
})

const ADDRESS = '10.0.0.1:7600'

test.each([
  { name: 'just under a second counts as a failure', lifetimeMs: 999, failures: 4, redialledAfterMs: 800 },
  {
    name: 'one second resets the failures and is redialed immediately',
    lifetimeMs: 1_000,
    failures: 0,
    redialledAfterMs: 0,
  },
  { name: 'one hour also resets the failures', lifetimeMs: 3_600_000, failures: 0, redialledAfterMs: 0 },
])('a connection that lasted $name', ({ lifetimeMs, failures, redialledAfterMs }) => {
  const nowMs = 50_000
  const [config, random, now] = [lanConfig(), (): number => 0.5, (): number => nowMs]
  const dialTable = new DialTable(config.redialMinMs, config.redialMaxMs, random)
  const network: Network = { id: 'us', start: async () => {}, dial: () => {}, stop: async () => {} }
  const needs = { isLinked: () => false, isWanted: () => true, isLive: () => true }
  const dialler = new Dialler(network, dialTable, config, needs, { connected: () => {}, failed: () => {} }, now)
  const contacts = new Contacts({ ownId: 'us', config, dialTable: dialTable, dialler, now, random })
  contacts.noteMember('x', ADDRESS, true)
  const entry = dialTable.get(ADDRESS)!
  for (let times = 0; times < 3; times++) dialTable.failed(entry, nowMs)
  contacts.linkEnded('x', lifetimeMs)
  expect([entry.failures, entry.nextAtMs - nowMs]).toEqual([failures, redialledAfterMs])
})
