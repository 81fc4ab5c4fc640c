/**
 * The one schedule of the flow sync. A *difference* is something about an address's flows on which this node and a peer
 * do not agree yet. The reconciler repairs each difference until it is gone, or until the peer is. It counts no attempts,
 * and has no timer while all nodes agree.
 *
 *   add ──▶ due? ──yes──▶ repair ──success──▶ due?
 *            │              └─────failure──▶ backoff ──▶ due?
 *            └──never──▶ removed
 */
import type { Member } from '../../../../gossip/types.ts'

/**
 * Without this limit, a move of many VIPs would exceed the limit on outstanding requests (gossip/links/rpc.ts), and flow
 * lookups would be refused. Concurrent pulls share one socket scan on the peer, so a lower value means more scans.
 */
export const REPAIRS_PER_PEER_MAX = 16
/** The pause after a failure is this share of the time for which the repair has been failing. */
const BACKOFF_SHARE = 0.25
const BACKOFF_MS_MIN = 250
const BACKOFF_MS_MAX = 30_000
/** Maximum number of remembered former peers. Far more than any cluster has. */
const FORMER_MAX = 4_096

/**
 * A peer for as long as it stays alive or suspect, and its host does not reboot. A peer that returns is another object,
 * so that state that is keyed by it starts again.
 */
export interface Peer {
  readonly id: string
  readonly bootId: string
  /** When the peer returned; -Infinity unless this daemon has seen it die. */
  readonly backMs: number
}

export interface Difference {
  /** Derives from the current state when the next repair is due; Infinity if both nodes agree. */
  dueMs(): number
  /** Makes one attempt, and rejects if it fails. */
  repair(): Promise<void>
}

interface Tracked extends Peer {
  /** The differences in the order of their turns, each with its backoff. */
  open: Map<Difference, { failingSinceMs: number; retryMs: number } | undefined>
  running: Set<Difference>
  timer?: NodeJS.Timeout
}

export class Reconciler {
  /** The live peers. The array is replaced whenever the membership changes. */
  peers: readonly Peer[] = []
  readonly #now: () => number
  readonly #former = new Set<string>()
  #byId = new Map<string, Tracked>()
  #isClosed = false

  constructor(now: () => number) {
    this.#now = now
  }

  /** Follows the membership, and drops the differences with peers that are gone. */
  see(members: readonly Member[]): void {
    const before = this.#byId
    this.#byId = new Map()
    for (const { record, status, self } of members) {
      if (self || (status !== 'alive' && status !== 'suspect')) continue
      const { id, bootId } = record
      const known = before.get(id)
      const backMs = this.#former.delete(id) ? this.#now() : -Infinity
      this.#byId.set(id, known?.bootId === bootId ? known : { id, bootId, backMs, open: new Map(), running: new Set() })
    }
    if (this.#former.size > FORMER_MAX) this.#former.clear()
    for (const peer of before.values()) {
      if (!this.isLive(peer)) clearTimeout(peer.timer)
      if (!this.#byId.has(peer.id)) this.#former.add(peer.id)
    }
    this.peers = [...this.#byId.values()]
  }

  peerOf(id: string): Peer | undefined {
    return this.#byId.get(id)
  }

  isLive(peer: Peer): boolean {
    return this.#byId.get(peer.id) === peer
  }

  /** Call it whenever a difference may have become due sooner. Idempotent. */
  add(peer: Peer, difference: Difference): void {
    const tracked = this.#byId.get(peer.id)
    if (tracked !== peer || difference.dueMs() === Infinity) return
    tracked.open.set(difference, tracked.open.get(difference))
    this.#run(tracked)
  }

  close(): void {
    this.#isClosed = true
    for (const { timer } of this.#byId.values()) clearTimeout(timer)
  }

  #run(peer: Tracked): void {
    if (this.#isClosed || !this.isLive(peer)) return
    clearTimeout(peer.timer)
    const nowMs = this.#now()
    let nextMs = Infinity
    for (const [difference, backoff] of peer.open) {
      if (peer.running.size === REPAIRS_PER_PEER_MAX) return
      if (peer.running.has(difference)) continue
      const dueMs = Math.max(difference.dueMs(), backoff?.retryMs ?? -Infinity)
      if (dueMs === Infinity) peer.open.delete(difference)
      else if (dueMs <= nowMs) void this.#repair(peer, difference, backoff?.failingSinceMs ?? nowMs)
      else nextMs = Math.min(nextMs, dueMs)
    }
    if (nextMs < Infinity) peer.timer = setTimeout(() => this.#run(peer), Math.ceil(nextMs - nowMs)).unref()
  }

  async #repair(peer: Tracked, difference: Difference, failingSinceMs: number): Promise<void> {
    peer.running.add(difference)
    const [{ status }] = await Promise.allSettled([difference.repair()])
    const nowMs = this.#now()
    const pauseMs = Math.min(BACKOFF_MS_MAX, Math.max(BACKOFF_MS_MIN, BACKOFF_SHARE * (nowMs - failingSinceMs)))
    peer.running.delete(difference)
    peer.open.delete(difference)
    peer.open.set(difference, status === 'rejected' ? { failingSinceMs, retryMs: nowMs + pauseMs } : undefined)
    this.#run(peer)
  }
}

/** Stands for the address of items that share their messages across addresses. */
export const ALL_ADDRESSES = 0

interface BacklogRules<Item> {
  waitingMax: number
  batchMax: number
  /** Sends a batch, which stays in the backlog if this rejects. @returns the earliest time for the next batch */
  send: (peer: Peer, batch: Item[], address: number) => Promise<number>
}

/** The commonest difference: items that a peer has not acknowledged yet, by peer and address. */
export class Backlogs<Item> {
  readonly #reconciler: Reconciler
  readonly #rules: BacklogRules<Item>
  readonly #backlogs = new WeakMap<Peer, Map<number, Difference & { items: Item[] }>>()

  constructor(reconciler: Reconciler, rules: BacklogRules<Item>) {
    this.#reconciler = reconciler
    this.#rules = rules
  }

  /** @returns the number of items that were dropped, because the backlog is full or the peer is not live */
  add(id: string, address: number, items: readonly Item[]): number {
    const peer = this.#reconciler.peerOf(id)
    if (peer === undefined) return items.length
    const backlog = this.#backlogs.get(peer)?.get(address) ?? this.#create(peer, address)
    const fitting = items.slice(0, this.#rules.waitingMax - backlog.items.length)
    for (const item of fitting) backlog.items.push(item)
    this.#reconciler.add(peer, backlog)
    return items.length - fitting.length
  }

  isEmpty(peer: Peer, address: number): boolean {
    return (this.#backlogs.get(peer)?.get(address)?.items.length ?? 0) === 0
  }

  #create(peer: Peer, address: number): Difference & { items: Item[] } {
    const items: Item[] = []
    let nextMs = -Infinity
    const repair = async (): Promise<void> => {
      const batch = items.slice(0, this.#rules.batchMax)
      nextMs = await this.#rules.send(peer, batch, address)
      items.splice(0, batch.length)
    }
    const backlog = { items, repair, dueMs: () => (items.length > 0 ? nextMs : Infinity) }
    this.#backlogs.set(peer, new Map(this.#backlogs.get(peer)).set(address, backlog))
    return backlog
  }
}
