/**
 * The control loop. Each round gathers its inputs, derives an immutable cluster state from them and acts on that state.
 * Between rounds, all readers see the cluster state of the last round.
 *
 *     inputs: membership, datapath state, interfaces and routes, VIP claims, health checks, configuration, time
 *        │  pure function, once per round: cluster-state.ts
 *        ▼
 *     cluster state ──▶ status.ts, member-directory.ts, …: control socket responses, metrics, responses to peers
 *        ├────────────▶ failover, flow handoff, drain: read the state and request changes
 *        ▼
 *     actions: datapath snapshot (snapshot-publisher.ts), probes of unresponsive hosts (dead-hosts.ts), outlier
 *              ejection (../ejection)
 *
 * An urgent change triggers the next round immediately, but rounds never nest. The datapath gets no snapshot before the
 * first round.
 */
import type { ServiceSlots } from '../../datapath/delivery.ts'
import type { Datapath } from '../../datapath/datapath.ts'
import { boottimeMs, readIpv6Routes } from '../../datapath/system.ts'
import type { SocketSource } from '../../datapath/sockets.ts'
import { isIpv6Text } from '../../datapath/addresses.ts'
import type { SocketScope } from '../../datapath/flows.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import type { Membership } from '../../gossip/types.ts'
import { EndpointVerifier } from '../addresses/endpoint-verifier.ts'
import type { RestartLeases } from '../addresses/restart-leases.ts'
import type { ClaimState } from '../addresses/failover-runner.ts'
import { parseIpBlock, type IpBlock } from '../config/ip.ts'
import type { Config } from '../config/keys.ts'
import { LOAD_SAMPLE_MS, SUSPICION_MIN_MS } from '../constants.ts'
import { Diagnosis } from '../ejection/diagnosis.ts'
import { Ejector } from '../ejection/ejector.ts'
import type { RecordedEvent } from '../event-log.ts'
import type { FlowHandoff } from '../handoff/flow-handoff.ts'
import type { OwnLoad } from '../health/own-load.ts'
import { awaitsMembersMs } from '../members/members-file.ts'
import type { MeterAccess } from '../requests/own-requests.ts'
import { RequestBalancer } from '../requests/request-balancer.ts'
import { SlotAssigner } from '../services/slots.ts'
import type { Serving } from '../services/advertised.ts'
import type { WireguardMesh } from '../wireguard/mesh.ts'
import { DeadHosts, type HostProber } from './dead-hosts.ts'
import type { HostAttachment, LeftoverAddresses } from './host-facts.ts'
import type { MemberIndexFile } from './member-index.ts'
import { ownLinks, RouterWatch, type OwnLinks } from './own-links.ts'
import { RecordPublisher, type AdvertisedDns } from './own-record.ts'
import type { RoundFacts, ClusterState } from './cluster-state.ts'
import { hashesOf, ClusterStateBuilder } from './cluster-state-builder.ts'
import { SnapshotPublisher } from './snapshot-publisher.ts'

/**
 * Peers may forward flow misses to this host in case its kernel has the socket. This is how long they may continue to
 * do so after a start, a stall or the loss of a VIP, ms. A peer stops once its flow sync from this node has finished or
 * timed out (handoff/flow-pull.ts).
 */
const GUESSES_MS = 16_000
/** Interval between control loop rounds while this node has no flows and the cluster is idle. */
const QUIET_ROUND_MS = 10 * LOAD_SAMPLE_MS
/** A node whose last gossip exchange is older than this may be isolated, so it skips no rounds. */
const EXCHANGE_AGE_MS_MAX = 5 * LOAD_SAMPLE_MS
/** Between those rounds, every second tick reports the load. Gossip probes are no more frequent. */
const QUIET_REPORT_MS = 1.5 * LOAD_SAMPLE_MS
/**
 * Maximum age of the cluster state used for an API response. Requests within this time share one control loop round.
 */
const ANSWER_MS = 5
/** The part of the flow handoff that decides how flow misses are handled. */
type FlowMissHandler = Pick<FlowHandoff, 'version' | 'flowMissesOf' | 'isWaiting'>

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
  attachments: readonly HostAttachment[]
  bootId: string
  /** Service addresses that the previous daemon left configured on this host. */
  left?: Pick<LeftoverAddresses, 'served' | 'anycast'>
  /** Snapshot of the previous daemon, which the datapath is still using. */
  before?: Snapshot | undefined
  membership: Membership
  datapath: Datapath
  /** Measures this host's load. */
  load: OwnLoad
  /** The request meter, for load source `requests`. Absent if this host has no request meter. */
  meter?: MeterAccess
  /** Assigns the services' slots. Absent without transparent delivery. */
  slots?: ServiceSlots | undefined
  /** Restart leases of peers. The control loop updates them on every membership change. */
  leases: RestartLeases
  /** Whether the operator had drained this node before the daemon restarted. */
  drained?: boolean
  /**
   * File that stores the node indices. Flow entries refer to nodes by index and stay in the datapath during a daemon
   * restart, so the next daemon must use the same indices.
   */
  indexFile?: MemberIndexFile | undefined
  /** WireGuard mesh of this node; undefined if encryption is off. */
  mesh?: Pick<WireguardMesh, 'wgIngress' | 'publicKeyBefore' | 'snapshot'> | undefined
  /** Probes whether the hosts of peers are up. */
  asker: HostProber
  /**
   * Lists this host's sockets. When a redirected handshake fails, the entry node asks whether this host answered it.
   */
  sockets?: Pick<SocketSource, 'list'>
  /** Records events: VIP owner changes, flows held or reset after a node failure, and ejections. */
  emit?: (event: RecordedEvent, level: 'info' | 'warn') => void
  /** Whether IPv6 clients are reachable through these interfaces or through a default route. */
  routesIpv6?: (interfaces: readonly number[]) => boolean
}

export class ControlPlane {
  readonly #membership: Membership
  readonly #datapath: Datapath
  readonly #load: OwnLoad
  readonly #mesh: ControlPlaneOptions['mesh']
  readonly #routesIpv6: NonNullable<ControlPlaneOptions['routesIpv6']>
  readonly #leases: RestartLeases
  readonly #record: RecordPublisher
  readonly #maker: ClusterStateBuilder
  readonly #hosts: DeadHosts
  readonly #ejector: Ejector
  readonly #meetings: EndpointVerifier
  readonly #routers = new RouterWatch()
  readonly #ranges: readonly IpBlock[]
  /** End of the startup period in which previously known peers may not have been rediscovered yet, ms. */
  readonly #awaitedUntilMs: number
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
  /** Cluster state of the latest control loop round; undefined before the first round. */
  #clusterState: ClusterState | undefined
  /** Cluster state computed for an API request that arrived before the first control loop round. */
  #early: ClusterState | undefined
  /**
   * Time at which the control loop last ran, ms. Initially Infinity, so that a slow startup is not mistaken for a
   * stall.
   */
  #tickedMs = Infinity
  #reportedMs = -Infinity
  /** When the datapath last reported handshakes. Half-open flows may have no entry, but outlier ejection needs a round. */
  #handshakesMs = -Infinity
  #isInRound = false
  #isRoundRequested = false
  /** Publishes snapshots to the datapath and keeps the latest snapshot. */
  readonly published: SnapshotPublisher
  readonly requests: RequestBalancer
  readonly #slots: SlotAssigner

  constructor(options: ControlPlaneOptions) {
    const { config, attachments, membership, datapath, load, leases, emit = () => undefined } = options
    const startedMs = boottimeMs()
    this.#awaitedUntilMs = startedMs + awaitsMembersMs(config)
    this.#membership = membership
    this.#datapath = datapath
    this.#load = load
    this.#leases = leases
    this.#mesh = options.mesh
    this.#routesIpv6 = options.routesIpv6 ?? ((interfaces) => readIpv6Routes(interfaces).toClients)
    const { drained = false, mesh } = options
    this.#record = new RecordPublisher({ ...options, drained, wireguardKey: mesh?.publicKeyBefore })
    this.#wanted = attachments
    this.#links = ownLinks(attachments)
    this.#ranges = config.publishedRanges.map((text) => parseIpBlock(text)!)
    this.#meetings = new EndpointVerifier(membership.ask.bind(membership))
    this.#hosts = new DeadHosts(options.asker, config.resetAfterMs, (event) => emit(event, 'warn'))
    this.#maker = new ClusterStateBuilder({
      startedMs,
      slowStartMs: config.policy.slowStartMs,
      leases,
      indexFile: options.indexFile,
      left: options.left ?? { served: [], anycast: [] },
      onOwnerChange: (change) => emit({ type: 'announcer', ...change }, 'info'),
    })
    const listSockets = async () => {
      const { scope } = this.#record
      return scope === undefined ? undefined : await options.sockets?.list(scope)
    }
    this.#ejector = new Ejector(new Diagnosis({ membership, datapath, listSockets, now: boottimeMs }), emit)
    datapath.onHandshakes((counts) => {
      this.#handshakesMs = boottimeMs()
      if (this.#ejector.observe(counts, boottimeMs())) this.#requestRound()
    })
    const [seed] = hashesOf(membership.id)
    this.#slots = new SlotAssigner(options.slots)
    this.requests = new RequestBalancer(options.meter)
    this.published = new SnapshotPublisher(datapath, load, this.requests, seed, config.policy, options.before)
  }

  // ---- rounds

  /**
   * Cluster state of the latest control loop round. Before the first round, the state is computed on demand, at most
   * once per `LOAD_SAMPLE_MS`.
   */
  get clusterState(): ClusterState {
    if (this.#clusterState !== undefined) return this.#clusterState
    const isOld = boottimeMs() - (this.#early?.nowMs ?? -Infinity) >= LOAD_SAMPLE_MS
    return isOld ? this.latest() : this.#early!
  }

  /**
   * Returns a fresh cluster state for an API request. Runs a control loop round, unless one has just run, so that the
   * response reflects all earlier changes. Must not be called during a round.
   */
  now(): ClusterState {
    if (this.#clusterState !== undefined && boottimeMs() - this.#clusterState.nowMs >= ANSWER_MS) this.runRound()
    return this.clusterState
  }

  /**
   * Returns the cluster state. If the membership has changed, runs a control loop round first. Must not be called
   * during a round.
   */
  latest(): ClusterState {
    if (this.#clusterState === undefined) return (this.#early = this.#computeState())
    if (this.#clusterState.version !== this.#membership.version()) this.runRound()
    return this.#clusterState
  }

  /**
   * Runs a control loop round. While this node has no flows and the cluster is idle, most calls skip the round and only
   * report the load and renew the datapath's lease. Call it every `LOAD_SAMPLE_MS`; otherwise the lease expires.
   */
  tick(): void {
    const nowMs = boottimeMs()
    if (this.#clusterState === undefined || !this.#isQuiet(this.#clusterState, nowMs)) {
      this.runRound()
      return
    }
    this.#tickedMs = nowMs
    if (nowMs - this.#reportedMs >= QUIET_REPORT_MS) this.#reportLoad({ activeFlows: 0 }, nowMs)
    this.published.renew(nowMs)
  }

  /**
   * Whether the control loop round can be skipped. That is the case if this node has no traffic and nothing but the
   * load reports can have changed.
   */
  #isQuiet(last: ClusterState, nowMs: number): boolean {
    const { hasFlows, pathsVersion } = this.#datapath.activity()
    return (
      nowMs - last.nowMs < QUIET_ROUND_MS &&
      !hasFlows &&
      this.#handshakesMs < last.nowMs &&
      pathsVersion === last.engine.paths?.version &&
      this.#membership.version() === last.version &&
      last.isCalm &&
      !last.unsure &&
      !this.#isStale(nowMs) &&
      this.#membership.lastExchangeAgeMs() < EXCHANGE_AGE_MS_MAX &&
      this.#wanted === last.wanted &&
      this.#mesh?.snapshot === last.wireguard &&
      this.#handoff?.isWaiting !== true &&
      (this.#handoff?.version ?? 0) === this.published.flowMissVersion
    )
  }

  /** Runs a control loop round immediately. */
  runRound(): void {
    if (this.#isInRound) throw new Error('control loop rounds must not nest')
    this.#isInRound = true
    try {
      do {
        this.#isRoundRequested = false
        this.#clusterState = this.#computeState()
        this.#act(this.#clusterState)
      } while (this.#isRoundRequested)
    } finally {
      this.#isInRound = false
    }
  }

  /** Triggers an immediate control loop round to push a change to the datapath. Does nothing before the first round. */
  #requestRound(): void {
    if (this.#isInRound) this.#isRoundRequested = true
    else if (this.#clusterState !== undefined) this.runRound()
  }

  #computeState(): ClusterState {
    const nowMs = boottimeMs()
    const datapath = this.#datapath.state()
    this.#reportLoad(datapath, nowMs)
    const facts = this.#facts(datapath, nowMs)
    this.#tickedMs = nowMs
    return this.#maker.make(facts)
  }

  #reportLoad({ activeFlows }: { activeFlows: number }, nowMs: number): void {
    this.#reportedMs = nowMs
    this.#load.tick(nowMs)
    const { config } = this.#record
    this.published.slots = this.#slots.update(config)
    const requests = this.requests.measure(config, this.published.slots)
    this.#membership.setLoad({ ...this.#load.report(activeFlows, nowMs), ...(requests && { requests }) })
  }

  #facts(datapath: RoundFacts['engine'], nowMs: number): RoundFacts {
    const stale = this.#isStale(nowMs)
    // While this node was stalled, peers may have started to forward flow misses to its kernel.
    if (this.#clusterState?.unsure === true && !stale) this.#guessesUntilMs = nowMs + GUESSES_MS
    return {
      nowMs,
      // Read the version before the members. If the membership changes between the two reads, the next control loop
      // round then sees a new version.
      version: this.#membership.version(),
      members: this.#membership.members(),
      unsure: stale,
      lastExchangeAgeMs: this.#membership.lastExchangeAgeMs(),
      engine: datapath,
      config: this.#record.config,
      ranges: this.#ranges,
      own: this.#record.standing,
      wanted: this.#wanted,
      links: this.#links,
      routers: this.#routers.poll(this.#links.claimLinks, nowMs),
      claims: this.#claims,
      absent: this.#meetings.absent,
      existing: this.#hosts.existing,
      ejections: this.#ejector.state,
      requests: this.requests.state,
      isAwaiting: nowMs < this.#awaitedUntilMs,
      guessesUntilMs: this.#guessesUntilMs,
      wgIngress: this.#mesh?.wgIngress,
      wireguard: this.#mesh?.snapshot,
    }
  }

  /**
   * Whether the cluster state may be stale because the process stalled. The control loop checks for a stall itself,
   * because after a stall its timer may fire before the gossip layer's timer.
   */
  #isStale(nowMs: number): boolean {
    return this.#membership.isStale() || nowMs - this.#tickedMs > SUSPICION_MIN_MS / 2 + LOAD_SAMPLE_MS
  }

  #act(clusterState: ClusterState): void {
    const { nowMs } = clusterState
    const isRestarting = (id: string) => this.#leases.isRestarting(id, nowMs)
    const flowMissesWait = this.#handoff?.isWaiting ?? false
    const linksUp = this.#record.attachments.filter(({ up }) => up)
    if (this.#hosts.evaluate(clusterState, { flowMissesWait, isRestarting }, linksUp)) {
      // Flows to a dead node must now be handled differently. Run another control loop round immediately to apply the
      // change.
      this.#requestRound()
      return
    }
    if (this.#ejector.evaluate(clusterState)) {
      this.#requestRound()
      return
    }
    this.published.publish(clusterState, {
      hostsVersion: this.#hosts.version,
      flowMissVersion: this.#handoff?.version ?? 0,
      flowMissesOf: (address) => this.#handoff?.flowMissesOf(address) ?? { do: 'local' as const },
    })
    this.#meetings.verifyNext(clusterState.unmet, nowMs)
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
    attachments = this.#record.attachments,
    routes: readonly string[] = [],
  ): void {
    // A link that is down stays in the member record, because it may be up again before peers would receive the update.
    if (attachments !== this.#record.attachments) this.#links = ownLinks(attachments)
    this.#record.serve(addresses, attachments, routes)
    this.followRoutes()
    if (this.#guessesUntilMs === Infinity) this.#guessesUntilMs = boottimeMs() + GUESSES_MS
  }

  /** Advertises whether this host has a route to IPv6 clients. Route changes are polled, so call it every second. */
  followRoutes(): void {
    // Peers need this only if the cluster has IPv6 service addresses.
    const isPublished = this.#record.standing.accepts.some(isIpv6Text)
    if (!isPublished && !this.#ranges.some(({ base }) => typeof base === 'bigint')) return
    this.#record.setRoutesIpv6(this.#routesIpv6(this.#record.attachments.map(({ ifindex }) => ifindex)))
  }

  /** Advertises the health of the local servers to peers, and uses it when this node chooses backends for new flows. */
  setHealth(serving: Serving): void {
    this.#record.setHealth(serving)
  }

  /** Advertises the public key of this node's WireGuard device. */
  setWireguardKey(publicKey: string): void {
    this.#record.setWireguardKey(publicKey)
  }

  setDns(dns: AdvertisedDns): void {
    this.#record.setDns(dns)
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
    if (state.lost > this.#claims.lost) this.#guessesUntilMs = Math.max(this.#guessesUntilMs, boottimeMs() + GUESSES_MS)
    this.#claims = state
    this.#record.setClaims(state.claims, state.withheld)
    this.#requestRound()
  }

  /** Sets the balancing policy for new flows. Existing flows are not affected. */
  setPolicy(policy: Config['policy']): void {
    this.published.policy = policy
    this.#maker.setSlowStart(policy.slowStartMs)
    this.#requestRound()
  }

  /**
   * Advertises this node's fixed shares of new connections, by service name and from 0 to 1.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  setShares(shares: ReadonlyMap<string, number>): void {
    this.#record.setShares(shares)
    this.#requestRound()
  }

  /** Sets the clients that may open no new flows, as CIDR blocks in canonical form. */
  setBans(bans: readonly string[]): void {
    this.published.bans = bans
    this.#requestRound()
  }

  /**
   * Applies a reloaded configuration, which may differ only in reloadable keys. New VIPs are announced once the host
   * accepts them.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  adopt(config: Config): void {
    this.#record.adopt(config)
    this.#load.update(config, boottimeMs())
    this.#requestRound()
  }

  /** Drains or undrains this node. Existing flows are not affected. */
  drain(drained: boolean): void {
    if (drained === this.#record.drained) return
    this.#record.setDrained(drained)
    this.#requestRound()
  }

  /** Advertises that this node is leaving: it accepts no new flows and announces no addresses. */
  withdraw(): void {
    this.#record.leave()
    this.#requestRound()
  }

  /** Advertises that this node is restarting: it keeps its VIPs for `restartLeaseMs`. */
  restart(): void {
    this.#record.restart()
  }

  // ---- state outside the cluster state

  /**
   * Records whether the local server answered a UDP flow. Outlier ejection compares the other backend nodes with these
   * samples.
   */
  observeLocalUdp(port: number, isIpv6: boolean, isAnswered: boolean): void {
    this.#ejector.observeLocalUdp(port, isIpv6, isAnswered, boottimeMs())
  }

  /** Whether a dead peer may still have flows that no other node knows about. */
  isAnyUndecided(): boolean {
    return this.#hosts.isAnyUndecided()
  }

  /**
   * Returns the socket filter for the services on these addresses. Without an argument, uses the addresses that the
   * host accepts, and returns undefined if it accepts none yet.
   */
  socketScope(addresses?: readonly string[]): SocketScope | undefined {
    return addresses === undefined ? this.#record.scope : this.#record.scopeOf(addresses)
  }

  /** Whether the datapath has applied the latest snapshot. */
  isInForce(): boolean {
    const { snapshot } = this.published
    return snapshot !== undefined && this.#datapath.state().snapshotVersion >= snapshot.version
  }
}
