/**
 * The control loop. Each round gathers its inputs, derives an immutable cluster state from them and acts on that state.
 * Between rounds, all readers see the cluster state of the last round.
 *
 *     inputs: membership, datapath state, interfaces and routes, VIP claims, configuration, services, time
 *        │  once per round: ../state
 *        ▼
 *     cluster state ──▶ ../status: control socket responses, metrics, responses to peers
 *        ├────────────▶ failover, flow handoff, drain: read the state and request changes
 *        ▼
 *     actions: datapath snapshot (../routing), probes of unresponsive hosts (../features/flows/resets), outlier ejection
 *
 * An urgent change triggers the next round immediately, but rounds never nest. The datapath gets no snapshot before the
 * first round.
 */
import type { Datapath, HandshakeCounts } from '../../datapath/datapath.ts'
import type { ServiceSlots } from '../../datapath/delivery/service-slots.ts'
import type { FlowAccess } from '../../datapath/flows/access.ts'
import type { SocketSource } from '../../system/sockets/socket-reader.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import type { Membership } from '../../gossip/types.ts'
import { EndpointVerifier } from '../features/ownership/vips/endpoint-verifier.ts'
import type { HostRoutes } from '../host/interfaces.ts'
import type { ServiceStore } from '../state/services/store.ts'
import type { RestartLeases } from '../state/restart-leases.ts'
import { parseIpBlock, type IpBlock } from '../base/config/ip.ts'
import type { Config } from '../base/config/keys.ts'
import { afterIo } from '../../system/event-loop.ts'
import { LOAD_SAMPLE_MS, MANY_SERVICES, SUSPICION_MIN_MS } from '../base/constants.ts'
import { Diagnosis } from '../features/health/ejection/diagnosis.ts'
import { Ejector } from '../features/health/ejection/ejector.ts'
import { withoutExcludedClients } from '../features/access/excluded-clients.ts'
import { PeerServices } from '../features/access/peer-services.ts'
import type { RecordedEvent } from '../base/event-log.ts'
import type { FlowHandoff } from '../features/flows/sync/flow-handoff.ts'
import type { OwnLoad } from '../features/health/load/own-load.ts'
import { awaitsMembersMs } from '../features/members/members-file.ts'
import { RecordPublisher, type RecordPublisherOptions } from '../features/members/record-publisher.ts'
import type { MeterAccess } from '../features/health/requests/own-requests.ts'
import { RequestBalancer } from '../features/health/requests/request-balancer.ts'
import { SlotAssigner } from '../routing/slots.ts'
import type { ClaimState } from '../state/inputs.ts'
import { hashesOf } from '../state/name-hashes.ts'
import type { WireguardMesh } from '../features/tunnels/wireguard/mesh.ts'
import { DeadHosts, type DeadHostsOptions } from '../features/flows/resets/dead-hosts.ts'
import type { HostAttachment, LeftoverAddresses } from '../host/links/host-facts.ts'
import type { MemberIndexFile } from '../state/member-index.ts'
import { ownLinks, RouterWatch, type OwnLinks, readRouters } from '../host/links/own-links.ts'
import type { RoundFacts, ClusterState } from '../state/cluster-state.ts'
import { ClusterStateBuilder } from '../state/cluster-state-builder.ts'
import { SnapshotPublisher, type SnapshotPublisherOptions } from '../routing/snapshot-publisher.ts'
import { FirstContact, type FirstContactOptions } from './first-contact.ts'
import { RoundPace } from './round-pace.ts'
import { UntrackedUdp } from './untracked-udp.ts'
import { VipRollout } from './vip-rollout.ts'

/**
 * Peers may forward flow misses to this host in case its kernel has the socket. This is how long they may continue to
 * do so after a start, a stall, an isolation or the loss of a VIP, ms. A peer stops once its flow sync from this node
 * has finished or timed out (flow-pull.ts).
 */
const GUESSES_MS = 16_000
/** Rounds can follow each other at once after a stall. The state stays stale until every feature has seen that. */
const STALE_MS_MIN = 1.5 * LOAD_SAMPLE_MS
/** A node whose last gossip exchange is older than this may be isolated, so it skips no rounds. */
const EXCHANGE_AGE_MS_MAX = 5 * LOAD_SAMPLE_MS
/**
 * Maximum age of the cluster state used for an API response. Requests within this time share one control loop round.
 */
const ANSWER_MS = 5
/** Time after a start or a new VIP in which peers redial, accept this node's VIPs and answer its first path probes. */
const LEARNING_MS = 3_000
/** The part of the flow handoff that decides how flow misses are handled. */
type FlowMissHandler = Pick<FlowHandoff, 'version' | 'flowMissesOf' | 'isWaiting' | 'uncheckedReboots'>

const NO_CLAIMS: ClaimState = {
  claims: [],
  reasons: new Map(),
  announced: new Set(),
  isPassive: false,
  formers: new Map(),
  lost: 0,
  withheld: new Set(),
  ignoredClaims: new Map(),
}

export interface ControlPlaneOptions {
  config: Config
  services: Pick<ServiceStore, 'current'>
  attachments: readonly HostAttachment[]
  bootId: string
  /** Service addresses that the previous daemon left configured on this host. */
  left?: Pick<LeftoverAddresses, 'served' | 'anycast'>
  /** Snapshot of the previous daemon, which the datapath is still using. */
  before?: Snapshot | undefined
  /** Whether the previous daemon's TUN datapath has ended without saving its flows. */
  hasLostFlows?: boolean
  isJoining?: boolean
  membership: Membership
  datapath: Datapath & Pick<FlowAccess, 'traceFlow'>
  /** Measures this host's load. */
  load: OwnLoad
  /** The request meter, for load source `requests`. Absent if this host has no request meter. */
  meter?: MeterAccess
  /** Assigns the services' slots. Absent without transparent delivery. */
  slots?: ServiceSlots | undefined
  pins?: SnapshotPublisherOptions['pins']
  /** Restart leases of peers. The control loop updates them on every membership change. */
  leases: RestartLeases
  /** Whether the operator had drained this node before the daemon restarted. */
  drained?: boolean
  verdicts?: RecordPublisherOptions['verdicts']
  document?: RecordPublisherOptions['document']
  programs?: RecordPublisherOptions['programs']
  floatingIps?: RecordPublisherOptions['floatingIps']
  /**
   * File that stores the node indices. Flow entries refer to nodes by index and stay in the datapath during a daemon
   * restart, so the next daemon must use the same indices.
   */
  indexFile?: MemberIndexFile | undefined
  /** WireGuard mesh of this node; undefined if encryption is off. */
  mesh?: Pick<WireguardMesh, 'wgIngress' | 'publicKeyBefore' | 'snapshot' | 'provenPeers'> | undefined
  encryptionStage?: RecordPublisherOptions['encryptionStage']
  reachability: DeadHostsOptions['reachability']
  addressAnswers?: RoundFacts['addressAnswers']
  /** Absent if this node expects no peers. */
  firstContact?: FirstContactOptions
  /**
   * Lists this host's sockets. When a redirected handshake fails, the entry node asks whether this host answered it.
   */
  sockets?: Pick<SocketSource, 'list'>
  /** Records events: VIP owner changes, flows held or reset after a node failure, and ejections. */
  emit?: (event: RecordedEvent, level: 'info' | 'warn') => void
  routes: HostRoutes
  /** CLOCK_BOOTTIME, which the datapath's lease requires. */
  nowMs: () => number
}

export class ControlPlane {
  readonly #membership: Membership
  readonly #datapath: Datapath
  readonly #load: OwnLoad
  readonly #nowMs: () => number
  readonly #mesh: ControlPlaneOptions['mesh']
  readonly #services: ControlPlaneOptions['services']
  readonly #leases: RestartLeases
  readonly #maker: ClusterStateBuilder
  readonly #endpointVerifier: EndpointVerifier
  readonly #routes: HostRoutes
  readonly #routers: RouterWatch
  readonly #ranges: readonly IpBlock[]
  /** End of the startup period in which previously known peers may not have been rediscovered yet, ms. */
  readonly #awaitedUntilMs: number
  readonly #firstContact: FirstContact | undefined
  readonly #addressAnswers: RoundFacts['addressAnswers']
  /** Desired interfaces. The member record advertises only the interfaces that are already set up. */
  #wanted: readonly HostAttachment[]
  /** Link details of the interfaces in the member record. */
  #links: OwnLinks
  #claims = NO_CLAIMS
  #handoff: FlowMissHandler | undefined
  /**
   * Time until which peers may forward flow misses to this host in case its kernel has the socket, ms. Infinity until
   * this node starts steering, and while its cluster state may be stale.
   */
  #guessesUntilMs = Infinity
  readonly #untrackedUdp: UntrackedUdp
  #learnsUntilMs = Infinity
  #vipCount = 0
  readonly #rollout = new VipRollout()
  #mayLookDead = false
  #staleUntilMs = -Infinity
  /** Cluster state of the latest control loop round; undefined before the first round. */
  #clusterState: ClusterState | undefined
  /** Cluster state computed for an API request that arrived before the first control loop round. */
  #early: ClusterState | undefined
  /**
   * Time at which the control loop last ran, ms. Initially Infinity, so that a slow startup is not mistaken for a
   * stall.
   */
  #tickedMs = Infinity
  readonly #pace = new RoundPace()
  #isInRound = false
  #isRoundRequested = false
  /** Publishes snapshots to the datapath and keeps the latest snapshot. */
  readonly published: SnapshotPublisher
  /** What this node advertises about itself. */
  readonly record: RecordPublisher
  readonly requests: RequestBalancer
  readonly hosts: DeadHosts
  readonly diagnosis: Diagnosis
  readonly ejector: Ejector
  readonly peerServices: PeerServices
  readonly #slots: SlotAssigner
  #isContinuing = false
  /** Whether the round after a change of `MANY_SERVICES` waits for the next turn of the event loop. */
  #isAdopting = false
  /** Planned time until the next `tick`. Only a delay beyond it counts toward a stall. */
  tickIntervalMs = LOAD_SAMPLE_MS
  /** Called when the next `tick` has work to do. */
  wake = (): void => undefined

  constructor(options: ControlPlaneOptions) {
    const { config, attachments, membership, datapath, load, leases, emit = () => undefined } = options
    this.#nowMs = options.nowMs
    const startedMs = this.#nowMs()
    this.#awaitedUntilMs = startedMs + awaitsMembersMs(config)
    this.#firstContact = options.firstContact && new FirstContact(options.firstContact, startedMs)
    this.#addressAnswers = options.addressAnswers
    this.#membership = membership
    this.#datapath = datapath
    this.#load = load
    this.#leases = leases
    this.#mesh = options.mesh
    this.#services = options.services
    const { drained = false, mesh, routes, nowMs } = options
    this.#untrackedUdp = new UntrackedUdp(options)
    this.#routes = routes
    this.#routers = new RouterWatch((links) => readRouters(routes, links))
    const routesIpv6 = (interfaces: readonly number[]): boolean => routes.ipv6(interfaces).toClients
    const changed = (): void => this.requestRound()
    const own = { services: options.services.current.table, drained, wireguardKey: mesh?.publicKeyBefore }
    this.record = new RecordPublisher({ ...options, ...own, routesIpv6, changed })
    this.#wanted = attachments
    this.#links = ownLinks(this.#routes, attachments)
    this.#ranges = config.publishedRanges.map((text) => parseIpBlock(text)!)
    this.#endpointVerifier = new EndpointVerifier(membership.ask.bind(membership))
    const { reachability } = options
    const { resetAfterMs } = config
    this.hosts = new DeadHosts({ reachability, resetAfterMs, emit: (event) => emit(event, 'warn'), nowMs })
    this.#maker = new ClusterStateBuilder({
      startedMs,
      slowStartMs: config.policy.slowStartMs,
      leases,
      indexFile: options.indexFile,
      left: options.left ?? { served: [], anycast: [] },
      isTun: options.programs === undefined,
      onOwnerChange: (change) => emit({ type: 'announcer', ...change }, 'info'),
    })
    const listSockets = async () => {
      const { scope } = this.record
      return scope === undefined ? undefined : await options.sockets?.list(scope)
    }
    this.diagnosis = new Diagnosis({ membership, datapath, listSockets, now: this.#nowMs })
    this.ejector = new Ejector(this.diagnosis, emit)
    this.peerServices = new PeerServices(membership, () => this.#services.current.table.all, nowMs)
    this.onHandshakes((counts) => {
      if (this.ejector.observe(counts, this.#nowMs())) this.requestRound()
      else if (!this.ejector.isIdle) this.wake()
    })
    const [seed] = hashesOf(membership.id)
    this.#slots = new SlotAssigner(options.slots)
    this.requests = new RequestBalancer(options.meter)
    const { requests } = this
    const routing = {
      policy: config.policy,
      before: options.before,
      pins: options.pins,
      seedOf: (version: number) => seed ^ version,
      nowMs: this.#nowMs,
    }
    this.published = new SnapshotPublisher({ datapath, load, requests, changed, ...routing })
  }

  /** Subscribes to the handshake counts by which backend nodes are judged. */
  onHandshakes(listener: (rows: readonly HandshakeCounts[]) => void): void {
    this.#datapath.onHandshakes((rows) =>
      listener(this.#clusterState ? withoutExcludedClients(rows, this.#clusterState, this.peerServices) : rows),
    )
  }

  // ---- rounds

  /**
   * Cluster state of the latest control loop round. Before the first round, the state is computed on demand, at most
   * once per `LOAD_SAMPLE_MS`.
   */
  get clusterState(): ClusterState {
    if (this.#clusterState !== undefined) return this.#clusterState
    const isOld = this.#nowMs() - (this.#early?.nowMs ?? -Infinity) >= LOAD_SAMPLE_MS
    return isOld ? this.latest() : this.#early!
  }

  /**
   * Returns a fresh cluster state for an API request. Runs a control loop round, unless one has just run, so that the
   * response reflects all earlier changes. Must not be called during a round.
   */
  now(): ClusterState {
    if (this.#clusterState !== undefined && this.#nowMs() - this.#clusterState.nowMs >= ANSWER_MS) this.runRound()
    return this.clusterState
  }

  /**
   * Returns the cluster state. If the membership has changed, runs a control loop round first. Must not be called
   * during a round.
   */
  latest(): ClusterState {
    if (this.#clusterState === undefined) return (this.#early = this.#computeState())
    if (this.#clusterState.version !== this.#membership.version() && !this.#isAdopting) this.runRound()
    return this.#clusterState
  }

  /**
   * Runs a control loop round if something has changed or the loads need one (round-pace.ts). Otherwise it at most
   * follows the loads. Call it every `tickIntervalMs`, or the datapath's lease expires.
   * @returns whether there was anything to do
   */
  tick(): boolean {
    if (this.#isAdopting) return false
    const nowMs = this.#nowMs()
    const isSettled = this.#clusterState !== undefined && this.#isSettled(this.#clusterState, nowMs)
    const least = this.tickIntervalMs > LOAD_SAMPLE_MS ? 'report' : undefined
    const due = isSettled ? (this.#pace.due(nowMs) ?? least) : 'round'
    if (due === 'round' || (due === 'report' && !this.#followLoads(nowMs))) this.runRound()
    else {
      this.#tickedMs = nowMs
      this.published.renew(nowMs)
    }
    return due !== undefined
  }

  /** Whether one `tick` per gossip probe is enough. */
  isQuiet(nowMs: number): boolean {
    return this.#pace.isStable(nowMs) && this.#pace.isLight(nowMs) && this.#isSettled(this.clusterState, nowMs)
  }

  get isAtRest(): boolean {
    return this.#pace.isAtRest(this.#nowMs())
  }

  /** Reports this node's load and follows those of its peers. @returns false if that takes a round */
  #followLoads(nowMs: number): boolean {
    this.#reportLoad(nowMs)
    if (this.#pace.due(nowMs) === 'round') return false
    if (this.requests.state === undefined || this.#pace.isNodeIdle) return true
    return this.requests.follow(this.#membership.members(), nowMs)
  }

  /** Whether nothing but the loads can have changed since a round. */
  #isSettled(last: ClusterState, nowMs: number): boolean {
    return (
      (this.ejector.isIdle || !this.#pace.hasRecentFlows(nowMs)) &&
      this.requests.state?.isRefusing !== true &&
      this.#datapath.activity().pathsVersion === last.engine.paths?.version &&
      this.#membership.version() === last.version &&
      (last.isCalm || this.#areFailuresHandled(last, nowMs)) &&
      (last.nowMs >= this.#learnsUntilMs || nowMs < this.#learnsUntilMs) &&
      last.mayAnnounce &&
      !last.isStale &&
      !this.#isStale(nowMs) &&
      (this.#membership.lastExchangeAgeMs() < EXCHANGE_AGE_MS_MAX || (this.#pace.isStable(nowMs) && isAlone(last))) &&
      this.#wanted === last.wanted &&
      this.#services.current === last.stored &&
      this.#mesh?.snapshot === last.wireguard &&
      this.#mesh?.provenPeers === last.wireguardPeers &&
      this.#handoff?.isWaiting !== true &&
      (this.#handoff?.version ?? 0) === this.published.flowMissVersion
    )
  }

  /** Whether no peer waits for a probe, a verdict or the end of its restart lease. */
  #areFailuresHandled({ known, isAwaiting }: ClusterState, nowMs: number): boolean {
    if (isAwaiting || !this.#pace.isStable(nowMs) || nowMs >= this.hosts.dueMs) return false
    return known.every(({ status, policy }) => status !== 'suspect' && policy.isLeased !== true)
  }

  /** Runs a control loop round immediately. */
  runRound(): void {
    if (this.#isInRound) throw new Error('control loop rounds must not nest')
    this.#isInRound = true
    this.#isAdopting = false
    try {
      do {
        this.#isRoundRequested = false
        this.#clusterState = this.#computeState()
        this.#pace.noteRound(this.#clusterState)
        this.#act(this.#clusterState)
      } while (this.#isRoundRequested)
    } finally {
      this.#isInRound = false
    }
    this.wake()
  }

  /** Triggers an immediate control loop round to push a change to the datapath. Does nothing before the first round. */
  requestRound(): void {
    if (this.#isInRound) this.#isRoundRequested = true
    else if (this.#clusterState !== undefined) this.runRound()
  }

  #computeState(): ClusterState {
    const nowMs = this.#nowMs()
    const datapath = this.#datapath.state()
    this.#reportLoad(nowMs)
    const facts = this.#facts(datapath, nowMs)
    this.#tickedMs = nowMs
    return this.#maker.make(facts)
  }

  #reportLoad(nowMs: number): void {
    const activity = this.#datapath.activity()
    this.#load.tick(nowMs)
    const { config } = this.record
    const requests = this.requests.measure(config, this.#slots.update(this.#services.current, config, nowMs))
    const report = { ...this.#load.report(activity.activeFlows, nowMs), ...(requests && { requests }) }
    this.#membership.setLoad(report)
    this.#pace.noteReport(report, activity, nowMs)
  }

  #facts(datapath: RoundFacts['engine'], nowMs: number): RoundFacts {
    if (this.#hasStalled(nowMs)) this.#staleUntilMs = nowMs + STALE_MS_MIN
    const isStale = this.#isStale(nowMs)
    // While this node is stalled or cut off, peers may take its VIPs and forward flow misses to its kernel.
    const mayLookDead =
      isStale || (this.#claims.claims.length > 0 && this.#membership.lastExchangeAgeMs() > SUSPICION_MIN_MS / 2)
    if (this.#mayLookDead && !mayLookDead) this.#guessesUntilMs = Math.max(this.#guessesUntilMs, nowMs + GUESSES_MS)
    this.#mayLookDead = mayLookDead
    // Read the version before the members. If the membership changes between the two reads, the next control loop
    // round then sees a new version.
    const version = this.#membership.version()
    const members = this.#membership.members()
    return {
      nowMs,
      version,
      members,
      ...(this.#firstContact?.update(members, nowMs) ?? { mayAnnounce: true, isUnjoined: false }),
      addressAnswers: this.#addressAnswers,
      isStale,
      lastExchangeAgeMs: this.#membership.lastExchangeAgeMs(),
      engine: datapath,
      config: this.record.config,
      stored: this.#services.current,
      slowStartMs: this.published.policy.slowStartMs,
      ranges: this.#ranges,
      own: this.record.standing,
      wanted: this.#wanted,
      links: this.#links,
      routers: this.#routers.poll(this.#links.claimLinks, nowMs),
      claims: this.#claims,
      absent: this.#endpointVerifier.absent,
      existing: this.hosts.existing,
      hostAnswers: this.hosts.answers,
      starts: this.#leases,
      ejections: this.ejector.state,
      requests: this.requests.state,
      isAwaiting: nowMs < this.#awaitedUntilMs,
      guessesUntilMs: mayLookDead ? Infinity : this.#guessesUntilMs,
      wgIngress: this.#mesh?.wgIngress,
      wireguard: this.#mesh?.snapshot,
      wireguardPeers: this.#mesh?.provenPeers,
    }
  }

  /**
   * Whether the cluster state may be stale because the process stalled. The control loop checks for a stall itself,
   * because after a stall its timer may fire before the gossip layer's timer.
   */
  #isStale(nowMs: number): boolean {
    return this.#membership.isStale() || nowMs < this.#staleUntilMs || this.#hasStalled(nowMs)
  }

  #hasStalled(nowMs: number): boolean {
    return nowMs - this.#tickedMs > SUSPICION_MIN_MS / 2 + this.tickIntervalMs
  }

  #act(clusterState: ClusterState): void {
    const { nowMs } = clusterState
    const isRestarting = (id: string) => this.#leases.isRestarting(id, nowMs)
    const flowMissesWait = this.#handoff?.isWaiting ?? false
    const { hasGates, hasAffinity } = clusterState.services.table
    const hasUncountedClients = hasGates || hasAffinity || clusterState.self.member.record.localClients === true
    if (this.hosts.evaluate(clusterState, { flowMissesWait, hasUncountedClients, isRestarting })) {
      // Flows to a dead node must now be handled differently. Run another control loop round immediately to apply the
      // change.
      this.requestRound()
      return
    }
    if (this.ejector.evaluate(clusterState)) {
      this.requestRound()
      return
    }
    if (clusterState.plan.vips.length > this.#vipCount) this.#learnAgain()
    this.#vipCount = clusterState.plan.vips.length
    this.published.publish(clusterState, {
      hostsVersion: this.hosts.version,
      flowMissVersion: this.#handoff?.version ?? 0,
      flowMissesOf: (address) => this.#handoff?.flowMissesOf(address) ?? { do: 'local' as const },
      uncheckedReboots: this.#handoff?.uncheckedReboots,
      untrackedUdp: this.#untrackedUdp.update(clusterState),
      isLearning: this.#rollout.isPending(clusterState) || nowMs < this.#learnsUntilMs,
      slots: this.#slots.update(clusterState.stored, clusterState.config, nowMs),
    })
    if (this.published.routing.isBehind) this.#continueSoon()
    this.record.setSourceFilter(clusterState.known.some(({ path }) => path?.open && path.probed?.mac.filtered))
    this.#endpointVerifier.verifyNext(clusterState.unmet, nowMs)
  }

  /** A new VIP reaches `lo` before the peers accept it. On Kubernetes, VIPs come often and have no local clients. */
  #learnAgain(): void {
    if (this.record.config.kubernetes !== undefined) return
    this.#learnsUntilMs = Math.max(this.#learnsUntilMs, this.#nowMs() + LEARNING_MS)
  }

  /** Runs another round once the event loop has handled its other work. */
  #continueSoon(): void {
    if (this.#isContinuing) return
    this.#isContinuing = true
    setImmediate(() => {
      this.#isContinuing = false
      if (this.published.routing.isBehind) this.runRound()
    })
  }

  // ---- inputs for the next control loop round

  /**
   * Sets the interfaces to use after an interface change. The next control loop round derives the host's desired
   * network configuration from them.
   */
  want(attachments: readonly HostAttachment[]): void {
    this.#wanted = attachments
  }

  /**
   * Advertises that this host accepts and steers these addresses on these interfaces. Peers may then redirect flows to
   * it.
   * @param attachments defaults to the interfaces in the member record
   * @param routes anycast addresses that are now announced
   */
  setAccepted(
    addresses: readonly string[],
    attachments = this.record.attachments,
    routes: readonly string[] = [],
  ): void {
    if (this.#learnsUntilMs === Infinity) this.#learnsUntilMs = this.#nowMs() + LEARNING_MS
    else this.#rollout.noteAccepted(this.record.standing.accepts, addresses, this.#nowMs())
    if (addresses.length > this.record.standing.accepts.length) this.#learnAgain()
    // A link that is down stays in the member record, because it may be up again before peers would receive the update.
    if (attachments !== this.record.attachments) this.#links = ownLinks(this.#routes, attachments)
    this.record.serve(addresses, attachments, routes)
    this.record.followRoutes()
    this.#untrackedUdp.noteSteering(this.#nowMs())
    if (this.#guessesUntilMs === Infinity) this.#guessesUntilMs = this.#nowMs() + GUESSES_MS
  }

  /**
   * Connects the flow handoff, which decides how flow misses are handled. Before this call, flow misses go to the local
   * network stack.
   */
  setHandoff(handoff: FlowMissHandler): void {
    this.#handoff = handoff
  }

  /** Applies this node's VIP claims to the member record and the datapath immediately. */
  setClaims(state: ClaimState): void {
    // The peer that took over the VIP considered this node dead, for example during a partition.
    if (state.lost > this.#claims.lost)
      this.#guessesUntilMs = Math.max(this.#guessesUntilMs, this.#nowMs() + GUESSES_MS)
    this.#claims = state
    this.record.setClaims(state.claims, state.withheld)
    this.requestRound()
  }

  /**
   * Applies a reloaded configuration, which may differ only in reloadable keys, and the content of the service store.
   * New VIPs are announced once the host accepts them.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  adopt(config: Config): void {
    const before = this.record.config
    this.record.adopt(config, this.#services.current.table)
    if (config !== before) this.#load.update(config, this.#nowMs())
    // A gate must never see the health of the new services beside the old cluster state.
    const tables = [this.#services.current.table, this.#clusterState?.services.table ?? []].flat()
    const mayWait = config.kubernetes === undefined && !tables.some(({ hasGates }) => hasGates)
    const isMany = tables.some(({ all }) => all.length > MANY_SERVICES)
    if (!mayWait || !isMany || this.#clusterState === undefined) return this.requestRound()
    this.#isAdopting = true
    afterIo(() => this.#isAdopting && this.runRound())
  }

  /** Whether the datapath has applied the latest snapshot. */
  isInForce(): boolean {
    const { snapshot } = this.published
    return snapshot !== undefined && !this.#isAdopting && this.#datapath.state().snapshotVersion >= snapshot.version
  }
}

function isAlone({ members }: ClusterState): boolean {
  return members.every(({ self, status }) => self || status !== 'alive')
}
