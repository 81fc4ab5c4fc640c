/**
 * One member, complete but for time and the network: the core (core.ts), its links (links.ts), and one timer. It decides
 * nothing about members; it turns connections, frames and timers into inputs of the core, and the core's outputs into
 * frames and events. Everything here is a synchronous call, so the daemon and the simulator run the same code.
 */
import { decodeAsk } from './links/ask-codec.ts'
import { Asks, type Answerer } from './links/asks.ts'
import type { GossipConfig } from './config.ts'
import { GossipCore, type GossipCoreOptions, type CoreOutput } from './members/core.ts'
import type { SignedRecord } from './members/member-record.ts'
import { decodeMessage, encodeMessage, type Rumour } from './members/messages.ts'
import { endpointOf, endpointText, hostOf, isDialable, type Place } from './endpoint.ts'
import { Links } from './links/links.ts'
import type { Clock, Lane, Network, NetworkHandlers, PeerConnection } from './network.ts'
import type { LoadReport, MembershipEvent, OwnRecord, Setting } from './types.ts'
import type { CoreCounters, AskCounters, LinkCounters } from './counters.ts'
import { INCOMPLETE_REASON, Strangers, TWIN_REASON } from './rate-limit.ts'

export interface PeerOptions {
  core: Omit<GossipCoreOptions, 'nowMs'>
  network: Network
  clock: Clock
  /** Addresses of seeds, as `endpointText` writes them; our own is ignored. */
  seeds: readonly string[]
  /** Addresses of members from before a restart. */
  known?: readonly string[]
  /** Addresses where we listen, if they are not what our record says. */
  listen?: readonly string[]
  onEvent: (event: MembershipEvent) => void
  onSetting?: (setting: Setting) => void
  /** Processor time of this thread, ms, for what others ask; absent: it is not measured. */
  processorMs?: (() => number) | undefined
}

/** Counters for metrics. The last three are gauges. */
export type PeerCounters = CoreCounters &
  LinkCounters &
  AskCounters & { links: number; connections: number; addresses: number }

/** Time by which a timer must be too early to be set anew: what it was set for has happened, an answer say. */
const EARLY_MS = 20
/** Name under which twins are counted, whatever their address. */
const TWIN_KEY = 'twin'

export class Peer {
  readonly core: GossipCore
  readonly handlers: NetworkHandlers
  readonly #config: GossipConfig
  readonly #clock: Clock
  readonly #links: Links
  readonly #asks: Asks
  readonly #strangers: Strangers
  readonly #twins: Strangers
  readonly #onEvent: (event: MembershipEvent) => void
  readonly #onSetting: (setting: Setting) => void
  /** Addresses where this node itself is found: nobody else is there. */
  readonly #listen: ReadonlySet<string>
  #own: string
  /** Place where this node says it is. */
  readonly #place: Place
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
    this.#strangers = new Strangers(core.config.strangerEveryMs)
    this.#twins = new Strangers(core.config.strangerEveryMs)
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
        unreachable: (id) => {
          this.#drive((nowMs) => this.core.unreachable(nowMs, id))
          this.#asks.unreachable(id)
        },
        stranger: (address, reason) => this.#stranger(address, reason),
        twin: (address) => this.#twin(address),
      },
    })
    this.#asks = new Asks({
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
      frame: (connection, lane, frame) => this.#frame(connection, lane, frame),
      closed: (connection) => this.#guarded(() => this.#links.closed(connection)),
      unsupported: ({ peer }, lane) => {
        if (lane === 'ask') this.#guarded(() => this.#asks.unsupported(peer))
      },
      stranger: (address, reason) => this.#stranger(address, reason),
    }
  }

  /** Begins to dial and to probe, once the network has started. */
  begin(): void {
    this.#running = true
    this.#drive((nowMs) => this.core.tick(nowMs))
    this.#sweep()
  }

  /** Says goodbye; `farewellsPending` tells how many have yet to confirm it. */
  leave(): void {
    this.#drive((nowMs) => this.core.leave(nowMs))
  }

  get farewellsPending(): number {
    return this.core.farewellsPending
  }

  /** Stops all timers and aborts every connection. The network is the owner's to stop. */
  stop(): void {
    this.#running = false
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#links.stop()
    this.#asks.stop()
  }

  /** Asks one member, this one included. `done` is called once, with the answer or with why there is none. */
  ask(...[to, topic, content, timeoutMs, done, bytesMax]: Parameters<Asks['ask']>): void {
    if (!this.#running) return done({ ok: false, failure: 'unreachable', text: 'this node does not run' })
    this.#guarded(() => this.#asks.ask(to, topic, content, timeoutMs, done, bytesMax))
  }

  /** Answers questions about this topic. Returns a function that ends that. Throws for a topic that is answered already. */
  serve(topic: string, answerer: Answerer, bytesMax?: number): () => void {
    const guarded: Answerer = (from, content, reply, signal, bill) =>
      answerer(from, content, (answer) => this.#guarded(() => reply(answer)), signal, bill)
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

  /** Notes an address where somebody may be. */
  discovered(address: string): void {
    if (this.#isOwn(address) || !isDialable(hostOf(address), this.#place.gossipAddress)) return
    this.#links.contacts.noteAddress(address, 'found')
    this.#schedule()
  }

  /** Addresses of the others, those included that are dead at the moment: to be remembered for a restart. */
  addresses(): { id: string; address: string }[] {
    const dialled = [...this.#addresses].filter(([, address]) => this.#links.contacts.has(address))
    return dialled.map(([id, address]) => ({ id, address }))
  }

  /** Replaces these connections, each without a gap if its peer can be dialled; they end within `withinMs`. */
  renew(connections: readonly PeerConnection[], withinMs: number): void {
    for (const connection of connections) this.#links.renew(connection, withinMs)
    this.#schedule()
  }

  /** Ends the links and the membership of those whom `admits` of the core's options does not admit any more. */
  expel(): void {
    this.#drive((nowMs) => this.core.expel(nowMs))
    this.#links.expel()
    this.#schedule()
  }

  /**
   * Forgets a member that is gone.
   * @returns false if it lives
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
   * Makes a forgotten member known again.
   * @returns false if it is known, or nothing is left of it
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

  /** Begins a life above this incarnation: see the core. */
  outlive(incarnation: number): void {
    this.#drive((nowMs) => this.core.outlive(nowMs, incarnation))
  }

  /** Takes records as if somebody had just told them: they are signed, so it does not matter who. */
  learn(records: readonly SignedRecord[], rumours: readonly Rumour[] = []): void {
    const delta = { records: [...records], rumours: [...rumours] }
    this.#drive((nowMs) => this.core.receive(nowMs, this.core.id, { type: 'push', delta, wants: [] }))
  }

  isLinked(id: string): boolean {
    return this.#links.isLinked(id)
  }

  /** Host at the far end of the link to this member, and whether this node has dialled it; undefined: there is no link. */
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

  #frame(connection: PeerConnection, lane: Lane, frame: Uint8Array): void {
    if (!this.#running) return
    const judged = this.#links.received(connection, lane, frame.length)
    if (judged === 'ignored') return
    if (lane === 'ask') return this.#guarded(() => this.#ask(connection, frame, judged === 'limited'))
    if (judged === 'limited') return
    const verdict = decodeMessage(frame)
    if (verdict.ok) this.#drive((nowMs) => this.core.receive(nowMs, connection.peer, verdict.message))
    else this.#guarded(() => this.#links.refuse(connection, `a message is refused (${verdict.reason})`))
  }

  #ask(connection: PeerConnection, frame: Uint8Array, isLimited: boolean): void {
    const verdict = decodeAsk(frame)
    if (!verdict.ok) {
      if (verdict.reason === 'version') this.#asks.counters.asksOfOtherVersions++
      else this.#links.refuse(connection, `a question is refused (${verdict.reason})`)
    } else if (!isLimited) {
      const excess = this.#asks.received(connection.peer, verdict.message)
      if (excess !== undefined) this.#links.refuse(connection, excess)
    } else if (verdict.message.kind === 'question') this.#asks.refuse(connection.peer, verdict.message.seq)
  }

  #stranger(address: string, reason: string): void {
    if (reason === TWIN_REASON) return this.#twin(address)
    // A member dialled while we stood still, or hedged its dial: no reason to wake anybody.
    if (reason === INCOMPLETE_REASON && this.#isMembers(address)) return
    if (!this.#running || !this.#strangers.shouldReport(address, this.#clock.now())) return
    this.#onEvent({ type: 'stranger', address, reason })
  }

  /** Whether a member has this address. One that left counts until it is forgotten, since it dials when it returns. */
  #isMembers(host: string): boolean {
    let isFound = false
    this.core.eachMember(this.#clock.now(), ({ record, self }) => {
      isFound ||= !self && endpointOf(record, this.#place)?.address === host
    })
    return isFound
  }

  #twin(address: string): void {
    if (!this.#running || !this.#twins.shouldReport(TWIN_KEY, this.#clock.now())) return
    this.#onEvent({ type: 'twin', address })
  }

  #drive(input: (nowMs: number) => CoreOutput[]): void {
    for (const output of input(this.#clock.now())) {
      if (output.type === 'send') this.#send(output.to, output.lane, output)
      else if (output.type === 'setting') this.#onSetting(output.setting)
      else if (output.type === 'forged') this.#links.shutOut(output.from, 'it passes on what is forged')
      else if (output.event.type === 'twin') this.#twin(output.event.address)
      else {
        this.#note(output.event)
        this.#onEvent(output.event)
      }
    }
    this.#schedule()
  }

  #send(to: string, lane: Lane, { message }: Extract<CoreOutput, { type: 'send' }>): void {
    if (this.#running) this.#links.send(to, lane, encodeMessage(message), message.type === 'ping')
  }

  // -- time ---------------------------------------------------------------------------------------------------------

  #schedule(): void {
    const atMs = Math.min(this.core.nextTickMs, this.#links.dueMs, this.#asks.dueMs)
    if (!this.#running || atMs === Infinity) return
    if (atMs >= this.#timerAtMs && atMs < this.#timerAtMs + EARLY_MS) return
    // The timer is overdue, and about to wake us: only then is it known how late we are.
    if (this.#timerAtMs <= this.#clock.now()) return
    this.#cancelTimer?.()
    this.#timerAtMs = atMs
    this.#cancelTimer = this.#clock.schedule(atMs, () => this.#wake(atMs))
  }

  #wake(dueMs: number): void {
    this.#timerAtMs = Infinity
    const nowMs = this.#clock.now()
    if (nowMs - dueMs > this.#config.lateToleranceMs) this.#links.forgive(nowMs - dueMs)
    if (nowMs >= this.core.nextTickMs) this.#drive((now) => this.core.tick(now))
    if (nowMs >= this.#asks.dueMs) this.#asks.sweep(nowMs)
    this.#sweep()
  }

  #sweep(): void {
    this.#follow()
    if (this.#clock.now() >= this.#links.dueMs) this.#links.sweep(this.#clock.now())
    this.#schedule()
  }

  // -- members ------------------------------------------------------------------------------------------------------

  /**
   * Keeps the links in step with the members. Forgotten ones that were met stay in the dial book, unless the operator says that
   * they are gone: they may only be cut off.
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

function ownEndpoint({ gossipAddress: address, gossipPort: port }: Place): string {
  return endpointText({ address, port })
}
