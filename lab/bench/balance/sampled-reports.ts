/**
 * A cluster model that delivers load reports with realistic gossip delays, without running the gossip protocol. Report
 * intervals and ages are sampled from distributions that `node lab/bench/balance/gossip-delays-main.ts` measured in
 * lossless simulations of the full protocol. No node fails. With 1,000 nodes, the model costs a hundredth as much as
 * `dpr simulate`. A test checks that both give the same balance.
 */
import type { Member } from '../../../gossip/types.ts'
import { recordOf } from '../../simulate/identities.ts'
import type { KnownCluster } from '../../simulate/routing-tables.ts'
import { hash32, randomStream, type Random } from '../../simulate/random.ts'
import { VirtualClock } from '../../simulate/virtual-clock.ts'

/** Samples that are kept of each host's load: older reports are believed by no policy. */
const SAMPLES = 64
/** Longest time whose arrivals are drawn: who has not looked for longer need not be told of everything that arrived meanwhile. */
const CATCH_UP_MS = 10_000

export interface HostFacts {
  /** Relative weight. */
  capacity: number
  /** Flows at which the host is full. */
  capacityFlows: number
}

export class DrawnReports implements KnownCluster {
  readonly clock = new VirtualClock()
  readonly seed: number
  readonly size: number
  readonly #delays: GossipDelays
  readonly #random: Random
  readonly #members: Member[]
  readonly #numbers: ReadonlyMap<string, number>
  /** The latest samples of each host: its load, and the time of the sample. */
  readonly #loads: Float64Array
  readonly #sampledMs: Float64Array
  readonly #samples: Int32Array
  /** For each viewer and subject: the sample that the viewer knows, and when it will hear of a later one. */
  readonly #known: Int32Array
  readonly #nextMs: Float64Array

  constructor(seed: number, hosts: readonly HostFacts[]) {
    const size = hosts.length
    this.seed = seed
    this.size = size
    this.#delays = delaysFor(size)
    this.#random = randomStream(seed, 'reports')
    this.#members = hosts.map((own, number) => memberOf(number, own, seed))
    this.#numbers = new Map(this.#members.map(({ record: { id } }, number) => [id, number]))
    this.#loads = new Float64Array(size * SAMPLES)
    this.#sampledMs = new Float64Array(size * SAMPLES)
    this.#samples = new Int32Array(size)
    this.#known = new Int32Array(size * size)
    this.#nextMs = new Float64Array(size * size)
  }

  get nowMs(): number {
    return this.clock.now()
  }

  idOf(member: number): string {
    return this.#members[member]!.record.id
  }

  numberOf(id: string): number | undefined {
    return this.#numbers.get(id)
  }

  seen(): 'alive' {
    return 'alive'
  }

  viewVersion(): number {
    return 1
  }

  /** Notes a host's load, which it has looked at: from now on others may hear of it. */
  setLoad(host: number, load: number): void {
    const place = host * SAMPLES + (++this.#samples[host]! % SAMPLES)
    this.#loads[place] = load
    this.#sampledMs[place] = this.nowMs
  }

  eachMember(viewer: number, see: (member: Member) => void): void {
    const { nowMs } = this
    for (let subject = 0; subject < this.size; subject++) {
      const member = this.#members[subject]!
      member.self = subject === viewer
      if (!member.self) {
        const sample = this.#latest(viewer, subject, nowMs)
        const place = subject * SAMPLES + (sample % SAMPLES)
        member.reportVersion = sample
        member.report.load = this.#loads[place]!
        member.report.ageMs = sample === 0 ? Infinity : nowMs - this.#sampledMs[place]!
      }
      see(member)
    }
  }

  /** Number of the subject's latest sample that has reached the viewer; 0: none has. */
  #latest(viewer: number, subject: number, nowMs: number): number {
    const pair = viewer * this.size + subject
    let atMs = Math.max(this.#nextMs[pair]!, nowMs - CATCH_UP_MS)
    while (atMs <= nowMs) {
      const sample = this.#sampleAt(subject, atMs - drawMs(this.#delays.ageMs, this.#random()))
      // A report that is older than what is known already is no news.
      if (sample > this.#known[pair]!) this.#known[pair] = sample
      atMs += drawMs(this.#delays.gapMs, this.#random())
    }
    this.#nextMs[pair] = atMs
    return Math.max(this.#known[pair]!, this.#samples[subject]! - SAMPLES + 1, 0)
  }

  /** Number of the last sample that was taken by then; 0 if none was. */
  #sampleAt(subject: number, atMs: number): number {
    let sample = this.#samples[subject]!
    const first = Math.max(0, sample - SAMPLES + 1)
    while (sample > first && this.#sampledMs[subject * SAMPLES + (sample % SAMPLES)]! > atMs) sample--
    return sample
  }
}

function memberOf(number: number, own: HostFacts, seed: number): Member {
  const id = `${hash32(`member ${number}`, seed).toString(36)}-${number}`
  const record = { ...recordOf(number, 0, own), id, incarnation: 1, protocol: { min: 1, max: 1 }, software: 'none' }
  return {
    record,
    report: { load: 0, source: 'flows', ageMs: Infinity },
    status: 'alive',
    self: false,
    reportVersion: 0,
    statusSinceMs: -Infinity,
  }
}

/** Values at SHARES of all observations, ms. */
type Quantiles = readonly number[]

/** Delays of load reports in a cluster of some size. */
interface GossipDelays {
  readonly members: number
  /** Time between two arrivals of news about one member at another. */
  readonly gapMs: Quantiles
  /** Age of a report when it arrives. */
  readonly ageMs: Quantiles
}

export const SHARES = [0, 0.01, 0.05, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 1] as const

const MEASURED: readonly GossipDelays[] = [
  {
    members: 5,
    gapMs: [10, 10, 60, 80, 140, 200, 320, 400, 400, 460, 530],
    ageMs: [8, 9, 19, 29, 60, 98, 187, 231, 269, 290, 400],
  },
  {
    members: 20,
    gapMs: [10, 10, 40, 80, 170, 230, 400, 490, 590, 670, 950],
    ageMs: [2, 11, 40, 64, 135, 260, 356, 440, 487, 575, 765],
  },
  {
    members: 100,
    gapMs: [10, 10, 50, 90, 190, 250, 400, 560, 600, 800, 1200],
    ageMs: [1, 35, 124, 224, 350, 474, 582, 670, 721, 806, 1041],
  },
  {
    members: 1000,
    gapMs: [10, 30, 130, 200, 390, 660, 1200, 1840, 2390, 3420, 12790],
    ageMs: [0, 86, 292, 386, 513, 620, 705, 777, 817, 885, 1009],
  },
]

/** Delays of the measured size that is nearest by ratio. */
export function delaysFor(members: number): GossipDelays {
  const distance = (delays: GossipDelays): number => Math.abs(Math.log(members / delays.members))
  return MEASURED.reduce((nearest, delays) => (distance(delays) < distance(nearest) ? delays : nearest))
}

/** Value at a share of all observations, on the straight line between two measured ones. */
export function drawMs(quantiles: Quantiles, share: number): number {
  let upper = 1
  while (SHARES[upper]! < share) upper++
  const [from, to] = [SHARES[upper - 1]!, SHARES[upper]!]
  const [least, most] = [quantiles[upper - 1]!, quantiles[upper]!]
  return least + ((share - from) / (to - from)) * (most - least)
}
