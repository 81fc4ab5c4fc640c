/**
 * Does the control plane's rounds. Each gathers the facts, derives one picture of the cluster from them, and acts on it; between
 * two rounds everybody reads the picture of the last one.
 *
 *     facts: membership, engine state, host's interfaces and routes, claims, checks, configuration, the time
 *        │  pure, once a round: picture.ts
 *        ▼
 *     picture ──▶ status.ts, member-book.ts, …: answers of the control socket, metrics, what members ask
 *        ├──────▶ takeover, handoff, drain: take it as an argument, and give back wishes
 *        ▼
 *     acts: the engine's snapshot (snapshot-publisher.ts), questions to silent hosts (dead-hosts.ts), outlier
 *           ejection (../ejection)
 *
 * A wish that cannot wait starts the next round at once, and never one within another. Before the first round nothing reaches the
 * engine.
 */
import type { Engine } from '../../datapath/engine.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import { readIpv6Routes } from '../../datapath/linux/routes.ts'
import type { SocketSource } from '../../datapath/linux/socket-reader.ts'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import type { SocketScope } from '../../datapath/rules/local-sockets.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import type { Membership, NameTask } from '../../gossip/types.ts'
import { Meetings } from '../addresses/meetings.ts'
import type { RestartLeases } from '../addresses/restart-leases.ts'
import type { ClaimState } from '../addresses/takeover-runner.ts'
import { parseIpBlock, type IpBlock } from '../config/ip.ts'
import type { Config } from '../config/keys.ts'
import { LOAD_SAMPLE_MS, SUSPICION_MIN_MS } from '../constants.ts'
import { Diagnosis } from '../ejection/diagnosis.ts'
import { Ejector } from '../ejection/ejector.ts'
import type { RecordedEvent } from '../event-book.ts'
import type { FlowHandoff } from '../handoff/flow-handoff.ts'
import type { Serving } from '../health/faults.ts'
import type { OwnLoad } from '../health/own-load.ts'
import { awaitsMembersMs } from '../members/members-file.ts'
import type { MeterAccess } from '../requests/own-requests.ts'
import { RequestBalancer } from '../requests/request-balancer.ts'
import type { WireguardMesh } from '../wireguard/mesh.ts'
import { DeadHosts, type HostAsker } from './dead-hosts.ts'
import type { HostAttachment, Left } from './host-facts.ts'
import type { MemberIndexFile } from './member-index.ts'
import { ownLinks, RouterWatch, type OwnLinks } from './own-links.ts'
import { RecordPublisher } from './own-record.ts'
import type { RoundFacts, ClusterPicture } from './picture.ts'
import { hashesOf, PictureMaker } from './picture-maker.ts'
import { SnapshotPublisher } from './snapshot-publisher.ts'

/**
 * Time after this daemon began to steer in which members may go on trying its kernel with packets of unknown flows: until they
 * have its flows, or have given up asking for them (handoff/flow-pull.ts), ms.
 */
const GUESSES_MS = 16_000
/** Time between two rounds of a host without flows in a cluster in which nothing happens. */
const QUIET_ROUND_MS = 5 * LOAD_SAMPLE_MS
/** Age up to which a picture answers a question: questions that come together are answered by one round. */
const ANSWER_MS = 5
/** Part of the handoff that says what becomes of orphans. */
type Orphanage = Pick<FlowHandoff, 'version' | 'orphansOf' | 'isWaiting'>

const NO_CLAIMS: ClaimState = {
  claims: [],
  reasons: new Map(),
  announced: new Set(),
  formers: new Map(),
  withheld: new Set(),
  doubts: new Map(),
}

export interface ControlPlaneOptions {
  config: Config
  attachments: readonly HostAttachment[]
  bootId: string
  /** Published addresses that this host has served since before this start. */
  left?: Pick<Left, 'served' | 'anycast'>
  /** Snapshot by which the engine has gone since before this daemon. */
  before?: Snapshot | undefined
  membership: Membership
  engine: Engine
  /** Measures this host's load. */
  load: OwnLoad
  /** The request meter, for load source `requests`. Absent: the host has none. */
  meter?: MeterAccess
  /** Leases of members that restart on purpose: noted here with each change of the membership. */
  leases: RestartLeases
  /** Whether the operator had told an earlier daemon of this host to take nothing new. */
  drained?: boolean
  /** File that keeps the indices of members, for an engine that goes on with the flows of the daemon before. */
  indexFile?: MemberIndexFile | undefined
  /** WireGuard mesh of this node; undefined: it encrypts nothing. */
  mesh?: Pick<WireguardMesh, 'inlet' | 'publicKeyBefore' | 'snapshot'> | undefined
  /** Asks the hosts of members whether they live. */
  asker: HostAsker
  /** Lists this host's sockets, to tell other nodes whether a failed handshake was answered here. */
  sockets?: Pick<SocketSource, 'list'>
  /** Records events: a new VIP owner, flows at members that are gone, ejections. */
  tell?: (event: RecordedEvent, level: 'info' | 'warn') => void
  /** Whether clients of IPv6 can be answered by these interfaces, or by a default route. */
  routesIpv6?: (interfaces: readonly number[]) => boolean
}

export class ControlPlane {
  readonly #membership: Membership
  readonly #engine: Engine
  readonly #load: OwnLoad
  readonly #mesh: ControlPlaneOptions['mesh']
  readonly #routesIpv6: NonNullable<ControlPlaneOptions['routesIpv6']>
  readonly #leases: RestartLeases
  readonly #record: RecordPublisher
  readonly #maker: PictureMaker
  readonly #hosts: DeadHosts
  readonly #ejector: Ejector
  readonly #meetings: Meetings
  readonly #routers = new RouterWatch()
  readonly #ranges: readonly IpBlock[]
  /** End of the time in which members from before this start may not have been heard of, ms. */
  readonly #awaitedUntilMs: number
  /** Attachments that the host is to have; the record has those that it has, since peers may know them. */
  #wanted: readonly HostAttachment[]
  /** Links of the attachments in the record. */
  #links: OwnLinks
  #claims = NO_CLAIMS
  #handoff: Orphanage | undefined
  /**
   * End of the time in which members may send here what they only guess to be here, ms; Infinity: this node does not steer yet,
   * or is not sure.
   */
  #guessesUntilMs = Infinity
  /** Picture of the latest round; undefined before the first. */
  #picture: ClusterPicture | undefined
  /** Picture that a question has made before the first round. */
  #early: ClusterPicture | undefined
  /** Time of the latest tick, ms; Infinity before the first, when nothing can be late. */
  #tickedMs = Infinity
  #isTurning = false
  #isWishing = false
  /** Publishes snapshots to the engine, and has the one that it was given last. */
  readonly published: SnapshotPublisher
  readonly requests: RequestBalancer

  constructor(options: ControlPlaneOptions) {
    const { config, attachments, membership, engine, load, leases, tell = () => undefined } = options
    const startedMs = boottimeMs()
    this.#awaitedUntilMs = startedMs + awaitsMembersMs(config)
    this.#membership = membership
    this.#engine = engine
    this.#load = load
    this.#leases = leases
    this.#mesh = options.mesh
    this.#routesIpv6 = options.routesIpv6 ?? ((interfaces) => readIpv6Routes(interfaces).toClients)
    const { drained = false, mesh } = options
    this.#record = new RecordPublisher({ ...options, drained, wireguardKey: mesh?.publicKeyBefore })
    this.#wanted = attachments
    this.#links = ownLinks(attachments)
    this.#ranges = config.publishedRanges.map((text) => parseIpBlock(text)!)
    this.#meetings = new Meetings(membership.ask.bind(membership))
    this.#hosts = new DeadHosts(options.asker, config.resetAfterMs, (event) => tell(event, 'warn'))
    this.#maker = new PictureMaker({
      startedMs,
      slowStartMs: config.policy.slowStartMs,
      leases,
      indexFile: options.indexFile,
      left: options.left ?? { served: [], anycast: [] },
      tell: (change) => tell({ type: 'announcer', ...change }, 'info'),
    })
    const listSockets = async () => {
      const { scope } = this.#record
      return scope === undefined ? undefined : await options.sockets?.list(scope)
    }
    this.#ejector = new Ejector(new Diagnosis({ membership, engine, listSockets, now: boottimeMs }), tell)
    engine.onHandshakes((counts) => {
      if (this.#ejector.observe(counts, boottimeMs())) this.#wish()
    })
    const [seed] = hashesOf(membership.id)
    this.requests = new RequestBalancer(options.meter)
    this.published = new SnapshotPublisher(engine, load, this.requests, seed, config.policy, options.before)
  }

  // ---- rounds

  /** Picture of the latest round. Until rounds begin, questions make one, as often as a round would. */
  get picture(): ClusterPicture {
    if (this.#picture !== undefined) return this.#picture
    const isOld = boottimeMs() - (this.#early?.nowMs ?? -Infinity) >= LOAD_SAMPLE_MS
    return isOld ? this.latest() : this.#early!
  }

  /**
   * Returns a picture for somebody who asks how things are: another round begins, unless there has just been one. So an answer
   * knows of all that was before its question. Not to be called within a round.
   */
  now(): ClusterPicture {
    if (this.#picture !== undefined && boottimeMs() - this.#picture.nowMs >= ANSWER_MS) this.turn()
    return this.picture
  }

  /** Returns a picture with the latest members: another round begins if they have changed. Not to be called within a round. */
  latest(): ClusterPicture {
    if (this.#picture === undefined) return (this.#early = this.#see())
    if (this.#picture.version !== this.#membership.version()) this.turn()
    return this.#picture
  }

  /**
   * Does a round; most calls do less while this host has no flow and nothing happens in its cluster. Call it every
   * `loadSampleMs`: a caller that stops calling lets the engine's lease run out.
   */
  tick(): void {
    const nowMs = boottimeMs()
    const engine = this.#engine.state()
    if (this.#picture === undefined || !this.#isQuiet(this.#picture, engine, nowMs)) {
      this.turn()
      return
    }
    this.#tickedMs = nowMs
    this.#reportLoad(engine, nowMs)
    this.published.renew(nowMs)
  }

  /** Whether a round would find nothing new but loads, which are of use to nobody as long as no client comes. */
  #isQuiet(last: ClusterPicture, engine: RoundFacts['engine'], nowMs: number): boolean {
    return (
      nowMs - last.nowMs < QUIET_ROUND_MS &&
      engine.flowEntries + engine.activeFlows === 0 &&
      engine.paths?.version === last.engine.paths?.version &&
      this.#membership.version() === last.version &&
      last.isCalm &&
      !last.unsure &&
      !this.#isUnsure(nowMs) &&
      this.#membership.lastExchangeAgeMs() < QUIET_ROUND_MS &&
      this.#wanted === last.wanted &&
      this.#mesh?.snapshot === last.wireguard &&
      this.#handoff?.isWaiting !== true &&
      (this.#handoff?.version ?? 0) === this.published.orphansVersion
    )
  }

  /** Does a round at once. */
  turn(): void {
    if (this.#isTurning) throw new Error('a round of the control plane within another')
    this.#isTurning = true
    try {
      do {
        this.#isWishing = false
        this.#picture = this.#see()
        this.#act(this.#picture)
      } while (this.#isWishing)
    } finally {
      this.#isTurning = false
    }
  }

  /** Asks for a round at once, as the engine has to know of a change. Before the first round there is nothing to correct. */
  #wish(): void {
    if (this.#isTurning) this.#isWishing = true
    else if (this.#picture !== undefined) this.turn()
  }

  #see(): ClusterPicture {
    const nowMs = boottimeMs()
    const engine = this.#engine.state()
    this.#reportLoad(engine, nowMs)
    const facts = this.#facts(engine, nowMs)
    this.#tickedMs = nowMs
    return this.#maker.make(facts)
  }

  #reportLoad({ activeFlows }: RoundFacts['engine'], nowMs: number): void {
    this.#load.tick(nowMs)
    const requests = this.requests.measure(this.#record.config)
    this.#membership.setLoad({ ...this.#load.report(activeFlows, nowMs), ...(requests && { requests }) })
  }

  #facts(engine: RoundFacts['engine'], nowMs: number): RoundFacts {
    const unsure = this.#isUnsure(nowMs)
    // While this node was unsure, other members have tried its kernel.
    if (this.#picture?.unsure === true && !unsure) this.#guessesUntilMs = nowMs + GUESSES_MS
    return {
      nowMs,
      // The version is read before the members: a change meanwhile is seen by the next round.
      version: this.#membership.version(),
      members: this.#membership.members(),
      unsure,
      lastExchangeAgeMs: this.#membership.lastExchangeAgeMs(),
      engine,
      config: this.#record.config,
      ranges: this.#ranges,
      own: this.#record.standing,
      wanted: this.#wanted,
      links: this.#links,
      routers: this.#routers.look(this.#links.claimLinks, nowMs),
      claims: this.#claims,
      absent: this.#meetings.absent,
      existing: this.#hosts.existing,
      ejections: this.#ejector.state,
      requests: this.requests.state,
      isAwaiting: nowMs < this.#awaitedUntilMs,
      guessesUntilMs: this.#guessesUntilMs,
      inlet: this.#mesh?.inlet,
      wireguard: this.#mesh?.snapshot,
    }
  }

  /**
   * Whether this node doubts what it believes. Its own lateness shows here before gossip has had its turn: timers run in the
   * order in which they fell due.
   */
  #isUnsure(nowMs: number): boolean {
    return this.#membership.isUnsure() || nowMs - this.#tickedMs > SUSPICION_MIN_MS / 2 + LOAD_SAMPLE_MS
  }

  #act(picture: ClusterPicture): void {
    const { nowMs } = picture
    const isRestarting = (id: string) => this.#leases.isRestarting(id, nowMs)
    const orphansWait = this.#handoff?.isWaiting ?? false
    const linksUp = this.#record.attachments.filter(({ up }) => up)
    if (this.#hosts.judge(picture, { orphansWait, isRestarting }, linksUp)) {
      // The next round knows what becomes of flows at these hosts, and follows at once.
      this.#wish()
      return
    }
    if (this.#ejector.judge(picture)) {
      this.#wish()
      return
    }
    this.published.publish(picture, {
      hostsVersion: this.#hosts.version,
      orphansVersion: this.#handoff?.version ?? 0,
      orphansOf: (address) => this.#handoff?.orphansOf(address) ?? { do: 'local' as const },
    })
    this.#meetings.arrange(picture.unmet, nowMs)
  }

  // ---- wishes: what the next round goes by

  /** Takes the attachments that the host is to have, as interfaces have changed; the plan says what the host has to do. */
  want(attachments: readonly HostAttachment[]): void {
    this.#wanted = attachments
  }

  /**
   * Says that the host accepts and steers these addresses, on these attachments: from then on peers may send us their flows.
   * @param attachments those in the record, unless given
   * @param routes anycast addresses that are announced by then
   */
  setAccepted(
    addresses: readonly string[],
    attachments = this.#record.attachments,
    routes: readonly string[] = [],
  ): void {
    // A record goes on naming a link that is down: it may be back before anybody has heard that it was.
    if (attachments !== this.#record.attachments) this.#links = ownLinks(attachments)
    this.#record.serve(addresses, attachments, routes)
    this.followRoutes()
    if (this.#guessesUntilMs === Infinity) this.#guessesUntilMs = boottimeMs() + GUESSES_MS
  }

  /** Says whether clients of IPv6 can be answered from here. Nobody tells when routes change, so call it every second. */
  followRoutes(): void {
    // Where no IPv6 is published nobody has to know.
    const isPublished = this.#record.standing.accepts.some(isIpv6Text)
    if (!isPublished && !this.#ranges.some(({ base }) => typeof base === 'bigint')) return
    this.#record.setRoutesIpv6(this.#routesIpv6(this.#record.attachments.map(({ ifindex }) => ifindex)))
  }

  /** Tells everybody how the servers of this host are, and heeds it here. */
  setHealth(serving: Serving): void {
    this.#record.setHealth(serving)
  }

  /** Tells everybody the key of this node's WireGuard device. */
  setWireguardKey(publicKey: string): void {
    this.#record.setWireguardKey(publicKey)
  }

  /** Says which names this node can tell by DNS; of all members that can tell one, one does. */
  setNames(names: readonly NameTask[]): void {
    this.#record.setNames(names)
  }

  /** Sets the handoff, which says what becomes of orphans; before that they go local. */
  setHandoff(handoff: Orphanage): void {
    this.#handoff = handoff
  }

  /** Takes what this node claims and announces: into the record and into the engine at once. */
  setClaims(state: ClaimState): void {
    this.#claims = state
    this.#record.setClaims(state.claims, state.withheld)
    this.#wish()
  }

  /** Sets the policy by which new flows are placed; flows that are known go on as they do. */
  setPolicy(policy: Config['policy']): void {
    this.published.policy = policy
    this.#maker.setSlowStart(policy.slowStartMs)
    this.#wish()
  }

  /**
   * Puts another configuration in force; only keys that can change at runtime differ. New published addresses are announced when
   * the host accepts them.
   * @throws GossipError E_GOSSIP_FACTS; then nothing has changed
   */
  adopt(config: Config): void {
    this.#record.adopt(config)
    this.#load.update(config, boottimeMs())
    this.#wish()
  }

  /** Stops taking anything new, or takes it again. What is here goes on. */
  drain(drained: boolean): void {
    if (drained === this.#record.drained) return
    this.#record.setDrained(drained)
    this.#wish()
  }

  /** Says that this node leaves: it takes no new flows, and announces nothing any more. */
  withdraw(): void {
    this.#record.leave()
    this.#wish()
  }

  /** Says that this node restarts: what it announces stays its own for `restartLeaseMs`. */
  restart(): void {
    this.#record.restart()
  }

  // ---- what is no part of the picture

  /** Records whether this host's server answered one local UDP flow. Other backend nodes are compared with these samples. */
  observeLocalUdp(port: number, isIpv6: boolean, isAnswered: boolean): void {
    this.#ejector.observeLocalUdp(port, isIpv6, isAnswered, boottimeMs())
  }

  /** Whether a dead member may have flows that nobody else knows of. */
  isAnyUndecided(): boolean {
    return this.#hosts.isAnyUndecided()
  }

  /**
   * Returns the scope of sockets of services on these published addresses, or else on the accepted ones (undefined: none yet).
   */
  socketScope(addresses?: readonly string[]): SocketScope | undefined {
    return addresses === undefined ? this.#record.scope : this.#record.scopeOf(addresses)
  }

  /** Whether the engine goes by the snapshot that it was given last. */
  isInForce(): boolean {
    const { snapshot } = this.published
    return snapshot !== undefined && this.#engine.state().snapshotVersion >= snapshot.version
  }
}
