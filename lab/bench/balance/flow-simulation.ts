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
import { LOAD_SAMPLE_MS } from '../../../node/constants.ts'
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
  return new FlowSimulation(spec, cluster).run()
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

class FlowSimulation {
  readonly #spec: FlowSpec
  readonly #cluster: LoadedCluster
  readonly #tables: RoutingTables
  readonly #queues = new Queues(Array.from({ length: HOSTS }, () => WORKERS))
  #connections = 0
  #redirected = 0

  constructor(spec: FlowSpec, cluster: LoadedCluster) {
    this.#spec = spec
    this.#cluster = cluster
    this.#tables = new RoutingTables(cluster, settingsFor(spec.policy))
  }

  run(): FlowResult {
    const { clock } = this.#cluster
    const { active } = this.#queues
    this.#reportLoads()
    this.#startArrivals()
    clock.run(WARM_UP_MS)
    this.#connections = this.#redirected = 0
    const sums = { samples: 0, ratio: 0, mean: 0 }
    this.#every(BALANCE_SAMPLE_MS, () => {
      const mean = active.reduce((sum, count) => sum + count, 0) / HOSTS
      sums.samples++
      sums.ratio += Math.max(...active) / mean
      sums.mean += mean
    })
    clock.run(MEASURED_MS)
    return {
      redirected: round(this.#redirected / this.#connections),
      maxToMean: round(sums.ratio / sums.samples),
      active: round(sums.mean / sums.samples),
    }
  }

  /** Starts Poisson arrivals. The random draws do not depend on the policy. */
  #startArrivals(): void {
    const { arrivals, seed } = this.#spec
    const { clock } = this.#cluster
    const meanGapMs = LIFETIME.moment(1) / (UTILISATION * WORKERS * HOSTS)
    const [entries, random] = [randomStream(seed, 'arrivals'), randomStream(seed, 'connections')]
    const arrive = (): void => {
      const nowMs = clock.now()
      const entry = arrivals === 'one' ? 0 : Math.floor(entries() * HOSTS)
      const lifetimeMs = draw(LIFETIME, random)
      const backend = this.#place(entry, random())
      const isRedirected = backend !== entry
      if (isRedirected) this.#tables.placed(entry, backend, 1)
      clock.at(this.#queues.enter(backend, lifetimeMs, nowMs), () => {
        this.#queues.leave(backend)
        if (isRedirected) this.#tables.placed(entry, backend, -1)
      })
      this.#connections++
      if (isRedirected) this.#redirected++
      clock.at(nowMs + exponential(random, meanGapMs), arrive)
    }
    arrive()
  }

  /**
   * The datapath's rule: a connection stays while the entry node is below its limit, else it goes to a slot of the ring.
   * @param hash of the client's address and port, 0 to 1
   */
  #place(entry: number, hash: number): number {
    const active = this.#queues.active[entry]!
    const { localLimit, ring, stateless } = this.#tables.of(entry, active / FULL_AT)
    if (active < localLimit || ring.length === 0) return entry
    return stateless ? ring[Math.floor(hash * ring.length)]! : this.#tables.nextSlot(entry)
  }

  /** Samples each host's load as often as the daemon does, out of phase. */
  #reportLoads(): void {
    const { clock } = this.#cluster
    for (let host = 0; host < HOSTS; host++) {
      const sample = (): void => this.#cluster.setLoad(host, this.#queues.active[host]! / FULL_AT)
      clock.at(clock.now() + (host * LOAD_SAMPLE_MS) / HOSTS, () => this.#every(LOAD_SAMPLE_MS, sample))
    }
  }

  #every(ms: number, act: () => void): void {
    const { clock } = this.#cluster
    const again = (): void => {
      act()
      clock.at(clock.now() + ms, again)
    }
    again()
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
