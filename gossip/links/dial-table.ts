/**
 * The dial table. Each entry has a peer address, the members at that address and the next allowed dial time.
 *
 *     delay after the n-th consecutive failure = min(max, min · 2^(n−1)) ± 20 %
 *
 * After a day without a member, an address is dialed only every ten minutes. After 30 days it is dropped, because
 * hosting providers soon reassign addresses. Seeds are dialed forever.
 */
import { doubledMs } from '../../system/backoff.ts'

/**
 * An address that has had no member for DESERTED_AFTER_MS is dialed rarely: each dial waits an extra DESERTED_PAUSE_MS.
 */
const DESERTED_AFTER_MS = 86_400_000
const DESERTED_PAUSE_MS = 600_000
/** An address that has had no member for this long is dropped. */
const DESERTED_MS_MAX = 30 * DESERTED_AFTER_MS

/**
 * Source of an address. A `seed` is configured and never dropped. A `found` address was discovered, has had no
 * successful connection, and is evicted first.
 */
export type Origin = 'seed' | 'member' | 'found'

export interface DialEntry {
  /** Address in `endpointText` format. */
  readonly address: string
  origin: Origin
  /**
   * Ids of the members that advertise this address or were reached at it. More than one id means that a member record
   * is wrong or malicious.
   */
  readonly ids: Set<string>
  /**
   * True if a connection succeeded here, or the address is a seed or was saved by the previous run. False if it was
   * only advertised or discovered.
   */
  isProven: boolean
  failures: number
  /** Consecutive handshake failures that look like a cluster key mismatch. */
  keyFailures: number
  nextAtMs: number
  /** Last time a member was known to be at this address. Initially, the time the address was added. */
  inhabitedMs: number
}

/** Maximum stored addresses. At the limit, a less important address is evicted. */
export const ADDRESSES_MAX = 2_048
/** Maximum member ids per address. The oldest is evicted. */
export const IDS_PER_ADDRESS_MAX = 8

/** Table of dialable addresses, indexed by address and by member id. */
export class DialTable {
  readonly #entries = new Map<string, DialEntry>()
  readonly #byId = new Map<string, DialEntry[]>()
  readonly #minMs: number
  readonly #maxMs: number
  readonly #random: () => number

  constructor(minMs: number, maxMs: number, random: () => number) {
    this.#minMs = minMs
    this.#maxMs = maxMs
    this.#random = random
  }

  /**
   * Adds or updates an address, with the member's id if known. A new address is first dialed at `nextAtMs`. `isNeeded`
   * selects the members whose addresses are protected from eviction. Returns the entry and the evicted entry, if any.
   */
  note(
    address: string,
    origin: Origin,
    id: string | undefined,
    nextAtMs: number,
    isNeeded: (id: string) => boolean = () => false,
  ): { entry: DialEntry; evicted: DialEntry | undefined } {
    let entry = this.#entries.get(address)
    let evicted: DialEntry | undefined
    if (entry === undefined) {
      if (this.#entries.size >= ADDRESSES_MAX) evicted = this.#evict(isNeeded)
      const never = { isProven: false, failures: 0, keyFailures: 0 }
      entry = { address, origin, ids: new Set(), ...never, nextAtMs, inhabitedMs: nextAtMs }
      this.#entries.set(address, entry)
    }
    if (origin === 'seed') entry.origin = 'seed'
    if (origin === 'seed' || (origin === 'member' && id === undefined)) entry.isProven = true
    if (id !== undefined) this.#assign(entry, id)
    return { entry, evicted }
  }

  /** Removes a departed or moved member from an address. An address without members is deleted, unless it is a seed. */
  drop(address: string, id: string): DialEntry | undefined {
    const entry = this.#entries.get(address)
    if (entry === undefined || !entry.ids.has(id)) return undefined
    this.#unassign(entry, id)
    if (entry.ids.size === 0 && entry.origin !== 'seed') this.#entries.delete(address)
    return entry
  }

  /** Removes the address for all members. */
  remove(entry: DialEntry): void {
    for (const id of entry.ids) this.#unassign(entry, id)
    this.#entries.delete(entry.address)
  }

  has(entry: DialEntry): boolean {
    return this.#entries.get(entry.address) === entry
  }

  get(address: string): DialEntry | undefined {
    return this.#entries.get(address)
  }

  /** Known addresses of the member. */
  byId(id: string): readonly DialEntry[] {
    return this.#byId.get(id) ?? []
  }

  get size(): number {
    return this.#entries.size
  }

  /** Makes an address due for dialing now, unless it has failed repeatedly. */
  hurry(entry: DialEntry, nowMs: number): void {
    if (entry.failures <= 1) entry.nextAtMs = Math.min(entry.nextAtMs, nowMs)
  }

  failed(entry: DialEntry, nowMs: number): void {
    entry.failures++
    const delayMs = doubledMs([this.#minMs, this.#maxMs], entry.failures - 1)
    entry.nextAtMs = nowMs + delayMs * (0.8 + 0.4 * this.#random())
  }

  /** Next dial time for an address without a known live member. */
  backgroundAtMs({ origin, nextAtMs, inhabitedMs }: DialEntry): number {
    const isDeserted = origin !== 'seed' && nextAtMs - inhabitedMs >= DESERTED_AFTER_MS
    return isDeserted ? nextAtMs + DESERTED_PAUSE_MS : nextAtMs
  }

  /** Whether the address has had no member for so long that it should be dropped. */
  isGivenUp({ origin, inhabitedMs }: DialEntry, nowMs: number): boolean {
    return origin !== 'seed' && nowMs - inhabitedMs >= DESERTED_MS_MAX
  }

  /**
   * Records a successful connection to an address. The failure count is reset only once the connection proves stable
   * (`lasted`).
   */
  recordConnected(entry: DialEntry, id: string, nowMs: number): void {
    entry.inhabitedMs = nowMs
    entry.keyFailures = 0
    entry.isProven = true
    if (entry.origin === 'found') entry.origin = 'member'
    this.#assign(entry, id)
  }

  lasted(entry: DialEntry, nowMs: number): void {
    entry.failures = 0
    entry.nextAtMs = Math.min(entry.nextAtMs, nowMs)
  }

  #assign(entry: DialEntry, id: string): void {
    if (entry.ids.has(id)) return
    const oldest = entry.ids.size >= IDS_PER_ADDRESS_MAX ? entry.ids.values().next().value : undefined
    if (oldest !== undefined) this.#unassign(entry, oldest)
    entry.ids.add(id)
    this.#byId.set(id, [...this.byId(id), entry])
  }

  #unassign(entry: DialEntry, id: string): void {
    entry.ids.delete(id)
    const rest = this.byId(id).filter((other) => other !== entry)
    if (rest.length > 0) this.#byId.set(id, rest)
    else this.#byId.delete(id)
  }

  #evict(isNeeded: (id: string) => boolean): DialEntry | undefined {
    let candidate: DialEntry | undefined
    for (const entry of this.#entries.values()) {
      if (entry.origin === 'seed' || [...entry.ids].some(isNeeded)) continue
      candidate ??= entry
      if (entry.origin !== 'found') continue
      candidate = entry
      break
    }
    candidate ??= this.#entries.values().find((entry) => entry.origin !== 'seed')
    if (candidate !== undefined) this.remove(candidate)
    return candidate
  }
}
