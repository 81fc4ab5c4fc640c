/**
 * Simulates placement with load source `requests`: hosts with worker pools, Poisson arrivals with one request per connection, and
 * reports that are as old as gossip makes them. Estimator, terms and choice are the daemon's own code.
 */
import { METER, TERMS } from '../../../datapath/requests/layout.generated.ts'
import { LiveChoice } from '../../../datapath/requests/live-choice.ts'
import { DEFAULTS } from '../../../node/base/config/keys.ts'
import { LOAD_SAMPLE_MS } from '../../../node/base/constants.ts'
import { CapacityLearner, type LearnedCluster } from '../../../policy/requests/learned-capacity.ts'
import { liveTerms } from '../../../policy/requests/live-terms.ts'
import { type RequestLoad, RequestLoadEstimator, smooth } from '../../../policy/requests/request-load.ts'
import { exponential, indexByShare, type Random, randomStream, shuffle } from '../../simulate/random.ts'
import { VirtualClock } from '../../simulate/virtual-clock.ts'
import { delaysFor, drawMs } from './sampled-reports.ts'
import { mean } from '../statistics.ts'

export interface SimulatedHost {
  readonly workers: number
  /** Factor on the service time. */
  readonly slower: number
  /** Relative share of the arrivals. */
  readonly arrivals: number
  /** Round-trip time to hosts of another region, which clients are not in. */
  readonly rttMs?: number
}

export interface RequestSpec {
  readonly seed: number
  readonly hosts: readonly SimulatedHost[]
  /** Requests per second. */
  readonly rate: number
  readonly serviceMs: (random: Random) => number
  /** `leastconn` is a central balancer with exact counts; `none` is DNS round robin. */
  readonly balancer: 'dpr' | 'leastconn' | 'none'
  /** Each host's server stands still this often, as for a garbage collection. */
  readonly pauses?: { readonly everyMs: number; readonly forMs: number }
  readonly warmUpMs: number
  readonly measuredMs: number
}

export interface RequestResult {
  readonly p99Ms: number
  readonly redirected: number
  /** Share of the requests that each host served. */
  readonly shares: readonly number[]
  /** Standard deviation of the hosts' requests in flight, for each measured second. It swings if placement oscillates. */
  readonly spread: readonly number[]
}

/** Number of distinct views of the cluster. In larger clusters several hosts share one, which only adds to herding. */
const VIEWS_MAX = 50
/** Ticks for which reports and live counts are kept. */
const HISTORY = 64

interface Request {
  readonly arrivedMs: number
  readonly entry: Host
  readonly workMs: number
}

interface Host extends SimulatedHost {
  readonly index: number
  readonly choice: LiveChoice
  readonly estimator: RequestLoadEstimator
  readonly reports: RequestLoad[]
  /** Smoothed live counts by tick and peer. */
  readonly shares: Float32Array
  readonly ring: readonly number[]
  readonly queue: Request[]
  readonly times: { responses: number; timed: number; sumMs: number; sumSquares: number }
  cursor: number
  running: number
  served: number
}

interface View {
  readonly learner: CapacityLearner
  /** For each host: the tick of its known report, and the time at which the next one arrives. */
  readonly ticks: Int32Array
  readonly nextMs: Float64Array
}

export function simulateRequests(spec: RequestSpec): RequestResult {
  return new RequestSimulation(spec).run()
}

class RequestSimulation {
  readonly #spec: RequestSpec
  readonly #clock = new VirtualClock()
  readonly #random: Random
  readonly #hosts: Host[]
  readonly #views: View[]
  readonly #timesMs: number[] = []
  readonly #spread: number[] = []
  #redirected = 0
  #tick = 0

  constructor(spec: RequestSpec) {
    const size = spec.hosts.length
    const indices = [...spec.hosts.keys()]
    this.#spec = spec
    this.#random = randomStream(spec.seed, 'placement')
    this.#hosts = spec.hosts.map((host, index) => ({
      ...host,
      index,
      choice: new LiveChoice(new Int32Array((METER.terms + size * TERMS.bytes) / 4)),
      estimator: new RequestLoadEstimator(),
      reports: [],
      shares: new Float32Array(spec.balancer === 'dpr' ? HISTORY * size : 0),
      ring: shuffle(this.#random, indices.toSpliced(index, 1)),
      queue: [],
      times: { responses: 0, timed: 0, sumMs: 0, sumSquares: 0 },
      cursor: 0,
      running: 0,
      served: 0,
    }))
    this.#views = indices
      .slice(0, VIEWS_MAX)
      .map(() => ({ learner: new CapacityLearner(), ticks: new Int32Array(size), nextMs: new Float64Array(size) }))
  }

  run(): RequestResult {
    const { seed, hosts, rate, serviceMs, warmUpMs, measuredMs } = this.#spec
    const clients = randomStream(seed, 'clients')
    const total = hosts.reduce((sum, { arrivals }) => sum + arrivals, 0)
    const shares = hosts.map(({ arrivals }) => arrivals / total)
    const arrive = (): void => {
      const entry = this.#hosts[indexByShare(clients, shares)]!
      this.#arrive({ arrivedMs: this.#clock.now(), entry, workMs: serviceMs(clients) })
      this.#clock.at(this.#clock.now() + exponential(clients, 1_000 / rate), arrive)
    }
    this.#round()
    arrive()
    this.#clock.run(warmUpMs + measuredMs)
    for (const { queue } of this.#hosts) for (const request of queue) this.#record(request, 0)
    const sorted = Float64Array.from(this.#timesMs).sort()
    return {
      p99Ms: sorted[Math.floor(sorted.length * 0.99)]!,
      redirected: this.#redirected / sorted.length,
      shares: this.#hosts.map(({ served }) => served / sorted.length),
      spread: this.#spread,
    }
  }

  #arrive(request: Request): void {
    const { entry } = request
    const host = this.#place(entry)
    host.choice.addLive(host.index, 1)
    if (host !== entry) entry.choice.addLive(host.index, 1)
    host.queue.push(request)
    this.#work(host)
  }

  #place(entry: Host): Host {
    const { balancer } = this.#spec
    const hosts = this.#hosts
    if (balancer === 'leastconn') {
      const first = Math.floor(this.#random() * hosts.length)
      let best = hosts[first]!
      for (let i = 1; i < hosts.length; i++) {
        const host = hosts[(first + i) % hosts.length]!
        if (inFlight(host) < inFlight(best)) best = host
      }
      return best
    }
    if (balancer === 'none' || entry.choice.keeps(entry.index)) return entry
    return hosts[entry.choice.choose(entry.index, true, entry.ring, entry.cursor++, false)]!
  }

  #work(host: Host): void {
    if (host.running === host.workers || host.queue.length === 0) return
    const request = host.queue.shift()!
    const { entry, arrivedMs } = request
    host.running++
    this.#clock.at(this.#afterPause(host, this.#clock.now() + request.workMs * host.slower), () => {
      const timeMs = this.#clock.now() - arrivedMs
      const { times } = host
      host.running--
      host.choice.addLive(host.index, -1)
      if (host !== entry) entry.choice.addLive(host.index, -1)
      times.timed = ++times.responses
      times.sumMs += timeMs
      times.sumSquares += timeMs ** 2
      if (this.#record(request, 2 * rttMs(entry, host))) {
        host.served++
        if (host !== entry) this.#redirected++
      }
      this.#work(host)
    })
  }

  #afterPause({ index }: Host, atMs: number): number {
    const { pauses, hosts } = this.#spec
    if (pauses === undefined) return atMs
    return atMs + Math.max(0, pauses.forMs - ((atMs + (index * pauses.everyMs) / hosts.length) % pauses.everyMs))
  }

  #record({ arrivedMs }: Request, distanceMs: number): boolean {
    if (arrivedMs < this.#spec.warmUpMs) return false
    this.#timesMs.push(this.#clock.now() - arrivedMs + distanceMs)
    return true
  }

  /** One round of every host's control plane. */
  #round(): void {
    const nowMs = this.#clock.now()
    const hosts = this.#hosts
    if (nowMs >= this.#spec.warmUpMs && nowMs % 1_000 === 0) this.#spread.push(deviation(hosts.map(inFlight)))
    if (this.#spec.balancer === 'dpr') {
      for (const host of hosts) this.#measure(host)
      this.#views.forEach((view, first) => {
        const cluster = this.#learn(view)
        for (let i = first; i < hosts.length; i += this.#views.length) this.#setTerms(hosts[i]!, view, cluster)
      })
    }
    this.#tick++
    this.#clock.at(nowMs + LOAD_SAMPLE_MS, () => this.#round())
  }

  #measure(host: Host): void {
    const { times, shares, choice } = host
    const size = this.#hosts.length
    const [now, before] = [this.#tick % HISTORY, (this.#tick + HISTORY - 1) % HISTORY]
    host.reports[now] = host.estimator.add({ inFlight: inFlight(host), ...times }, LOAD_SAMPLE_MS)
    Object.assign(times, { responses: 0, timed: 0, sumMs: 0, sumSquares: 0 })
    for (let peer = 0; peer < size; peer++) {
      shares[now * size + peer] = smooth(shares[before * size + peer]!, choice.live(peer), LOAD_SAMPLE_MS)
    }
  }

  #learn({ learner, ticks, nextMs }: View): LearnedCluster {
    const nowMs = this.#clock.now()
    const { ageMs, gapMs } = delaysFor(this.#hosts.length)
    return learner.learn(
      this.#hosts.map(({ reports }, i) => {
        for (; nextMs[i]! <= nowMs; nextMs[i]! += drawMs(gapMs, this.#random())) {
          const tick = Math.floor((nextMs[i]! - drawMs(ageMs, this.#random())) / LOAD_SAMPLE_MS)
          ticks[i] = Math.max(ticks[i]!, tick)
        }
        ticks[i] = Math.max(ticks[i]!, this.#tick - HISTORY + 1)
        return { inService: true, capacity: 1, flows: 0, requests: reports[ticks[i] % HISTORY] }
      }),
      LOAD_SAMPLE_MS,
    )
  }

  #setTerms(host: Host, { ticks }: View, cluster: LearnedCluster): void {
    const { choice, shares, index } = host
    const hosts = this.#hosts
    const facts = {
      self: index,
      uncounted: 0,
      shareAtReport: (peer: number) => shares[(ticks[peer]! % HISTORY) * hosts.length + peer]!,
      rttMs: (peer: number) => rttMs(host, hosts[peer]!),
    }
    const { terms, limits } = liveTerms(cluster, facts, DEFAULTS.policy)
    terms.forEach((one, member) => choice.setTerms(member, one))
    choice.setLimits(limits)
  }
}

function inFlight({ running, queue }: Host): number {
  return running + queue.length
}

function rttMs(a: SimulatedHost, b: SimulatedHost): number {
  return Math.abs((a.rttMs ?? 0) - (b.rttMs ?? 0))
}

function deviation(values: readonly number[]): number {
  const center = mean(values)
  return Math.sqrt(mean(values.map((value) => (value - center) ** 2)))
}
