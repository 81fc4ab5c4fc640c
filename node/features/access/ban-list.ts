/**
 * The replicated ban list, a state-based CRDT (Shapiro et al. 2011). It has one entry per block and writer, so bans from
 * different nodes never overwrite each other, and a client is banned while any entry covers it. Two copies of an entry
 * merge by these rules:
 *
 *     higher version wins ─▶ same version: the earlier end wins
 *
 * Only an entry's writer assigns versions. Any node can unban, by moving the end to the present. An entry that has
 * ended stays as a tombstone until all its earlier versions have expired too, so that a stale peer cannot restore them.
 * All times are on this node's monotonic clock. This module does no I/O: the time is passed in.
 */
import { hash } from 'node:crypto'
import { VERSION_MAX } from '../../../gossip/checks.ts'
import { enclosingBlocks } from '../../base/config/ip.ts'

/** Maximum number of active bans. The datapath has space for this many. */
export const BANS_MAX = 10_000
/** Maximum number of tombstones: enough to unban a full list twice. The oldest tombstone is evicted. */
export const TOMBSTONES_MAX = 2 * BANS_MAX
/** Extra lifetime of a tombstone. Covers the transit time and clock drift by which a peer's copy may end later. */
export const GRACE_MS = 600_000
/** Number of hash buckets in a digest. A full list has 40 bans per bucket. */
export const BUCKETS = 256

export interface Ban {
  /** CIDR block in canonical form. */
  readonly block: string
  /** Name of the node that set the ban. */
  readonly writer: string
  readonly version: number
  readonly reason: string
  /** End of the ban. From then on, the entry is a tombstone. */
  readonly untilMs: number
  /** End of the tombstone. */
  readonly keepUntilMs: number
}

/** An entry with its cached hashes. */
interface Stored {
  readonly ban: Ban
  readonly bucket: number
  readonly fingerprint: number
}

/** A position in the order in which `differing` lists the entries. */
export interface Cursor {
  bucket: number
  key: string
}

export function keyOf({ block, writer }: Pick<Ban, 'block' | 'writer'>): string {
  return `${block} ${writer}`
}

export class BanList {
  readonly #active = new Map<string, Stored>()
  /** In the order in which the entries ended on this node. */
  readonly #tombstones = new Map<string, Stored>()
  readonly #bansMax: number
  readonly #tombstonesMax: number
  #dueMs = Infinity
  /** The prefix lengths of all bans so far. */
  readonly prefixLengths = new Set<number>()
  /** Number of active bans that were dropped because the list was full. */
  evicted = 0

  constructor(bansMax = BANS_MAX, tombstonesMax = TOMBSTONES_MAX) {
    this.#bansMax = bansMax
    this.#tombstonesMax = tombstonesMax
  }

  /** Earliest time at which a ban may expire. */
  get dueMs(): number {
    return this.#dueMs
  }

  /** Returns a ban or a tombstone. */
  get(key: string): Ban | undefined {
    return this.#stored(key)?.ban
  }

  active(nowMs: number): Ban[] {
    this.#expire(nowMs)
    return Array.from(this.#active.values(), ({ ban }) => ban)
  }

  count(nowMs: number): number {
    this.#expire(nowMs)
    return this.#active.size
  }

  /** Returns the active bans that contain one of these blocks. */
  covering(blocks: Iterable<string>, nowMs: number): Ban[] {
    const wanted = new Set(Iterator.from(blocks).flatMap((block) => enclosingBlocks(block, this.prefixLengths)))
    return this.active(nowMs).filter(({ block }) => wanted.has(block))
  }

  /** Returns the tombstones, oldest first, and then the active bans. */
  entries(nowMs: number): Ban[] {
    return this.#all(nowMs).map(({ ban }) => ban)
  }

  /**
   * Returns the entry that sets or extends a writer's ban, to be passed to `merge`. If the writer's current ban lasts
   * longer, returns that ban.
   * @param wallMs the writer's wall clock, which keeps its versions increasing if it loses its state
   */
  draft(wanted: Pick<Ban, 'block' | 'writer' | 'reason' | 'untilMs'>, wallMs: number): Ban {
    const held = this.get(keyOf(wanted))
    if (held !== undefined && held.untilMs >= wanted.untilMs) return held
    const version = Math.min(VERSION_MAX, Math.max(wallMs, (held?.version ?? 0) + 1))
    return { ...wanted, version, keepUntilMs: wanted.untilMs + GRACE_MS }
  }

  /**
   * Merges entries. If the list overflows, the bans with the highest versions stay, so all nodes keep the same ones.
   * @returns the keys of the bans that began, changed or ended as a result
   */
  merge(bans: readonly Ban[], nowMs: number): string[] {
    this.#expire(nowMs)
    const changed = new Set<string>()
    for (const ban of bans) {
      if (ban.keepUntilMs <= nowMs) continue
      const key = keyOf(ban)
      const held = this.#stored(key)
      const merged = held === undefined ? ban : join(held.ban, ban)
      const isSame = held !== undefined && compare(held.ban, merged) === 0
      const stored = isSame ? { ...held, ban: merged } : withHashes(merged)
      if (merged.untilMs > nowMs) {
        if (!isSame) changed.add(key)
        this.#tombstones.delete(key)
        this.#active.set(key, stored)
        this.prefixLengths.add(Number(ban.block.split('/')[1]))
        this.#dueMs = Math.min(this.#dueMs, merged.untilMs)
      } else {
        if (this.#active.delete(key)) changed.add(key)
        this.#tombstones.set(key, stored)
      }
    }
    this.#trim()
    return [...changed].filter((key) => this.#stored(key) !== undefined)
  }

  /**
   * Hashes the active bans by bucket. Tombstones are left out: a peer needs one only if it still has the ban, and then
   * the digests differ anyway.
   */
  digest(nowMs: number): number[] {
    this.#expire(nowMs)
    const digest = new Uint32Array(BUCKETS)
    for (const { bucket, fingerprint } of this.#active.values()) digest[bucket]! ^= fingerprint
    return [...digest]
  }

  /**
   * Returns one page of the entries in the buckets where a peer's digest differs.
   * @returns `next` if there are more pages
   */
  differing(
    digest: readonly number[],
    after: Cursor | undefined,
    countMax: number,
    nowMs: number,
  ): { bans: Ban[]; next: Cursor | undefined } {
    const own = this.digest(nowMs)
    const isWanted = (bucket: number): boolean => own[bucket] !== digest[bucket] && bucket >= (after?.bucket ?? 0)
    if (!own.some((_, bucket) => isWanted(bucket))) return { bans: [], next: undefined }
    const buckets = Map.groupBy(this.#all(nowMs), ({ bucket }) => bucket)
    const bans: Ban[] = []
    for (let bucket = 0; bucket < BUCKETS; bucket++) {
      if (!isWanted(bucket)) continue
      const keys = (buckets.get(bucket) ?? []).map(({ ban }) => keyOf(ban)).toSorted()
      for (const key of keys) {
        if (bucket === after?.bucket && key <= after.key) continue
        if (bans.push(this.get(key)!) === countMax) return { bans, next: { bucket, key } }
      }
    }
    return { bans, next: undefined }
  }

  #stored(key: string): Stored | undefined {
    return this.#active.get(key) ?? this.#tombstones.get(key)
  }

  #all(nowMs: number): Stored[] {
    this.#expire(nowMs)
    for (const [key, { ban }] of this.#tombstones) if (ban.keepUntilMs <= nowMs) this.#tombstones.delete(key)
    return [...this.#tombstones.values(), ...this.#active.values()]
  }

  #expire(nowMs: number): void {
    if (nowMs < this.#dueMs) return
    this.#dueMs = Infinity
    for (const [key, stored] of this.#active) {
      if (stored.ban.untilMs > nowMs) this.#dueMs = Math.min(this.#dueMs, stored.ban.untilMs)
      else if (this.#active.delete(key)) this.#tombstones.set(key, stored)
    }
    this.#trim()
  }

  #trim(): void {
    for (const key of this.#tombstones.keys()) {
      if (this.#tombstones.size <= this.#tombstonesMax) break
      this.#tombstones.delete(key)
    }
    const excess = this.#active.size - this.#bansMax
    if (excess <= 0) return
    const oldestFirst = [...this.#active].sort(([x, a], [y, b]) => a.ban.version - b.ban.version || (x < y ? -1 : 1))
    for (const [key] of oldestFirst.slice(0, excess)) this.#active.delete(key)
    this.evicted += excess
  }
}

/** Orders the versions of one entry. The reason breaks the tie if two nodes have the same name. */
function compare(a: Ban, b: Ban): number {
  return a.version - b.version || Number(a.reason > b.reason) - Number(a.reason < b.reason)
}

function join(a: Ban, b: Ban): Ban {
  const winner = (compare(a, b) || b.untilMs - a.untilMs) >= 0 ? a : b
  return { ...winner, keepUntilMs: Math.max(a.keepUntilMs, b.keepUntilMs) }
}

function withHashes(ban: Ban): Stored {
  const key = keyOf(ban)
  const first32 = (text: string): number => Number.parseInt(hash('sha256', text).slice(0, 8), 16)
  return { ban, bucket: first32(key) % BUCKETS, fingerprint: first32(`${key} ${ban.version} ${ban.reason}`) }
}
