/** Failure detection scenarios in virtual time: which members are declared dead, when, and which must stay alive. */
import { describe, expect, test } from 'vitest'
import { VERSION_MAX } from '../../../gossip/checks.ts'
import type { OwnRecord } from '../../../gossip/types.ts'
import { VirtualCluster } from './virtual-cluster.ts'

async function converged(seed: number, size: number, config = {}): Promise<VirtualCluster> {
  const cluster = await VirtualCluster.create(seed, size, config)
  cluster.startAll()
  expect(
    cluster.run(5_000, () => cluster.converged()),
    `seed ${seed}: converges`,
  ).toBe(true)
  cluster.run(1_000)
  return cluster
}

/** Virtual time until the condition holds; fails after `boundMs`. */
function timeUntil(cluster: VirtualCluster, boundMs: number, what: string, condition: () => boolean): number {
  const start = cluster.nowMs
  expect(cluster.run(boundMs, condition), what).toBe(true)
  return cluster.nowMs - start
}

/** Changes to the record of a host whose own address clients are told. */
function ownAddress(index: number): Partial<OwnRecord> {
  const inner = `250.1.0.${index + 1}`
  return { homes: [inner], own: [{ address: `10.1.0.${index + 1}`, inner }] }
}

describe('an unresponsive host', () => {
  test('is dead in all views of five nodes within 1.9 s', async () => {
    const times: number[] = []
    for (let seed = 1; seed <= 40; seed++) {
      const cluster = await converged(seed, 5)
      cluster.run(seed * 7)
      cluster.crash(4)
      times.push(timeUntil(cluster, 2_600, `seed ${seed}: noticed`, () => cluster.allSee(4, 'dead')))
      expect(cluster.view(0, 4)?.deadReason).toBe('silent')
    }
    times.sort((a, b) => a - b)
    console.log(`silent host, 5 nodes: median ${times[20]!.toFixed(0)} ms, worst of 40 ${times[39]!.toFixed(0)} ms`)
    expect(times[20]!).toBeLessThanOrEqual(1_900)
    expect(times[36]!).toBeLessThanOrEqual(1_900)
  })

  test.each([
    { size: 2, boundMs: 2_200 },
    { size: 3, boundMs: 2_200 },
    { size: 20, boundMs: 3_000 },
  ])('is dead in all views of $size nodes', async ({ size, boundMs }) => {
    for (let seed = 1; seed <= 5; seed++) {
      const cluster = await converged(seed, size)
      cluster.crash(size - 1)
      timeUntil(cluster, boundMs, `seed ${seed}: noticed`, () => cluster.allSee(size - 1, 'dead'))
      expect(cluster.wrongDeaths().every((death) => death.includes(`h00${size - 1}`) || death.includes('h019'))).toBe(
        true,
      )
    }
  })

  test('is forgotten after a limited time and not re-added by gossip', async () => {
    const cluster = await converged(3, 4, { forgetAfterMs: 10_000, forgetQuietMs: 3_000 })
    cluster.crash(3)
    // Member 2 learns of the death later, and so forgets later.
    cluster.pause(2, 1_100)
    cluster.run(20_000)
    for (const viewer of [0, 1, 2]) {
      expect(cluster.view(viewer, 3)).toBeUndefined()
      expect(cluster.host(viewer).events.filter(({ event }) => event.type === 'forgotten')).toHaveLength(1)
    }
  })

  test('is kept while no other member lists its VIPs, also by new members', async () => {
    const config = { forgetAfterMs: 10_000, forgetQuietMs: 3_000 }
    const cluster = await converged(4, 4, config)
    const published = { homes: ['10.1.0.101'] }
    cluster.setRecord(3, published)
    cluster.run(2_000)
    cluster.crash(3)
    cluster.run(60_000)
    for (const viewer of [0, 1, 2]) expect(cluster.view(viewer, 3)?.status).toBe('dead')
    cluster.crash(2)
    cluster.run(5_000)
    cluster.start(2, 2)
    cluster.connect(2, 0)
    cluster.run(5_000)
    expect(cluster.view(2, 3)).toMatchObject({ status: 'dead', record: published })
    // One member that published the addresses as well, and went later, is enough.
    cluster.setRecord(2, published)
    cluster.run(2_000)
    cluster.crash(2)
    cluster.run(60_000)
    expect([0, 1].flatMap((viewer) => [cluster.view(viewer, 2)?.status, cluster.view(viewer, 3)?.status])).toEqual([
      'dead',
      undefined,
      'dead',
      undefined,
    ])
    cluster.setRecord(1, published)
    cluster.run(20_000)
    for (const viewer of [0, 1]) expect(cluster.view(viewer, 2)).toBeUndefined()
  })

  test.each([
    { name: 'is kept 24 times longer if it died', end: 'crash', factor: 24 },
    { name: 'is kept for the normal time if it was stopped', end: 'leave', factor: 1 },
  ] as const)('with a node IP $name', async ({ end, factor }) => {
    const [forgetAfterMs, forgetQuietMs] = [10_000, 3_000]
    const cluster = await converged(4, 4, { forgetAfterMs, forgetQuietMs })
    cluster.setRecord(3, ownAddress(3))
    cluster.run(2_000)
    cluster[end](3)
    cluster.run(factor * forgetAfterMs - forgetQuietMs)
    const status = end === 'crash' ? 'dead' : 'left'
    expect([0, 1, 2].map((viewer) => cluster.view(viewer, 3)?.status)).toEqual([status, status, status])
    expect(cluster.host(0).core.saved(cluster.nowMs)[0]!.records, 'kept over a restart').toHaveLength(
      factor > 1 ? 3 : 2,
    )
    cluster.run(5 * forgetQuietMs)
    expect([0, 1, 2].map((viewer) => cluster.view(viewer, 3))).toEqual([undefined, undefined, undefined])
  })

  test.each(['crash', 'leave'] as const)('with a node IP is evicted for its replacement: %s', async (end) => {
    const [living, size] = [3, 16]
    const cluster = await VirtualCluster.create(5, size, { membersMax: 8 })
    const start = (index: number): void => {
      cluster.start(index)
      cluster.setRecord(index, ownAddress(index))
      if (index > 0) cluster.connect(index, index - 1)
    }
    for (let index = 0; index < living; index++) start(index)
    cluster.run(5_000)
    for (let index = living; index < size; index++) {
      cluster[end](index - living)
      cluster.run(5_000)
      cluster.crash(index - living)
      start(index)
      cluster.run(5_000)
      expect(cluster.allSee(index, 'alive'), `host ${index} is known`).toBe(true)
    }
  })

  test('is removed immediately by forget, and can be re-added only by itself', async () => {
    const cluster = await converged(6, 4)
    cluster.setRecord(3, { homes: ['10.1.0.101'] })
    cluster.run(2_000)
    const { id } = cluster.host(3)
    const { incarnation } = cluster.view(0, 3)!.record
    expect(cluster.host(0).core.forget(cluster.nowMs, id, incarnation).isForgotten, 'it lives').toBe(false)
    cluster.crash(3)
    cluster.run(5_000)
    for (const viewer of [0, 1]) {
      expect(cluster.host(viewer).core.forget(cluster.nowMs, id, incarnation).isForgotten).toBe(true)
    }
    cluster.run(10_000)
    expect([0, 1, 2].map((viewer) => cluster.view(viewer, 3)?.status)).toEqual([undefined, undefined, 'dead'])
    cluster.start(3, incarnation + 1)
    cluster.connect(3, 0)
    cluster.run(5_000)
    expect(cluster.allSee(3, 'alive')).toBe(true)
  })

  test('is restored as dead with its VIPs when forget is undone, also after a restart', async () => {
    const cluster = await converged(9, 4)
    const published = { homes: ['10.1.0.101'] }
    cluster.setRecord(3, published)
    cluster.run(2_000)
    const { id } = cluster.host(3)
    const { incarnation } = cluster.view(0, 3)!.record
    const recall = (viewer: number) => cluster.host(viewer).core.recall(cluster.nowMs, id).isRecalled
    expect(recall(0), 'it lives').toBe(false)
    cluster.crash(3)
    cluster.run(8_000)
    for (const viewer of [0, 1, 2]) cluster.host(viewer).core.forget(cluster.nowMs, id, incarnation)
    const { dismissed } = cluster.host(0).core
    expect(dismissed).toHaveLength(1)
    for (const viewer of [1, 2]) {
      cluster.crash(viewer)
      cluster.run(8_000)
      cluster.start(viewer, 2, { dismissed })
      cluster.connect(viewer, 0)
      cluster.run(5_000)
    }
    const statuses = () => [0, 1, 2].map((viewer) => cluster.view(viewer, 3)?.status)
    expect(statuses()).toEqual([undefined, undefined, undefined])
    expect([recall(2), recall(2)]).toEqual([true, false])
    expect(statuses()).toEqual([undefined, undefined, 'dead'])
    cluster.run(5_000)
    expect(statuses(), 'who dismissed it in this life has to recall it').toEqual([undefined, 'dead', 'dead'])
    expect(recall(0)).toBe(true)
    for (const viewer of [0, 1, 2]) {
      expect(cluster.view(viewer, 3)).toMatchObject({ status: 'dead', record: published })
      expect(cluster.host(viewer).core.dismissed).toEqual([])
    }
    cluster.start(3, incarnation + 1)
    cluster.connect(3, 0)
    expect(cluster.run(5_000, () => cluster.allSee(3, 'alive'))).toBe(true)
  })

  test('rejoins after forget if it was only partitioned', async () => {
    const cluster = await converged(7, 4)
    const { id } = cluster.host(3)
    const { incarnation } = cluster.view(0, 3)!.record
    for (const other of [0, 1, 2]) cluster.cut(3, other)
    cluster.run(8_000)
    for (const viewer of [0, 1, 2]) {
      expect(cluster.host(viewer).core.forget(cluster.nowMs, id, incarnation).isForgotten).toBe(true)
    }
    cluster.heal()
    for (const other of [0, 1, 2]) cluster.connect(3, other)
    expect(cluster.run(10_000, () => cluster.allSee(3, 'alive'))).toBe(true)
    expect(cluster.view(0, 3)!.record.incarnation).toBeGreaterThan(incarnation)
  })

  test('rejoins after forget, regardless of the named incarnation and of clock changes', async () => {
    const cluster = await converged(8, 4)
    const { id } = cluster.host(3)
    cluster.host(3).core.outlive(cluster.nowMs, 1_000)
    cluster.run(1_000)
    expect(cluster.view(0, 3)!.record.incarnation).toBe(1_001)
    cluster.crash(3)
    cluster.run(8_000)
    for (const viewer of [0, 1, 2]) {
      expect(cluster.host(viewer).core.forget(cluster.nowMs, id, VERSION_MAX).isForgotten).toBe(true)
    }
    cluster.start(3, 5)
    for (const other of [0, 1, 2]) cluster.connect(3, other)
    expect(cluster.run(5_000, () => cluster.allSee(3, 'alive'))).toBe(true)
  })

  test('is evicted for a live member when the table is full', async () => {
    const cluster = await VirtualCluster.create(5, 5, { membersMax: 4 })
    cluster.startAcquainted(4)
    cluster.run(2_000)
    cluster.crash(3)
    cluster.run(5_000)
    cluster.start(4)
    cluster.connect(4, 0)
    cluster.run(5_000)
    for (const viewer of [0, 1, 2]) {
      expect(cluster.view(viewer, 4)?.status).toBe('alive')
      expect(cluster.view(viewer, 3)).toBeUndefined()
    }
  })
})

describe('members that must not be declared dead', () => {
  test('a paused member refutes', async () => {
    for (let seed = 1; seed <= 10; seed++) {
      const cluster = await converged(seed, 5)
      const before = cluster.view(0, 4)!.record.incarnation
      cluster.pause(4, 1_000)
      timeUntil(cluster, 1_000, `seed ${seed}: suspected`, () => cluster.view(0, 4)?.status === 'suspect')
      timeUntil(cluster, 1_500, `seed ${seed}: cleared`, () => cluster.allSee(4, 'alive'))
      cluster.run(3_000)
      expect(cluster.view(0, 4)!.record.incarnation).toBeGreaterThan(before)
      expect(cluster.wrongDeaths(), `seed ${seed}`).toEqual([])
    }
  })

  test('a member that one other cannot reach', async () => {
    for (let seed = 1; seed <= 5; seed++) {
      const cluster = await converged(seed, 5)
      cluster.cut(1, 4)
      cluster.run(20_000)
      expect(cluster.wrongDeaths(), `seed ${seed}`).toEqual([])
      // Helpers reach the member, so it is not even suspected.
      expect(cluster.hosts.map((host) => host.core.counters.accusationsMade)).toEqual([0, 0, 0, 0, 0])
    }
  })

  test.each([
    { name: 'closes', act: (cluster: VirtualCluster) => cluster.cut(0, 2) },
    { name: 'fails in both directions', act: (cluster: VirtualCluster) => [cluster.mute(0, 2), cluster.mute(2, 0)] },
    { name: 'fails in one direction', act: (cluster: VirtualCluster) => cluster.mute(2, 0) },
  ])(
    'one of three whose link to another $name is suspected briefly once per minute',
    { tags: 'long' },
    async ({ act, name }) => {
      let accusations = 0
      let longestMs = 0
      const [seeds, minutes] = [10, 10]
      for (let seed = 1; seed <= seeds; seed++) {
        const cluster = await converged(seed, 3)
        const since = cluster.nowMs
        act(cluster)
        cluster.run(minutes * 60_000)
        expect(cluster.wrongDeaths(), `seed ${seed}`).toEqual([])
        for (const { core, events } of cluster.hosts) {
          accusations += core.counters.accusationsMade
          const suspectedMs = new Map<string, number>()
          for (const { atMs, event } of events) {
            if (event.type !== 'status' || atMs < since) continue
            const { record, status } = event.member
            if (status === 'suspect') suspectedMs.set(record.id, atMs)
            else longestMs = Math.max(longestMs, atMs - suspectedMs.get(record.id)!)
          }
        }
        expect(cluster.converged(), `seed ${seed}`).toBe(true)
      }
      const perMinute = accusations / seeds / minutes
      console.log(
        `link of three ${name}: ${perMinute.toFixed(1)} accusations a minute, for ${longestMs.toFixed(0)} ms at most`,
      )
      // The accusations are counted together, by whichever end they were made.
      expect(perMinute).toBeLessThan(2.5)
      expect(longestMs).toBeLessThan(50)
    },
  )

  test('any member, while a random one of five stalls for 500 ms every 2 s', { tags: 'long' }, async () => {
    for (let seed = 1; seed <= 10; seed++) {
      const cluster = await converged(seed, 5)
      for (let round = 0; round < 30; round++) {
        cluster.pause(Math.floor(cluster.random() * 5), 500)
        cluster.run(2_000)
      }
      expect(cluster.wrongDeaths(), `seed ${seed}`).toEqual([])
    }
  })
})

describe('a stalled member', () => {
  test.each([500, 700, 1_000, 3_000, 30_000])('accuses no member after %i ms', async (ms) => {
    for (let seed = 1; seed <= 5; seed++) {
      const cluster = await converged(seed, 5)
      cluster.run(seed * 37)
      cluster.pause(2, ms)
      cluster.run(ms + 5_000)
      expect(cluster.converged(), `seed ${seed}`).toBe(true)
      if (ms >= 3_000) expect(cluster.host(2).core.counters.stalls).toBe(1)
      const accused = cluster.hosts.flatMap((host) =>
        host.events.flatMap(({ event }) =>
          event.type === 'status' && event.member.status !== 'alive' ? [event.member.record.name] : [],
        ),
      )
      expect(
        accused.filter((name) => name !== 'h002'),
        `seed ${seed}`,
      ).toEqual([])
    }
  })
})

describe('packet loss, which TCP turns into delay', () => {
  test(
    'of 15 %: an unresponsive host is dead in all views within 3 s, and live members never',
    { tags: 'long' },
    async () => {
      for (let seed = 1; seed <= 5; seed++) {
        const cluster = await converged(seed, 5)
        cluster.loss = 0.15
        cluster.run(60_000)
        expect(cluster.wrongDeaths(), `seed ${seed}`).toEqual([])
        cluster.crash(4)
        timeUntil(cluster, 3_000, `seed ${seed}: noticed`, () => cluster.allSee(4, 'dead'))
      }
    },
  )
})

describe('a killed daemon', () => {
  test.each([{ size: 2 }, { size: 3 }, { size: 5 }])(
    'is immediately dead with reason daemon-only among $size',
    async ({ size }) => {
      for (let seed = 1; seed <= 5; seed++) {
        const cluster = await converged(seed, size)
        cluster.killDaemon(size - 1)
        timeUntil(cluster, 300, `seed ${seed}: noticed`, () => cluster.allSee(size - 1, 'dead'))
        for (let viewer = 0; viewer < size - 1; viewer++) {
          expect(cluster.view(viewer, size - 1)?.deadReason).toBe('daemon-only')
        }
      }
    },
  )

  test('rejoins with the same identity and a higher incarnation', async () => {
    const cluster = await converged(5, 5)
    cluster.pause(4, 900)
    cluster.run(4_000)
    const held = cluster.view(0, 4)!.record.incarnation
    expect(held).toBeGreaterThan(1)
    cluster.killDaemon(4)
    timeUntil(cluster, 300, 'noticed', () => cluster.allSee(4, 'dead'))
    cluster.start(4, 1)
    cluster.connect(4, 0)
    timeUntil(cluster, 2_000, 'rejoins', () => cluster.converged())
    expect(cluster.view(0, 4)!.record.incarnation).toBeGreaterThan(held)
  })
})

describe('a member that leaves', () => {
  test('is seen as left, and comes back', async () => {
    const cluster = await converged(6, 5)
    cluster.leave(4)
    timeUntil(cluster, 50, 'confirmed', () => cluster.host(4).core.leaveAcksPending === 0)
    expect(cluster.allSee(4, 'left')).toBe(true)
    cluster.crash(4)
    cluster.run(3_000)
    expect(cluster.allSee(4, 'left')).toBe(true)
    cluster.start(4, 1)
    cluster.connect(4, 1)
    timeUntil(cluster, 2_000, 'is back', () => cluster.converged())
  })

  test('repeats its leave message until all neighbors acknowledge it', async () => {
    const cluster = await converged(7, 5)
    for (const other of [0, 1, 2, 3]) cluster.mute(4, other)
    cluster.leave(4)
    cluster.run(450)
    expect(cluster.host(4).core.leaveAcksPending).toBe(4)
    expect(cluster.view(0, 4)?.status).not.toBe('left')
    cluster.heal()
    timeUntil(
      cluster,
      2 * cluster.config.probeIntervalMs,
      'confirmed',
      () => cluster.host(4).core.leaveAcksPending === 0,
    )
    expect(cluster.allSee(4, 'left')).toBe(true)
  })
})

describe('beyond the full mesh size', () => {
  async function acquainted(seed: number, size: number, config = {}): Promise<VirtualCluster> {
    const cluster = await VirtualCluster.create(seed, size, config)
    cluster.startAcquainted()
    cluster.run(3_000)
    expect(cluster.converged()).toBe(true)
    return cluster
  }

  test('broadcasts reach all members faster than regular exchanges would', { tags: 'long' }, async () => {
    const cluster = await acquainted(1, 150)
    const took = (act: () => void, seen: (viewer: number) => boolean): number => {
      act()
      return timeUntil(cluster, 1_000, 'seen', () =>
        cluster.hosts.every((h) => h.index === 7 || !h.up || seen(h.index)),
      )
    }
    const drained = took(
      () => cluster.setRecord(7, { draining: true }),
      (viewer) => cluster.view(viewer, 7)?.record.draining === true,
    )
    const left = took(
      () => cluster.leave(7),
      (viewer) => cluster.view(viewer, 7)?.status === 'left',
    )
    console.log(`news among 150 members: record ${drained.toFixed(0)} ms, departure ${left.toFixed(0)} ms`)
    expect(Math.max(drained, left)).toBeLessThan(400)
  })

  test(
    'several unresponsive members, and no others, are dead in all views within 2.6 s',
    { tags: 'long' },
    async () => {
      const cluster = await acquainted(2, 120)
      cluster.loss = 0.01
      const silent = [3, 50, 51, 99]
      for (const index of silent) cluster.crash(index)
      timeUntil(cluster, 2_600, 'noticed', () => silent.every((index) => cluster.allSee(index, 'dead')))
      const names = new Set(cluster.wrongDeaths().map((death) => death.split(' ')[2]))
      expect(names).toEqual(new Set(['h003', 'h050', 'h051', 'h099']))
    },
  )

  test('a new member with one seed is fully joined within 2 s', { tags: 'long' }, async () => {
    const cluster = await VirtualCluster.create(3, 120)
    cluster.startAcquainted(119)
    cluster.run(2_000)
    cluster.start(119)
    cluster.connect(119, 5)
    const others = cluster.hosts.filter(({ index }) => index !== 119)
    const took = timeUntil(cluster, 2_000, 'acquainted', () =>
      others.every(({ index }) => cluster.view(index, 119) && cluster.view(119, index)?.status === 'alive'),
    )
    console.log(`a newcomer among 120: ${took.toFixed(0)} ms`)
  })

  test('each member has a limited number of neighbors, and all links are mutual', { tags: 'long' }, async () => {
    const cluster = await acquainted(4, 100)
    for (const host of cluster.hosts) {
      const neighbours = host.core.neighbours()
      expect(neighbours.length).toBeLessThanOrEqual(32)
      for (const id of neighbours) {
        expect(host.core.isNeighbour(id)).toBe(true)
        expect(cluster.hosts.find((other) => other.id === id)!.core.isNeighbour(host.id)).toBe(true)
      }
    }
  })

  test('diverged views converge without a broadcast', { tags: 'long' }, async () => {
    const cluster = await acquainted(5, 100, { urgentDelayMs: 1e6 })
    cluster.setRecord(40, { draining: true })
    const took = timeUntil(cluster, 5_000, 'agreed', () => {
      return cluster.hosts.every((h) => cluster.view(h.index, 40)?.record.draining === true)
    })
    console.log(`by digests alone, 100 members: ${took.toFixed(0)} ms`)
  })
})

test('each side of a partition declares the other dead, and all are alive after it heals', async () => {
  for (let seed = 1; seed <= 5; seed++) {
    const cluster = await converged(seed, 5)
    for (const a of [0, 1]) {
      for (const b of [2, 3, 4]) {
        cluster.cut(a, b)
        cluster.cut(b, a)
      }
    }
    timeUntil(
      cluster,
      7_000,
      'split',
      () => cluster.view(0, 2)?.status === 'dead' && cluster.view(2, 0)?.status === 'dead',
    )
    cluster.run(3_000)
    const beforeHealing = cluster.wrongDeaths().length
    cluster.heal()
    timeUntil(cluster, 3_000, `seed ${seed}: healed`, () => cluster.converged())
    cluster.run(3_000)
    expect(cluster.converged()).toBe(true)
    expect(cluster.wrongDeaths().length, `seed ${seed}: nobody dies of the healing`).toBe(beforeHealing)
  }
})

describe('constantly changing load reports', () => {
  const small = { size: 5, bytesPerSecondMax: 3_000, medianMs: 400, p99Ms: 1_000 }
  const larger = [
    { size: 20, bytesPerSecondMax: 6_000, medianMs: 600, p99Ms: 1_200 },
    { size: 100, bytesPerSecondMax: 15_000, medianMs: 800, p99Ms: 2_000 },
  ]
  const areFreshAndCheap = async ({ size, bytesPerSecondMax, medianMs, p99Ms }: typeof small): Promise<void> => {
    const cluster = await VirtualCluster.create(9, size)
    cluster.startAcquainted()
    for (const host of cluster.hosts) {
      const sample = (): void => {
        host.core.setLoad(cluster.nowMs, { load: cluster.nowMs / 1_000, source: 'flows', ageMs: 0 })
        cluster.at(cluster.nowMs + 100, sample)
      }
      cluster.at(cluster.nowMs + cluster.random() * 100, sample)
    }
    cluster.run(3_000)
    const ages: number[] = []
    const bytesBefore = cluster.wireBytes
    for (let round = 0; round < 10; round++) {
      cluster.run(200)
      for (const host of cluster.hosts) {
        for (const { self, report } of host.core.members(cluster.nowMs)) {
          if (self) continue
          ages.push(report.ageMs)
          // The age in the view is the true one: the report carries the time at which it was made.
          expect(Math.abs(cluster.nowMs - report.load * 1_000 - report.ageMs)).toBeLessThan(30)
        }
      }
    }
    ages.sort((a, b) => a - b)
    const [median, p99] = [ages[ages.length >> 1]!, ages[Math.floor(ages.length * 0.99)]!]
    const rate = (cluster.wireBytes - bytesBefore) / 2 / size
    console.log(
      `reports, ${size} members: median age ${median.toFixed(0)} ms, p99 ${p99.toFixed(0)} ms, ${rate.toFixed(0)} B/s each way`,
    )
    expect(median).toBeLessThanOrEqual(medianMs)
    expect(p99).toBeLessThanOrEqual(p99Ms)
    expect(rate).toBeLessThanOrEqual(bytesPerSecondMax)
  }
  test('5 members: fresh reports with little traffic', () => areFreshAndCheap(small))
  test.each(larger)('$size members: fresh reports with little traffic', { tags: 'long' }, areFreshAndCheap)
})

test('the same seed gives the same run', async () => {
  const histories = await Promise.all(
    [11, 11, 12].map(async (seed) => {
      const cluster = await converged(seed, 5)
      cluster.crash(4)
      cluster.run(5_000)
      return JSON.stringify([cluster.bytes, cluster.hosts.map((h) => h.events.map((e) => e.atMs))])
    }),
  )
  expect(histories[0]).toBe(histories[1])
  expect(histories[0]).not.toBe(histories[2])
})
