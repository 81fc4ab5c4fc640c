import { expect, it } from 'vitest'
import { emptyReading, type ServiceReading } from '../../../../../datapath/requests/service-counters.ts'
import { meanMsOf, ServiceTimes } from '../../../../../node/features/health/requests/service-times.ts'

function after(reading: Partial<ServiceReading>, times = new ServiceTimes('web'), seconds = 5): ServiceTimes {
  for (let i = 0; i < seconds; i++) times.add({ ...emptyReading(), responses: 100, ...reading }, 1_000)
  return times
}
const EVEN: ServiceReading['times'] = [[100, 100]]
const MIXED: ServiceReading['times'] = [
  [0.3, 75],
  [500, 25],
]

it.each<[title: string, reading: Partial<ServiceReading>, balancedBy: string]>([
  ['HTTP/2 with one request at a time', { times: EVEN, framed: 100 }, 'requests'],
  ['HTTP/1.1 with pages and static files', { times: MIXED, framed: 10 }, 'requests'],
  ['a rare coincidence', { times: EVEN, overlapped: 2, late: 1 }, 'requests'],
  ['HTTP/2 with pages and static files', { times: MIXED, framed: 100 }, 'wait-time'],
  ['late responses', { times: EVEN, framed: 100, late: 30 }, 'wait-time'],
  ['overlapping requests', { times: [[17, 10]], overlapped: 90 }, 'busy-connections'],
])('percentiles are shown only if they describe all requests: %s', (_title, reading, balancedBy) => {
  const times = after(reading)
  const { figures } = times
  const isShown = balancedBy === 'requests'
  expect([figures.balancedBy, figures.p50Ms !== undefined, figures.p99Ms !== undefined]).toEqual([
    balancedBy,
    isShown,
    isShown,
  ])
  expect(after(reading, times).figures.histogram.count > figures.histogram.count).toBe(isShown)
})

it('percentiles return after multiplexed traffic has ended', () => {
  expect(after({ times: EVEN }, after({ overlapped: 100 }), 30).figures.p50Ms).toBeCloseTo(100, -1)
})

it('overtaken requests are in the percentiles, but do not raise the long-poll threshold', () => {
  const times = after({ times: [[200, 70]], overtakenTimes: [[6_000, 30]] })
  expect([times.figures.p99Ms, times.longPollMs]).toEqual([expect.closeTo(6_000, -2), expect.closeTo(600, -1)])
})

it('the mean counts rare slow requests in full, and is unknown beside a multiplexed service', () => {
  const pages = after({
    times: [
      [0, 95],
      [2_000, 4],
    ],
    overtakenTimes: [[4_000, 1]],
  })
  expect([meanMsOf([pages]), meanMsOf([pages, after({ overlapped: 100 })])]).toEqual([expect.closeTo(120), 0])
})
