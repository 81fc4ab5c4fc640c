/** The connection manager in virtual time: choice of the active connection, closing and sending. */
import { beforeEach, describe, expect, test } from 'vitest'
import {
  FakeConnection,
  FRAME,
  SELF,
  HIGHER,
  LOWER,
  accept,
  addressOf,
  banned,
  clock,
  close,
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
import { PENDING_FRAMES_MAX } from '../../../gossip/links/links.ts'

beforeEach(makeLinks)

describe('choice of the active connection', () => {
  test.each([
    { name: 'outbound to a higher id', id: HIGHER, dialFirst: true, kept: 'dialled' },
    { name: 'outbound to a higher id, established second', id: HIGHER, dialFirst: false, kept: 'dialled' },
    { name: 'inbound from a lower id', id: LOWER, dialFirst: true, kept: 'accepted' },
    { name: 'inbound from a lower id, established first', id: LOWER, dialFirst: false, kept: 'accepted' },
  ])("after simultaneous dials, the lower id's connection wins: $name", ({ id, dialFirst, kept }) => {
    meet(id)
    pass(250)
    let accepted = dialFirst ? undefined : accept(id)
    const dialled = succeed(dials[0]!, id)
    accepted ??= accept(id)
    pass(1_000)
    const [stays, goes] = kept === 'dialled' ? [dialled, accepted] : [accepted, dialled]
    expect([stays.ended, goes.ended]).toEqual([undefined, 'surplus connection'])
    links.closed(goes)
    links.send(id, 'probe', FRAME, false)
    expect(stays.sent).toHaveLength(1)
    expect(told.filter((line) => line.startsWith('closed'))).toEqual([])
  })

  test('the redundant connection is still read for a short time', () => {
    meet(HIGHER)
    pass(0)
    succeed(dials[0]!, HIGHER)
    const surplus = accept(HIGHER)
    expect(links.received(surplus, 'probe', 10)).toBe('taken')
    pass(600)
    expect(links.received(surplus, 'probe', 10)).toBe('ignored')
  })

  test('otherwise the newer connection wins', () => {
    const old = settled()
    const newer = accept(HIGHER)
    links.send(HIGHER, 'probe', FRAME, false)
    pass(600)
    expect([old.ended, newer.ended, newer.sent.length]).toEqual(['surplus connection', undefined, 1])
  })

  test('the redundant connection takes over when the active one closes', () => {
    const old = settled()
    const newer = accept(HIGHER)
    close(newer)
    pass(5_000)
    expect(old.ended).toBe(undefined)
    links.send(HIGHER, 'probe', FRAME, false)
    expect(old.sent).toHaveLength(1)
    expect(told).toEqual([`connected ${HIGHER}`, `connected ${HIGHER}`])
  })

  test('connections per peer are limited', () => {
    settled()
    const accepted = Array.from({ length: 20 }, () => accept(HIGHER))
    expect(accepted.filter(({ ended }) => ended === undefined).length).toBeLessThanOrEqual(4)
    expect(links.gauges).toMatchObject({ links: 1 })
  })

  test("a peer with this node's id is rejected as a duplicate", () => {
    const duplicateId = accept(SELF)
    expect(duplicateId.ended).toBe('own identity')
    meet(HIGHER)
    pass(0)
    fail(dials[0]!, 'self')
    expect(told).toEqual([`twin ${duplicateId.address}`, `twin ${addressOf(HIGHER)}`])
  })
})

describe('a closed connection', () => {
  test('is reported, and redialed immediately if it was stable', () => {
    const connection = settled()
    close(connection)
    pass(0)
    expect(told.at(-1)).toBe(`closed ${HIGHER}`)
    expect(dials).toHaveLength(2)
    fail(dials[1]!, 'refused')
    expect(told).toContain(`refused ${HIGHER}`)
  })

  test('is redialed with backoff if it was short-lived', () => {
    meet(HIGHER)
    for (let i = 0; i < 100; i++) {
      pass(100)
      const dial = dials.at(-1)!
      if (dial.atMs > clock.now() - 100) close(succeed(dial, HIGHER))
    }
    expect(dials.length).toBeLessThan(15)
  })

  test('a refused dial is not reported while an inbound connection from the peer is open', () => {
    meet(HIGHER)
    pass(0)
    accept(HIGHER)
    fail(dials[0]!, 'refused')
    expect(told).toEqual([`connected ${HIGHER}`])
  })

  test('an unreachable peer is reported', () => {
    meet(HIGHER)
    pass(0)
    pass(config.dialHedgeMs)
    for (const dial of dials) fail(dial, 'unreachable')
    expect(told).toEqual([`unreachable ${HIGHER}`])
  })
})

describe('an idle connection', () => {
  test('to a non-neighbor is closed without an event', () => {
    const connection = accept(HIGHER)
    links.contacts.noteMember(HIGHER, addressOf(HIGHER), true)
    pass(10_000)
    links.received(connection, 'probe', 10)
    pass(config.linkIdleMs - 1)
    expect(connection.ended).toBe(undefined)
    pass(1)
    expect([connection.ended, links.counters.idleLinks]).toEqual(['idle', 1])
    links.closed(connection)
    pass(60_000)
    expect([told, dials]).toEqual([[`connected ${HIGHER}`], []])
  })

  test('stays open as long as the peer is a neighbor', () => {
    const connection = settled()
    pass(60_000)
    expect(connection.ended).toBe(undefined)
    links.setNeighbours([])
    pass(0)
    expect(connection.ended).toBe('idle')
  })
})

describe('a message to an unconnected peer', () => {
  beforeEach(() => links.contacts.noteMember(HIGHER, addressOf(HIGHER), true))

  test('triggers a dial and is queued until it completes', () => {
    links.send(HIGHER, 'probe', FRAME, true)
    links.send(HIGHER, 'bulk', FRAME, false)
    pass(0)
    const connection = succeed(dials[0]!, HIGHER)
    expect(connection.sent.map(({ channel }) => channel)).toEqual(['probe', 'bulk'])
  })

  test('is dropped if the connection closes while the previous message is sent', () => {
    links.send(HIGHER, 'bulk', FRAME, false)
    links.send(HIGHER, 'probe', FRAME, true)
    pass(0)
    const connection = new FakeConnection(HIGHER, addressOf(HIGHER), 'outbound')
    connection.send = () => {
      close(connection)
      return false
    }
    dials[0]!.isOpen = false
    dials[0]!.done({ ok: true, connection })
    expect([links.counters.framesDropped, told]).toEqual([2, [`closed ${HIGHER}`]])
    // The dropped link leaves nothing that is due again and again.
    pass(60_000)
  })

  test('expires after a short time', () => {
    links.send(HIGHER, 'probe', FRAME, true)
    pass(config.pendingMs)
    expect(links.counters.framesDropped).toBe(1)
    const connection = succeed(dials[0]!, HIGHER)
    expect(connection.sent).toEqual([])
    pass(60_000)
    expect(connection.ended, 'nobody wanted it').toBe('idle')
  })

  test('is dropped if the dial fails, the queue is full or no address is known', () => {
    for (let i = 0; i < PENDING_FRAMES_MAX + 3; i++) links.send(HIGHER, 'probe', FRAME, false)
    expect(links.counters.framesDropped).toBe(3)
    pass(0)
    fail(dials[0]!, 'refused')
    expect(links.counters.framesDropped).toBe(PENDING_FRAMES_MAX + 3)
    links.send('unknown', 'probe', FRAME, false)
    expect(links.counters.framesDropped).toBe(PENDING_FRAMES_MAX + 4)
  })
})

describe('a peer that sends too much', () => {
  test('has frames over the rate limit dropped', () => {
    const connection = settled()
    const taken = Array.from({ length: 3 * config.peerFramesPerSecondMax }, () =>
      links.received(connection, 'probe', 10),
    )
    expect(taken.filter((verdict) => verdict === 'taken')).toHaveLength(2 * config.peerFramesPerSecondMax)
    expect(links.counters.framesLimited).toBe(config.peerFramesPerSecondMax)
    pass(1_000)
    expect(links.received(connection, 'probe', 10)).toBe('taken')
  })

  test('has a separate RPC budget, so that no probe is dropped', () => {
    const connection = settled()
    const asked = Array.from({ length: 3 * config.peerAskFramesPerSecondMax }, () => {
      return links.received(connection, 'ask', 10)
    })
    expect(asked.filter((verdict) => verdict === 'taken')).toHaveLength(2 * config.peerAskFramesPerSecondMax)
    expect(links.received(connection, 'probe', 10)).toBe('taken')
  })

  test('has frames over the byte limit dropped', () => {
    const connection = settled()
    const taken = Array.from({ length: 200 }, () => links.received(connection, 'probe', 131_071))
    expect(taken.filter((verdict) => verdict === 'taken').length).toBeLessThan(40)
  })

  test('is temporarily banned and reported for flooding', () => {
    const connection = settled()
    for (let i = 0; i < 30 * config.peerFramesPerSecondMax; i++) links.received(connection, 'probe', 10)
    expect(connection.ended).toBe('the peer is flooding this node')
    expect(told.filter((line) => line.startsWith('stranger'))).toEqual([
      'stranger 10.0.0.122: the peer is flooding this node',
    ])
    expect(accept(HIGHER).ended).toBe('temporarily banned')
    pass(11_000)
    expect(accept(HIGHER).ended).toBe(undefined)
  })
})

test('an unlisted peer is rejected, and a delisted peer is disconnected', () => {
  const connection = settled()
  banned.add(HIGHER).add(LOWER)
  expect(accept(LOWER).ended).toBe('not on the allow-list')
  expect(connection.ended).toBe(undefined)
  links.expel()
  expect(connection.ended).toBe('not on the allow-list')
  expect(told).toContain(`stranger 10.0.0.97: ${LOWER} is not on the allow-list`)
})

test('a renewed connection is replaced without interruption, or closed at its deadline', () => {
  const old = settled()
  links.renew(old, 2_000)
  pass(0)
  expect([dials.length, old.ended]).toEqual([2, undefined])
  succeed(dials[1]!, HIGHER)
  pass(600)
  expect(old.ended).toBe('surplus connection')
  links.send(HIGHER, 'probe', FRAME, false)
  const lone = accept('nobody knows its address')
  links.renew(lone, 2_000)
  pass(2_000)
  expect(lone.ended, 'young: it has two seconds more').toBe(undefined)
  pass(2_001)
  expect(lone.ended).toBe('to be renewed')
  expect(told.filter((line) => line.startsWith('closed'))).toEqual(['closed nobody knows its address'])
})

test('stop closes all connections, including late dials, and emits no further events', () => {
  const connection = settled()
  meet(HIGHER, 'y')
  pass(0)
  told.length = 0
  links.stop()
  const late = succeed(dials.at(-1)!, 'y')
  links.closed(connection)
  expect([connection.ended, late.ended, links.dueMs, told]).toEqual(['stopping', 'stopped', Infinity, []])
})
