/** The live cluster view, polled once per second in virtual time. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import type { ClusterEventJson, LiveJson } from '../../../../node/base/schema/cluster-api.ts'
import type { PeerJson } from '../../../../node/base/schema/control-api.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { mergeEvents } from '../../../../node/interfaces/cluster-query/merged-events.ts'
import { ClusterWatch } from '../../../../node/interfaces/cluster-query/watch.ts'
import { peer, status } from '../api/control-fixtures.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const tell = (host: string, seq: number, at: number, changes: Partial<ClusterEventJson> = {}): ClusterEventJson => ({
  host,
  seq,
  at,
  ageMs: 0,
  type: 'member-dead',
  member: 'h9',
  address: null,
  epoch: null,
  why: 'silent',
  ...changes,
})

/** Watches one host, which has ten new flows a second and has told these events. */
function watched({ events = [] }: { events?: ClusterEventJson[] } = {}) {
  const host = { isLate: false, status: 'alive' as const, startedMs: -60_000 }
  const asked = { rounds: 0, events: [] as number[] }
  const clusterQuery = {
    status() {
      asked.rounds++
      const uptimeMs = Date.now() - host.startedMs
      const own = {
        ...hostJson(status(), [], { packets: 0, lastEvent: events.length }),
        uptimeMs,
        counters: { local: uptimeMs / 100, redirected: 0, received: 0, dropped: 0 },
      }
      const hosts = [
        { ...peer('h1', { status: host.status }), own: host.isLate ? null : own, silent: host.isLate ? 'late' : null },
      ]
      return Promise.resolve({ by: 'h1', at: 0, policy: 'ring', clusterLoad: 0, addresses: [], services: [], hosts })
    },
    eventsOf(_host: PeerJson, after: number) {
      asked.events.push(after)
      return Promise.resolve(events.filter(({ seq }) => seq > after))
    },
  }
  return { asked, events, host, watch: new ClusterWatch({ clusterQuery, now: Date.now }) }
}

/** Next message of each follower, a second later at most. */
async function next(...all: AsyncGenerator<LiveJson, void>[]): Promise<LiveJson[]> {
  const lines = all.map((each) => each.next())
  await vi.advanceTimersByTimeAsync(1_000)
  return (await Promise.all(lines)).flatMap(({ value }) => value ?? [])
}

describe('a watched cluster', () => {
  it('is polled once per second for any number of subscribers, and not after the last one leaves', async () => {
    const { watch, asked } = watched()
    const stop = new AbortController()
    const [one, other] = [watch.follow(stop.signal), watch.follow(stop.signal)]
    await next(one, other)
    await next(one, other)
    expect(asked.rounds).toBe(3)
    stop.abort()
    await Promise.all([one.next(), other.next()])
    await vi.advanceTimersByTimeAsync(2_000)
    const { rounds } = asked
    await vi.advanceTimersByTimeAsync(10_000)
    expect(asked.rounds).toBe(rounds)
  })

  it('has rates from the second poll on, and events only when there are new ones', async () => {
    const { watch, asked, events } = watched({ events: [tell('h1', 1, 0)] })
    const stop = new AbortController()
    const lines = watch.follow(stop.signal)
    const [first] = await next(lines)
    expect(first!.cluster.hosts[0]!.perSecond).toBeNull()
    expect(first!.events!.map(({ seq }) => seq)).toEqual([1])
    const [second] = await next(lines)
    expect(second!.cluster.hosts[0]!.perSecond).toMatchObject({ local: 10 })
    expect(second!.events).toBeUndefined()
    events.push(tell('h1', 2, 100, { member: 'h8' }))
    const later = [...(await next(lines)), ...(await next(lines))].find(({ events: some }) => some !== undefined)
    expect(later!.events!.map(({ seq }) => seq)).toEqual([1, 2])
    expect(asked.events).toEqual([0, 1])
    stop.abort()
    await lines.next()
  })
})

describe('a node that responds late', () => {
  it('keeps its last report for five seconds, unless it is dead', async () => {
    const { watch, host } = watched()
    const stop = new AbortController()
    const lines = watch.follow(stop.signal)
    /** State of the host after the next round but one, since the first may have begun before. */
    const own = async () => (await next(lines), (await next(lines))[0]!.cluster.hosts[0]!.own)
    expect(await own()).not.toBeNull()
    host.isLate = true
    expect(await own()).not.toBeNull()
    await own()
    await own()
    expect(await own()).toBeNull()
    host.isLate = false
    expect(await own()).not.toBeNull()
    Object.assign(host, { isLate: true, status: 'dead' })
    expect(await own()).toBeNull()
    stop.abort()
    await lines.next()
  })
})

describe('followed events', () => {
  it('arrive once despite a late response, and start over after a daemon restart', async () => {
    const { watch, host, events } = watched({ events: [1, 2, 3].map((seq) => tell('h1', seq, seq)) })
    const stop = new AbortController()
    const lines = watch.followEvents(stop.signal)
    const come: number[] = []
    const round = async (): Promise<void> => {
      const line = lines.next()
      await vi.advanceTimersByTimeAsync(1_000)
      const { value } = await line
      if (value !== undefined) come.push(...value.map(({ seq }) => seq))
    }
    await round()
    events.push(tell('h1', 4, 4))
    await round()
    host.isLate = true
    await round()
    await round()
    host.isLate = false
    await round()
    await round()
    expect(come).toEqual([1, 2, 3, 4])
    // The new daemon has told as many events as the one before.
    host.startedMs = Date.now()
    await round()
    await round()
    expect(come).toEqual([1, 2, 3, 4, 1, 2, 3, 4])
    stop.abort()
    await lines.next()
  })

  it('are no older than requested', async () => {
    const { watch } = watched({ events: [tell('h1', 1, -9_000), tell('h1', 2, -1_000)] })
    const stop = new AbortController()
    const lines = watch.followEvents(stop.signal, 5_000)
    const line = lines.next()
    await vi.advanceTimersByTimeAsync(1_000)
    expect((await line).value!.map(({ seq }) => seq)).toEqual([2])
    stop.abort()
    await lines.next()
  })
})

describe('events from several nodes', () => {
  it.each([
    {
      name: 'about the same failure are merged',
      events: [tell('h1', 1, 0), tell('h2', 1, 900)],
      found: [['h1', ['h2']]],
    },
    {
      name: 'about two failures stay separate',
      events: [tell('h1', 1, 0), tell('h2', 1, 9_000)],
      found: [
        ['h1', []],
        ['h2', []],
      ],
    },
    {
      name: 'about the reporters themselves stay separate',
      events: [
        tell('h1', 1, 0, { type: 'started', member: null }),
        tell('h2', 1, 0, { type: 'started', member: null }),
      ],
      found: [
        ['h1', []],
        ['h2', []],
      ],
    },
    {
      name: 'about their own servers stay separate',
      events: ['tcp/80 is refused', 'tcp/80 is healthy', 'tcp/80 is refused'].map((why, i) =>
        tell(`h${i}`, 1, i, { type: 'health', member: null, address: '10.1.0.101', why }),
      ),
      found: [
        ['h0', ['h2']],
        ['h1', []],
      ],
    },
    {
      name: 'twice is twice',
      events: [tell('h1', 1, 0), tell('h1', 2, 9)],
      found: [
        ['h1', []],
        ['h1', []],
      ],
    },
  ])('$name', ({ events, found }) => {
    expect(mergeEvents(events).map(({ host, also }) => [host, also])).toEqual(found)
  })
})
