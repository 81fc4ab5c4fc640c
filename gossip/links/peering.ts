/**
 * Connection state for one peer. PeerLink tracks the health of a single connection, and Peering selects the active
 * connection. This module does no I/O: the time is passed in.
 */
import { doubledMs } from '../../system/backoff.ts'
import type { PeerConnection } from '../network.ts'
import type { GossipConfig } from '../config.ts'
import { PeerRateLimit } from '../rate-limit.ts'

/** Two connections between the same nodes count as simultaneous dials if they open within this time. */
const SIMULTANEOUS_MS = 2_000
/** An unresponsive connection is kept for this multiple of the response timeout while its replacement is dialed. */
const GIVE_UP_FACTOR = 2

/** Connection timeouts. */
interface LinkTimeouts {
  /** Response timeout. */
  silentMs: number
  /** Idle timeout. Infinity disables it. */
  idleMs: number
}

/**
 * Result of a connection check. The states `silent` (unresponsive) and `renewal due` are returned once and make the
 * caller dial a replacement. The states `no answer`, `to be renewed` and `idle` make the caller close the connection.
 */
type LinkState = 'in order' | 'silent' | 'renewal due' | 'no answer' | 'to be renewed' | 'idle'

/**
 * Timers of one connection: response timeout, requested renewal and idle timeout.
 *
 *     in order ──no response for `silentMs`──▶ silent: redial ──2 × `silentMs`, or replacement ready──▶ aborted
 *        ▲                                       │
 *        └────────────any frame arrives──────────┘
 */
export class PeerLink {
  readonly connection: PeerConnection
  readonly openedAtMs: number
  /** Time at which this connection is aborted if it is redundant. */
  endAtMs = Infinity
  #usedAtMs: number
  #owedSinceMs: number | undefined
  /** Time at which the connection was marked unresponsive. A replacement is being dialed while this is set. */
  #unresponsiveSinceMs: number | undefined
  /**
   * A requested renewal, for example after key rotation. The replacement is dialed from `fromMs`, and this connection
   * closes at `byMs`.
   */
  #renewal: { fromMs: number; byMs: number; isDue: boolean } | undefined

  constructor(connection: PeerConnection, nowMs: number) {
    this.connection = connection
    this.openedAtMs = nowMs
    this.#usedAtMs = nowMs
  }

  get isUnresponsive(): boolean {
    return this.#unresponsiveSinceMs !== undefined
  }

  /** Whether the connection is responsive and not scheduled for renewal. */
  get isSound(): boolean {
    return !this.isUnresponsive && this.#renewal === undefined
  }

  /** Whether a replacement connection is needed now. */
  get isToBeReplaced(): boolean {
    return this.isUnresponsive || this.#renewal?.isDue === true
  }

  /**
   * Records a sent frame. `owing` is true if a response is expected. Returns true if this starts the response timer.
   */
  sent(owing: boolean, nowMs: number): boolean {
    this.#usedAtMs = nowMs
    if (!owing || this.#owedSinceMs !== undefined) return false
    this.#owedSinceMs = nowMs
    return true
  }

  /**
   * Records a received frame. Any frame resets the response timer. Returns true if the connection was marked
   * unresponsive.
   */
  received(nowMs: number): boolean {
    const wasUnresponsive = this.isUnresponsive
    this.#owedSinceMs = undefined
    this.#unresponsiveSinceMs = undefined
    this.#usedAtMs = nowMs
    return wasUnresponsive
  }

  extendDeadline(lateMs: number): void {
    if (this.#owedSinceMs !== undefined) this.#owedSinceMs += lateMs
  }

  /**
   * Requests a replacement for this connection. Returns the earliest time at which the replacement can be dialed. This
   * connection closes at most `withinMs` after that time.
   */
  renew(nowMs: number, withinMs: number): number {
    const fromMs = Math.max(nowMs, this.#replaceableMs)
    this.#renewal = { fromMs, byMs: fromMs + withinMs, isDue: false }
    return fromMs
  }

  /** Time of the next check. */
  dueMs(timeouts: LinkTimeouts): number {
    const renewal = this.#renewal
    const renewalMs = renewal === undefined ? Infinity : renewal.isDue ? renewal.byMs : renewal.fromMs
    return Math.min(renewalMs, this.#timeoutAtMs(timeouts), this.#usedAtMs + timeouts.idleMs)
  }

  inspect(timeouts: LinkTimeouts, nowMs: number): LinkState {
    const renewal = this.#renewal
    if (nowMs >= this.#timeoutAtMs(timeouts)) {
      if (this.isUnresponsive) return 'no answer'
      this.#unresponsiveSinceMs = nowMs
      return 'silent'
    }
    if (renewal !== undefined && nowMs >= renewal.byMs) return 'to be renewed'
    if (renewal?.isDue === false && nowMs >= renewal.fromMs) {
      renewal.isDue = true
      return 'renewal due'
    }
    return nowMs >= this.#usedAtMs + timeouts.idleMs ? 'idle' : 'in order'
  }

  /** Time at which the connection is marked unresponsive or, if already marked, is closed. */
  #timeoutAtMs({ silentMs }: LinkTimeouts): number {
    if (this.#unresponsiveSinceMs !== undefined) return this.#unresponsiveSinceMs + GIVE_UP_FACTOR * silentMs
    if (this.#owedSinceMs === undefined) return Infinity
    return Math.max(this.#owedSinceMs + silentMs, this.#replaceableMs)
  }

  /**
   * Earliest time at which a replacement can be dialed. An earlier replacement would be treated as a simultaneous dial,
   * and the tie-break could keep this connection instead.
   */
  get #replaceableMs(): number {
    return this.openedAtMs + SIMULTANEOUS_MS + 1
  }
}

/** How long a redundant connection stays open to deliver frames in flight. */
const SURPLUS_MS = 500
/** Maximum connections per peer, active and redundant. */
const CONNECTIONS_PER_PEER_MAX = 4
/**
 * Maximum doublings of the response timeout. If a replacement connection also becomes unresponsive, the peer is slow
 * and more handshakes do not help. The timeout therefore doubles each time, and resets after a connection has been
 * healthy for `IN_ORDER_MS`.
 */
const SILENCES_MAX = 4
const IN_ORDER_MS = 10_000

/**
 * All connections to one peer, and the choice of the active one. Both ends use the same rule, so neither closes the
 * connection that the other keeps.
 *
 *     new connection ──▶ current ──superseded──▶ surplus ──500 ms──▶ aborted
 *                           ▲                       │
 *                           └───current closed──────┘
 */
export class Peering {
  readonly id: string
  readonly rateLimit: PeerRateLimit
  /** Rate limit for RPC frames. */
  readonly askRateLimit: PeerRateLimit
  /** Cached time of the next timeout check. The connection manager maintains it to avoid polling every peer. */
  checkAtMs = Infinity
  readonly #ownId: string
  readonly #config: GossipConfig
  readonly #surplus: PeerLink[] = []
  #current: PeerLink
  /** Number of consecutive connections replaced for being unresponsive. */
  #silences = 0

  constructor(ownId: string, current: PeerLink, config: GossipConfig) {
    this.id = current.connection.peer
    this.rateLimit = new PeerRateLimit(config.peerFramesPerSecondMax)
    this.askRateLimit = new PeerRateLimit(config.peerAskFramesPerSecondMax)
    this.#ownId = ownId
    this.#config = config
    this.#current = current
  }

  get current(): PeerLink {
    return this.#current
  }

  /** A new array of the peer's connections, with the active one last. */
  get links(): PeerLink[] {
    return [...this.#surplus, this.#current]
  }

  /**
   * Decides whether a new connection replaces the active one (`isNewer`). If the peer now has too many connections,
   * also returns the connection to close (`excess`).
   */
  settle(newer: PeerLink): { isNewer: boolean; excess: PeerLink | undefined } {
    const held = this.#current
    const isNewer = !this.#prefers(held, newer)
    if (held.isUnresponsive) this.#silences++
    else if (newer.openedAtMs - held.openedAtMs >= IN_ORDER_MS) this.#silences = 0
    if (isNewer) this.#current = newer
    const other = isNewer ? held : newer
    this.#surplus.push(other)
    // An unresponsive connection has no frames left to deliver, so close it immediately.
    other.endAtMs = newer.openedAtMs + (other.isUnresponsive ? 0 : SURPLUS_MS)
    const isFull = this.#surplus.length >= CONNECTIONS_PER_PEER_MAX
    return { isNewer, excess: isFull ? this.#surplus[0] : undefined }
  }

  /**
   * Whether to keep the existing connection instead of the new one. After simultaneous dials, both ends keep the
   * connection dialed by the node with the lower id. In all other cases the new connection is kept, because a node
   * dials again only when it has lost the old connection.
   */
  #prefers(held: PeerLink, newer: PeerLink): boolean {
    const { direction } = held.connection
    if (held.isUnresponsive || newer.openedAtMs - held.openedAtMs > SIMULTANEOUS_MS) return false
    if (direction === newer.connection.direction) return false
    return (direction === 'outbound') === this.#ownId < this.id
  }

  /**
   * Removes a closed connection. If it was the active connection, a redundant one becomes active, because the peer may
   * have closed this one as redundant and kept the other. Returns false if no usable connection remains. The caller may
   * then close the peer's other connections.
   */
  end(link: PeerLink): boolean {
    if (link !== this.#current) {
      this.#withdraw(link)
      return true
    }
    const heir = this.#surplus.findLast(({ isSound }) => isSound)
    if (heir === undefined) return false
    this.#withdraw(heir)
    heir.endAtMs = Infinity
    this.#current = heir
    return true
  }

  #withdraw(link: PeerLink): void {
    const index = this.#surplus.indexOf(link)
    if (index >= 0) this.#surplus.splice(index, 1)
  }

  /** Redundant connections that are due to be closed. */
  over(nowMs: number): PeerLink[] {
    return this.#surplus.filter(({ endAtMs }) => nowMs >= endAtMs)
  }

  /** Time of the next check of any connection. Connections to neighbors have no idle timeout. */
  dueMs(isNeighbour: boolean): number {
    let dueMs = this.#current.dueMs(this.#timeouts(isNeighbour))
    for (const { endAtMs } of this.#surplus) dueMs = Math.min(dueMs, endAtMs)
    return dueMs
  }

  /** Checks the active connection. */
  inspect(isNeighbour: boolean, nowMs: number): LinkState {
    return this.#current.inspect(this.#timeouts(isNeighbour), nowMs)
  }

  #timeouts(isNeighbour: boolean): LinkTimeouts {
    return {
      silentMs: doubledMs([this.#config.silentStreamMs, Infinity], Math.min(this.#silences, SILENCES_MAX)),
      idleMs: isNeighbour ? Infinity : this.#config.linkIdleMs,
    }
  }
}
