/**
 * Connects the parts of the flow sync to the datapath, the peers and the control plane. It decides nothing itself.
 *
 *   reconciler.ts         schedules the repairs of the next three, for each address and peer
 *   entry-flows.ts        pulls the flows of an address that this node takes (flow-pull.ts, own-flows.ts)
 *   flow-updates.ts       follows the TCP flows that begin or end afterwards
 *   session-copies.ts     keeps copies of UDP sessions for the time when their backend node cannot report them
 *   session-file.ts       keeps the TUN datapath's UDP sessions across a crash
 *   flow-miss-action.ts   decides what the datapath does with a mid-stream packet that has no flow entry
 *   flow-lookup.ts        asks all peers which one has that packet's connection
 */
import type { SnapshotAddress } from '../../../../datapath/snapshot.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { SocketScope } from '../../../../system/sockets/local-sockets.ts'
import type { SocketSource } from '../../../../system/sockets/socket-reader.ts'
import { EntryFlows } from './entry-flows.ts'
import { disputeEvent } from './flow-disputes.ts'
import { FlowLookup, TOPIC_WHO } from './flow-lookup.ts'
import { CannotAnswer, TOPIC_LATE, TOPIC_OVER, TOPIC_PULL, TOPIC_SESSIONS } from './flow-messages.ts'
import { FlowMissActions, type FlowMissInputs } from './flow-miss-action.ts'
import { FlowLists } from './flow-pull.ts'
import { FlowUpdates } from './flow-updates.ts'
import { OwnFlows, SocketLists } from './own-flows.ts'
import { Reconciler } from './reconciler.ts'
import { SessionCopies } from './session-copies.ts'
import { SessionFile, type SessionFilePlace } from './session-file.ts'
import { memberOf, type SyncContext, type SyncInputs } from './sync-context.ts'

export interface FlowHandoffOptions extends SyncInputs, FlowMissInputs {
  /** Socket source reserved for the handoff, because a source runs only one scan at a time. */
  sockets: SocketSource
  /** This node's addresses whose flow entries the eBPF datapath kept across the daemon restart. */
  resumed?: Iterable<string>
  /** See `OwnFlowsOptions.isContinued`. */
  isContinued?: boolean
  /** Undefined if the flow table outlives a crash. */
  sessionFile?: SessionFilePlace | undefined
  /** Socket filter for the local services; undefined while the node is not serving. */
  scope: () => SocketScope | undefined
}

export class FlowHandoff {
  readonly #context: SyncContext
  readonly #own: OwnFlows
  readonly #entry: EntryFlows
  readonly #updates: FlowUpdates
  readonly #copies: SessionCopies
  readonly #file: SessionFile | undefined
  readonly #lookup: FlowLookup
  readonly #misses: FlowMissActions
  readonly #resumed: Set<string>
  readonly #endings: (() => void)[]
  #seenVersion = -1

  constructor(options: FlowHandoffOptions) {
    const { asking, datapath, sockets, scope, view, log, record, now } = options
    const reconciler = new Reconciler(now)
    const reportError = (error: unknown, what: string): void =>
      log.warn({ event: 'handoff', what, error }, 'flow handoff failed')
    const context = { ...options, reconciler, reportError }
    const lists = new SocketLists(sockets, scope, now)
    this.#context = context
    this.#resumed = new Set(options.resumed)
    this.#own = new OwnFlows({ ...options, lists, reportError: (error) => reportError(error, 'sockets') })
    this.#entry = new EntryFlows(context, this.#own, () => this.#misses.outdate())
    this.#updates = new FlowUpdates(context)
    this.#copies = new SessionCopies(context)
    this.#file = options.sessionFile && new SessionFile(context, options.sessionFile)
    this.#lookup = new FlowLookup({
      asking,
      handoff: datapath.transfer,
      livePeers: () => {
        this.#seeMembers()
        return reconciler.peers.map(({ id }) => id)
      },
      isKnown: (vip) => this.#own.hasLoaded(vip),
      isAnyAbsent: () => this.#misses.isAnyAbsent,
      indexOf: (id) => view().indexOf(id),
      isAnnouncing: (id, vip) => view().othersAnnouncing(vip).includes(id),
      reportDispute: (dispute) => record(disputeEvent(context, dispute)),
      now,
      random: Math.random,
      reportError: (error) => reportError(error, 'flow misses'),
    })
    this.#misses = new FlowMissActions(context, this.#entry, this.#lookup)
    datapath.transfer.onFlows((kind, flows, nowMs) => {
      if (kind === 'new') this.#updates.reportNew(flows)
      else if (kind === 'ended') this.#updates.reportEnded(flows)
      else if (kind === 'sessions') {
        this.#copies.report(flows, nowMs)
        this.#file?.noteNew()
      } else void this.#lookup.search(flows, nowMs)
    })
    this.#endings = this.#serve(lists)
  }

  /**
   * Starts or continues the flow sync for a service address, from all live peers and the local kernel. Idempotent. For
   * a planned transfer, call it and wait for `isPulled` before claiming the VIP. After a crash, call it and claim
   * immediately; flow misses are held in the meantime.
   */
  begin(address: string, epoch: number, previous = this.#context.view().deadVipOwnerOf(address)): void {
    this.#seeMembers()
    // Flow entries kept across a daemon restart are still valid, unless another node owned the address in between.
    this.#entry.begin(address, epoch, previous, this.#resumed.delete(address) && previous === undefined)
    this.#misses.outdate()
  }

  /** Repeats the flow sync for an address whose flows another node has kept placing. Open flows keep their entries. */
  repeat(address: string): void {
    this.#seeMembers()
    this.#entry.repeat(address)
    this.#misses.outdate()
  }

  /** Ends the flow sync for an address that this node no longer announces or claims. The flow entries are kept. */
  end(address: string): void {
    this.#entry.end(address)
    this.#misses.outdate()
  }

  /** Whether the flow sync for an address is complete, which takes at most 3 s. False if no sync was started. */
  isPulled(address: string): boolean {
    return this.#entry.isPulled(address)
  }

  /** Whether the flow sync for an address is complete and no live peer's pull is still pending. */
  isPulledFromAll(address: string): boolean {
    this.#seeMembers()
    return this.isPulled(address) && this.#entry.awaited(address).length === 0
  }

  /** Returns how the datapath handles flow misses for an address. */
  flowMissesOf(address: string): SnapshotAddress['flowMisses'] {
    this.#seeMembers()
    return this.#misses.of(address)
  }

  /** Incremented whenever the result of `flowMissesOf` may have changed. */
  get version(): number {
    return this.#misses.version
  }

  /** The rebooted peers whose earlier flows must not be reset yet. */
  get uncheckedReboots(): string[] {
    this.#seeMembers()
    return this.#context.reconciler.peers.map(({ id }) => id).filter((id) => this.#updates.isRebootUnchecked(id))
  }

  /** Whether flows may belong to a dead peer, so that dead peers' hosts should be probed. */
  get isWaiting(): boolean {
    return this.#misses.isWaiting || this.#copies.isWaiting
  }

  /** Call it every control loop round, after the control plane has published its snapshot. */
  tick(): void {
    this.#seeMembers()
    this.#entry.tick()
    this.#updates.tick()
    this.#copies.tick()
    this.#file?.tick()
    this.#misses.update()
    void this.#own.loadNewAddresses()
  }

  /**
   * Creates flow entries for the local kernel's sockets. Call it after the first snapshot and before steering starts,
   * and again once steering is on, because the kernel may have accepted connections in between.
   * @throws HostError E_SOCKET_TABLE
   */
  async recover(scope: SocketScope, isSteered = false): Promise<number> {
    if (!isSteered) await this.#file?.restore()
    return await this.#own.recover(scope, isSteered)
  }

  /** Returns the counters for metrics. */
  figures(): Record<string, number> {
    const { counters, disputes } = this.#lookup
    return {
      ...this.#entry.counters,
      ...this.#updates.counters,
      orphansAsked: counters.asked,
      orphansFound: counters.found,
      orphansDenied: counters.denied,
      orphansUnanswered: counters.unanswered,
      orphansInferred: 0,
      orphansDropped: counters.dropped,
      orphansHeard: counters.heard,
      orphansDisputed: disputes.disputed,
      orphansUnproven: disputes.unproven,
    }
  }

  async close(): Promise<void> {
    for (const end of this.#endings) end()
    for (const address of this.#entry.syncs.keys()) this.#entry.end(address)
    this.#context.reconciler.close()
    await this.#file?.close()
  }

  /** Keeps the peers as current as `isAnyUndecided`. A peer that has just returned would be neither dead nor alive. */
  #seeMembers(): void {
    const { membership, reconciler } = this.#context
    if (membership.version() === this.#seenVersion) return
    this.#seenVersion = membership.version()
    reconciler.see(membership.members())
  }

  /** Registers the request handlers. @returns the functions that remove them */
  #serve(sockets: SocketLists): (() => void)[] {
    const { asking, datapath, view, now } = this.#context
    const lists = new FlowLists({
      datapath,
      listSockets: (address, cpuAccount) => sockets.list(address, cpuAccount),
      members: view,
      now,
    })
    const admit = (from: string): void => {
      this.#seeMembers()
      if (!this.#own.areKnown || memberOf(this.#context, from) === undefined)
        throw new CannotAnswer('this node has not loaded its local flows yet')
    }
    const onReport = <Report>(topic: Topic<Report>, receive: (from: string, report: Report) => Promise<void> | void) =>
      asking.onAsk(topic, async (from, report) => {
        await receive(from, report)
        return new Uint8Array()
      })
    return [
      asking.onAsk(TOPIC_PULL, async (from, request, signal, cpuAccount) => {
        admit(from)
        // Subscribe the peer to new flows before listing the sockets, so that no flow is missed in between.
        if (request.list === 0 && request.udpSessions !== 'only') await this.#updates.subscribe(from, request.address)
        signal.throwIfAborted()
        return await lists.answer(from, request, cpuAccount)
      }),
      asking.onAsk(TOPIC_WHO, async (from, flows) => {
        admit(from)
        return await this.#lookup.answer(from, flows)
      }),
      onReport(TOPIC_LATE, (from, page) => this.#entry.receiveLate(from, page)),
      onReport(TOPIC_OVER, (from, flows) => this.#updates.receiveEnded(from, flows)),
      onReport(TOPIC_SESSIONS, (from, page) => this.#copies.receive(from, page)),
    ]
  }
}
