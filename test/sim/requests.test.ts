/** Compares load source `requests` with a central least-connections balancer, in virtual time. */
import { describe, expect, test } from 'vitest'
import { type RequestSpec, type SimulatedHost, simulateRequests } from '../../lab/bench/balance/request-simulation.ts'
import { median } from '../../lab/bench/statistics.ts'
import { firstInCi, longIf } from '../long.ts'

interface Shape {
  size?: number
  workers?: number
  meanMs?: number
  utilisation?: number
  /** The first `hosts` get this share of the arrivals on top of an even share of the rest. */
  hot?: { hosts: number; share: number }
  /** How every fourth host differs. */
  odd?: Partial<SimulatedHost>
}

function specOf(shape: Shape): Omit<RequestSpec, 'balancer'> {
  const { size = 4, workers = 8, meanMs = 75, utilisation = 0.8, hot = { hosts: 1, share: 0 }, odd } = shape
  const hosts = Array.from({ length: size }, (_, i) => ({
    workers,
    slower: 1,
    arrivals: (i < hot.hosts ? hot.share / hot.hosts : 0) + (1 - hot.share) / size,
    ...(i % 4 === 3 && odd),
  }))
  const rate =
    utilisation * hosts.reduce((sum, host) => sum + (host.workers * 1_000) / Math.max(1, host.slower) / meanMs, 0)
  const measuredMs = Math.max(8_000, 3e7 / rate)
  return { seed: 1, hosts, rate, serviceMs: (random) => (meanMs * (2 + 2 * random())) / 3, warmUpMs: 5_000, measuredMs }
}

function compared(shape: Shape, seed = 1) {
  const spec = { ...specOf(shape), seed }
  const dpr = simulateRequests({ ...spec, balancer: 'dpr' })
  return { ...dpr, ratio: dpr.p99Ms / simulateRequests({ ...spec, balancer: 'leastconn' }).p99Ms }
}

const SKEWED = { hosts: 1, share: 0.47 }

const SERVERS = [
  { workers: 8, meanMs: 75 },
  { workers: 4, meanMs: 300 },
  { workers: 32, meanMs: 10 },
]

function fourHosts(servers: (typeof SERVERS)[number]): void {
  test.each([
    ['even arrivals', {}, 1.25],
    ['60 % at one address', { hot: SKEWED }, 1.25],
    ['all at one address', { hot: { hosts: 1, share: 1 } }, 1.25],
    ['one host three times slower', { odd: { slower: 3 }, utilisation: 0.75 }, 1],
    ['one host with a quarter of the workers', { odd: { workers: servers.workers / 4 }, utilisation: 0.75 }, 0.8],
    ['one host with four times the workers', { odd: { workers: servers.workers * 4 } }, 1.25],
  ])('%s', (_name, shape, most) => {
    expect(compared({ ...servers, ...shape }).ratio).toBeLessThanOrEqual(most)
  })

  test('at most a quarter of even arrivals is redirected', () => {
    expect(compared(servers).redirected).toBeLessThanOrEqual(0.25)
  })

  test('a host that fails fast gets little more than its own arrivals', () => {
    expect(compared({ ...servers, odd: { slower: 0.01 } }).shares[3]).toBeLessThan(0.32)
  })
}

for (const [index, servers] of SERVERS.entries()) {
  const name = `four hosts with ${servers.workers} workers and requests of ${servers.meanMs} ms`
  describe(name, longIf(index > 0), () => fourHosts(servers))
}

test.each([100, 300])('servers that pause for %i ms now and then do not upset the learned capacities', (forMs) => {
  const spec = { ...specOf({}), pauses: { everyMs: 20_000, forMs } }
  const [dpr, central] = (['dpr', 'leastconn'] as const).map(
    (balancer) => simulateRequests({ ...spec, balancer }).p99Ms,
  )
  expect(dpr! / central!).toBeLessThanOrEqual(1.25)
})

describe('two of four hosts are 80 ms away', () => {
  const run = (rate: number) => {
    const hosts = [0, 0, 80, 80].map((rttMs) => ({ workers: 8, slower: 1, arrivals: rttMs === 0 ? 1 : 0, rttMs }))
    return simulateRequests({ ...specOf({}), hosts, rate, balancer: 'dpr' })
  }
  const farShare = (rate: number): number =>
    run(rate)
      .shares.slice(2)
      .reduce((sum, share) => sum + share)

  test('they get almost no requests while the nearby hosts have spare capacity', () => {
    expect(farShare(150)).toBeLessThan(0.01)
    expect(run(150).redirected).toBeLessThan(0.25)
  })

  test('they get the overflow', () => {
    // The near hosts answer 213 requests a second.
    expect(farShare(300)).toBeGreaterThan(0.28)
    expect(farShare(300)).toBeLessThan(0.35)
  })
})

function manyHosts(size: number): void {
  firstInCi().each([
    ['even arrivals', {}],
    ['half of the arrivals at a tenth of the hosts', { hot: { hosts: size / 10, share: 0.5 } }],
    ['a quarter of the hosts three times slower', { odd: { slower: 3 }, utilisation: 0.75 }],
  ])('%s: within 1.4 × a central balancer, and without oscillation', (_name, shape) => {
    // The extremes of a few seconds are noisy in a small cluster, so the median of several runs counts.
    const runs = (size < 100 ? [1, 2, 3, 4, 5] : [1]).map((seed) => compared({ size, ...shape }, seed))
    const swings = runs.map(({ spread }) => Math.max(...spread) / Math.min(...spread))
    expect(Math.max(...runs.map(({ ratio }) => ratio))).toBeLessThanOrEqual(1.4)
    expect(median(swings)).toBeLessThan(1.6)
  })
}

for (const size of [40, 100, 1_000]) describe(`${size} hosts`, longIf(size > 40), () => manyHosts(size))
