/** The pacing of announcements, as a router behind a rate limit sees it. */
import { expect, it } from 'vitest'
import { announcingMs } from '../../../datapath/datapath.ts'
import { Pacer } from '../../../datapath/paths/pacer.ts'
import { GARP_EVERY_MS, GARP_SCHEDULE_MS } from '../../../node/base/constants.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'

const [REQUEST, REPLY, GATEWAY] = [0, 1, 2]

interface Sent {
  atMs: number
  vip: number
  kind: number
}

const vipsOf = (count: number): Set<number> => new Set(Array(count).keys())

function pacerOf(count: number): Pacer {
  const pacer = new Pacer({ scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS }, (vip, withGateways) =>
    [REQUEST, REPLY, ...(withGateways ? [GATEWAY] : [])].map((kind) => Uint8Array.of(vip, kind)),
  )
  pacer.update(vipsOf(count), 0)
  return pacer
}

/** @param timerMs the resolution of the caller's timer */
function run(pacer: Pacer, untilMs: number, timerMs = 1): Sent[] {
  const sent: Sent[] = []
  for (let atMs; (atMs = Math.ceil(pacer.nextMs / timerMs) * timerMs) < untilMs;)
    for (const [vip, kind] of pacer.due(atMs)) sent.push({ atMs, vip: vip!, kind: kind! })
  return sent
}

/** The limit starts exhausted, as it is after the probes that precede a failover. */
function limited(sent: Sent[], perSecond: number, burst: number): Sent[] {
  const limit = new TokenBucket(perSecond, burst)
  limit.take(0, burst)
  return sent.filter(({ atMs }) => limit.take(atMs))
}

function learnedMs(sent: Sent[], count: number): number {
  return Math.max(...[...vipsOf(count)].map((vip) => sent.find((one) => one.vip === vip)?.atMs ?? Infinity))
}

it.each([
  [2, 0],
  [60, 60],
  [256, 255],
])('without a limit, %i VIPs get every kind of frame within %i ms, also with a coarse timer', (count, byMs) => {
  const sent = run(pacerOf(count), 1_000, 15)
  for (const kind of [REQUEST, REPLY, GATEWAY]) {
    const ofKind = sent.filter((one) => one.kind === kind)
    expect(learnedMs(ofKind, count)).toBeLessThanOrEqual(byMs)
  }
})

it.each([
  { count: 60, perSecond: 100, burst: 5, byMs: 1_000 },
  { count: 60, perSecond: 50, burst: 5, byMs: 2_500 },
  { count: 60, perSecond: 15, burst: 15, byMs: 8_000 },
  { count: 60, perSecond: 15, burst: 1, byMs: 14_000 },
  { count: 256, perSecond: 100, burst: 100, byMs: 3_500 },
  { count: 256, perSecond: 15, burst: 5, byMs: Math.ceil(announcingMs(256, GARP_SCHEDULE_MS)) },
  { count: 5, perSecond: 15, burst: 5, byMs: 3_500 },
  { count: 20, perSecond: 5, burst: 1, byMs: 60_000 },
  { count: 60, perSecond: 5, burst: 5, byMs: 60_000 },
])('$count VIPs pass $perSecond frames a second, burst $burst, by $byMs ms', ({ count, perSecond, burst, byMs }) => {
  expect(learnedMs(limited(run(pacerOf(count), 70_000), perSecond, burst), count)).toBeLessThanOrEqual(byMs)
})

it.each([REQUEST, REPLY, GATEWAY])('a router that accepts only frames of kind %i learns all VIPs too', (kind) => {
  const accepted = limited(run(pacerOf(60), 30_000), 15, 5).filter((one) => one.kind === kind)
  expect(learnedMs(accepted, 60)).toBeLessThan(Infinity)
})

it('periodic announcements stay at eight frames a second, and reach every VIP in turn', () => {
  const pacer = pacerOf(200)
  run(pacer, 60_000)
  const sent = run(pacer, 87_000)
  expect(limited(sent, 8.1, 3).length).toBe(sent.length)
  expect(learnedMs(sent, 200)).toBeLessThan(Infinity)
})

it('a new VIP does not wait for the repeats of others, and a restart is paced like a failover', () => {
  const pacer = pacerOf(60)
  run(pacer, 4_000)
  pacer.update(vipsOf(61), 4_000)
  expect(run(pacer, 4_002).filter(({ vip }) => vip === 60)).toHaveLength(3)
  pacer.restart(5_000)
  const sent = run(pacer, 6_000)
  expect(sent.filter(({ atMs }) => atMs === 5_000)).toHaveLength(60)
  expect(learnedMs(sent, 61)).toBeLessThan(5_050)
})
