/** Failure detection units: the suspicion timeout, local health, probe order and the stall detector. */
import { describe, expect, test } from 'vitest'
import { seededRandom } from './fixtures.ts'
import { Awareness, StallDetector } from '../../../gossip/members/local-health.ts'
import { IndirectProbes, ProbeOrder, Probes, type Probe } from '../../../gossip/members/failure-detector.ts'
import { accusersRequired, suspicionTimeoutMs } from '../../../gossip/members/member-status.ts'

test('repeated timer delays extend the suspicion timeout for a while, but one stall does not', () => {
  const detector = new StallDetector({ lateToleranceMs: 50, suspicionMinMs: 1_200, staleMs: 2_000 })
  const delay = (atMs: number, lateMs: number): number => {
    detector.expectTickAt(atMs - lateMs)
    detector.observe(atMs)
    return Math.round(detector.slackMs(atMs))
  }
  expect(delay(10_000, 5_000)).toBe(0)
  expect(delay(10_000, 300)).toBe(1_200)
  expect(Array.from({ length: 10 }, () => delay(10_000, 300)).at(-1)).toBe(6_000)
  expect(detector.slackMs(40_000)).toBe(0)
})

describe('suspicion timeout', () => {
  test.each([
    { name: 'the minimum if no other member can confirm', confirmations: 0, wanted: 0, ms: 1200 },
    { name: 'the maximum with a single accuser', confirmations: 0, wanted: 1, ms: 4800 },
    { name: 'all wanted confirmations: the minimum', confirmations: 1, wanted: 1, ms: 1200 },
    { name: 'more than wanted: not below the minimum', confirmations: 9, wanted: 1, ms: 1200 },
    { name: 'one of three confirmations halves the extra time', confirmations: 1, wanted: 3, ms: 3000 },
    { name: 'two of three', confirmations: 2, wanted: 3, ms: 4800 - 3600 * (Math.log(3) / Math.log(4)) },
    { name: 'a negative confirmation count is treated as zero', confirmations: -1, wanted: 1, ms: 4800 },
  ])('$name', ({ confirmations, wanted, ms }) => {
    expect(suspicionTimeoutMs(confirmations, wanted, 1200, 4800)).toBeCloseTo(ms, 6)
  })

  test.each([
    { wanted: 2, eligible: 0, required: 1 },
    { wanted: 2, eligible: 1, required: 1 },
    { wanted: 2, eligible: 2, required: 2 },
    { wanted: 2, eligible: 63, required: 2 },
  ])('$eligible eligible accusers require $required', ({ wanted, eligible, required }) => {
    expect(accusersRequired(wanted, eligible)).toBe(required)
  })
})

describe('awareness', () => {
  const success = (a: Awareness): void => a.probeSucceeded()
  const alone = (a: Awareness): void => a.probeFailed(3)
  const helped = (a: Awareness): void => a.probeFailed(0)
  const refuted = (a: Awareness): void => a.hadToRefute()
  test.each([
    { name: 'starts healthy', acts: [], score: 0 },
    { name: 'never drops below zero', acts: [success, success], score: 0 },
    { name: 'is not raised by a failure that nacks confirm', acts: [helped, helped], score: 0 },
    { name: 'rises with missing nacks', acts: [alone], score: 3 },
    { name: 'is capped', acts: [alone, alone, alone], score: 4 },
    { name: 'rises with a refutation', acts: [refuted], score: 1 },
    { name: 'goes to the maximum after a stall', acts: [(a: Awareness): void => a.stalled()], score: 4 },
    { name: 'successes heal', acts: [alone, success, success], score: 1 },
  ])('$name', ({ acts, score }) => {
    const awareness = new Awareness(4)
    for (const act of acts) act(awareness)
    expect(awareness.score).toBe(score)
    expect(awareness.scale(100)).toBe(100 * (score + 1))
  })
})

describe('probe order', () => {
  const all = (): boolean => true
  const nobody = (): boolean => false

  test('probes every member once per round', () => {
    const order = new ProbeOrder(seededRandom(1))
    const candidates = ['a', 'b', 'c', 'd']
    for (let round = 0; round < 20; round++) {
      const taken = candidates.map(() => order.next(candidates, all, nobody))
      expect(new Set(taken)).toEqual(new Set(candidates))
    }
  })

  test('includes a new member in the current round and skips removed members', () => {
    const order = new ProbeOrder(seededRandom(2))
    order.next(['a', 'b', 'c'], all, nobody)
    const changed = ['a', 'b', 'new']
    const taken = [1, 2, 3].map(() => order.next(changed, all, nobody))
    expect(taken).toContain('new')
    expect(taken).not.toContain('c')
  })

  test('skips recently seen members, unless all are', () => {
    const order = new ProbeOrder(seededRandom(3))
    const candidates = ['a', 'b', 'c']
    for (let i = 0; i < 10; i++) expect(order.next(candidates, all, (id) => id !== 'b')).toBe('b')
    expect(order.next(candidates, all, all)).toBeDefined()
    expect(order.next([], all, nobody)).toBeUndefined()
  })

  test('always skips members that are not ready', () => {
    const order = new ProbeOrder(seededRandom(4))
    const candidates = ['a', 'b']
    for (let i = 0; i < 10; i++) expect(order.next(candidates, (id) => id === 'a', all)).toBe('a')
    expect(order.next(candidates, nobody, nobody)).toBeUndefined()
  })
})

describe('a probe', () => {
  const times = { timeoutAtMs: 100, deadlineAtMs: 260, askAgainAtMs: 360, finalAtMs: 760 }
  const no = { repeated: false, greeting: false }

  function started(changes: Partial<Probe> = {}): { probes: Probes; probe: Probe } {
    const probes = new Probes()
    const sets = { helpers: new Set<string>(), pending: new Set<string>(), blaming: new Set<string>() }
    const probe: Probe = {
      seq: 1,
      target: 'x',
      ...times,
      asked: 0,
      ...sets,
      nacks: 0,
      nacksWanted: 2,
      vouchers: 0,
      ...no,
    }
    Object.assign(probe, changes)
    probes.start(probe)
    return { probes, probe }
  }

  /** Runs a probe to its timeout, when these helpers are asked. */
  function helped(helpers: readonly string[], changes: Partial<Probe> = {}): { probes: Probes; probe: Probe } {
    const begun = started(changes)
    expect(begun.probes.due(99).wantHelpers).toHaveLength(0)
    expect(begun.probes.due(100).wantHelpers).toEqual([begun.probe])
    for (const set of ['helpers', 'pending', 'blaming'] as const) {
      for (const helper of helpers) begun.probe[set].add(helper)
    }
    return begun
  }

  const NOTHING = { wantHelpers: [], repeats: [], failed: [], vouched: 0 }

  test('without replies fails at the final timeout, after a second ping and two rounds of indirect probes', () => {
    const { probes, probe } = helped(['y', 'z'])
    expect(probes.nextDueMs()).toBe(260)
    expect(probes.due(259)).toEqual(NOTHING)
    expect(probes.due(260)).toEqual({ ...NOTHING, repeats: [probe] })
    expect(probes.nextDueMs()).toBe(360)
    expect(probes.due(359)).toEqual(NOTHING)
    expect(probes.due(360).wantHelpers).toHaveLength(1)
    expect(probes.nextDueMs()).toBe(760)
    expect(probes.due(759)).toEqual(NOTHING)
    expect(probes.due(760).failed).toHaveLength(1)
    expect(probes.isProbing('x')).toBe(false)
  })

  test.each([
    {
      name: 'fails at the deadline if all send a nack before it',
      nacks: ['y', 'z'],
      asksAtMs: undefined,
      failsAtMs: 260,
    },
    {
      name: 'asks others and fails at the final timeout if one does not reply',
      nacks: ['y'],
      asksAtMs: 360,
      failsAtMs: 760,
    },
    { name: 'fails at the final timeout if neither replies', nacks: [], asksAtMs: 360, failsAtMs: 760 },
  ])('with two intermediaries $name', ({ nacks, asksAtMs, failsAtMs }) => {
    const { probes } = helped(['y', 'z'])
    for (const helper of nacks) probes.nack(1, helper)
    let asked: number | undefined
    let failed: number | undefined
    for (let nowMs = 101; failed === undefined; nowMs++) {
      const due = probes.due(nowMs)
      if (due.wantHelpers.length > 0) asked = nowMs
      if (due.failed.length > 0) failed = nowMs
    }
    expect([asked, failed]).toEqual([asksAtMs, failsAtMs])
  })

  test('with too few intermediaries asks more at the deadline and fails with the last nack', () => {
    const { probes, probe } = helped(['y'])
    probes.nack(1, 'y')
    expect(probes.nextDueMs()).toBe(260)
    expect(probes.due(260).wantHelpers).toEqual([probe])
    probe.helpers.add('z')
    probe.pending.add('z')
    expect(probes.due(500).failed).toEqual([])
    probes.nack(1, 'z')
    expect(probes.due(500).failed).toEqual([probe])
  })

  test('counts each intermediary once, and only those that were asked', () => {
    const { probes, probe } = helped(['y', 'z'])
    for (const helper of ['y', 'y', 'stranger']) probes.nack(1, helper)
    expect(probe.nacks).toBe(1)
    expect([...probe.pending]).toEqual(['z'])
  })

  test.each([
    { reached: ['a', 'b'], not: ['c'], vouched: 1 },
    { reached: ['a'], not: ['b'], vouched: 0 },
    { reached: ['a'], not: ['b', 'c'], vouched: 0 },
    { reached: ['a', 'b'], not: [], vouched: 1 },
    { reached: ['a'], not: [], vouched: 0 },
  ])(
    'of a long-unresponsive target with $reached relayed acks and $not nacks: succeeds $vouched',
    ({ reached, not, vouched }) => {
      const { probes, probe } = started()
      for (const helper of [...reached, ...not]) probe.pending.add(helper)
      for (const helper of [...reached, ...reached]) probes.vouch(1, helper)
      for (const helper of not) probes.nack(1, helper)
      const end = probes.due(760)
      expect([end.vouched, end.failed.length]).toEqual([vouched, 1 - vouched])
    },
  )

  test('on a new connection uses no intermediaries and fails at its deadline', () => {
    const { probes, probe } = started({ greeting: true })
    expect(probes.nextDueMs()).toBe(260)
    expect(probes.due(259)).toEqual(NOTHING)
    expect(probes.due(260)).toEqual({ ...NOTHING, failed: [probe] })
  })

  test.each([
    { name: 'ack from the target', from: 'x', relayed: false, asked: false, ends: true },
    { name: 'ack from another member', from: 'y', relayed: false, asked: false, ends: false },
    { name: 'relayed ack from a requested intermediary', from: 'y', relayed: true, asked: true, ends: true },
    { name: 'relayed ack from a member that was not asked', from: 'w', relayed: true, asked: true, ends: false },
    { name: 'relayed ack before any ping-req', from: 'y', relayed: true, asked: false, ends: false },
  ])('$name: ends $ends', ({ from, relayed, asked, ends }) => {
    const { probes } = asked ? helped(['y']) : started()
    expect(probes.answered(1, from, relayed) !== undefined).toBe(ends)
  })

  test('expects no nack from an unreachable intermediary, and goes indirect at once for an unreachable target', () => {
    const { probes, probe } = helped(['y', 'z'])
    probes.unreachable('y', 110)
    expect([[...probe.pending], [...probe.blaming], probe.nacks]).toEqual([['z'], ['z'], 0])
    const { probes: others } = started()
    others.unreachable('x', 30)
    expect(others.nextDueMs()).toBe(30)
    expect(others.due(30).wantHelpers).toHaveLength(1)
  })

  test('is extended by the length of a local delay', () => {
    const { probes } = started()
    probes.shift(70)
    expect(probes.due(169).wantHelpers).toHaveLength(0)
    expect(probes.due(170).wantHelpers).toHaveLength(1)
    expect(probes.due(829).failed).toHaveLength(0)
    expect(probes.due(830).failed).toHaveLength(1)
  })

  test("for another member ends with the target's ack or at its deadline", () => {
    const indirectProbes = new IndirectProbes()
    indirectProbes.start(7, { requester: 'r', requesterSeq: 70, target: 'x', deadlineAtMs: 80 })
    indirectProbes.start(8, { requester: 'r', requesterSeq: 71, target: 'x', deadlineAtMs: 80 })
    expect(indirectProbes.answered(7, 'y')).toBeUndefined()
    expect(indirectProbes.answered(7, 'x')?.requesterSeq).toBe(70)
    expect(indirectProbes.expired(79)).toHaveLength(0)
    expect(indirectProbes.expired(80).map((indirectProbe) => indirectProbe.requesterSeq)).toEqual([71])
    expect(indirectProbes.nextDueMs()).toBe(Infinity)
    indirectProbes.start(9, { requester: 'r', requesterSeq: 72, target: 'x', deadlineAtMs: 80 })
    expect(indirectProbes.expired(10, 'y')).toHaveLength(0)
    expect(indirectProbes.expired(10, 'x')).toHaveLength(1)
  })
})

describe('stall detector', () => {
  const config = { lateToleranceMs: 50, suspicionMinMs: 1200, staleMs: 2000 }
  test.each([
    { name: 'on time', atMs: 1000, lateMs: 0, stalled: false },
    { name: 'within the tolerance', atMs: 1050, lateMs: 0, stalled: false },
    { name: 'late', atMs: 1300, lateMs: 300, stalled: false },
    { name: 'late by half the minimum suspicion', atMs: 1600, lateMs: 600, stalled: false },
    { name: 'stalled', atMs: 1601, lateMs: 601, stalled: true },
  ])('$name', ({ atMs, lateMs, stalled }) => {
    const stallDetector = new StallDetector(config)
    stallDetector.expectTickAt(1000)
    expect(stallDetector.observe(atMs)).toEqual({ lateMs, stalled })
    expect(stallDetector.observe(atMs)).toEqual({ lateMs: 0, stalled: false })
    expect(stallDetector.isStale(atMs)).toBe(stalled)
    expect(stallDetector.isStale(atMs + 2000)).toBe(false)
    stallDetector.exchangeSucceeded()
    expect(stallDetector.isStale(atMs)).toBe(false)
  })

  test('a duplicate node id suppresses accusations even if exchanges succeed', () => {
    const stallDetector = new StallDetector(config)
    expect(stallDetector.mayAccuse(0)).toBe(true)
    stallDetector.duplicateIdSeen(0)
    stallDetector.exchangeSucceeded()
    expect([stallDetector.isStale(0), stallDetector.mayAccuse(59_999), stallDetector.mayAccuse(60_000)]).toEqual([
      false,
      false,
      true,
    ])
  })
})
