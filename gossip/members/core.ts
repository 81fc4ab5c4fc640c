/**
 * The membership state machine of one node, without I/O. Inputs are messages, ticks and connection events, each with a
 * timestamp. Each input returns a list of outputs to carry out. The core combines the failure detector, local health,
 * the member list (roster), state exchange and broadcasts, each in its own file. The cost per message or tick depends
 * on the message size or the number of neighbors, never on the cluster size.
 *
 *     tick ─▶ failure-detector.ts: probe fails ─▶ member-status.ts: suspect, dead ─▶ event, broadcast
 *     message ─▶ exchange.ts ─▶ roster.ts: records, status updates ─▶ member-status.ts
 */
import { TokenBucket } from '../../system/token-bucket.ts'
import { type CoreCounters, zeroCounters } from '../counters.ts'
import type { GossipConfig } from '../config.ts'
import { fillDelta, Exchange } from './exchange.ts'
import { readRecord, type RecordReader, type SignedRecord } from './member-record.ts'
import type { Signer, Verifier } from './identity.ts'
import { EMPTY_DELTA, isEmptyDelta, shortId, type Delta, type Message } from './messages.ts'
import type { Channel } from '../network.ts'
import { OwnMember } from './own-member.ts'
import { isPresent } from './member-table.ts'
import { Roster } from './roster.ts'
import { Settings } from './settings.ts'
import type { DialFinding, LoadReport, Member, MembershipEvent, OwnRecord, Setting, SignedSetting } from '../types.ts'
import { Awareness, StallDetector } from './local-health.ts'
import { FailureDetector } from './failure-detector.ts'
import { Broadcasts, type PendingUpdate } from './broadcasts.ts'

export type CoreOutput =
  | { type: 'send'; to: string; channel: Channel; message: Message }
  | { type: 'event'; event: MembershipEvent }
  | { type: 'setting'; setting: Setting }
  /** The peer relayed a forged signature and must be disconnected. */
  | { type: 'forged'; from: string }

const SETTING_UPDATES_PER_SECOND = 10
/** Maximum size of one page of saved member records: a few hundred records. */
const SAVED_PAGE_BYTES_MAX = 262_144

const RECEIVED: Readonly<Record<Message['type'], keyof CoreCounters>> = {
  ping: 'pingsReceived',
  ack: 'acksReceived',
  'ping-req': 'pingReqsReceived',
  'relayed-ack': 'relayedAcksReceived',
  nack: 'nacksReceived',
  push: 'pushesReceived',
}

export interface GossipCoreOptions {
  config: GossipConfig
  signer: Signer
  verify: Verifier
  /** Custom record parser, so that many nodes in one process can share cached results. */
  readRecord?: RecordReader
  /** Whether a peer is allowed in the cluster. By default all peers are. Call `expel` when the result changes. */
  admits?: (id: string) => boolean
  record: OwnRecord
  /** Settings saved by an earlier run. Those with invalid signatures are ignored. */
  settings?: readonly SignedSetting[]
  /** Records of members removed by `forget`, as saved from the `dismissed` getter by an earlier run. */
  dismissed?: readonly SignedRecord[]
  software: string
  /**
   * Initial incarnation number. It should exceed that of any earlier run. If it does not, the node raises its
   * incarnation above the old one as soon as a peer reports the old one.
   */
  incarnation: number
  /** Returns random numbers in [0, 1). This is the only source of randomness. */
  random: () => number
  nowMs: number
}

export class GossipCore {
  readonly id: string
  readonly counters: CoreCounters = zeroCounters()
  readonly #config: GossipConfig
  readonly #random: () => number
  readonly #own: OwnMember
  readonly #roster: Roster
  readonly #exchange: Exchange
  readonly #awareness: Awareness
  readonly #stallDetector: StallDetector
  readonly #failureDetector: FailureDetector
  readonly #broadcasts: Broadcasts
  readonly #settings: Settings
  /** Rate limit for broadcasting received settings. Regular pings deliver the rest. */
  readonly #settingUpdateLimit: TokenBucket
  /** Members that have not yet acknowledged this node's leave message. */
  readonly #farewells = new Set<string>()
  /** Sequence number of the first probe that carried the leave message. */
  #farewellSeq = 0
  #outputs: CoreOutput[] = []
  #nextProbeMs: number
  #nextTickMs: number
  #lastExchangeMs = -Infinity
  #version = 0

  constructor(options: GossipCoreOptions) {
    const { config, signer, verify, random, nowMs } = options
    this.id = signer.id
    this.#config = config
    this.#random = random
    this.#own = new OwnMember(signer, options.software, options.record, options.incarnation, nowMs)
    this.#awareness = new Awareness(config.awarenessMax)
    this.#stallDetector = new StallDetector(config)
    this.#broadcasts = new Broadcasts(config)
    this.#settings = new Settings(signer, verify, options.admits)
    for (const signed of options.settings ?? []) this.#settings.receive(signed, nowMs)
    this.#settingUpdateLimit = new TokenBucket(SETTING_UPDATES_PER_SECOND, 2 * SETTING_UPDATES_PER_SECOND)
    this.#roster = new Roster({
      config,
      signer,
      verify,
      readRecord: options.readRecord ?? readRecord,
      admits: options.admits ?? (() => true),
      dismissed: options.dismissed ?? [],
      own: this.#own,
      awareness: this.#awareness,
      stallDetector: this.#stallDetector,
      counters: this.counters,
      actions: {
        emit: (event) => this.#emit(event),
        broadcast: (owed, receivedFrom, nowMs) => this.#queueUpdate(owed, receivedFrom, nowMs),
        contradict: (id, incarnation, last) => {
          const deadStatus = { status: 'dead', deadReason: 'silent', ageMs: 0, accusations: [] } as const
          const delta = {
            records: [last],
            statusUpdates: [{ key: shortId(id), incarnation, ...deadStatus, accusations: [] }],
          }
          this.#send(id, 'probe', { type: 'push', delta, wants: [] })
        },
        probe: (id, nowMs) => this.#failureDetector.probeAtOnce(id, nowMs),
        forged: (from) => this.#outputs.push({ type: 'forged', from }),
        warn: (state, nowMs) =>
          this.#exchange.push(state.id, [{ state, record: false, statusUpdate: true }], [], nowMs),
      },
    })
    this.#exchange = new Exchange(
      config,
      this.#roster,
      this.#settings,
      this.counters,
      random,
      (to, channel, message) => {
        this.#send(to, channel, message)
      },
    )
    this.#failureDetector = new FailureDetector(config, this.#roster, this.#awareness, this.counters, random, {
      slackMs: (nowMs) => this.#stallDetector.slackMs(nowMs),
      send: (to, message) => this.#send(to, 'probe', message),
      ping: (to, seq, isInitial, nowMs) => this.#exchange.ping(to, seq, isInitial, nowMs),
      succeeded: (nowMs) => {
        this.#stallDetector.exchangeSucceeded()
        this.#lastExchangeMs = nowMs
      },
    })
    this.#nextProbeMs = nowMs + random() * config.probeIntervalMs
    this.#nextTickMs = this.#nextProbeMs
    this.#stallDetector.expectTickAt(this.#nextTickMs)
  }

  // -- inputs ---------------------------------------------------------------------------------------------------

  receive(nowMs: number, from: string, message: Message): CoreOutput[] {
    this.#begin(nowMs)
    const sender = this.#roster.table.get(from)
    if (sender !== undefined) {
      sender.heardAtMs = nowMs
      sender.dial = undefined
    }
    this.counters[RECEIVED[message.type]]++
    this.#dispatch(nowMs, from, message)
    if (message.type === 'ack' || message.type === 'push') this.#receiveSettings(nowMs, from, message)
    return this.#end(nowMs)
  }

  /**
   * Runs due timers. Call it at `nextTickMs`. An early call is harmless, and a late call is detected as a local delay.
   */
  tick(nowMs: number): CoreOutput[] {
    this.#begin(nowMs)
    this.#roster.statuses.reapExpired(nowMs)
    this.#failureDetector.advance(nowMs)
    this.#roster.statuses.evaluateSuspects(nowMs)
    if (nowMs >= this.#nextProbeMs) {
      this.#nextProbeMs = Math.max(nowMs, this.#nextProbeMs) + this.#config.probeIntervalMs
      if (this.#roster.hasLeft) this.#announceLeave(nowMs)
      else this.#failureDetector.probeNext(nowMs)
    }
    if (nowMs >= this.#broadcasts.dueMs) this.#spread(nowMs)
    return this.#end(nowMs)
  }

  /** Called when a connection to the peer at this address is ready. Sends the initial ping immediately. */
  connected(nowMs: number, id: string, address?: string): CoreOutput[] {
    this.#begin(nowMs)
    if (address !== undefined && this.#roster.met(id, address)) this.#version++
    this.#failureDetector.connected(id, nowMs)
    return this.#end(nowMs)
  }

  /** Called when the last connection to the peer closes. This is only a hint that the peer may have failed. */
  closed(nowMs: number, id: string): CoreOutput[] {
    this.#begin(nowMs)
    this.#failureDetector.closed(id, nowMs)
    return this.#end(nowMs)
  }

  /** Called when a dial to the member's gossip port gets a TCP RST, as when the host is up without its daemon. */
  refused(nowMs: number, id: string): CoreOutput[] {
    this.#begin(nowMs)
    const state = this.#roster.table.get(id)
    if (state !== undefined) this.#roster.statuses.accuse(state, 'refused', nowMs)
    return this.#end(nowMs)
  }

  /** Records how a dial to the member failed. Overload does not explain that its kernel gives no answer. */
  dialFailed(nowMs: number, id: string, finding: DialFinding): void {
    const state = this.#roster.table.get(id)
    if (state === undefined) return
    state.dial = finding
    if (finding === 'no-answer') state.hostSilentAtMs = nowMs
  }

  /**
   * Called when a frame for the member could not be sent. A missing response to that frame is not evidence that the
   * member has failed.
   */
  unreachable(nowMs: number, id: string): CoreOutput[] {
    this.#begin(nowMs)
    this.counters.unreachable++
    this.#failureDetector.unreachable(id, nowMs)
    return this.#end(nowMs)
  }

  /** Lists the members of a page from `saved` as dead until peers confirm them. `downMs` is the age of the page. */
  restore(nowMs: number, page: Delta, downMs: number): CoreOutput[] {
    this.#begin(nowMs)
    this.#roster.restore(page, downMs, nowMs)
    return this.#end(nowMs)
  }

  /** Removes all members that are no longer allowed. */
  expel(nowMs: number): CoreOutput[] {
    this.#begin(nowMs)
    this.#roster.expel(nowMs)
    return this.#end(nowMs)
  }

  /** Removes a dead or departed member. */
  forget(nowMs: number, id: string, incarnation: number): { outputs: CoreOutput[]; isForgotten: boolean } {
    this.#begin(nowMs)
    const isForgotten = this.#roster.dismiss(id, incarnation)
    return { outputs: this.#end(nowMs), isForgotten }
  }

  /** Restores a member that `forget` removed, as dead or departed. */
  recall(nowMs: number, id: string): { outputs: CoreOutput[]; isRecalled: boolean } {
    this.#begin(nowMs)
    const isRecalled = this.#roster.recall(id, nowMs)
    return { outputs: this.#end(nowMs), isRecalled }
  }

  /**
   * Raises this node's incarnation above the given one, to refute a claim that the node is gone. Does nothing if it is
   * already higher.
   */
  outlive(nowMs: number, incarnation: number): CoreOutput[] {
    this.#begin(nowMs)
    this.#roster.refutation.outlive(incarnation, nowMs)
    return this.#end(nowMs)
  }

  setRecord(nowMs: number, record: OwnRecord): CoreOutput[] {
    this.#begin(nowMs)
    this.#roster.setRecord(record, nowMs)
    return this.#end(nowMs)
  }

  setLoad(nowMs: number, report: LoadReport): void {
    this.#exchange.setLoad(report, nowMs)
  }

  /**
   * Sends a leave message to all neighbors and repeats it every probe interval until each has acknowledged it or is
   * gone. `leaveAcksPending` counts the missing acknowledgments. The neighbors spread the leave to the other members.
   */
  leave(nowMs: number): CoreOutput[] {
    this.#begin(nowMs)
    if (!this.#roster.hasLeft) {
      for (const id of this.#roster.overlay.neighbours) this.#farewells.add(id)
      this.#failureDetector.clear()
      this.#roster.leave(nowMs)
      this.#announceLeave(nowMs)
    }
    return this.#end(nowMs)
  }

  /** Writes and broadcasts a cluster-wide setting. @throws GossipError E_GOSSIP_SETTING */
  writeSetting(nowMs: number, name: string, value: Uint8Array, wallMs: number): CoreOutput[] {
    this.#begin(nowMs)
    const setting = this.#settings.write(name, value, nowMs, wallMs)
    this.counters.settingsTaken++
    this.#outputs.push({ type: 'setting', setting })
    this.#sendSettings(this.#someNeighbours(this.#config.urgentFanout), [setting.signed])
    return this.#end(nowMs)
  }

  // -- queries --------------------------------------------------------------------------------------------------------

  /** Members to which this node keeps a connection. Returns the same array until the set changes. */
  neighbours(): readonly string[] {
    return this.#roster.overlay.neighbours
  }

  isNeighbour(id: string): boolean {
    return this.#roster.overlay.has(id)
  }

  /** This node's signed record, as sent to peers. */
  get ownRecord(): SignedRecord {
    return this.#own.state.signed
  }

  get leaveAcksPending(): number {
    return this.#farewells.size
  }

  /** The member list including this node, sorted by name and then id. Returns new objects. */
  members(nowMs: number): Member[] {
    return this.#roster.members(nowMs)
  }

  /** Calls `see` for each member in no particular order, without building a list. */
  eachMember(nowMs: number, see: (member: Member) => void): void {
    this.#roster.each(nowMs, see)
  }

  /** Returns the member, or undefined if it is unknown. */
  member(nowMs: number, id: string): Member | undefined {
    return this.#roster.member(id, nowMs)
  }

  /** Returns the records and statuses to save for a restart, in pages. */
  saved(nowMs: number): Delta[] {
    const { table, statuses, own } = this.#roster
    // A member that has left and is not needed has nothing to restore.
    let rest: PendingUpdate[] = table.all
      .filter((state) => state !== own.state && (state.status !== 'left' || statuses.isNeeded(state, nowMs)))
      .map((state) => ({ state, record: true, statusUpdate: !isPresent(state) }))
    const pages: Delta[] = []
    while (rest.length > 0) {
      const page = fillDelta(rest, SAVED_PAGE_BYTES_MAX, nowMs)
      pages.push(page.delta)
      rest = page.rest
    }
    return pages
  }

  /** The last records of members removed by `forget`, oldest first. */
  get dismissed(): SignedRecord[] {
    return this.#roster.dismissed
  }

  settings(): Setting[] {
    return this.#settings.all()
  }

  lastExchangeAgeMs(nowMs: number): number {
    return nowMs - this.#lastExchangeMs
  }

  isStale(nowMs: number): boolean {
    return this.#stallDetector.isStale(nowMs)
  }

  /** Increases with every event. */
  get version(): number {
    return this.#version
  }

  /** When `tick` is due. */
  get nextTickMs(): number {
    return this.#nextTickMs
  }

  // -- before and after every input -----------------------------------------------------------------------------------

  #begin(nowMs: number): void {
    this.#outputs = []
    const { lateMs, stalled } = this.#stallDetector.observe(nowMs)
    if (lateMs > 0) {
      this.#roster.suspicions.shift(lateMs)
      this.#failureDetector.shift(lateMs)
      this.#nextProbeMs = Math.max(this.#nextProbeMs, nowMs)
    }
    if (stalled) {
      // Drop the pending probes. Their acks may have been queued since before the stall and prove nothing about the
      // present.
      this.#failureDetector.clear()
      this.#awareness.stalled()
      this.counters.stalls++
    }
  }

  #end(nowMs: number): CoreOutput[] {
    this.#nextTickMs = Math.min(
      this.#nextProbeMs,
      this.#failureDetector.nextDueMs(),
      this.#roster.statuses.suspicionDueMs(nowMs),
      this.#broadcasts.dueMs,
    )
    this.#stallDetector.expectTickAt(this.#nextTickMs)
    return this.#outputs
  }

  // -- exchanges ------------------------------------------------------------------------------------------------

  #dispatch(nowMs: number, from: string, message: Message): void {
    switch (message.type) {
      case 'ping':
        return this.#exchange.onPing(nowMs, from, message)
      case 'ack':
        this.#failureDetector.onAck(message.seq, from, nowMs)
        if (this.#roster.hasLeft && message.seq >= this.#farewellSeq) this.#farewells.delete(from)
        return this.#exchange.onAck(nowMs, from, message)
      case 'ping-req':
        return this.#failureDetector.onPingReq(message.seq, from, message.target, nowMs)
      case 'relayed-ack':
        return this.#failureDetector.onRelayedAck(message.seq, from, nowMs)
      case 'nack':
        return this.#failureDetector.onNack(message.seq, from, nowMs)
      case 'push':
        return this.#exchange.onPush(nowMs, from, message)
    }
  }

  // -- broadcasts -----------------------------------------------------------------------------------------------------

  #queueUpdate(owed: PendingUpdate, receivedFrom: string | undefined, nowMs: number): void {
    const { urgentFanout, forwardFanout } = this.#config
    if (receivedFrom === undefined) this.#broadcasts.originate(owed, urgentFanout, nowMs)
    else if (this.#broadcasts.forward(owed, forwardFanout, receivedFrom, nowMs)) this.counters.newsForwarded++
    else this.counters.newsSuppressed++
  }

  /**
   * Sends the queued updates to random neighbors. Each update goes to as many of the selected neighbors as its fanout
   * specifies.
   */
  #spread(nowMs: number): void {
    const updates = this.#broadcasts.take()
    const widest = updates[0]?.fanout ?? 0
    const recipients = this.#someNeighbours(widest)
    for (const [place, to] of recipients.entries()) {
      const owed = updates.filter(({ fanout, heardFrom: receivedFrom, owed: { state } }) => {
        return place < fanout && receivedFrom !== to && state.id !== to && !state.quiet
      })
      this.#pushUrgent(
        to,
        owed.map((item) => item.owed),
        nowMs,
      )
    }
  }

  #someNeighbours(count: number): string[] {
    const { neighbours } = this.#roster.overlay
    const picked = new Set<string>()
    if (neighbours.length <= count) return [...neighbours]
    while (picked.size < count) picked.add(neighbours[Math.floor(this.#random() * neighbours.length)]!)
    return [...picked]
  }

  #pushUrgent(to: string, owed: readonly PendingUpdate[], nowMs: number): void {
    const { delta } = fillDelta(owed, this.#config.probeDeltaBytesMax, nowMs)
    if (!isEmptyDelta(delta)) this.#send(to, 'probe', { type: 'push', delta, wants: [] })
  }

  // -- settings -------------------------------------------------------------------------------------------------

  #receiveSettings(nowMs: number, from: string, message: Extract<Message, { type: 'ack' | 'push' }>): void {
    const { settings } = message
    if (settings === undefined) return
    const updates: SignedSetting[] = []
    for (const signed of settings) {
      const verdict = this.#settings.receive(signed, nowMs)
      if (verdict === 'news') updates.push(signed)
      if (verdict === 'refused' || verdict === 'forged') this.counters.settingsRefused++
      if (verdict === 'limited') this.counters.settingsLimited++
      if (verdict !== 'forged') continue
      this.counters.signaturesForged++
      this.#outputs.push({ type: 'forged', from })
      break
    }
    for (const setting of this.#settings.all()) {
      if (!updates.some(({ bytes }) => Buffer.compare(bytes, setting.signed.bytes) === 0)) continue
      this.counters.settingsTaken++
      this.#outputs.push({ type: 'setting', setting })
    }
    if (updates.length > 0 && this.#settingUpdateLimit.take(nowMs)) {
      const recipients = this.#someNeighbours(this.#config.forwardFanout).filter((id) => id !== from)
      this.#sendSettings(recipients, updates)
    }
    // An ack contains all of its sender's cluster settings, so reply with any settings that the sender lacks.
    if (message.type === 'ack') this.#sendSettings([from], this.#lackedBy(settings))
  }

  #lackedBy(held: readonly SignedSetting[]): SignedSetting[] {
    const own = this.#settings.all().map(({ signed }) => signed)
    return own.filter(({ bytes }) => held.every((other) => Buffer.compare(other.bytes, bytes) !== 0))
  }

  #sendSettings(ids: readonly string[], settings: SignedSetting[]): void {
    if (settings.length === 0) return
    for (const to of ids) this.#send(to, 'probe', { type: 'push', delta: EMPTY_DELTA, wants: [], settings })
  }

  // -- leaving --------------------------------------------------------------------------------------------------

  #announceLeave(nowMs: number): void {
    for (const id of this.#farewells) {
      const state = this.#roster.table.get(id)
      if (state === undefined || state.presentAt < 0) {
        this.#farewells.delete(id)
        continue
      }
      const seq = this.#failureDetector.start(id, true, nowMs)
      if (this.#farewellSeq === 0 && seq !== undefined) this.#farewellSeq = seq
    }
  }

  // -- outputs --------------------------------------------------------------------------------------------------

  #send(to: string, channel: Channel, message: Message): void {
    this.#outputs.push({ type: 'send', to, channel, message })
  }

  #emit(event: MembershipEvent): void {
    this.#version++
    this.#outputs.push({ type: 'event', event })
  }
}
