/** Dial scheduling in virtual time: which addresses are dialed, when, and how many concurrently. */
import { beforeEach, describe, expect, test } from 'vitest'
import {
  HIGHER,
  LOWER,
  accept,
  addressOf,
  addresses,
  clock,
  close,
  config,
  dials,
  fail,
  links,
  makeLinks,
  meet,
  pass,
  succeed,
  told,
} from './links-fixture.ts'

const DAY_MS = 86_400_000

beforeEach(makeLinks)

describe('dial scheduling', () => {
  test('of two new members, the lower id dials immediately and the higher id after a delay', () => {
    meet(HIGHER, LOWER)
    pass(0)
    expect(addresses()).toEqual([addressOf(HIGHER)])
    pass(300)
    expect(addresses()).toContain(addressOf(LOWER))
    expect(dials[1]!.atMs).toBeGreaterThanOrEqual(2 * config.redialMinMs)
  })

  test('does not dial connected members or live non-neighbors', () => {
    accept(LOWER)
    links.contacts.noteMember(LOWER, addressOf(LOWER), true)
    links.contacts.noteMember(HIGHER, addressOf(HIGHER), true)
    links.setNeighbours([LOWER])
    pass(60_000)
    expect(dials).toEqual([])
  })

  test('dials a seed indefinitely until a live member has its address', () => {
    links.contacts.noteAddress(addressOf(HIGHER), 'seed')
    for (let i = 0; i < 20; i++) {
      pass(5_000)
      const dial = dials.at(-1)!
      if (i < 19) fail(dial, 'unreachable')
    }
    expect(dials.length).toBeGreaterThan(19)
    links.contacts.noteMember(HIGHER, addressOf(HIGHER), true)
    fail(dials.at(-1)!, 'unreachable')
    const before = dials.length
    pass(60_000)
    expect(dials).toHaveLength(before)
    links.contacts.noteMember(HIGHER, addressOf(HIGHER), false)
    pass(0)
    expect(dials).toHaveLength(before + 1)
  })

  test('dials any number of dead members round-robin at a limited rate', () => {
    const many = Array.from({ length: 500 }, (_, i) => `dead-${i}`)
    for (const [i, id] of many.entries()) links.contacts.noteMember(id, `10.9.${i >> 8}.${i & 255}:7600`, false)
    for (let i = 0; i < 600; i++) {
      pass(100)
      for (const dial of dials.filter(({ atMs }) => atMs > clock.now() - 100)) fail(dial, 'unreachable')
    }
    expect(dials.length).toBeLessThanOrEqual(60 * config.redialsPerSecondMax + 2 * config.redialsPerSecondMax + 1)
    expect(new Set(addresses()).size, 'nobody is left out').toBe(500)
    expect(links.counters.dialsHedged, 'once each at most: the first dial').toBeLessThanOrEqual(500)
  })

  test('dials to dead members do not delay a dial to a neighbor', () => {
    for (let i = 0; i < 500; i++) links.contacts.noteMember(`dead-${i}`, `10.9.${i >> 8}.${i & 255}:7600`, false)
    pass(0)
    meet(HIGHER)
    pass(0)
    expect(addresses()).toContain(addressOf(HIGHER))
  })

  test('starts with a small window, grows it with each success, and fills free slots', () => {
    const ids = Array.from({ length: 100 }, (_, i) => `n${i}`)
    for (const [i, id] of ids.entries()) links.contacts.noteMember(id, `10.8.0.${i}:7600`, true)
    links.setNeighbours(ids)
    pass(0)
    expect(dials).toHaveLength(8)
    const answer = (): void => {
      const open = dials.filter(({ isOpen }) => isOpen)
      for (const dial of open) succeed(dial, ids[Number(dial.address.split(/[.:]/)[3])]!)
      pass(0)
    }
    answer()
    expect(dials).toHaveLength(8 + 16)
    answer()
    expect(dials).toHaveLength(8 + 16 + 32)
    answer()
    expect(dials).toHaveLength(100)
  })

  test('halves the window when the event loop lags, not counting dials that wait for the network', () => {
    const ids = Array.from({ length: 60 }, (_, i) => `n${i}`)
    for (const [i, id] of ids.entries()) links.contacts.noteMember(id, `10.8.0.${i}:7600`, true)
    links.extendDeadlines(200)
    links.extendDeadlines(200)
    links.setNeighbours(ids)
    pass(0)
    expect(dials).toHaveLength(4)
    pass(config.dialHedgeMs)
    const first = dials.filter(({ atMs }) => atMs === 0)
    const counts = new Map<string, number>()
    for (const { address } of dials) counts.set(address, (counts.get(address) ?? 0) + 1)
    expect([first.length, counts.size], 'four more addresses').toEqual([4, 8])
  })

  test('handshakes in progress count against the window', () => {
    const ids = Array.from({ length: 60 }, (_, i) => `n${i}`)
    for (const [i, id] of ids.entries()) links.contacts.noteMember(id, `10.8.0.${i}:7600`, true)
    links.setNeighbours(ids)
    pass(0)
    for (const dial of dials) dial.progress('answered')
    pass(config.handshakeTimeoutMs)
    expect(dials).toHaveLength(8)
    succeed(dials[0]!, ids[0]!)
    pass(0)
    expect(dials).toHaveLength(10)
  })

  test('the higher id waits longer when dials are slow', () => {
    meet(HIGHER)
    pass(0)
    dials[0]!.progress('accepted')
    pass(2_000)
    succeed(dials[0]!, HIGHER)
    meet(HIGHER, LOWER)
    pass(1_400)
    expect(addresses(), 'three times a quarter of the two seconds').not.toContain(addressOf(LOWER))
    pass(200)
    expect(addresses()).toContain(addressOf(LOWER))
  })

  test('hedges a slow dial, keeps the first connection and closes the other', () => {
    meet(HIGHER)
    pass(config.dialHedgeMs - 1)
    expect(dials).toHaveLength(1)
    pass(1)
    expect(addresses()).toEqual([addressOf(HIGHER), addressOf(HIGHER)])
    const second = succeed(dials[1]!, HIGHER)
    expect(told).toEqual([`connected ${HIGHER}`])
    const first = succeed(dials[0]!, HIGHER)
    expect([first.ended, second.ended]).toEqual(['hedged', undefined])
    pass(60_000)
    expect(dials, 'and never a third').toHaveLength(2)
  })

  test('does not hedge once the TCP connection is accepted', () => {
    meet(HIGHER)
    pass(0)
    dials[0]!.progress('accepted')
    pass(config.handshakeTimeoutMs)
    expect(dials).toHaveLength(1)
  })

  test('a timeout of one hedged dial is not a failure while the other runs, but a TCP RST is', () => {
    meet(HIGHER)
    pass(config.dialHedgeMs)
    fail(dials[0]!, 'unreachable')
    expect(told).toEqual([])
    fail(dials[1]!, 'refused')
    expect(told).toEqual([`refused ${HIGHER}`, `unreachable ${HIGHER}`])
    pass(config.redialMinMs * 1.2)
    expect(dials).toHaveLength(3)
  })

  test('hedged dials are rate-limited', () => {
    const ids = Array.from({ length: 60 }, (_, i) => `n${i}`)
    for (const [i, id] of ids.entries()) links.contacts.noteMember(id, `10.8.0.${i}:7600`, true)
    links.setNeighbours(ids.slice(0, 24))
    for (let round = 0; round < 2; round++) {
      pass(0)
      for (const dial of dials.filter(({ isOpen }) => isOpen)) {
        succeed(dial, ids[Number(dial.address.split(/[.:]/)[3])]!)
      }
    }
    links.setNeighbours(ids)
    pass(0)
    expect(dials).toHaveLength(24 + 32)
    pass(config.dialHedgeMs)
    expect(links.counters.dialsHedged).toBe(config.hedgesPerSecondMax)
  })

  test('backs off from an address where a different peer responds', () => {
    meet(HIGHER)
    for (let i = 0; i < 100; i++) {
      pass(100)
      const dial = dials.at(-1)!
      if (dial.atMs > clock.now() - 100) succeed(dial, 'somebody else')
    }
    expect(dials.length).toBeLessThan(15)
  })

  test.each(['denied', 'self'] as const)('a handshake that fails with "%s" is not retried soon', (failure) => {
    links.contacts.noteAddress(addressOf(HIGHER), 'seed')
    for (let i = 0; i < 600; i++) {
      pass(100)
      const dial = dials.at(-1)!
      if (dial.atMs > clock.now() - 100) fail(dial, failure)
    }
    expect(dials).toHaveLength(3)
  })

  test.each([
    { name: 'is alive is still dialed', status: 'lives', addresses: 1 },
    { name: 'is dead is dropped if it was never reachable', status: 'dead', addresses: 0 },
    { name: 'is dead is still dialed if it was once reachable', status: 'met', addresses: 1 },
  ])('the advertised address of a member that $name', ({ status, addresses }) => {
    meet(HIGHER)
    if (status === 'met') {
      pass(1_000)
      links.closed(succeed(dials.at(-1)!, HIGHER))
    }
    if (status !== 'lives') links.contacts.noteMember(HIGHER, addressOf(HIGHER), false)
    links.setNeighbours(status === 'lives' ? [HIGHER] : [])
    for (let i = 0; i < 60; i++) {
      pass(2_500)
      for (const dial of dials.filter(({ isOpen }) => isOpen)) fail(dial, 'unreachable')
    }
    expect(links.gauges.addresses).toBe(addresses)
  })

  describe('the verified address of a dead member', () => {
    /** Lets somebody live at the address for a year, and die. */
    const bury = (): void => {
      meet(HIGHER)
      pass(0)
      const connection = succeed(dials.at(-1)!, HIGHER)
      pass(365 * DAY_MS)
      close(connection)
      links.contacts.noteMember(HIGHER, addressOf(HIGHER), false)
      links.setNeighbours([])
      pass(config.redialMaxMs)
      for (let i = 0; i < 10; i++) failFor(config.redialMaxMs)
    }
    /** Lets all dials fail for a while. Returns how many began. */
    const failFor = (ms: number): number => {
      const before = dials.length
      const untilMs = clock.now() + ms
      while (clock.now() < untilMs) {
        for (const dial of dials.slice(-2)) if (dial.isOpen) fail(dial, 'unreachable')
        pass(Math.min(1_000, untilMs - clock.now()))
      }
      return dials.length - before
    }
    /** Passes time with a single dial, which takes that long: the others would only take the time of the test. */
    const skip = (ms: number): void => {
      while (!dials.at(-1)!.isOpen) pass(1_000)
      pass(ms)
    }

    test('is dialed at the normal rate for a day, to detect a healed partition quickly', () => {
      bury()
      skip(DAY_MS - 120_000)
      expect(failFor(60_000)).toBeGreaterThanOrEqual(60_000 / (1.2 * config.redialMaxMs + 1_000))
    })

    test('is then dialed every ten minutes, or immediately if the member is alive again', () => {
      bury()
      skip(DAY_MS)
      const times = failFor(6 * 3_600_000)
      expect([times >= 34, times <= 36], `${times} times in six hours`).toEqual([true, true])
      fail(dials.at(-1)!, 'unreachable')
      pass(60_000)
      const before = dials.length
      meet(HIGHER)
      pass(0)
      expect(dials).toHaveLength(before + 1)
    })

    test.each([
      { name: 'is dropped after 30 days', isSeed: false, addresses: 0 },
      { name: 'is dialed at the normal rate indefinitely if it is a seed', isSeed: true, addresses: 1 },
    ])('$name', ({ isSeed, addresses }) => {
      if (isSeed) links.contacts.noteAddress(addressOf(HIGHER), 'seed')
      bury()
      skip(29 * DAY_MS)
      failFor(60_000)
      expect(links.gauges.addresses).toBe(1)
      skip(DAY_MS)
      expect(failFor(60_000) > 10).toBe(isSeed)
      expect(links.gauges.addresses).toBe(addresses)
    })
  })

  test('drops a discovered address that keeps failing', () => {
    links.contacts.noteAddress('10.0.0.7:1', 'found')
    for (let i = 0; i < 60; i++) {
      pass(2_500)
      const dial = dials.at(-1)!
      if (dial.atMs > clock.now() - 2_500) fail(dial, 'refused')
    }
    expect(dials.length, 'the first was hedged').toBe(9)
    expect(links.gauges.addresses).toBe(0)
  })
})
