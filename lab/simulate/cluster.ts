/**
 * Simulates a cluster in virtual time from one seed. Every node runs the real membership code (gossip/peer.ts) over a
 * simulated network. Faults include a killed daemon, power loss, a one-way link failure and a stalled process. The same
 * seed and calls produce exactly the same events.
 *
 * CPU time is not simulated, except for nodes that are configured to be slow.
 */
import { lanConfig, type GossipConfig } from '../../gossip/config.ts'
import type { Signer } from '../../gossip/members/identity.ts'
import type { Peer } from '../../gossip/peer.ts'
import type { Member, MemberStatus, MembershipEvent, OwnRecord } from '../../gossip/types.ts'
import { Conditions, type Sites, type Weather } from './conditions.ts'
import type { NetworkModel } from './connection.ts'
import { Daemons, type Host } from './daemons.ts'
import { signers } from './identities.ts'
import { Ledger, type SeenStatus, type World, type FalsePositive } from './ledger.ts'
import { SimulatedNetwork } from './network.ts'
import { randomStream, type Random } from './random.ts'
import type { TrafficTotals } from './traffic.ts'
import { VirtualClock } from './virtual-clock.ts'

/** Description of a cluster; the functions below say what holds where nothing is said. */
export interface ClusterSpec {
  seed: number
  members: number
  /** Network of the cluster. Default: streams, a local network without loss. */
  network?: Partial<Weather> & { model?: NetworkModel }
  /** Hosts in several places. Default: all in one. */
  sites?: Sites
  /** Changes to the preset for local networks. */
  config?: Partial<GossipConfig>
  /** Parts of the records that single members have of their own. */
  record?: (member: number) => Partial<OwnRecord>
  /** Members whose addresses everybody is given; default: the first three. */
  seeds?: readonly number[]
  /** Cluster key of each member. Members with different keys reject each other. Default: one shared key. */
  clusterKey?: (member: number) => string
  /** Whether to keep every event; default: up to 100 members. */
  recordEvents?: boolean
}

/** A local network: 0.2 ms one way and a few tenths of queueing. */
const WEATHER: Weather = { latencyMs: 0.2, jitterMs: 0.2, loss: 0, duplicates: 0, reordered: 0, reorderMs: 0 }
/** Faults of a datagram network besides losses, unless told otherwise. */
const DATAGRAMS: Partial<Weather> = { duplicates: 0.005, reordered: 0.02, reorderMs: 20 }
const SEEDS = 3

function modelFor({ network }: ClusterSpec): NetworkModel {
  return network?.model ?? 'streams'
}

function weatherFor(spec: ClusterSpec): Weather {
  const { model: _, ...weather } = spec.network ?? {}
  return { ...WEATHER, ...(modelFor(spec) === 'datagrams' ? DATAGRAMS : {}), ...weather }
}

function seedsFor({ seeds, members }: ClusterSpec): readonly number[] {
  return seeds ?? Array.from({ length: Math.min(SEEDS, members) }, (_, member) => member)
}

/**
 * Configuration of the members. The preset's bounds hold for a cluster of some hundred; larger ones are simulated with as
 * much as they need.
 */
function configFor({ members, config }: ClusterSpec): Readonly<GossipConfig> {
  const { membersMax } = lanConfig()
  return lanConfig({ ...(members > membersMax ? { membersMax: members } : {}), ...config })
}

const RECORD_EVENTS_MAX_MEMBERS = 100
/** Time within which all daemons start, as after a power cut; the first ones start at once. */
const START_WITHIN_MS = 1_000
/** Time after a stall in which a member may rightly be called dead: the longest suspicion is about that. */
const STALL_MEMORY_MS = 10_000

export interface SimulatedEvent {
  atMs: number
  viewer: number
  /** Member that the event is about; undefined: nobody of this cluster. */
  subject: number | undefined
  event: MembershipEvent
}

export class SimulatedCluster {
  readonly seed: number
  readonly size: number
  readonly config: Readonly<GossipConfig>
  readonly clock = new VirtualClock()
  readonly ledger: Ledger
  /** All events, if they are kept. */
  readonly events: SimulatedEvent[] = []
  readonly #daemons: Daemons
  readonly #hosts: readonly Host[]
  readonly #numbers: ReadonlyMap<string, number>
  readonly #conditions: Conditions
  readonly #network: SimulatedNetwork
  readonly #random: Random
  readonly #seeds: readonly number[]
  readonly #recordEvents: boolean
  readonly #listeners: ((event: SimulatedEvent) => void)[] = []

  private constructor(spec: ClusterSpec, keys: readonly Signer[]) {
    this.seed = spec.seed
    this.size = spec.members
    this.config = configFor(spec)
    this.#random = randomStream(spec.seed, 'cluster')
    this.#seeds = seedsFor(spec)
    this.#recordEvents = spec.recordEvents ?? spec.members <= RECORD_EVENTS_MAX_MEMBERS
    this.#conditions = new Conditions(keys.length, weatherFor(spec), randomStream(spec.seed, 'network'), spec.sites)
    this.#network = new SimulatedNetwork(modelFor(spec), this.clock, this.#conditions, keys.length)
    this.#numbers = new Map(keys.map(({ id }, number) => [id, number]))
    this.ledger = new Ledger(spec.members, this.#world())
    this.#daemons = new Daemons({
      seed: spec.seed,
      signers: keys,
      config: this.config,
      record: spec.record ?? (() => ({})),
      clusterKey: spec.clusterKey ?? (() => ''),
      clock: this.clock,
      conditions: this.#conditions,
      network: this.#network,
      random: this.#random,
      ledger: this.ledger,
      onEvent: (member, event) => this.#note(member, event),
    })
    this.#hosts = this.#daemons.hosts
  }

  static async create(spec: ClusterSpec): Promise<SimulatedCluster> {
    return new SimulatedCluster(spec, await signers(spec.seed, spec.members))
  }

  // -- daemons and hosts --------------------------------------------------------------------------------------------

  /** Starts every daemon that is not running: the seeds now, the others at random moments of the first second. */
  startAll(withinMs = START_WITHIN_MS): void {
    for (const host of this.#hosts) {
      if (host.state === 'up' || host.state === 'leaving') continue
      if (this.#seeds.includes(host.number)) {
        this.start(host.number)
        continue
      }
      if (host.state === 'down') host.state = 'starting'
      this.clock.at(this.clock.now() + this.#random() * withinMs, () => this.start(host.number))
    }
  }

  /**
   * Starts every daemon now and hands all records to all, for runs that are not about how members meet: to find each other
   * takes every member as much work as minutes of what follows.
   */
  startIntroduced(): void {
    for (const { number } of this.#hosts) this.start(number)
    const peers = this.#hosts.flatMap(({ peer }) => peer ?? [])
    const records = peers.map(({ core }) => Object.freeze({ ...core.ownRecord }))
    for (const peer of peers) peer.learn(records)
  }

  start(member: number, seeds: readonly number[] = this.#seeds): void {
    this.#daemons.start(member, seeds)
  }

  /** Kills a daemon with kill -9: its connections are closed by the kernel, its port refuses. */
  killDaemon(member: number): void {
    this.#daemons.killDaemon(member)
  }

  /** Cuts the power of a host: nobody answers any more, and nothing is refused. */
  crash(member: number): void {
    this.#daemons.crash(member)
  }

  /** Kills the daemon if it runs and starts it again: same identity, and what its disk remembers. */
  restart(member: number, options: { newBoot?: boolean } = {}): void {
    const host = this.#host(member)
    if (options.newBoot === true) this.crash(member)
    else this.killDaemon(member)
    host.boot += options.newBoot === true && host.state !== 'off' ? 1 : 0
    this.start(member)
  }

  /** Has a daemon say goodbye, wait until that was heard (at most a second), and end. */
  leave(member: number): void {
    this.#daemons.leave(member)
  }

  /** Lets a daemon stand still for so long: it hears nothing, says nothing, and its timers are late. */
  pause(member: number, ms: number): void {
    this.#daemons.pause(member, ms)
  }

  /** Makes every input cost this member so much time from now on, over restarts. 0 ends that. */
  slow(member: number, ms: number): void {
    this.#daemons.slow(member, ms)
  }

  // -- the network --------------------------------------------------------------------------------------------------

  /** Cuts the way from `a` to `b`; from `b` to `a` packets still pass. */
  cut(a: number, b: number): void {
    this.#conditions.cut(a, b)
  }

  /** Splits the cluster into groups that reach only themselves; a member that is in none belongs to the first. */
  partition(...groups: readonly (readonly number[])[]): void {
    groups.forEach((members, side) => {
      for (const member of members) this.#conditions.setSide(member, side)
    })
  }

  /** Ends every cut and partition, and the loss of single pairs. */
  heal(): void {
    this.#conditions.heal()
  }

  /** Sets the share of packets lost everywhere, 0 to 1. */
  setLoss(loss: number): void {
    this.#conditions.weather.loss = loss
  }

  /** Sets the share of packets lost from `a` to `b` alone. */
  setPairLoss(a: number, b: number, loss: number): void {
    this.#conditions.setPairLoss(a, b, loss)
  }

  // -- time ---------------------------------------------------------------------------------------------------------

  get nowMs(): number {
    return this.clock.now()
  }

  /** Runs until the condition holds (then true), or until `ms` have passed (then false). */
  run(ms: number, until?: () => boolean): boolean {
    return this.clock.run(ms, until)
  }

  /** Does something at a later moment. */
  at(atMs: number, act: () => void): void {
    this.clock.at(atMs, act)
  }

  // -- what members see ---------------------------------------------------------------------------------------------

  isUp(member: number): boolean {
    return this.#host(member).state === 'up'
  }

  /** Members whose daemon runs. */
  up(): number[] {
    return this.#hosts.filter(({ state }) => state === 'up').map(({ number }) => number)
  }

  idOf(member: number): string {
    return this.#host(member).signer.id
  }

  numberOf(id: string): number | undefined {
    return this.#numbers.get(id)
  }

  /** The membership of a daemon that runs. */
  peer(member: number): Peer {
    const { peer } = this.#host(member)
    if (peer === undefined) throw new Error(`member ${member} is not running`)
    return peer
  }

  members(viewer: number): Member[] {
    return this.peer(viewer).core.members(this.clock.now())
  }

  /** Shows the members of a view one by one, in no particular order. */
  eachMember(viewer: number, see: (member: Member) => void): void {
    this.peer(viewer).core.eachMember(this.clock.now(), see)
  }

  /** Number that changes whenever the viewer sees another member, status or record. */
  viewVersion(viewer: number): number {
    return this.peer(viewer).core.version
  }

  /** How `viewer` sees `subject`; undefined if it has never heard of it. Slow: for the status alone, ask `seen`. */
  view(viewer: number, subject: number): Member | undefined {
    const id = this.idOf(subject)
    return this.members(viewer).find((member) => member.record.id === id)
  }

  seen(viewer: number, subject: number): SeenStatus {
    return this.ledger.seen(viewer, subject)
  }

  /** True if every member that is up, the subject left out, sees it in this status. */
  allSee(subject: number, status: MemberStatus): boolean {
    return this.#hosts.every(
      (host) => host.state !== 'up' || host.number === subject || this.seen(host.number, subject) === status,
    )
  }

  /** True if every member that is up sees every other one that is up alive, and nobody is about to start. */
  converged(): boolean {
    const up = this.up()
    if (this.#hosts.some(({ state }) => state === 'starting')) return false
    return up.every((member) => this.ledger.aliveViews(member) >= up.length && this.allSee(member, 'alive'))
  }

  /** True if every member that is up has a link to each of its neighbours. */
  linked(): boolean {
    return this.#hosts.every(
      ({ state, peer }) =>
        state !== 'up' || peer === undefined || peer.core.neighbours().every((id) => peer.isLinked(id)),
    )
  }

  /** Verdicts `dead` on members that were up and could be reached. */
  wrongDeaths(): readonly FalsePositive[] {
    return this.ledger.wrongDeaths
  }

  onEvent(listener: (event: SimulatedEvent) => void): void {
    this.#listeners.push(listener)
  }

  // -- records, loads, figures ----------------------------------------------------------------------------------------

  setRecord(member: number, changes: Partial<OwnRecord>): void {
    this.#daemons.setRecord(member, changes)
  }

  setLoad(member: number, load: number): void {
    this.#daemons.setLoad(member, load)
  }

  trafficOf(member: number): TrafficTotals {
    return this.#network.traffic.of(member)
  }

  traffic(): TrafficTotals {
    return this.#network.traffic.totals()
  }

  // -- inside -------------------------------------------------------------------------------------------------------

  #host(member: number): Host {
    return this.#daemons.host(member)
  }

  #note(viewer: number, event: MembershipEvent): void {
    const id = 'member' in event ? event.member.record.id : 'id' in event ? event.id : undefined
    const subject = id === undefined ? undefined : this.#numbers.get(id)
    const atMs = this.clock.now()
    if (subject !== undefined && subject !== viewer) this.ledger.note(viewer, subject, event, atMs)
    const recorded = { atMs, viewer, subject, event }
    if (this.#recordEvents) this.events.push(recorded)
    for (const listener of this.#listeners) listener(recorded)
  }

  #world(): World {
    return {
      isUp: (member) => this.isUp(member),
      isReachable: (a, b) => this.#isReachable(a, b),
      hasStalled: (member) => this.clock.now() - this.#host(member).stalledUntilMs < STALL_MEMORY_MS,
      firstIncarnation: (member) => this.#host(member).firstIncarnation,
    }
  }

  /** Whether two members reach each other both ways, directly or through one other member: what SWIM promises to find out. */
  #isReachable(a: number, b: number): boolean {
    const talk = (x: number, y: number): boolean =>
      !this.#conditions.isBlocked(x, y) && !this.#conditions.isBlocked(y, x)
    if (talk(a, b)) return true
    return this.#hosts.some(({ number, state }) => state === 'up' && talk(a, number) && talk(number, b))
  }
}
