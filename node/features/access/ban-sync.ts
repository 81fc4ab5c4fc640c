/**
 * Replicates the ban list over RPC (Demers et al. 1987). Each node talks to at most six neighbors.
 *
 * - Push: a changed entry is flooded from neighbor to neighbor, and crosses 300 nodes in about five hops.
 * - Pull (anti-entropy): a node sends its digest and receives the entries of the buckets that differ. It pulls from a
 *   neighbor that is new, has restarted or was unreachable, and from one neighbor in each call of `repair`.
 */
import { ringNeighbours, ringPositionsOf } from '../../../gossip/members/overlay.ts'
import type { Member, Membership } from '../../../gossip/types.ts'
import { doubledMs } from '../../../system/backoff.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'
import { present } from '../../state/claims.ts'
import { BANS_MAX, keyOf, TOMBSTONES_MAX, type BanList, type Cursor } from './ban-list.ts'
import {
  banOf,
  encodePage,
  encodePull,
  PAGE_ROWS,
  TOPIC_BANS_PULL,
  TOPIC_BANS_PUSH,
  readPage,
  rowOf,
} from './ban-messages.ts'
import type { Pull, Row } from './ban-messages.ts'

/** Number of rings. They are the first rings of the gossip overlay, so the connections normally exist already. */
const RINGS = 3
const TIMEOUT_MS = 5_000
/** Pause between two batches to one neighbor. Changes in that time share a message. */
const BATCH_MS = 50
/** Delay after a failed request. It doubles with each consecutive failure. */
const RETRY_MS_MIN = 250
const RETRY_MS_MAX = 8_000
/** Rate limit and burst for the entries from one member. The burst is a full list with all its tombstones. */
const ROWS_PER_SECOND_MAX = 2_000
const ROWS_BURST = BANS_MAX + TOMBSTONES_MAX + PAGE_ROWS

interface Neighbour {
  readonly id: string
  /** The incarnations of both nodes. One of them changes after a restart or a partition. */
  session: string
  /** Keys of the entries to push. */
  readonly pending: Set<string>
  /** The next page to pull, if a pull is due. */
  pull: Omit<Pull, 'digest'> | undefined
  /** Whether a request is in flight or the pause after it is running. */
  isBusy: boolean
  pause: NodeJS.Timeout | undefined
  failures: number
}

export interface BanSyncOptions {
  membership: Pick<Membership, 'id' | 'ask' | 'onAsk'>
  list: BanList
  /** Called when entries from a peer have changed the active bans. */
  onChange: () => void
  /** Monotonic clock, ms. */
  now: () => number
}

export class BanSync {
  readonly #options: BanSyncOptions
  readonly #neighbours = new Map<string, Neighbour>()
  /** Rate limit for each member. */
  #rates = new Map<string, TokenBucket>()
  readonly #ends: (() => void)[]
  #repairs = 0

  constructor(options: BanSyncOptions) {
    this.#options = options
    const { membership } = options
    this.#ends = [
      membership.onAsk(TOPIC_BANS_PUSH, (from, { rows }) => {
        this.#receive(from, rows)
        return new Uint8Array()
      }),
      membership.onAsk(TOPIC_BANS_PULL, (from, pull) => this.#respond(from, pull)),
    ]
  }

  close(): void {
    for (const end of this.#ends) end()
    for (const { pause } of this.#neighbours.values()) clearTimeout(pause)
    this.#neighbours.clear()
  }

  /** Updates the neighbors after a membership change. */
  follow(members: readonly Member[]): void {
    const { membership } = this.#options
    const rateOf = (id: string) => this.#rates.get(id) ?? new TokenBucket(ROWS_PER_SECOND_MAX, ROWS_BURST)
    this.#rates = new Map(members.map(({ record: { id } }) => [id, rateOf(id)]))
    const onRing = (id: string) => ({ id, places: ringPositionsOf(id) })
    const peers = members.filter(present).map(({ record }) => onRing(record.id))
    const ids = ringNeighbours(onRing(membership.id), peers, RINGS)
    for (const { id, pause } of this.#neighbours.values()) {
      if (ids.has(id)) continue
      clearTimeout(pause)
      this.#neighbours.delete(id)
    }
    const incarnations = new Map(members.map(({ record }) => [record.id, record.incarnation]))
    for (const id of ids) {
      const neighbour = this.#neighbours.getOrInsertComputed(id, () => newNeighbour(id))
      const session = `${incarnations.get(membership.id)} ${incarnations.get(id)}`
      if (neighbour.session === session) continue
      neighbour.session = session
      this.#startPull(neighbour, true)
      this.#endBackoff(neighbour)
    }
  }

  /** Pulls from the next neighbor in turn, in case an update was lost. */
  repair(): void {
    const neighbour = [...this.#neighbours.values()][this.#repairs++ % this.#neighbours.size]
    if (neighbour !== undefined && neighbour.pull === undefined) this.#startPull(neighbour, true)
  }

  /** Sends changed entries to all neighbors, except the one that they came from. */
  spread(keys: readonly string[], from?: string): void {
    for (const neighbour of this.#neighbours.values()) if (neighbour.id !== from) this.#queue(neighbour, keys)
  }

  #queue(neighbour: Neighbour, keys: readonly string[]): void {
    for (const key of keys) neighbour.pending.add(key)
    if (neighbour.pending.size > ROWS_BURST) {
      // The neighbor is far behind. A mutual pull sends it the current state instead.
      neighbour.pending.clear()
      this.#startPull(neighbour, true)
    }
    void this.#run(neighbour)
  }

  #startPull(neighbour: Neighbour, isMutual: boolean): void {
    neighbour.pull = { after: undefined, isMutual }
    void this.#run(neighbour)
  }

  /** Retries immediately, because the neighbor is evidently back. */
  #endBackoff(neighbour: Neighbour): void {
    if (neighbour.failures === 0 || neighbour.pause === undefined) return
    neighbour.failures = 0
    this.#resume(neighbour)
  }

  #resume(neighbour: Neighbour): void {
    clearTimeout(neighbour.pause)
    neighbour.pause = undefined
    neighbour.isBusy = false
    void this.#run(neighbour)
  }

  /** @throws Error if the sender is unknown or over its rate limit; the transfer is then retried */
  #receive(from: string, rows: readonly Row[]): void {
    const { list, now, onChange } = this.#options
    const nowMs = now()
    if (this.#rates.get(from)?.take(nowMs, rows.length) !== true) throw new Error('too many bans, or an unknown member')
    const bans = rows.map((row) => banOf(row, nowMs))
    const changed = list.merge(bans, nowMs)
    this.spread(changed, from)
    if (changed.length > 0) onChange()
    // Correct a stale sender immediately.
    const stale = bans.filter((ban) => {
      const held = list.get(keyOf(ban))
      return ban.untilMs > nowMs && held !== undefined && (held.version > ban.version || held.untilMs <= nowMs)
    })
    const sender = this.#neighbours.get(from)
    if (sender !== undefined) this.#queue(sender, stale.map(keyOf))
  }

  #respond(from: string, { digest, after, isMutual }: Pull): Uint8Array {
    const { list, now } = this.#options
    const nowMs = now()
    const sender = this.#neighbours.get(from)
    const differs = (): boolean => list.digest(nowMs).some((hash, bucket) => hash !== digest[bucket])
    if (isMutual && sender !== undefined) {
      if (sender.pull === undefined && differs()) this.#startPull(sender, false)
      this.#endBackoff(sender)
    }
    const { bans, next } = list.differing(digest, after, PAGE_ROWS, nowMs)
    const rows = bans.map((ban) => rowOf(ban, nowMs))
    return encodePage(rows, next)
  }

  /** Sends one page in each direction, then pauses. */
  async #run(neighbour: Neighbour): Promise<void> {
    if (neighbour.isBusy || (neighbour.pending.size === 0 && neighbour.pull === undefined)) return
    neighbour.isBusy = true
    let pauseMs = BATCH_MS
    try {
      if (neighbour.pending.size > 0) await this.#push(neighbour)
      if (neighbour.pull !== undefined) await this.#pull(neighbour, neighbour.pull)
      neighbour.failures = 0
    } catch {
      pauseMs = doubledMs([RETRY_MS_MIN, RETRY_MS_MAX], neighbour.failures++)
    }
    if (!this.#isCurrent(neighbour)) return
    neighbour.pause = setTimeout(() => this.#resume(neighbour), pauseMs)
  }

  async #push({ id, pending }: Neighbour): Promise<void> {
    const { membership, list, now } = this.#options
    const keys = pending.values().take(PAGE_ROWS).toArray()
    for (const key of keys) pending.delete(key)
    const nowMs = now()
    const rows = keys.flatMap((key) => list.get(key) ?? []).map((ban) => rowOf(ban, nowMs))
    try {
      await membership.ask(id, TOPIC_BANS_PUSH, encodePage(rows), TIMEOUT_MS)
    } catch (error) {
      for (const key of keys) pending.add(key)
      throw error
    }
  }

  async #pull(neighbour: Neighbour, pull: Omit<Pull, 'digest'>): Promise<void> {
    const { membership, list, now } = this.#options
    const request = encodePull({ ...pull, digest: list.digest(now()) })
    const page = readPage(await membership.ask(neighbour.id, TOPIC_BANS_PULL, request, TIMEOUT_MS))
    if (page === undefined) throw new Error('invalid response')
    if (!this.#isCurrent(neighbour)) return
    this.#receive(neighbour.id, page.rows)
    // If the pull was restarted meanwhile, it begins again with the first page.
    if (neighbour.pull === pull) neighbour.pull = nextPull(page.next)
  }

  #isCurrent(neighbour: Neighbour): boolean {
    return this.#neighbours.get(neighbour.id) === neighbour
  }
}

function newNeighbour(id: string): Neighbour {
  return { id, session: '', pending: new Set(), pull: undefined, isBusy: false, pause: undefined, failures: 0 }
}

function nextPull(after: Cursor | undefined): Neighbour['pull'] {
  return after && { after, isMutual: false }
}
