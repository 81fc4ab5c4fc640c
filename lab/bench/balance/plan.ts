/** Scenarios and targets of `dpr bench balance`. */
import type { RequestSpec } from './request-simulation.ts'
import { type PoissonPlan, uniformServiceMs } from '../../load/poisson.ts'
import type { Capacity } from '../../server/work.ts'

/** A normal host has 8 workers and requests of 50 to 100 ms, so it can serve 107 requests per second. */
export const WORKERS = 8
export const WORK_MS = 75
export const SLOWDOWN = 3
export const TIMEOUT_MS = 5_000
export const NORMAL_HOST: Capacity = { workers: WORKERS, speed: 1 }
const SLOW_HOST: Capacity = { workers: WORKERS, speed: 1 / SLOWDOWN }

/** A scenario on four real hosts. */
export interface Scenario {
  readonly name: string
  /** Requests per second: 70 to 80 % of the cluster's capacity. */
  readonly rate: number
  /** Relative share of the clients at each host's address. */
  readonly weights: readonly number[]
  /** Capacity of the first host. The other hosts are normal. */
  readonly firstHost: Capacity
  readonly requestsPerConnection: number
  /** Connections that open while the cluster is idle and then carry all requests. */
  readonly pool?: PoissonPlan['pool']
  /** Target: the highest p99 of DPR ÷ p99 of HAProxy. */
  readonly ratioMax: number
}

const EVEN = { rate: 340, weights: [1, 1, 1, 1], firstHost: NORMAL_HOST, requestsPerConnection: 1, ratioMax: 1.25 }
const SKEWED = { ...EVEN, weights: [9, 2, 2, 2] }

export const SCENARIOS: readonly Scenario[] = [
  { ...EVEN, name: 'Even arrivals' },
  { ...SKEWED, name: '60 % at one address' },
  { ...EVEN, name: 'All at one address', weights: [1, 0, 0, 0] },
  { ...EVEN, name: `One host ${SLOWDOWN} × slower`, rate: 270, firstHost: SLOW_HOST, ratioMax: 1 },
  {
    ...EVEN,
    name: 'One host with a quarter of the workers',
    rate: 260,
    firstHost: { workers: WORKERS / 4, speed: 1 },
    ratioMax: 0.8,
  },
  {
    ...EVEN,
    name: 'Keep-alive connections, one slow host',
    rate: 250,
    firstHost: SLOW_HOST,
    requestsPerConnection: 5,
    ratioMax: 0.3,
  },
  { ...SKEWED, name: 'Connection pool, 60 % at one address', pool: { protocol: 'http1', connections: 60 } },
  { ...SKEWED, name: 'gRPC-style HTTP/2, 60 % at one address', pool: { protocol: 'http2', connections: 16 } },
]

export interface Extent {
  /** Times of each scenario on real hosts. */
  readonly warmUpMs: number
  readonly measuredMs: number
  /** Sizes of the simulated clusters. */
  readonly sizes: readonly number[]
  /** Number of seeds for each simulation of load source `flows`; the median counts. */
  readonly seeds: number
}

export const FULL: Extent = { warmUpMs: 5_000, measuredMs: 20_000, sizes: [4, 20, 100, 1_000], seeds: 5 }
export const QUICK: Extent = { warmUpMs: 2_000, measuredMs: 2_000, sizes: [4, 20], seeds: 1 }

/** A scenario for simulated clusters of any size. */
export interface SimulatedScenario {
  readonly name: string
  readonly utilisation: number
  /** Share of the clients that arrive at the first tenth of the hosts (at least one), on top of an even share of the rest. */
  readonly hotShare: number
  /** Factor on the service time of every fourth host. */
  readonly slowdown: number
}

export const SIMULATED_SCENARIOS: readonly SimulatedScenario[] = [
  { name: 'Even arrivals', utilisation: 0.8, hotShare: 0, slowdown: 1 },
  { name: 'Half of the arrivals at a tenth of the hosts', utilisation: 0.8, hotShare: 0.5, slowdown: 1 },
  { name: `A quarter of the hosts ${SLOWDOWN} × slower`, utilisation: 0.75, hotShare: 0, slowdown: SLOWDOWN },
]

/** Target: the highest simulated p99 of DPR ÷ p99 of a central leastconn balancer. */
export const SIMULATED_RATIO_MAX = 1.4

/** Each simulation measures at least this many requests, and at least this much virtual time. */
const SIMULATED_REQUESTS_MIN = 30_000
const SIMULATED_MS_MIN = 8_000

export interface RequestJob {
  readonly scenario: SimulatedScenario
  readonly size: number
  readonly balancer: RequestSpec['balancer']
  readonly seed: number
}

export function requestSpecOf({ scenario, size, balancer, seed }: RequestJob): RequestSpec {
  const { utilisation, hotShare, slowdown } = scenario
  const hotHosts = Math.ceil(size / 10)
  const hosts = Array.from({ length: size }, (_, index) => ({
    workers: WORKERS,
    slower: index % 4 === 3 ? slowdown : 1,
    arrivals: (index < hotHosts ? hotShare / hotHosts : 0) + (1 - hotShare) / size,
  }))
  const rate = utilisation * hosts.reduce((sum, { slower }) => sum + (WORKERS * 1_000) / (WORK_MS * slower), 0)
  return {
    seed,
    hosts,
    rate,
    serviceMs: (random) => uniformServiceMs(random, WORK_MS),
    balancer,
    warmUpMs: 5_000,
    measuredMs: Math.max(SIMULATED_MS_MIN, (SIMULATED_REQUESTS_MIN * 1_000) / rate),
  }
}
