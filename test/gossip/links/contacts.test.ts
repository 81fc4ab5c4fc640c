/** The dial table: addresses, their members, redial backoff, and when a closed connection counts as a failure. */
import { describe, expect, test } from 'vitest'
import { ADDRESSES_MAX, DialTable, IDS_PER_ADDRESS_MAX, Contacts } from '../../../gossip/links/contacts.ts'
import { lanConfig } from '../../../gossip/config.ts'
import { Dialler } from '../../../gossip/links/dialler.ts'
import type { Network } from '../../../gossip/network.ts'

const A = '10.0.0.1:7600'
const B = '10.0.0.2:7600'
const newBook = (): DialTable => new DialTable(100, 2_000, () => 0.5)

describe('dial table', () => {
  test('backs off exponentially up to a maximum', () => {
    const book = newBook()
    const { entry } = book.note(A, 'member', 'x', 0)
    const delays = Array.from({ length: 8 }, () => {
      book.failed(entry, 1_000)
      return entry.nextAtMs - 1_000
    })
    expect(delays).toEqual([100, 200, 400, 800, 1_600, 2_000, 2_000, 2_000])
    for (let i = 0; i < 1_000; i++) book.failed(entry, 1_000)
    expect(entry.nextAtMs).toBe(3_000)
  })

  test('redials immediately on demand, unless the address keeps failing', () => {
    const book = newBook()
    const { entry } = book.note(A, 'member', 'x', 0)
    book.failed(entry, 0)
    book.hurry(entry, 10)
    expect(entry.nextAtMs).toBe(10)
    book.failed(entry, 10)
    book.hurry(entry, 20)
    expect(entry.nextAtMs).toBe(210)
    book.recordConnected(entry, 'x', 20)
    book.lasted(entry, 30)
    expect(entry).toMatchObject({ nextAtMs: 30, failures: 0 })
  })

  test('finds all addresses of a member', () => {
    const book = newBook()
    book.note(A, 'seed', undefined, 0)
    book.note(B, 'member', 'x', 0)
    book.recordConnected(book.get(A)!, 'x', 0)
    expect(book.byId('x').map(({ address }) => address)).toEqual([B, A])
    book.note(B, 'member', 'x', 0)
    expect(book.byId('x')).toHaveLength(2)
  })

  test('drops the address of a departed member, but keeps a seed', () => {
    const book = newBook()
    book.note(A, 'member', 'x', 0)
    book.note(B, 'seed', 'y', 0)
    book.drop(A, 'somebody else')
    expect(book.byId('x')).toHaveLength(1)
    book.drop(A, 'x')
    book.drop(B, 'y')
    expect([book.byId('x'), book.byId('y')]).toEqual([[], []])
    expect([book.get(A), book.get(B)?.ids.size]).toEqual([undefined, 0])
  })

  test("a member that advertises another's address does not displace it", () => {
    const book = newBook()
    const { entry } = book.note(A, 'member', 'victim', 0)
    for (let i = 0; i < IDS_PER_ADDRESS_MAX - 1; i++) book.note(A, 'member', `liar-${i}`, 0)
    expect(book.byId('victim')).toEqual([entry])
    book.note(A, 'member', 'one too many', 0)
    expect(entry.ids.size).toBe(IDS_PER_ADDRESS_MAX)
  })

  test('evicts discovered addresses first, then unneeded ones, and keeps seeds and live members', () => {
    const book = newBook()
    const living = (id: string): boolean => id.startsWith('living')
    book.note('seed:1', 'seed', undefined, 0, living)
    book.note('living:1', 'member', 'living', 0, living)
    book.note('dead:1', 'member', 'dead', 0, living)
    book.note('found:1', 'found', undefined, 0, living)
    book.note('dead:2', 'member', 'dead', 0, living)
    for (let i = 0; i < ADDRESSES_MAX - 5; i++) book.note(`10.0.0.1:${i}`, 'member', `living-${i}`, 0, living)
    expect(book.size).toBe(ADDRESSES_MAX)
    const evictions = ['a:1', 'b:1'].map((address) => book.note(address, 'member', 'new', 0, living).evicted?.address)
    expect(evictions).toEqual(['found:1', 'dead:1'])
    for (let i = 0; i < 2 * ADDRESSES_MAX; i++) book.note(`10.0.0.2:${i}`, 'member', `new-${i}`, 0, living)
    expect(book.size).toBe(ADDRESSES_MAX)
    expect([book.get('seed:1')?.origin, book.get('living:1')?.origin]).toEqual(['seed', 'member'])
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
  const book = new DialTable(config.redialMinMs, config.redialMaxMs, random)
  const network: Network = { id: 'us', start: async () => {}, dial: () => {}, stop: async () => {} }
  const needs = { isLinked: () => false, isWanted: () => true, isLive: () => true }
  const dialler = new Dialler(network, book, config, needs, { connected: () => {}, failed: () => {} }, now)
  const contacts = new Contacts({ ownId: 'us', config, dialTable: book, dialler, now, random })
  contacts.noteMember('x', ADDRESS, true)
  const entry = book.get(ADDRESS)!
  for (let times = 0; times < 3; times++) book.failed(entry, nowMs)
  contacts.linkEnded('x', lifetimeMs)
  expect([entry.failures, entry.nextAtMs - nowMs]).toEqual([failures, redialledAfterMs])
})
