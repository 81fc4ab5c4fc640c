/**
 * Simulates placement with load source `flows`: five hosts with over 200 connections each, in virtual time. Each host applies
 * the daemon's policy, with its defaults, to the load reports that it has received.
 */
import { draw, pareto } from '../../load/distributions.ts'
import { SimulatedCluster } from '../../simulate/cluster.ts'
import { round } from '../../simulate/quantiles.ts'
import { exponential, randomStream } from '../../simulate/random.ts'
import { type KnownCluster, RoutingTables, settingsFor } from '../../simulate/routing-tables.ts'
import type { VirtualClock } from '../../simulate/virtual-clock.ts'
import { DrawnReports, type HostFacts } from './sampled-reports.ts'
import { mean } from '../statistics.ts'
import { LOAD_SAMPLE_MS } from '../../../node/base/constants.ts'
import { MinHeap } from '../../../policy/min-heap.ts'

const HOSTS = 5
const WORKERS = 250
const FULL_AT = 1_000
const UTILISATION = 0.85
/** Connection lifetime: bounded Pareto, with a mean of 1.35 s. */
const LIFETIME = pareto(1.5, 500, 50_000)
/** The longest connections from the empty cluster's first seconds must have ended before the measurement. */
const WARM_UP_MS = 60_000
const MEASURED_MS = 60_000
const BALANCE_SAMPLE_MS = 100
/** Time for real gossip to form a cluster. */
const FORMING_MS = 10_000

export interface FlowSpec {
  readonly seed: number
  /** `one`: all connections arrive at the first host. */
  readonly arrivals: 'even' | 'one'
  readonly policy: 'above-average' | 'ring'
  /** `drawn`: report delays come from measured distributions. `simulated`: the whole gossip protocol runs. */
  readonly gossip: 'drawn' | 'simulated'
}

export interface FlowResult {
  /** Share of the connections that were redirected. */
  readonly redirected: number
  /** Active connections on the busiest host ÷ the mean, averaged over time. */
  readonly maxToMean: number
  /** Active connections per host, averaged over time. */
  readonly active: number
}

/** A cluster whose members hear of loads. */
interface LoadedCluster extends KnownCluster {
  readonly clock: VirtualClock
  setLoad(host: number, load: number): void
}

export async function simulateFlows(spec: FlowSpec): Promise<FlowResult> {
  const facts = Array.from({ length: HOSTS }, () => ({ capacity: 1, capacityFlows: FULL_AT }))
  const cluster = spec.gossip === 'drawn' ? new DrawnReports(spec.seed, facts) : await withGossip(spec.seed, facts)
  return run(spec, cluster)
}

async function withGossip(seed: number, facts: readonly HostFacts[]): Promise<SimulatedCluster> {
  const cluster = await SimulatedCluster.create({
    seed,
    members: facts.length,
    record: (member) => facts[member]!,
    recordEvents: false,
  })
  cluster.startAll()
  cluster.run(FORMING_MS)
  return cluster
}

function run({ arrivals, policy, seed }: FlowSpec, cluster: LoadedCluster): FlowResult {
  const { clock } = cluster
  const tables = new RoutingTables(cluster, settingsFor(policy))
  const queues = new Queues(Array.from({ length: HOSTS }, () => WORKERS))
  const { active } = queues
  const counts = { connections: 0, redirected: 0 }
  const every = (ms: number, act: () => void): void => {
    act()
    clock.at(clock.now() + ms, () => every(ms, act))
  }
  // The datapath's rule: a connection stays while the entry node is below its limit, and otherwise takes a ring slot.
  const place = (entry: number, hash: number): number => {
    const { localLimit, ring, stateless } = tables.of(entry, active[entry]! / FULL_AT)
    if (active[entry]! < localLimit || ring.length === 0) return entry
    return stateless ? ring[Math.floor(hash * ring.length)]! : tables.nextSlot(entry)
  }
  // Poisson arrivals. The random draws do not depend on the policy.
  const meanGapMs = LIFETIME.moment(1) / (UTILISATION * WORKERS * HOSTS)
  const [entries, random] = [randomStream(seed, 'arrivals'), randomStream(seed, 'connections')]
  const arrive = (): void => {
    const entry = arrivals === 'one' ? 0 : Math.floor(entries() * HOSTS)
    const lifetimeMs = draw(LIFETIME, random)
    const backend = place(entry, random())
    const isRedirected = backend !== entry
    if (isRedirected) tables.placed(entry, backend, 1)
    clock.at(queues.enter(backend, lifetimeMs, clock.now()), () => {
      queues.leave(backend)
      if (isRedirected) tables.placed(entry, backend, -1)
    })
    counts.connections++
    if (isRedirected) counts.redirected++
    clock.at(clock.now() + exponential(random, meanGapMs), arrive)
  }
  // The hosts sample their loads as often as daemons do, out of phase.
  for (let host = 0; host < HOSTS; host++) {
    const sample = (): void => cluster.setLoad(host, active[host]! / FULL_AT)
    clock.at(clock.now() + (host * LOAD_SAMPLE_MS) / HOSTS, () => every(LOAD_SAMPLE_MS, sample))
  }
  arrive()
  clock.run(WARM_UP_MS)
  counts.connections = counts.redirected = 0
  const samples: number[][] = []
  every(BALANCE_SAMPLE_MS, () => samples.push([...active]))
  clock.run(MEASURED_MS)
  return {
    redirected: round(counts.redirected / counts.connections),
    maxToMean: round(mean(samples.map((hosts) => Math.max(...hosts) / mean(hosts)))),
    active: round(mean(samples.map(mean))),
  }
}

/**
 * Hosts with a fixed number of workers each: first come, first served, a worker holds one connection at a time. The same
 * model as the lab's server (lab/server/work.ts), where a connection's end is known as soon as it arrives: nothing
 * that comes later changes it.
 */
export class Queues {
  /** Connections that wait or are served, by host. */
  readonly active: Int32Array
  /** Times at which each worker of a host is free again, ms. */
  readonly #free: readonly MinHeap[]

  /** @param workers of each host */
  constructor(workers: readonly number[]) {
    this.active = new Int32Array(workers.length)
    this.#free = workers.map((count) => {
      const free = new MinHeap(count)
      for (let worker = 0; worker < count; worker++) free.push(0)
      return free
    })
  }

  /**
   * Takes a connection that arrives. Connections must come in the order of time.
   * @param serviceMs how long it holds a worker
   * @returns when it ends; call `leave` then
   */
  enter(host: number, serviceMs: number, nowMs: number): number {
    const free = this.#free[host]!
    const endMs = Math.max(nowMs, free.take()!) + serviceMs
    free.push(endMs)
    this.active[host]!++
    return endMs
  }

  leave(host: number): void {
    this.active[host]!--
  }
}
