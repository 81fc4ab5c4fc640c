import type { Readable } from 'node:stream'
import { beforeEach, describe, expect, test } from 'vitest'
import type { EventJson } from '../../../node/base/schema/control-api.ts'
import { EventLog, EVENTS_MAX } from '../../../node/base/event-log.ts'
import { EventQueries } from '../../../node/interfaces/api/event-queries.ts'

let nowMs: number
let wallMs: number
let logged: string[]
let eventLog: EventLog

beforeEach(() => {
  nowMs = 1_000
  wallMs = 1_800_000_000_000
  logged = []
  const line = (level: string) => (fields: unknown, text: unknown) =>
    void logged.push(`${level} ${JSON.stringify(fields)} ${String(text)}`)
  const log = { debug: line('debug'), info: line('info'), warn: line('warn'), error: line('error') }
  eventLog = new EventLog({ log: log as never, now: () => nowMs, wall: () => wallMs })
})

describe('the event log', () => {
  test('stores an event with its time and reason, and logs one line', () => {
    eventLog.record({ type: 'claimed', address: '10.1.0.101', epoch: 4, why: 'h2 is dead' })
    nowMs += 250
    wallMs -= 3_600_000
    eventLog.record({ type: 'path', member: 'h3', why: 'closed' }, 'warn')
    expect(eventLog.list()).toEqual([
      {
        seq: 1,
        at: 1_800_000_000_000,
        ageMs: 250,
        type: 'claimed',
        member: null,
        address: '10.1.0.101',
        epoch: 4,
        why: 'h2 is dead',
      },
      { seq: 2, at: wallMs, ageMs: 0, type: 'path', member: 'h3', address: null, epoch: null, why: 'closed' },
    ])
    expect(logged).toEqual([
      'info {"event":"claimed","address":"10.1.0.101","epoch":4} 10.1.0.101: h2 is dead',
      'warn {"event":"path","member":"h3"} h3: closed',
    ])
  })

  test('filters by monotonic age and by sequence number', () => {
    for (let i = 0; i < 5; i++) {
      eventLog.note({ type: 'health', why: String(i) })
      nowMs += 1_000
    }
    const whys = (events: EventJson[]): string[] => events.map(({ why }) => why)
    expect(whys(eventLog.list(0, 2_000))).toEqual(['3', '4'])
    expect(whys(eventLog.list(3))).toEqual(['3', '4'])
    expect([eventLog.last, logged]).toEqual([5, []])
  })

  test('limits the number of events and the text length', () => {
    for (let i = 0; i < 5 * EVENTS_MAX; i++) eventLog.note({ type: 'stranger', why: 'x'.repeat(10_000) })
    const events = eventLog.list()
    expect(events).toHaveLength(EVENTS_MAX)
    expect(events.at(-1)!.seq).toBe(5 * EVENTS_MAX)
    expect(events[0]!.why).toHaveLength(512)
  })

  test('rate-limits log lines and reports how many were suppressed', () => {
    for (let i = 0; i < 5_000; i++) eventLog.record({ type: 'claimed', why: String(i) })
    eventLog.record({ type: 'released', why: 'of another type' })
    expect([logged.length, logged.at(-2), logged.at(-1)]).toEqual([
      1_025,
      'info {"event":"claimed"} 1023',
      'info {"event":"released"} of another type',
    ])
    nowMs += 5_000
    eventLog.record({ type: 'claimed', why: 'later' })
    expect(logged.at(-1)).toBe('info {"event":"claimed","unlogged":3976} later')
  })

  test('a frequent event type evicts only its own events', () => {
    eventLog.note({ type: 'started', why: 'at first' })
    for (let i = 0; i < 20; i++) eventLog.note({ type: 'claimed', why: String(i) })
    for (let i = 0; i < 5 * EVENTS_MAX; i++) eventLog.note({ type: 'stranger', why: String(i) })
    const events = eventLog.list()
    expect(events).toHaveLength(EVENTS_MAX)
    expect(events.slice(0, 21).map(({ why }) => why)).toEqual([
      'at first',
      ...Array.from({ length: 20 }, (_, i) => String(i)),
    ])
    expect(events.at(-1)!.why).toBe(String(5 * EVENTS_MAX - 1))
    expect(events.map(({ seq }) => seq)).toEqual(events.map(({ seq }) => seq).toSorted((a, b) => a - b))
  })
})

describe('over the control socket', () => {
  test('lists events', () => {
    eventLog.note({ type: 'health', why: 'old' })
    nowMs += 60_000
    eventLog.note({ type: 'health', why: 'young' })
    const inquiry = new EventQueries(eventLog)
    expect((inquiry.answer({ within: '1000' }) as EventJson[]).map(({ why }) => why)).toEqual(['young'])
    expect(inquiry.answer({})).toHaveLength(2)
  })

  test('streams new events and keepalives', async () => {
    eventLog.note({ type: 'health', why: 'before' })
    const lines = new EventQueries(eventLog).answer({ follow: 'true' }) as Readable
    const seen: string[] = []
    let empty = 0
    for await (const text of lines) {
      for (const line of String(text).split('\n').slice(0, -1)) {
        if (line === '') empty++
        else seen.push((JSON.parse(line) as EventJson).why)
      }
      if (seen.length === 1 && empty === 0) {
        eventLog.note({ type: 'health', why: 'one' })
        eventLog.note({ type: 'health', why: 'two' })
      }
      if (seen.length === 3 && empty > 0) break
    }
    expect(seen).toEqual(['before', 'one', 'two'])
  })

  test('limits the number of followers, and frees a slot when one disconnects', async () => {
    const inquiry = new EventQueries(eventLog)
    const followers = Array.from({ length: 8 }, () => inquiry.answer({ follow: 'true' }) as Readable)
    expect(() => inquiry.answer({ follow: 'true' })).toThrow('8 clients are already following')
    const closed = new Promise((resolve) => followers[0]!.once('close', resolve))
    followers[0]!.destroy()
    await closed
    followers.push(inquiry.answer({ follow: 'true' }) as Readable)
    for (const follower of followers) follower.destroy()
  })

  test.each([
    [{ within: '-1' }, 'within is "-1"'],
    [{ within: '9999999999999' }, 'within is'],
    [{ follow: 'yes' }, 'follow is "yes"'],
    [{ type: 'path' }, 'unknown parameter type'],
  ])('refuses %j', (words, message) => {
    expect(() => new EventQueries(eventLog).answer(words)).toThrow(message)
  })
})
