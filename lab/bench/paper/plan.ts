/**
 * The experiments of the DPR paper as data, and the list of points to measure.
 *
 * Section 4.1 has six two-server configurations under open-loop load. Section 4.2 compares DPR with a centralized
 * router, with two to five servers and a fixed user population. The paper measured only round robin over all hosts. The
 * policy that it proposes, redirecting only above the average load, is also measured here.
 */
import type { DatapathName } from '../../spec.ts'
import type { PolicyName } from '../../../policy/types.ts'

export interface Configuration {
  /** Name in legends and tables, in the paper's words. */
  readonly name: string
  /** Number of hosts that serve, the router not among them. */
  readonly servers: number
  /** Policy of the hosts; null: servers without DPR. */
  readonly policy: PolicyName | null
  /** Host that each client asks, by number from 1. */
  readonly clients: readonly number[]
}

/** Capacity of one server: four workers, each busy with a GET for 40 ms on average, so 100 requests a second. */
export const HOST_CAPACITY = { workers: 4, workMs: 40, getsPerSecond: 100 } as const

export const ONE_HOST: Configuration = { name: 'Baseline 1-Host', servers: 1, policy: null, clients: [1] }
export const TWO_HOSTS: Configuration = { name: 'Baseline 2-Host', servers: 2, policy: null, clients: [1, 2] }

const CENTRALIZED = 'Centralized Router'
export const STATELESS = 'Stateless/Imbalanced'
/** Configurations of section 4.1 with DPR. Host 1 is the centralized router where there is one. */
export const THROUGH_DPR: readonly Configuration[] = [
  { name: CENTRALIZED, servers: 2, policy: 'router', clients: [1, 1] },
  { name: STATELESS, servers: 2, policy: 'hash', clients: [1, 1] },
  { name: 'Stateful/Imbalanced', servers: 2, policy: 'ring', clients: [1, 1] },
  { name: 'Stateful/Balanced', servers: 2, policy: 'ring', clients: [1, 2] },
  { name: 'Above average/Imbalanced', servers: 2, policy: 'above-average', clients: [1, 1] },
  { name: 'Above average/Balanced', servers: 2, policy: 'above-average', clients: [1, 2] },
]

/** Numbers of servers in section 4.2. */
export const SIZES = [2, 3, 4, 5] as const
export const SCALING_POLICIES = ['ring', 'above-average', 'router'] as const

/** Configuration in which clients ask all hosts alike, or the router. */
export function scaled(policy: PolicyName | null, servers: number): Configuration {
  const name = policy === 'router' ? 'Centralized' : policy === null ? 'Without DPR' : `DPR, ${policy}`
  const hosts = Array.from({ length: servers }, (_, index) => index + 1)
  return { name: `${name}, ${servers} hosts`, servers, policy, clients: policy === 'router' ? [1] : hosts }
}

/** Number of hosts that a lab must have for a configuration. */
export function hostsOf({ servers, policy }: Configuration): number {
  return policy === 'router' ? servers + 1 : servers
}

/** Results that the paper names, in GET/s and as ratios; the curves themselves are only in its pictures. */
export const PAPER = {
  saturation: {
    'Baseline 1-Host': 100,
    'Baseline 2-Host': 200,
    [CENTRALIZED]: 195,
    [STATELESS]: 195,
    'Stateful/Imbalanced': 180,
    'Stateful/Balanced': 180,
  } as Readonly<Record<string, number>>,
  /** Peak ÷ ideal by servers; where the text gives no number, DPR is "near-perfect". */
  centralized: { 4: 0.94, 5: 0.86 } as Readonly<Record<number, number>>,
} as const

/** One point of one curve. */
export interface Cell {
  /** Engine of the hosts; null: without DPR. */
  readonly engine: DatapathName | null
  readonly configuration: Configuration
  readonly load: Load
  /** Time that is measured, after the warm-up. */
  readonly seconds: number
}

/** Load on the servers. `get`: requests a second, of all clients together. `surge`: user equivalents for each server. */
type Load = { readonly kind: 'get'; readonly rate: number } | { readonly kind: 'surge'; readonly users: number }

export interface LabPlan {
  readonly engine: DatapathName | null
  readonly hosts: number
  /** Points that run first and are discarded. */
  readonly warmUps: readonly Cell[]
  readonly cells: readonly Cell[]
}

interface Pace {
  /** Requested GET/s, with two servers. */
  readonly rates: readonly number[]
  /** User equivalents for each server. */
  readonly users: readonly number[]
  readonly sizes: readonly number[]
  /** Length of a point that shows where servers keep up, and of one where they are full, which decides about the targets. */
  readonly seconds: number
  readonly saturatedSeconds: number
}

const { getsPerSecond } = HOST_CAPACITY
/** Requested GET/s from which on two servers are saturated, whatever the noise of the arrivals. */
export const SATURATED_RATE = 2 * getsPerSecond + getsPerSecond / 5
/** User equivalents a host from which on the mean is taken: at 50 to 60 the paper judged saturation to have set in. */
export const SATURATED_USERS = 50

export const FULL: Pace = {
  rates: [40, 80, 120, 160, 180, 200, 220, 240, 260],
  users: [10, 20, 30, 40, 50, 60],
  sizes: SIZES,
  seconds: 4,
  saturatedSeconds: 8,
}
export const QUICK: Pace = { rates: [120, 220], users: [50], sizes: [2, 5], seconds: 2, saturatedSeconds: 2 }

/** Time before each point in which queues fill. */
export const WARM_UP_SECONDS = 1.5
/** Times to build a lab and to remove it, and that each point takes beyond its own seconds. */
export const LAB_SECONDS = 9
const CELL_OVERHEAD_SECONDS = 1.2
/** All hosts share this machine's cores. The JIT compilation of this many new daemons would slow the first point. */
const WARM_UP_HOSTS_MIN = 4

/** Plan in which no cluster is built twice: one lab after the other, and in each all points that need a lab like it. */
export function planOf(datapaths: readonly DatapathName[], pace: Pace): LabPlan[] {
  const cells = cellsOf(datapaths, pace)
  // Unused hosts do not disturb a host without DPR, so all baselines share a lab.
  const hostsFor = (cell: Cell): number => (cell.engine === null ? TWO_HOSTS.servers : hostsOf(cell.configuration))
  const labs = Map.groupBy(cells, (cell) => `${cell.engine} ${hostsFor(cell)}`)
  return [...labs.values()].map((own) => {
    const hosts = hostsFor(own[0]!)
    const warmUps = hosts < WARM_UP_HOSTS_MIN ? [] : [{ ...own[0]!, seconds: QUICK.seconds }]
    return { engine: own[0]!.engine, hosts, warmUps, cells: own }
  })
}

function cellsOf(datapaths: readonly DatapathName[], pace: Pace): Cell[] {
  const seconds = (isSaturated: boolean): number => (isSaturated ? pace.saturatedSeconds : pace.seconds)
  const gets = (share: number) =>
    pace.rates.map((rate) => ({
      load: { kind: 'get', rate: rate * share } as const,
      seconds: seconds(rate >= SATURATED_RATE),
    }))
  const surge = pace.users.map((users) => ({
    load: { kind: 'surge', users } as const,
    seconds: seconds(users >= SATURATED_USERS),
  }))
  const curves = (engine: Cell['engine'], all: readonly Configuration[], loads: Pick<Cell, 'load' | 'seconds'>[]) =>
    all.flatMap((configuration) => loads.map((load) => ({ engine, configuration, ...load })))
  const scaling = pace.sizes.flatMap((servers) => SCALING_POLICIES.map((policy) => scaled(policy, servers)))
  return [
    // Section 4.1
    ...curves(null, [ONE_HOST], gets(1 / 2)),
    ...curves(null, [TWO_HOSTS], gets(1)),
    ...datapaths.flatMap((datapath) => curves(datapath, THROUGH_DPR, gets(1))),
    // Section 4.2
    ...curves(null, [scaled(null, 1)], surge),
    ...datapaths.flatMap((datapath) => curves(datapath, scaling, surge)),
  ]
}

/** Duration of the whole plan, by estimate. */
export function secondsOf(plan: readonly LabPlan[]): number {
  const cells = plan.flatMap((lab) => [...lab.warmUps, ...lab.cells])
  return cells.reduce((sum, cell) => sum + cellSeconds(cell), plan.length * LAB_SECONDS)
}

export function cellSeconds({ seconds }: Cell): number {
  return WARM_UP_SECONDS + seconds + CELL_OVERHEAD_SECONDS
}
