/** The connection manager in virtual time: connections with an overdue response. */
import { beforeEach, describe, expect, test } from 'vitest'
import {
  FRAME,
  HIGHER,
  LOWER,
  accept,
  addressOf,
  addresses,
  clock,
  config,
  dials,
  fail,
  links,
  makeLinks,
  meet,
  pass,
  settled,
  succeed,
  told,
} from './links-fixture.ts'

beforeEach(makeLinks)

describe('an unresponsive connection', () => {
  test('stays open until its replacement is ready', () => {
    const old = settled()
    links.send(HIGHER, 'probe', FRAME, true)
    pass(config.silentStreamMs - 1)
    expect(dials).toHaveLength(1)
    pass(1)
    expect(dials, 'a replacement').toHaveLength(2)
    links.send(HIGHER, 'probe', FRAME, true)
    expect([old.sent.length, old.ended]).toEqual([2, undefined])
    const newer = succeed(dials[1]!, HIGHER)
    pass(0)
    links.send(HIGHER, 'probe', FRAME, false)
    expect([old.ended, newer.sent.length]).toEqual(['surplus connection', 1])
    expect(told).toEqual([`connected ${HIGHER}`, `connected ${HIGHER}`])
    expect(links.counters.silentLinks).toBe(1)
  })

  test('recovers when a frame arrives', () => {
    const old = settled()
    links.send(HIGHER, 'probe', FRAME, true)
    pass(config.silentStreamMs)
    links.received(old, 'probe', 10)
    fail(dials[1]!, 'unreachable')
    pass(20_000)
    expect(old.ended).toBe(undefined)
    expect(dials).toHaveLength(2)
    expect(told).toEqual([`connected ${HIGHER}`])
  })

  test('is closed if no replacement connects', () => {
    const old = settled()
    links.send(HIGHER, 'probe', FRAME, true)
    pass(3 * config.silentStreamMs)
    expect(old.ended).toBe('no answer')
    expect(told.at(-1)).toBe(`closed ${HIGHER}`)
  })

  test('is not caused by one-way messages or a local stall', () => {
    const old = settled()
    links.send(HIGHER, 'probe', FRAME, false)
    pass(10_000)
    links.send(HIGHER, 'probe', FRAME, true)
    clock.pass(5_000)
    links.extendDeadlines(5_000)
    links.sweep(clock.now())
    expect([old.ended, dials.length]).toEqual([undefined, 1])
  })

  test('is replaced only once it is old enough not to win the tie-break', () => {
    meet(LOWER)
    const young = accept(LOWER)
    links.send(LOWER, 'probe', FRAME, true)
    pass(2_000)
    expect(dials).toEqual([])
    pass(1)
    expect([young.ended, addresses()]).toEqual([undefined, [addressOf(LOWER)]])
    succeed(dials[0]!, LOWER)
    pass(0)
    expect(young.ended).toBe('surplus connection')
  })

  test('to a slow peer is replaced less and less often', () => {
    settled()
    const before = clock.now()
    while (clock.now() < before + 60_000) {
      links.send(HIGHER, 'probe', FRAME, true)
      pass(100)
      for (const dial of dials.filter(({ isOpen }) => isOpen)) succeed(dial, HIGHER)
    }
    expect(dials.length).toBeLessThan(12)
    expect(links.counters.silentLinks).toBeGreaterThan(5)
  })
})
