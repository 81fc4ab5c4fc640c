/**
 * Connection manager. Opens connections (links) to neighbors and to members with queued messages, replaces unresponsive
 * connections, and closes idle ones. Per-peer connection state is in peering.ts. Addresses and dial scheduling are in
 * contacts.ts and dialler.ts. This file feeds them connections, frames and time, and carries out their decisions.
 *
 * An idle connection is closed without notifying the peer. This is safe because a peer reacts to a close only if this
 * node is its overlay neighbor, and connections between neighbors never become idle: neighbors probe each other more
 * often than the idle timeout. If the two nodes briefly disagree on whether they are neighbors, the next probe reopens
 * the connection.
 */
import type { GossipConfig } from '../config.ts'
import { Contacts } from './contacts.ts'
import { DialTable, type DialEntry } from './dial-table.ts'
import { Dialler } from './dialler.ts'
import { hostOf } from '../endpoint.ts'
import type { DialFailure, Channel, Network, PeerConnection } from '../network.ts'
import { PeerLink, Peering } from './peering.ts'
import type { Offer } from './rpc.ts'
import { zeroTrafficCounters, type LinkCounters } from '../counters.ts'
import { BanList } from '../rate-limit.ts'
import type { DialFinding } from '../types.ts'

/** Consecutive failed handshakes that indicate a cluster key mismatch rather than a transient error. */
const KEY_FAILURES = 2

interface LinkEvents {
  connected(id: string): void
  /** The last connection to the peer closed, other than by this node's idle timeout. */
  closed(id: string): void
  /** The peer's gossip port refused a dial, and no other connection to the peer exists. */
  refused(id: string): void
  dialFailed(id: string, finding: DialFinding): void
  /** Messages to the peer could not be sent. */
  unreachable(id: string): void
  unknownPeer(address: string, reason: string): void
  /** Another node uses this node's identity. */
  duplicateId(address: string): void
}

interface LinkOptions {
  network: Network
  config: GossipConfig
  now: () => number
  random: () => number
  /** Whether the peer is allowed to connect. */
  admits: (id: string) => boolean
  /** Whether the peer needs a connection for frames queued elsewhere, such as RPC requests. */
  needs?: (id: string) => boolean
  events: LinkEvents
}

export class Links {
  /** Known peer addresses. The owner of this object keeps them up to date. */
  readonly contacts: Contacts
  readonly #network: Network
  readonly #config: GossipConfig
  readonly #now: () => number
  readonly #admits: (id: string) => boolean
  readonly #events: LinkEvents
  readonly #dialTable: DialTable
  readonly #dialler: Dialler
  readonly #pending: Pending
  readonly #peerings = new Map<string, Peering>()
  readonly #links = new Map<PeerConnection, PeerLink>()
  /** Peers whose connections have a pending timer. Connections to other peers need no periodic check. */
  readonly #watched = new Set<Peering>()
  #neighbours = new Set<string>()
  readonly #flooders = new BanList()
  readonly #counters = zeroTrafficCounters()
  #dueMs = Infinity
  #stopped = false

  constructor({ network, config, now, random, admits, needs: others = () => false, events }: LinkOptions) {
    this.#network = network
    this.#config = config
    this.#now = now
    this.#admits = admits
    this.#events = events
    this.#dialTable = new DialTable(config.redialMinMs, config.redialMaxMs, random)
    this.#pending = new Pending(config.pendingMs)
    const needs = {
      isLinked: (id: string) => this.#peerings.get(id)?.current.isToBeReplaced === false,
      isWanted: (id: string) => this.#neighbours.has(id) || this.#pending.has(id) || others(id),
      isLive: (id: string) => this.contacts.isLive(id),
    }
    const results = {
      connected: (entry: DialEntry, connection: PeerConnection) => this.#adopt(connection, entry),
      failed: (entry: DialEntry, failure: DialFailure, isAccepted: boolean) =>
        this.#dialFailed(entry, failure, isAccepted),
    }
    this.#dialler = new Dialler(network, this.#dialTable, config, needs, results, now)
    this.contacts = new Contacts({
      ownId: network.id,
      config,
      dialTable: this.#dialTable,
      dialler: this.#dialler,
      now,
      random,
    })
  }

  // -- public interface -----------------------------------------------------------------------------------------------

  /** Sets the members that get a persistent connection. */
  setNeighbours(ids: readonly string[]): void {
    const before = this.#neighbours
    this.#neighbours = new Set(ids)
    for (const id of before) {
      if (this.#neighbours.has(id)) continue
      const peering = this.#peerings.get(id)
      if (peering !== undefined) this.#attend(peering)
      this.#dialler.touch(id)
    }
    for (const id of ids) if (!before.has(id)) this.#dialler.touch(id)
  }

  /** Sends a frame, or queues it until the connection is established. `owing` is true if a response is expected. */
  send(to: string, channel: Channel, frame: Uint8Array, owing: boolean): void {
    const nowMs = this.#now()
    const peering = this.#peerings.get(to)
    if (peering !== undefined) {
      if (!this.#transmit(peering, peering.current, channel, frame, owing, nowMs)) this.#counters.framesDropped++
      return
    }
    if (
      this.#stopped ||
      this.#dialTable.byId(to).length === 0 ||
      !this.#pending.add(to, { channel, frame, owing }, nowMs)
    ) {
      this.#counters.framesDropped++
      return
    }
    this.#soon(this.#pending.dueMs)
    this.#dialler.hurry(to, nowMs)
  }

  /**
   * Sends a frame if the peer is connected. Otherwise starts a dial without queuing the frame: the caller must keep the
   * frame, and its `needs` callback must return true for the peer.
   */
  offer(to: string, channel: Channel, frame: Uint8Array): Offer {
    const nowMs = this.#now()
    const peering = this.#peerings.get(to)
    if (peering !== undefined)
      return this.#transmit(peering, peering.current, channel, frame, false, nowMs) ? 'taken' : 'full'
    if (this.#stopped || this.#dialTable.byId(to).length === 0) return 'nowhere'
    this.#dialler.hurry(to, nowMs)
    return 'no link'
  }

  /** Re-evaluates a member after the result of `needs` may have changed. */
  reconsider(id: string): void {
    this.#dialler.touch(id)
  }

  /** Remote IP address of the connection to the member. */
  hostOf(id: string): string | undefined {
    const peering = this.#peerings.get(id)
    return peering && hostOf(peering.current.connection.address)
  }

  /** Whether the connection to the member is outbound, which proves that the member is reachable at that address. */
  hasDialled(id: string): boolean {
    return this.#peerings.get(id)?.current.connection.direction === 'outbound'
  }

  isLinked(id: string): boolean {
    return this.#peerings.has(id)
  }

  /** Numbers of active connections, all connections and known addresses. */
  get gauges(): { links: number; connections: number; addresses: number } {
    return { links: this.#peerings.size, connections: this.#links.size, addresses: this.#dialTable.size }
  }

  get counters(): LinkCounters {
    return { ...this.#counters, ...this.#dialler.counters }
  }

  get dueMs(): number {
    return Math.min(this.#dueMs, this.#dialler.dueMs)
  }

  /** Extends response deadlines after a local delay, because responses may be waiting unread. */
  extendDeadlines(lateMs: number): void {
    this.#dialler.late(this.#now())
    for (const link of this.#links.values()) link.extendDeadline(lateMs)
  }

  /** Handles the deadlines that have passed, and recomputes those up to `aheadMs`. */
  sweep(nowMs: number, aheadMs = nowMs): void {
    if (this.#stopped) return
    for (const { id, frames } of this.#pending.expired(nowMs)) {
      this.#counters.framesDropped += frames
      this.#dialler.touch(id)
    }
    for (const peering of this.#watched) {
      if (aheadMs < peering.checkAtMs) continue
      for (const link of peering.over(nowMs)) this.#drop(link, 'surplus connection')
      this.#inspect(peering, nowMs)
      if (this.#peerings.get(peering.id) === peering) this.#attend(peering)
    }
    this.#dueMs = this.#pending.dueMs
    for (const { checkAtMs: lookAtMs } of this.#watched) this.#soon(lookAtMs)
    if (nowMs >= this.#dialler.dueMs) this.#dialler.sweep(nowMs)
  }

  /**
   * Replaces a connection and closes it within `withinMs`. There is no interruption if the peer can be dialed.
   * Replacing a recently opened connection may take 2 s longer: two connections opened within 2 s are treated as
   * simultaneous dials, and the tie-break could keep the old one.
   */
  renew(connection: PeerConnection, withinMs: number): void {
    const link = this.#links.get(connection)
    if (link === undefined) return
    link.renew(this.#now(), withinMs)
    const peering = this.#peerings.get(connection.peer)
    if (peering !== undefined) this.#attend(peering)
  }

  /** Disconnects all peers that are no longer allowed. */
  expel(): void {
    for (const id of this.#peerings.keys()) if (!this.#admits(id)) this.#endAll(id, 'not on the allow-list')
  }

  /** Aborts all connections immediately, like a killed process. */
  stop(): void {
    this.#stopped = true
    this.#dialler.stop()
    this.#pending.clear()
    this.#dueMs = Infinity
    for (const link of this.#links.values()) link.connection.abort('stopping')
    this.#links.clear()
    this.#peerings.clear()
    this.#watched.clear()
  }

  // -- network events -------------------------------------------------------------------------------------------------

  opened(connection: PeerConnection): void {
    this.#adopt(connection, undefined)
  }

  /**
   * Applies the rate limit to a received frame. RPC frames have a separate budget, so that heavy RPC traffic cannot
   * cause probes to be dropped.
   */
  received(connection: PeerConnection, channel: Channel, bytes: number): 'taken' | 'limited' | 'ignored' {
    const link = this.#links.get(connection)
    const peering = this.#peerings.get(connection.peer)
    if (link === undefined || peering === undefined) return 'ignored'
    const nowMs = this.#now()
    if (link.received(nowMs)) this.#dialler.touch(connection.peer)
    this.#counters.framesReceived++
    this.#counters.bytesReceived += bytes
    const rateLimit = channel === 'ask' ? peering.askRateLimit : peering.rateLimit
    const verdict = rateLimit.evaluate(bytes, nowMs)
    if (verdict === 'limited') this.#counters.framesLimited++
    if (verdict !== 'flood') return verdict
    this.ban(connection.peer, 'the peer is flooding this node')
    return 'ignored'
  }

  /** Disconnects and temporarily bans a peer that floods or sends forged data. */
  ban(id: string, reason: string): void {
    const peering = this.#peerings.get(id)
    if (peering === undefined) return
    this.#flooders.ban(id, this.#now())
    this.#events.unknownPeer(hostOf(peering.current.connection.address), reason)
    this.#endAll(id, reason)
  }

  /** Closes a connection on which the peer sent an invalid message. */
  refuse(connection: PeerConnection, reason: string): void {
    this.#counters.framesRefused++
    this.#events.unknownPeer(hostOf(connection.address), reason)
    const link = this.#links.get(connection)
    if (link !== undefined) this.#drop(link, reason)
  }

  closed(connection: PeerConnection): void {
    const link = this.#links.get(connection)
    if (link !== undefined) this.#ended(link, false)
  }

  // -- links ----------------------------------------------------------------------------------------------------------

  #endAll(id: string, reason: string): void {
    for (const link of this.#peerings.get(id)?.links ?? []) this.#drop(link, reason)
  }

  #adopt(connection: PeerConnection, entry: DialEntry | undefined): void {
    const nowMs = this.#now()
    if (this.#stopped) return connection.abort('stopping')
    if (connection.peer === this.#network.id) {
      connection.abort('own identity')
      this.#events.duplicateId(connection.address)
      return
    }
    const bar = this.#bar(connection, nowMs)
    if (bar !== undefined) {
      if (entry !== undefined) this.#dialTable.failed(entry, nowMs)
      return connection.abort(bar)
    }
    const link = new PeerLink(connection, nowMs)
    this.#links.set(connection, link)
    const peering = this.#takesOver(link)
    if (peering === undefined) return
    this.#dialler.touch(connection.peer)
    for (const { channel, frame, owing } of this.#pending.take(connection.peer)) {
      // Sending the previous frame may have closed the connection.
      const isTaken = this.#links.has(connection) && this.#transmit(peering, link, channel, frame, owing, nowMs)
      if (!isTaken) this.#counters.framesDropped++
    }
    if (this.#links.has(connection)) this.#events.connected(connection.peer)
  }

  /**
   * Adds a connection to the peer's connection state (`Peering`). Returns that state if the new connection became the
   * active one.
   */
  #takesOver(link: PeerLink): Peering | undefined {
    const { peer } = link.connection
    const held = this.#peerings.get(peer)
    const peering = held ?? new Peering(this.#network.id, link, this.#config)
    if (held === undefined) this.#peerings.set(peer, peering)
    const { isNewer, excess } = held?.settle(link) ?? { isNewer: true, excess: undefined }
    this.#attend(peering)
    if (excess !== undefined) this.#drop(excess, 'too many connections')
    return isNewer ? peering : undefined
  }

  #transmit(
    peering: Peering,
    link: PeerLink,
    channel: Channel,
    frame: Uint8Array,
    owing: boolean,
    nowMs: number,
  ): boolean {
    // Schedule a check for the base response timeout. The check may come too early, because the timeout is longer for a
    // peer that was unresponsive before.
    if (link.sent(owing, nowMs)) this.#scheduleCheck(peering, nowMs + this.#config.silentStreamMs)
    if (!link.connection.send(channel, frame)) return false
    this.#counters.framesSent++
    this.#counters.bytesSent += frame.length
    return true
  }

  #inspect(peering: Peering, nowMs: number): void {
    const { id, current } = peering
    const finding = peering.inspect(this.#neighbours.has(id), nowMs)
    switch (finding) {
      case 'in order':
        return
      case 'silent':
        this.#counters.silentLinks++
        return this.#dialler.hurry(id, nowMs)
      case 'renewal due':
        return this.#dialler.hurry(id, nowMs)
      case 'idle':
        this.#counters.idleLinks++
        return this.#drop(current, finding, true)
      case 'no answer':
      case 'to be renewed':
        return this.#drop(current, finding)
    }
  }

  /** Closes a connection from this side. */
  #drop(link: PeerLink, reason: string, quietly = false): void {
    this.#ended(link, quietly)
    link.connection.abort(reason)
  }

  #ended(link: PeerLink, quietly: boolean): void {
    const id = link.connection.peer
    this.#links.delete(link.connection)
    const peering = this.#peerings.get(id)
    if (peering === undefined) return
    if (peering.end(link)) return this.#attend(peering)
    this.#peerings.delete(id)
    this.#watched.delete(peering)
    for (const other of peering.links) {
      if (other === link) continue
      this.#links.delete(other.connection)
      other.connection.abort('surplus connection')
    }
    if (this.#stopped) return
    this.contacts.linkEnded(id, this.#now() - link.openedAtMs)
    if (!quietly) this.#events.closed(id)
  }

  // -- failures and timers --------------------------------------------------------------------------------------------

  #dialFailed(entry: DialEntry, failure: DialFailure, isAccepted: boolean): void {
    if (entry.keyFailures >= KEY_FAILURES)
      this.#events.unknownPeer(entry.address, "the peer rejects this node's cluster key")
    if (failure === 'self') this.#events.duplicateId(entry.address)
    for (const id of entry.ids) {
      for (let dropped = this.#pending.take(id).length; dropped > 0; dropped--) this.#counters.framesDropped++
      this.#events.dialFailed(id, findingOf(failure, isAccepted))
      // If a connection to the peer exists, the refusal came from a firewall and not from the peer.
      if (this.#peerings.has(id)) continue
      if (failure === 'refused') this.#events.refused(id)
      if (failure !== 'self') this.#events.unreachable(id)
    }
    this.#dialler.reconsider(entry)
  }

  /** Returns the reason to reject the peer, or undefined if it is allowed. */
  #bar({ peer, address }: PeerConnection, nowMs: number): string | undefined {
    if (this.#flooders.isBanned(peer, nowMs)) return 'temporarily banned'
    if (this.#admits(peer)) return undefined
    this.#events.unknownPeer(hostOf(address), `${peer} is not on the allow-list`)
    return 'not on the allow-list'
  }

  /** Schedules the next timeout check of a peer's connections. */
  #attend(peering: Peering): void {
    peering.checkAtMs = Infinity
    const dueMs = peering.dueMs(this.#neighbours.has(peering.id))
    if (dueMs < Infinity) this.#scheduleCheck(peering, dueMs)
    else this.#watched.delete(peering)
  }

  #scheduleCheck(peering: Peering, atMs: number): void {
    if (this.#peerings.get(peering.id) !== peering) return
    if (atMs < peering.checkAtMs) peering.checkAtMs = atMs
    this.#watched.add(peering)
    this.#soon(atMs)
  }

  #soon(atMs: number): void {
    if (atMs < this.#dueMs) this.#dueMs = atMs
  }
}

function findingOf(failure: DialFailure, isAccepted: boolean): DialFinding {
  if (failure === 'unreachable') return isAccepted ? 'no-handshake' : 'no-answer'
  return failure === 'refused' ? failure : 'handshake-failed'
}

interface PendingFrame {
  channel: Channel
  frame: Uint8Array
  /** Whether a response to the frame is expected. */
  owing: boolean
}

interface Queue {
  readonly frames: PendingFrame[]
  bytes: number
  readonly untilMs: number
}

/** Maximum peers with queued frames. */
const PENDING_PEERS_MAX = 64
export const PENDING_FRAMES_MAX = 16
const PENDING_BYTES_MAX = 65_536

/**
 * Queues messages while their connection is being set up. The limits on count, size and age are low, because a late
 * message is useless and the next exchange makes up for a lost one.
 */
class Pending {
  readonly #waitMs: number
  readonly #queues = new Map<string, Queue>()

  constructor(waitMs: number) {
    this.#waitMs = waitMs
  }

  has(id: string): boolean {
    return this.#queues.has(id)
  }

  /** Queues a frame. Returns false if the queue is full. */
  add(id: string, frame: PendingFrame, nowMs: number): boolean {
    let queue = this.#queues.get(id)
    if (queue === undefined) {
      if (this.#queues.size >= PENDING_PEERS_MAX) return false
      queue = { frames: [], bytes: 0, untilMs: nowMs + this.#waitMs }
      this.#queues.set(id, queue)
    }
    if (queue.frames.length >= PENDING_FRAMES_MAX || queue.bytes + frame.frame.length > PENDING_BYTES_MAX) return false
    queue.frames.push(frame)
    queue.bytes += frame.frame.length
    return true
  }

  /** Removes and returns the peer's queued frames, in order. */
  take(id: string): readonly PendingFrame[] {
    const queue = this.#queues.get(id)
    this.#queues.delete(id)
    return queue?.frames ?? []
  }

  /** Removes expired queues. Returns each peer's id and number of dropped frames. */
  expired(nowMs: number): { id: string; frames: number }[] {
    const over: { id: string; frames: number }[] = []
    for (const [id, { untilMs, frames }] of this.#queues) if (nowMs >= untilMs) over.push({ id, frames: frames.length })
    for (const { id } of over) this.#queues.delete(id)
    return over
  }

  get dueMs(): number {
    let dueMs = Infinity
    for (const { untilMs } of this.#queues.values()) dueMs = Math.min(dueMs, untilMs)
    return dueMs
  }

  clear(): void {
    this.#queues.clear()
  }
}
