/**
 * A complete gossip member, with the clock and network injected: the protocol core (core.ts), the connection manager
 * (links.ts) and one timer. This class makes no membership decisions. It turns connections, frames and timers into core
 * inputs, and core outputs into frames and events. All calls are synchronous, so the daemon and the simulator run the
 * same code.
 */
import { decodeRpc } from './links/rpc-codec.ts'
import { RpcEndpoint, type RpcCallback } from './links/rpc.ts'
import type { GossipConfig } from './config.ts'
import { GossipCore, type GossipCoreOptions, type CoreOutput } from './members/core.ts'
import type { SignedRecord } from './members/member-record.ts'
import { decodeMessage, encodeMessage, type Delta } from './members/messages.ts'
import { endpointOf, endpointText, hostOf, isDialableHost, type AdvertisedAddresses } from './endpoint.ts'
import { Links } from './links/links.ts'
import type { Clock, Channel, Network, NetworkHandlers, PeerConnection } from './network.ts'
import type { LoadReport, MembershipEvent, OwnRecord, Setting } from './types.ts'
import type { PeerCounters } from './counters.ts'
import { INCOMPLETE_REASON, ReportLimiter, DUPLICATE_ID_REASON } from './rate-limit.ts'

export interface PeerOptions {
  core: Omit<GossipCoreOptions, 'nowMs'>
  network: Network
  clock: Clock
  /** Seed addresses in `endpointText` format. This node's address is ignored. */
  seeds: readonly string[]
  /** Member addresses saved before a restart. */
  known?: readonly string[]
  /** Listen addresses, if they differ from the address in this node's record. */
  listen?: readonly string[]
  onEvent: (event: MembershipEvent) => void
  onSetting?: (setting: Setting) => void
  /** Returns this thread's CPU time in ms, for RPC accounting. If absent, CPU time is not measured. */
  processorMs?: (() => number) | undefined
}

/**
 * The timer is rescheduled if it would fire at least this long before the next deadline. Deadlines move later when an
 * awaited response arrives.
 */
const EARLY_MS = 20
/** Rate limit key shared by all duplicate node id reports, regardless of address. */
const DUPLICATE_ID_KEY = 'twin'

export class Peer {
  readonly core: GossipCore
  readonly handlers: NetworkHandlers
  readonly #config: GossipConfig
  readonly #clock: Clock
  readonly #links: Links
  readonly #asks: RpcEndpoint
  readonly #unknownPeers: ReportLimiter
  readonly #duplicateIds: ReportLimiter
  readonly #onEvent: (event: MembershipEvent) => void
  readonly #onSetting: (setting: Setting) => void
  /** This node's listen addresses. They are never dialed. */
  readonly #listen: ReadonlySet<string>
  #own: string
  /** This node's advertised addresses. */
  readonly #place: AdvertisedAddresses
  /** Address of each member that is known and has not left. */
  readonly #addresses = new Map<string, string>()
  #neighbours: readonly string[] = []
  #cancelTimer: (() => void) | undefined
  #timerAtMs = Infinity
  #running = false

  /** Throws GossipError for a record that cannot be gossiped. */
  constructor(options: PeerOptions) {
    const { core, network, clock, seeds, known = [], listen = [] } = options
    this.#config = core.config
    this.#clock = clock
    this.#onEvent = options.onEvent
    this.#onSetting = options.onSetting ?? (() => undefined)
    this.#unknownPeers = new ReportLimiter(core.config.unknownPeerEveryMs)
    this.#duplicateIds = new ReportLimiter(core.config.unknownPeerEveryMs)
    this.core = new GossipCore({ ...core, nowMs: clock.now() })
    this.#links = new Links({
      network,
      config: core.config,
      now: () => clock.now(),
      random: core.random,
      admits: core.admits ?? (() => true),
      needs: (id) => this.#asks.isWaitingFor(id),
      events: {
        connected: (id) => {
          this.#drive((nowMs) => this.core.connected(nowMs, id, this.#links.hostOf(id)))
          this.#asks.connected(id)
        },
        closed: (id) => {
          if (this.core.isNeighbour(id)) this.#drive((nowMs) => this.core.closed(nowMs, id))
          this.#asks.closed(id)
        },
        refused: (id) => this.#drive((nowMs) => this.core.refused(nowMs, id)),
        dialFailed: (id, finding) => this.core.dialFailed(clock.now(), id, finding),
        unreachable: (id) => {
          this.#drive((nowMs) => this.core.unreachable(nowMs, id))
          this.#asks.unreachable(id)
        },
        unknownPeer: (address, reason) => this.#unknownPeer(address, reason),
        duplicateId: (address) => this.#duplicateId(address),
      },
    })
    this.#asks = new RpcEndpoint({
      ownId: this.core.id,
      now: () => clock.now(),
      transmit: (to, frame) => this.#links.offer(to, 'ask', frame),
      released: (id) => this.#links.reconsider(id),
      processorMs: options.processorMs,
    })
    this.#place = core.record
    this.#listen = new Set(listen)
    this.#own = ownEndpoint(core.record)
    for (const address of seeds) if (!this.#isOwn(address)) this.#links.contacts.noteAddress(address, 'seed')
    for (const address of known) if (!this.#isOwn(address)) this.#links.contacts.noteAddress(address, 'member')
    this.handlers = {
      opened: (connection) => this.#guarded(() => this.#links.opened(connection)),
      frame: (connection, channel, frame) => this.#frame(connection, channel, frame),
      closed: (connection) => this.#guarded(() => this.#links.closed(connection)),
      unknownPeer: (address, reason) => this.#unknownPeer(address, reason),
    }
  }

  /** Starts dialing and probing. Call it after the network has started. */
  begin(): void {
    this.#running = true
    this.#drive((nowMs) => this.core.tick(nowMs))
    this.#sweep()
  }

  /** Announces a graceful leave. `leaveAcksPending` is the number of neighbors that have not acknowledged it yet. */
  leave(): void {
    this.#drive((nowMs) => this.core.leave(nowMs))
  }

  get leaveAcksPending(): number {
    return this.core.leaveAcksPending
  }

  /** Stops all timers and aborts all connections. The caller must stop the network. */
  stop(): void {
    this.#running = false
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#links.stop()
    this.#asks.stop()
  }

  /**
   * Sends an RPC request to a member, which may be this node. `done` is called once, with the response or the error.
   */
  ask(...[to, topic, content, timeoutMs, done, bytesMax]: Parameters<RpcEndpoint['ask']>): void {
    if (!this.#running) return done({ ok: false, failure: 'unreachable', text: 'gossip is not running on this node' })
    this.#guarded(() => this.#asks.ask(to, topic, content, timeoutMs, done, bytesMax))
  }

  /**
   * Registers the RPC handler for a topic and returns a function that removes it. Throws if the topic already has a
   * handler.
   */
  serve(topic: string, answerer: RpcCallback, bytesMax?: number): () => void {
    const guarded: RpcCallback = (from, content, reply, signal, cpuAccount) =>
      answerer(from, content, (answer) => this.#guarded(() => reply(answer)), signal, cpuAccount)
    return this.#asks.serve(topic, guarded, bytesMax)
  }

  setRecord(record: OwnRecord): void {
    const own = ownEndpoint(record)
    if (!this.#isOwn(own)) this.#links.contacts.forgetAddress(own)
    this.#own = own
    this.#drive((nowMs) => this.core.setRecord(nowMs, record))
  }

  /** @throws GossipError E_GOSSIP_SETTING */
  writeSetting(name: string, value: Uint8Array, wallMs: number): void {
    this.#drive((nowMs) => this.core.writeSetting(nowMs, name, value, wallMs))
  }

  setLoad(report: LoadReport): void {
    this.core.setLoad(this.#clock.now(), report)
  }

  #isOwn(address: string): boolean {
    return address === this.#own || this.#listen.has(address)
  }

  /** Adds a discovered peer address. */
  discovered(address: string): void {
    if (this.#isOwn(address) || !isDialableHost(hostOf(address), this.#place)) return
    this.#links.contacts.noteAddress(address, 'found')
    this.#schedule()
  }

  /** Addresses of the other members, including dead ones, to be saved for a restart. */
  addresses(): { id: string; address: string }[] {
    const dialled = [...this.#addresses].filter(([, address]) => this.#links.contacts.has(address))
    return dialled.map(([id, address]) => ({ id, address }))
  }

  /**
   * Replaces these connections and closes them within `withinMs`. There is no interruption if the peer can be dialed.
   */
  renew(connections: readonly PeerConnection[], withinMs: number): void {
    for (const connection of connections) this.#links.renew(connection, withinMs)
    this.#schedule()
  }

  /** Disconnects and removes all members that the `admits` option no longer allows. */
  expel(): void {
    this.#drive((nowMs) => this.core.expel(nowMs))
    this.#links.expel()
    this.#schedule()
  }

  /**
   * Removes a dead or departed member.
   * @returns false if the member is live
   */
  forget(id: string, incarnation: number): boolean {
    let isDone = false
    this.#drive((nowMs) => {
      const { outputs, isForgotten } = this.core.forget(nowMs, id, incarnation)
      isDone = isForgotten
      return outputs
    })
    return isDone
  }

  /**
   * Restores a forgotten member.
   * @returns false if the member is already known or no record was kept
   */
  recall(id: string): boolean {
    let isDone = false
    this.#drive((nowMs) => {
      const { outputs, isRecalled } = this.core.recall(nowMs, id)
      isDone = isRecalled
      return outputs
    })
    return isDone
  }

  /** Raises this node's incarnation above the given one. See `GossipCore.outlive`. */
  outlive(incarnation: number): void {
    this.#drive((nowMs) => this.core.outlive(nowMs, incarnation))
  }

  /** Merges records as if they had arrived by gossip. They are signed, so their source does not matter. */
  learn(records: readonly SignedRecord[]): void {
    const delta = { records: [...records], statusUpdates: [] }
    this.#drive((nowMs) => this.core.receive(nowMs, this.core.id, { type: 'push', delta, wants: [] }))
  }

  /** Lists the members that an earlier run saved. See `GossipCore.restore`. */
  restore(page: Delta, downMs: number): void {
    this.#drive((nowMs) => this.core.restore(nowMs, page, downMs))
  }

  isLinked(id: string): boolean {
    return this.#links.isLinked(id)
  }

  /**
   * Remote host of the connection to the member, and whether this node dialed it. Undefined if there is no connection.
   */
  linkTo(id: string): { host: string; isDialled: boolean } | undefined {
    const host = this.#links.hostOf(id)
    return host === undefined ? undefined : { host, isDialled: this.#links.hasDialled(id) }
  }

  counters(): PeerCounters {
    return { ...this.core.counters, ...this.#links.counters, ...this.#asks.counters, ...this.#links.gauges }
  }

  // -- inputs -------------------------------------------------------------------------------------------------------

  #guarded(act: () => void): void {
    act()
    this.#schedule()
  }

  #frame(connection: PeerConnection, channel: Channel, frame: Uint8Array): void {
    if (!this.#running) return
    const admission = this.#links.received(connection, channel, frame.length)
    if (admission === 'ignored') return
    if (channel === 'ask') return this.#guarded(() => this.#ask(connection, frame, admission === 'limited'))
    if (admission === 'limited') return
    const verdict = decodeMessage(frame)
    if (verdict.ok) this.#drive((nowMs) => this.core.receive(nowMs, connection.peer, verdict.message))
    else this.#guarded(() => this.#links.refuse(connection, `invalid gossip message (${verdict.reason})`))
  }

  #ask(connection: PeerConnection, frame: Uint8Array, isLimited: boolean): void {
    const verdict = decodeRpc(frame)
    if (!verdict.ok) {
      if (verdict.reason === 'version') this.#asks.counters.asksOfOtherVersions++
      else this.#links.refuse(connection, `invalid RPC message (${verdict.reason})`)
    } else if (!isLimited) {
      const excess = this.#asks.received(connection.peer, verdict.message)
      if (excess !== undefined) this.#links.refuse(connection, excess)
    } else if (verdict.message.kind === 'question') this.#asks.refuse(connection.peer, verdict.message.seq)
  }

  #unknownPeer(address: string, reason: string): void {
    if (reason === DUPLICATE_ID_REASON) return this.#duplicateId(address)
    // Do not warn about an incomplete handshake from a member's address. It only means that the member dialed while
    // this process was stalled, or abandoned one of two parallel dials.
    if (reason === INCOMPLETE_REASON && this.#isMembers(address)) return
    if (!this.#running || !this.#unknownPeers.shouldReport(address, this.#clock.now())) return
    this.#onEvent({ type: 'stranger', address, reason })
  }

  /**
   * Whether any member has this address. Departed members are included until they are removed from the list, because
   * they dial this node when they rejoin.
   */
  #isMembers(host: string): boolean {
    let isFound = false
    this.core.eachMember(this.#clock.now(), ({ record, self }) => {
      isFound ||= !self && endpointOf(record, this.#place)?.address === host
    })
    return isFound
  }

  #duplicateId(address: string): void {
    if (!this.#running || !this.#duplicateIds.shouldReport(DUPLICATE_ID_KEY, this.#clock.now())) return
    this.#onEvent({ type: 'twin', address })
  }

  #drive(input: (nowMs: number) => CoreOutput[]): void {
    for (const output of input(this.#clock.now())) {
      if (output.type === 'send') this.#send(output.to, output.channel, output)
      else if (output.type === 'setting') this.#onSetting(output.setting)
      else if (output.type === 'forged') this.#links.ban(output.from, 'the peer relayed a forged signature')
      else if (output.event.type === 'twin') this.#duplicateId(output.event.address)
      else {
        this.#note(output.event)
        this.#onEvent(output.event)
      }
    }
    this.#schedule()
  }

  #send(to: string, channel: Channel, { message }: Extract<CoreOutput, { type: 'send' }>): void {
    if (this.#running) this.#links.send(to, channel, encodeMessage(message), message.type === 'ping')
  }

  // -- timers ---------------------------------------------------------------------------------------------------------

  #schedule(): void {
    const atMs = Math.min(this.core.nextTickMs, this.#links.dueMs, this.#asks.dueMs)
    if (!this.#running || atMs === Infinity) return
    if (atMs >= this.#timerAtMs && atMs < this.#timerAtMs + EARLY_MS) return
    // The timer is overdue and about to fire. Keep it, because the wakeup measures how late this process is.
    if (this.#timerAtMs <= this.#clock.now()) return
    this.#cancelTimer?.()
    this.#timerAtMs = atMs
    this.#cancelTimer = this.#clock.schedule(atMs, () => this.#wake(atMs))
  }

  #wake(dueMs: number): void {
    this.#timerAtMs = Infinity
    const nowMs = this.#clock.now()
    if (nowMs - dueMs > this.#config.lateToleranceMs) this.#links.extendDeadlines(nowMs - dueMs)
    if (nowMs >= this.core.nextTickMs) this.#drive((now) => this.core.tick(now))
    if (nowMs >= this.#asks.dueMs) this.#asks.sweep(nowMs)
    this.#sweep()
  }

  #sweep(): void {
    this.#follow()
    // Most deadlines of links are obsolete, because the response has arrived. Checking them early saves a wakeup.
    const aheadMs = this.#clock.now() + this.#config.probeIntervalMs + EARLY_MS
    if (aheadMs >= this.#links.dueMs) this.#links.sweep(this.#clock.now(), aheadMs)
    this.#schedule()
  }

  // -- members ------------------------------------------------------------------------------------------------------

  /**
   * Updates the dial table after a membership event. A member that has expired from the member list may only be
   * partitioned, so its verified address is still dialed. The address is dropped if the operator removed the member.
   */
  #note(event: MembershipEvent): void {
    if (event.type === 'stranger' || event.type === 'twin') return
    if (event.type === 'forgotten') {
      this.#addresses.delete(event.id)
      if (event.reason === 'dismissed') this.#links.contacts.dismissMember(event.id)
      else this.#links.contacts.forgetMember(event.id)
      return
    }
    const { record, status, self } = event.member
    if (self) return
    const endpoint = endpointOf(record, this.#place)
    const address = endpoint && endpointText(endpoint)
    const before = this.#addresses.get(record.id)
    if (before !== undefined && (before !== address || status === 'left')) {
      this.#addresses.delete(record.id)
      this.#links.contacts.dropAddress(record.id, before)
    }
    if (status === 'left' || address === undefined || this.#isOwn(address)) {
      this.#links.contacts.forgetMember(record.id)
    } else {
      this.#addresses.set(record.id, address)
      this.#links.contacts.noteMember(record.id, address, status !== 'dead')
    }
    this.#follow()
  }

  #follow(): void {
    const neighbours = this.core.neighbours()
    if (neighbours === this.#neighbours) return
    this.#neighbours = neighbours
    this.#links.setNeighbours(neighbours)
  }
}

function ownEndpoint({ gossipAddress: address, gossipPort: port }: AdvertisedAddresses): string {
  return endpointText({ address, port })
}
