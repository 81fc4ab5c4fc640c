/**
 * Flow handoff: the I/O shell that transfers flow entries between peers and the datapath. A node that takes over a VIP
 * first syncs the VIP's flows:
 *
 *   pull-tracker.ts          decides when to pull each VIP's flows, and from which peers
 *   flow-pull.ts             pulls the flows page by page, and serves pulls from the kernel's sockets (own-flows.ts)
 *   stale-entries.ts         removes the entries from the last time this node owned the VIP
 *   new-flow-notifier.ts     reports TCP flows that start while the VIP moves
 *   udp-session-sync.ts      pulls the UDP sessions again instead, and also when an anycast VIP's entry nodes change
 *
 * A mid-stream packet that still has no flow entry is a flow miss. It is handled by:
 *
 *   rules/flow-misses.ts     holds the packet as flow-miss-action.ts specifies, and reports the flow to this module
 *   flow-lookup.ts           asks all peers which one has the connection, and answers such lookups
 *   rules/handoff-flows.ts   adds the flow entry and forwards the packet, or delivers it locally if no peer claims it
 *
 * Three modules remove dead flows. vanished-clients.ts probes the clients of local connections after a network
 * partition. flow-end-notifier.ts notifies entry nodes of connections that the server has reset. idle-flows.ts polls
 * backend nodes about redirected flows that have been idle for a long time.
 */
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import { FLOW_STATES, type ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { sliceHandoffFlows } from '../../../../datapath/flows/transfer.ts'
import type { SocketSource } from '../../../../system/sockets/socket-reader.ts'
import { formatIpv4 } from '../../../../system/ip/bytes.ts'
import { formatIpv6, ipNumber } from '../../../../system/ip/ip-text.ts'
import type { SocketScope } from '../../../../system/sockets/local-sockets.ts'
import type { SnapshotAddress } from '../../../../datapath/snapshot.ts'
import type { CpuAccount } from '../../../../gossip/topic.ts'
import type { Member } from '../../../../gossip/types.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { Logger } from '../../../base/log.ts'
import type { PreviousVipOwner } from '../../../state/claims.ts'
import {
  acceptedFlows,
  CannotAnswer,
  TOPIC_LATE,
  TOPIC_PULL,
  type Asking,
  type ValidationContext,
  type PulledFlows,
  type PullRequest,
} from './flow-messages.ts'
import { FlowEndReceiver, FlowEndNotifier, TOPIC_OVER } from './flow-end-notifier.ts'
import type { Dispute } from './flow-disputes.ts'
import { FlowLists, pullFrom, type MemberPullOptions, type PullResult } from './flow-pull.ts'
import type { HandoffView, OnLinkHost } from './handoff-view.ts'
import { SUBSCRIPTION_MS, NewFlowNotifier } from './new-flow-notifier.ts'
import { type AskedFlows, FlowLookup, TOPIC_WHO } from './flow-lookup.ts'
import { OwnFlows, SocketLists } from './own-flows.ts'
import { flowMissAction, isSameAction, PreviousVipOwners, type FlowMissFacts } from './flow-miss-action.ts'
import { PeerQuota } from './peer-quota.ts'
import { PullQueue } from './pull-queue.ts'
import { HOLD_MS, PullTracker, type Pull } from './pull-tracker.ts'
import { PulledClaims, withoutHalfOpen } from './pulled-claims.ts'
import { IdleFlows } from './idle-flows.ts'
import { StaleEntries } from './stale-entries.ts'
import { UdpSessionSync } from './udp-session-sync.ts'
import { VanishedClients } from './vanished-clients.ts'
import type { Prober } from '../../health/evidence/prober.ts'

/**
 * Timeout for notifications about new or ended flows. The receiver normally responds at once, and a slow peer blocks
 * nothing.
 */
const LATE_ASK_MS = 1_000
/**
 * How long after a pull a peer's new-flow notifications are accepted: `SUBSCRIPTION_MS` plus the timeout of the last
 * message.
 */
const LATE_ACCEPT_MS = SUBSCRIPTION_MS + LATE_ASK_MS
/**
 * How long an unresolved flow miss keeps this node probing the hosts of dead peers, ms. A client whose retransmissions
 * are further apart than this is about to give up.
 */
const WAITING_MS = 10_000
/** Maximum number of new flows per second accepted from one peer's notifications. */
const LATE_PER_SECOND_MAX = 4_000
const HALF_OPEN = FLOW_STATES.indexOf('half-open')
const PREVIOUS_OWNER_TEXTS = {
  dead: 'dead',
  left: 'left',
  returned: 'failback',
  drained: 'draining',
  excluded: 'lacks service settings',
} as const

export interface FlowHandoffOptions {
  /** Membership as of the latest control loop round, which matches the datapath's snapshot. */
  membership: { readonly id: string; members(): readonly Member[]; version(): number }
  asking: Asking
  datapath: FlowAccess & Pick<Datapath, 'state'>
  /** Socket source reserved for the handoff, because a source runs only one scan at a time. */
  sockets: SocketSource
  prober: Pick<Prober, 'neighbour'>
  /** Makes the kernel probe whether a client still has its connection. */
  askClient: (connection: ProbedConnection) => void
  /** Ids of the peers known before this daemon started. */
  known: Iterable<string>
  hasSeeds?: boolean
  /** This node's addresses whose flow entries the eBPF datapath kept across the daemon restart. */
  resumed?: Iterable<string>
  /** Socket filter for the local services; undefined while the node is not serving. */
  scope: () => SocketScope | undefined
  isService: (protocol: number, port: number) => boolean
  /** Whether any service uses UDP. If not, flow tables are not scanned for UDP sessions. */
  speaksUdp: () => boolean
  /** Returns the current view of the cluster. */
  view: () => HandoffView
  /** Whether a dead peer may still have flows because its host is not confirmed down. */
  isAnyUndecided: () => boolean
  log: Logger
  /** Records an event, for example when a handoff starts or ends. */
  record: (event: RecordedEvent) => void
  now: () => number
}

export class FlowHandoff {
  /** Incremented whenever the result of `flowMissesOf` may have changed. */
  version = 0
  readonly counters = { pulls: 0, pullsAnswered: 0, pullsGivenUp: 0, flowsPulled: 0, flowsRefused: 0, lateHeard: 0 }
  readonly #options: FlowHandoffOptions
  readonly #pulls: PullTracker
  readonly #queue = new PullQueue()
  readonly #lists: FlowLists
  readonly #socketLists: SocketLists
  readonly #own: OwnFlows
  readonly #newFlows: NewFlowNotifier
  readonly #ends: FlowEndNotifier
  readonly #endReceiver: FlowEndReceiver
  readonly #idleFlows: IdleFlows
  readonly #udpSessions: UdpSessionSync
  readonly #search: FlowLookup
  readonly #previous: PreviousVipOwners
  readonly #vanished: VanishedClients
  readonly #endings: (() => void)[]
  readonly #resumed: Set<string>
  readonly #stale: StaleEntries
  /** Flow claims received from peers, by address with a running or recent flow sync. */
  readonly #claims = new Map<string, PulledClaims>()
  /** Start time and progress of each running flow sync, by address. */
  readonly #inProgress = new Map<string, { sinceMs: number; flows: number; members: number }>()
  readonly #lateQuota = new PeerQuota(() => LATE_PER_SECOND_MAX)
  #members: readonly Member[] = []
  /** Ids of the peers that are alive or suspect. */
  #live: string[] = []
  #seenVersion = -1
  #treatments = new Map<string, SnapshotAddress['flowMisses']>()
  #conditions = ''
  #expiredMs = -Infinity

  constructor(options: FlowHandoffOptions) {
    const { membership, asking, datapath, sockets, now } = options
    this.#options = options
    this.#pulls = new PullTracker(membership.id, options.known, now())
    this.#socketLists = new SocketLists(sockets, options.scope, now)
    this.#own = new OwnFlows({
      datapath,
      sockets,
      lists: this.#socketLists,
      scope: options.scope,
      view: options.view,
      now,
      reportError: (error) => this.#reportError(error, 'sockets'),
    })
    this.#lists = new FlowLists({
      datapath,
      listSockets: (address, cpuAccount) => this.#socketLists.list(address, cpuAccount),
      members: options.view,
      now,
    })
    this.#newFlows = new NewFlowNotifier({
      notify: (member, page) => asking.ask(member, TOPIC_LATE, page, LATE_ASK_MS),
      watch: (addresses) => datapath.transfer.watch(addresses),
      now,
    })
    this.#ends = new FlowEndNotifier({
      notify: (member, message) => asking.ask(member, TOPIC_OVER, message, LATE_ASK_MS),
      announcing: (published) => options.view().othersAnnouncing(published),
      now,
    })
    this.#endReceiver = new FlowEndReceiver({
      handoff: datapath.transfer,
      indexOf: (id) => options.view().indexOf(id),
      now,
    })
    this.#idleFlows = new IdleFlows({ datapath, asking, view: options.view, livePeers: () => this.#live, now })
    this.#udpSessions = new UdpSessionSync({
      view: options.view,
      livePeers: () => this.#live,
      isPulling: (address, member) => this.#pulls.waitsFor(address).includes(member),
      pull: (...pull) => this.#pullUdpSessions(...pull),
    })
    this.#search = new FlowLookup({
      asking,
      handoff: datapath.transfer,
      livePeers: () => {
        this.#seeMembers()
        return this.#live
      },
      isKnown: (published) => this.#own.hasLoaded(published),
      isAnyAbsent: () => options.isAnyUndecided() || this.#pulls.isAnyUnseen(now()) || this.#isJoining,
      indexOf: (id) => options.view().indexOf(id),
      isAnnouncing: (id, published) => options.view().othersAnnouncing(published).includes(id),
      reportDispute: (dispute) => this.#recordDispute(dispute),
      now,
      random: Math.random,
      reportError: (error) => this.#reportError(error, 'flow misses'),
    })
    this.#stale = new StaleEntries({
      transfer: datapath.transfer,
      view: options.view,
      reportError: (error) => this.#reportError(error, 'stale flows'),
    })
    this.#previous = new PreviousVipOwners(options.prober)
    this.#vanished = new VanishedClients({
      datapath,
      self: () => options.view().self.index,
      publishedIpv6: (published) => options.view().publishedIpv6(published),
      ownAliases: () => options.scope()?.own.values() ?? [],
      ask: options.askClient,
      now,
    })
    this.#resumed = new Set(options.resumed)
    datapath.transfer.onFlows((kind, flows, nowMs) => {
      if (kind === 'new') this.#newFlows.notify(flows)
      else if (kind === 'ended') this.#ends.notify(flows)
      else void this.#search.search(flows, nowMs)
    })
    this.#endings = [
      asking.onAsk(TOPIC_PULL, (from, request, signal, cpuAccount) =>
        this.#answerPull(from, request, signal, cpuAccount),
      ),
      asking.onAsk(TOPIC_LATE, (from, page) => this.#receiveLate(from, page)),
      asking.onAsk(TOPIC_OVER, (from, flows) => this.#endReceiver.receive(from, flows)),
      asking.onAsk(TOPIC_WHO, (from, flows) => this.#answerWho(from, flows)),
    ]
  }

  /**
   * Starts or continues the flow sync for a service address, from all live peers and the local kernel. Idempotent. For
   * a planned transfer, call it and wait for `isPulled` before claiming the VIP. After a crash, call it and claim
   * immediately; flow misses are held in the meantime.
   */
  begin(address: string, epoch: number, previous?: PreviousVipOwner): void {
    const nowMs = this.#options.now()
    this.#seeMembers()
    const before = previous ?? this.#options.view().deadVipOwnerOf(address)
    if (this.#pulls.begin(address, epoch, before, nowMs)) {
      // Flow entries kept across a daemon restart are still valid, unless another node owned the address in between.
      const isResumed = this.#resumed.delete(address) && before === undefined
      if (!isResumed) this.#stale.begin(address, this.#live, nowMs)
      this.#inProgress.set(address, { sinceMs: nowMs, flows: 0, members: 0 })
      const after =
        before === undefined ? '' : `; previous owner: ${this.#nameOf(before.id)} (${PREVIOUS_OWNER_TEXTS[before.why]})`
      this.#options.record({ type: 'handoff-begun', address, epoch, why: `flow sync started${after}` })
    }
    this.#startPulls(nowMs)
  }

  /** Repeats the flow sync for an address whose flows another node has kept placing. Existing entries stay. */
  repeat(address: string): void {
    const nowMs = this.#options.now()
    this.#claims.delete(address)
    this.#pulls.repeat(address, nowMs)
    this.#startPulls(nowMs)
  }

  /** Whether the flow sync for an address is complete, which takes at most 3 s. False if no sync was started. */
  isPulled(address: string): boolean {
    return this.#pulls.isPulled(address, this.#options.now())
  }

  /** Whether the flow sync for an address is complete and no live peer's pull is still pending. */
  isPulledFromAll(address: string): boolean {
    this.#seeMembers()
    return this.isPulled(address) && !this.#pulls.isAwaited(address)
  }

  /**
   * Ends the handoff for an address when this node stops announcing it or abandons its attempt to claim it. The flow
   * entries are kept.
   */
  end(address: string): void {
    this.#pulls.end(address)
    this.#stale.end(address)
    this.#claims.delete(address)
    this.#inProgress.delete(address)
    this.#noticeChanges(this.#options.now())
  }

  /** Returns how the datapath handles flow misses for an address. */
  flowMissesOf(address: string): SnapshotAddress['flowMisses'] {
    return flowMissAction(address, this.#flowMissFacts())
  }

  #flowMissFacts(): FlowMissFacts {
    // Refresh the membership so that it is as current as `isAnyUndecided`. Otherwise a peer that has just returned
    // would be treated as neither dead nor alive.
    this.#seeMembers()
    return {
      nowMs: this.#options.now(),
      view: this.#options.view(),
      pulls: this.#pulls,
      previous: this.#previous,
      isAnyLiving: this.#live.length > 0,
      isAlone: this.#isAlone,
      isJoining: this.#isJoining,
      isAnyUndecided: this.#options.isAnyUndecided(),
      isAnyLate: this.#search.isAnyLate,
    }
  }

  get #isAnybodyOut(): boolean {
    return this.#options.isAnyUndecided() || this.#search.isAnyLate
  }

  get #isJoining(): boolean {
    return this.#options.hasSeeds === true && !this.#pulls.hasMetPeer
  }

  get #isAlone(): boolean {
    return this.#members.every(({ self, status }) => self || status === 'left')
  }

  /** Whether recent flow misses may belong to a dead peer, so that dead peers' hosts should be probed. */
  get isWaiting(): boolean {
    return this.#options.now() - this.#search.openMs < WAITING_MS
  }

  /** Whether this node is still waiting for previously known peers after startup. */
  get isStarting(): boolean {
    return this.#pulls.isStarting(this.#options.now())
  }

  /**
   * Does the handoff's periodic work. Call it every control loop round, after the control plane has published its
   * snapshot.
   */
  tick(): void {
    const nowMs = this.#options.now()
    this.#startPulls(nowMs)
    if (this.#options.speaksUdp()) this.#udpSessions.tick(nowMs)
    void this.#own.loadNewAddresses()
    this.#vanished.tick().catch((error: unknown) => this.#reportError(error, 'vanished clients'))
    if (nowMs - this.#expiredMs < 1_000) return
    this.#expiredMs = nowMs
    for (const address of this.#claims.keys()) {
      if (!this.#pulls.isAnyAsked(address, LATE_ACCEPT_MS, nowMs)) this.#claims.delete(address)
    }
    this.#idleFlows.tick().catch((error: unknown) => this.#reportError(error, 'silent flows'))
    this.#newFlows.expire().catch((error: unknown) => this.#reportError(error, 'late flows'))
  }

  /**
   * Creates flow entries for the local kernel's sockets. Call it after the first snapshot and before steering starts,
   * and again once steering is on, because the kernel may have accepted connections in between.
   * @throws HostError E_SOCKET_TABLE
   */
  recover(scope: SocketScope, isSteered = false): Promise<number> {
    return this.#own.recover(scope, isSteered)
  }

  /** Returns the counters for metrics. */
  figures(): Record<string, number> {
    const { asked, found, denied, unanswered, inferred, dropped, heard } = this.#search.counters
    return {
      ...this.counters,
      lateTold: this.#newFlows.reported,
      lateMissed: this.#newFlows.missed,
      clientsAsked: this.#vanished.asked,
      endsTold: this.#ends.reported,
      endsMissed: this.#ends.missed,
      endsHeard: this.#endReceiver.received,
      silentAsked: this.#idleFlows.asked,
      silentEnded: this.#idleFlows.ended,
      orphansAsked: asked,
      orphansFound: found,
      orphansDenied: denied,
      orphansUnanswered: unanswered,
      orphansInferred: inferred,
      orphansDropped: dropped,
      orphansHeard: heard,
      orphansDisputed: this.#search.disputes.disputed,
      orphansUnproven: this.#search.disputes.unproven,
    }
  }

  close(): void {
    for (const end of this.#endings) end()
    this.#udpSessions.close()
    for (const address of this.#pulls.addresses) this.#pulls.end(address)
  }

  #seeMembers(): void {
    const { membership } = this.#options
    const version = membership.version()
    if (version === this.#seenVersion) return
    this.#seenVersion = version
    this.#members = membership.members()
    this.#live = this.#members
      .filter(({ self, status }) => !self && (status === 'alive' || status === 'suspect'))
      .map(({ record }) => record.id)
    this.#pulls.see(this.#members, this.#options.now())
    this.#vanished.see(this.#members)
  }

  #startPulls(nowMs: number): void {
    const { now } = this.#options
    this.#seeMembers()
    for (const pull of this.#pulls.due(this.#members, nowMs)) void this.#run(pull)
    const wanted = new Map<string, OnLinkHost>()
    for (const address of this.#pulls.addresses) {
      const id = this.#pulls.previousOf(address)?.id
      // While a previous owner's host answers probes, flow misses are forwarded to it. Stop probing once the flow sync
      // from its daemon has ended, because its kernel would reset any flow that is still unknown.
      if (id === undefined || this.#pulls.hasEnded(address, id) || !this.#wasDead(id)) continue
      const request = this.#options.view().arpQueryTo(id)
      if (request !== undefined) wanted.set(id, request)
    }
    this.#previous.watch(wanted, () => this.#noticeChanges(now()), nowMs)
    this.#noticeChanges(nowMs)
  }

  /** Whether a peer is dead, or was dead at any time since the flow sync for its address started. */
  #wasDead(id: string): boolean {
    const isDead = this.#members.some(({ record, status }) => record.id === id && status === 'dead')
    return isDead || this.#previous.stateOf(id) !== undefined
  }

  #recordEnds(nowMs: number): void {
    for (const [address, { sinceMs, flows, members }] of this.#inProgress) {
      if (!this.#pulls.isPulled(address, nowMs)) continue
      this.#inProgress.delete(address)
      const left = this.#pulls.waitsFor(address).map((id) => this.#nameOf(id))
      const without = left.length === 0 ? '' : `; timed out waiting for ${left.join(', ')}`
      const why = `synced ${flows} flows from ${members} nodes in ${Math.round(nowMs - sinceMs)} ms${without}`
      this.#options.record({ type: 'handoff-ended', address, why })
    }
  }

  #recordDispute({ winner, loser, flows, published, isProven, isRepeated }: Dispute): void {
    const [right, wrong] = [this.#nameOf(winner), this.#nameOf(loser)]
    const ipv6 = this.#options.view().publishedIpv6(published)
    const address = ipv6 === undefined ? formatIpv4(published) : formatIpv6(ipv6)
    const what = `${right} and ${wrong} both claim ${flows === 1 ? 'a connection' : `${flows} connections`}`
    const how = isProven
      ? `${right} wins because it knows the client's TCP sequence number`
      : `neither claim can be proven, and ${right} was chosen`
    const often = isRepeated ? `; ${wrong} has lost such disputes repeatedly` : ''
    this.#options.record({ type: 'flow-disputed', member: wrong, address, why: `${what}: ${how}${often}` })
  }

  #nameOf(id: string): string {
    return this.#members.find(({ record }) => record.id === id)?.record.name ?? id
  }

  /** Increments `version` if the handling of flow misses has changed. */
  #noticeChanges(nowMs: number): void {
    this.#recordEnds(nowMs)
    const facts = this.#flowMissFacts()
    const { addresses } = this.#pulls
    // The handling of addresses without a flow sync depends on these values.
    const conditions = [this.#pulls.isStarting(nowMs), facts.isAnyLiving, facts.isAlone, this.#isAnybodyOut].join()
    const isSame =
      conditions === this.#conditions &&
      addresses.length === this.#treatments.size &&
      addresses.every((address) => isSameAction(flowMissAction(address, facts), this.#treatments.get(address)))
    if (isSame) return
    this.#conditions = conditions
    this.#treatments = new Map(addresses.map((address) => [address, flowMissAction(address, facts)]))
    this.version++
  }

  async #run(pull: Pull): Promise<void> {
    const { address, member, sinceMs } = pull
    const { log, membership, now } = this.#options
    const begunMs = now()
    this.counters.pulls++
    const claims = this.#claims.get(address) ?? new PulledClaims()
    this.#claims.set(address, claims)
    const heard = member === membership.id ? undefined : claims.expect()
    try {
      // Wait for the removal of stale entries, which would otherwise remove the new entries too.
      const forgotten = this.#stale.removeFor(address, member === membership.id ? undefined : member)
      if (member === membership.id) {
        const listed = await this.#socketLists.list(ipNumber(address))
        await forgotten
        if (listed !== undefined) this.#count(address, await this.#own.take(listed, sinceMs, ipNumber(address)))
        this.#pulls.done(pull, 'answered', now())
        return
      }
      const result = await this.#pullFrom({
        asking: this.#options.asking,
        handoff: this.#options.datapath.transfer,
        belief: this.#belief(address, member, sinceMs, pull.rewritten),
        question: {
          address: ipNumber(address),
          epoch: pull.epoch >>> 0,
          rewritten: pull.rewritten,
          udpSessions: this.#options.speaksUdp() ? 'too' : 'none',
        },
        admit: async (flows) => {
          // A returning peer's half-open sockets are old, and their clients have probably connected to another node.
          const admission = claims.admit(begunMs - sinceMs < HOLD_MS ? flows : withoutHalfOpen(flows))
          heard?.()
          await forgotten
          return await admission
        },
        isWanted: () => this.#pulls.isWanted(pull),
        now,
      })
      const { outcome, taken, refused, reason } = result
      this.#pulls.done(pull, outcome, now())
      this.counters[outcome === 'answered' ? 'pullsAnswered' : 'pullsGivenUp']++
      this.counters.flowsPulled += taken
      this.counters.flowsRefused += refused
      if (outcome === 'answered') this.#count(address, taken)
      const facts = { event: 'pulled', address, member, flows: taken, refused, ms: Math.round(now() - begunMs) }
      if (outcome === 'answered') log.info(facts, 'flows synced from peer')
      else log.warn({ ...facts, reason }, 'flow sync from peer failed')
    } catch (error) {
      this.#pulls.done(pull, member === membership.id ? 'answered' : 'given up', now())
      this.#reportError(error, 'pull')
    } finally {
      heard?.()
      this.#noticeChanges(now())
    }
  }

  async #pullUdpSessions(address: string, member: string, isWanted: () => boolean): Promise<boolean> {
    const { asking, datapath, now } = this.#options
    const { outcome, taken } = await this.#pullFrom({
      asking,
      handoff: datapath.transfer,
      belief: this.#belief(address, member, now(), false),
      question: { address: ipNumber(address), epoch: 0, rewritten: false, udpSessions: 'only' },
      // Version 0.1 responds with its TCP connections.
      admit: async (flows) => (flows.protocol.includes(PROTOCOL_TCP) ? sliceHandoffFlows(flows, 0, 0) : flows),
      isWanted,
      now,
    })
    this.counters.flowsPulled += taken
    return outcome === 'answered'
  }

  #pullFrom(options: MemberPullOptions): Promise<PullResult> {
    return this.#queue.run(options.belief.from, () => pullFrom(options))
  }

  #count(address: string, flows: number): void {
    const inProgress = this.#inProgress.get(address)
    if (inProgress === undefined) return
    inProgress.flows += flows
    inProgress.members++
  }

  async #answerPull(
    from: string,
    request: PullRequest,
    signal: AbortSignal,
    cpuAccount: CpuAccount,
  ): Promise<Uint8Array> {
    if (!this.#own.areKnown || !this.#isMember(from))
      throw new CannotAnswer('this node has not loaded its local flows yet')
    // Subscribe the peer to new flows before listing the sockets, so that no flow is missed in between.
    if (request.list === 0 && request.udpSessions !== 'only') await this.#newFlows.listen(from, request.address)
    signal.throwIfAborted()
    return await this.#lists.answer(from, request, cpuAccount)
  }

  async #answerWho(from: string, flows: AskedFlows): Promise<Uint8Array> {
    if (!this.#own.areKnown || !this.#isMember(from))
      throw new CannotAnswer('this node has not loaded its local flows yet')
    return await this.#search.answer(from, flows)
  }

  async #receiveLate(from: string, page: PulledFlows): Promise<Uint8Array> {
    const address = this.#pulls.addresses.find((candidate) => ipNumber(candidate) === page.address)
    if (page.word !== 'ends' || address === undefined || !this.#isMember(from)) {
      throw new CannotAnswer('unsolicited flow notification')
    }
    if (!this.#pulls.isAskedOf(address, from, LATE_ACCEPT_MS, this.#options.now()))
      throw new CannotAnswer('the flow sync has already ended')
    if (!this.#lateQuota.take(from, page.flows.length, this.#options.now()))
      throw new CannotAnswer('flow rate limit exceeded')
    // Accept only half-open flows. Established flows were covered by the pull.
    const begun = { ...page, flows: page.flows.filter(({ state }) => state === HALF_OPEN) }
    const { flows, refused } = acceptedFlows(begun, this.#belief(address, from, this.#options.now(), false))
    this.counters.lateHeard += flows.client.length
    this.counters.flowsRefused += refused + page.flows.length - begun.flows.length
    await this.#options.datapath.transfer.take((await this.#claims.get(address)?.admit(flows)) ?? flows)
    return new Uint8Array()
  }

  #isMember(id: string): boolean {
    return this.#options.membership.members().some(({ record }) => record.id === id)
  }

  #belief(address: string, from: string, sinceMs: number, mayHaveRewritten: boolean): ValidationContext {
    const { isService, membership, view } = this.#options
    const self = membership.id
    const { indexOf, isOurs } = view()
    return { address: ipNumber(address), from, self, mayHaveRewritten, sinceMs, indexOf, isService, isOurs }
  }

  #reportError(error: unknown, what: string): void {
    this.#options.log.warn({ event: 'handoff', what, error }, 'flow handoff failed')
  }
}
