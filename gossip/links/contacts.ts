/**
 * Known peer addresses: seeds, discovered addresses and addresses that members advertise. Keeps the dial table up to
 * date, and pushes each change to the dialer, so it never scans all entries. This module does no I/O: time and
 * randomness are injected.
 */
import type { GossipConfig } from '../config.ts'
import type { DialTable, Origin } from './dial-table.ts'
import type { Dialler } from './dialler.ts'

/**
 * Minimum lifetime of a stable connection. When a stable connection closes, its address is redialed without backoff.
 */
const STABLE_AFTER_MS = 1_000

interface ContactsOptions {
  ownId: string
  config: GossipConfig
  dialTable: DialTable
  dialler: Dialler
  now: () => number
  random: () => number
}

export class Contacts {
  readonly #ownId: string
  readonly #config: GossipConfig
  readonly #dialTable: DialTable
  readonly #dialler: Dialler
  readonly #now: () => number
  readonly #random: () => number
  readonly #liveIds = new Set<string>()

  constructor({ ownId, config, dialTable, dialler, now, random }: ContactsOptions) {
    this.#ownId = ownId
    this.#config = config
    this.#dialTable = dialTable
    this.#dialler = dialler
    this.#now = now
    this.#random = random
  }

  /** Whether the member is alive or suspect in this node's view. */
  isLive(id: string): boolean {
    return this.#liveIds.has(id)
  }

  /** Whether the address is in the dial table. */
  has(address: string): boolean {
    return this.#dialTable.get(address) !== undefined
  }

  /**
   * Adds a possible peer address. A seed is dialed forever. A discovered address is dropped after repeated failures.
   */
  noteAddress(address: string, origin: Origin): void {
    this.#note(address, origin, undefined, this.#now())
  }

  /** Records a member's current address and whether the member is live. */
  noteMember(id: string, address: string, isLive: boolean): void {
    if (this.isLive(id)) this.#inhabited(id)
    if (isLive) this.#liveIds.add(id)
    else this.#liveIds.delete(id)
    const isNew = !this.#dialTable.byId(id).some((entry) => entry.address === address)
    if (isNew) {
      // Two nodes learn of each other at about the same time. To avoid simultaneous dials, the node with the higher id
      // waits and lets the other node dial first.
      const waitMs = Math.max(this.#config.redialMinMs * (2 + this.#random()), this.#dialler.slowMs)
      this.#note(address, 'member', id, this.#now() + (this.#ownId < id ? 0 : waitMs))
    }
    this.#dialler.touch(id)
  }

  /** Removes the address of a member that has left or moved. */
  dropAddress(id: string, address: string): void {
    const entry = this.#dialTable.drop(address, id)
    if (entry !== undefined) this.#dialler.reconsider(entry)
  }

  /** Removes an address that has become this node's address. */
  forgetAddress(address: string): void {
    const entry = this.#dialTable.get(address)
    if (entry === undefined) return
    this.#dialTable.remove(entry)
    this.#dialler.reconsider(entry)
  }

  /** Forgets a peer that is no longer a member. Its address is still dialed. */
  forgetMember(id: string): void {
    this.#liveIds.delete(id)
    this.#dialler.touch(id)
  }

  /** Forgets a member permanently, including its addresses unless they are shared with another member. */
  dismissMember(id: string): void {
    this.#liveIds.delete(id)
    for (const { address } of this.#dialTable.byId(id)) this.dropAddress(id, address)
  }

  /** Called when the last connection to the peer closes. `lifetimeMs` is how long that connection lasted. */
  linkEnded(id: string, lifetimeMs: number): void {
    const nowMs = this.#now()
    this.#inhabited(id)
    for (const entry of this.#dialTable.byId(id)) {
      if (lifetimeMs >= STABLE_AFTER_MS) this.#dialTable.lasted(entry, nowMs)
      else this.#dialTable.failed(entry, nowMs)
    }
    this.#dialler.hurry(id, nowMs)
  }

  /** Updates the last-seen time of the member's addresses. */
  #inhabited(id: string): void {
    for (const entry of this.#dialTable.byId(id)) entry.inhabitedMs = this.#now()
  }

  #note(address: string, origin: Origin, id: string | undefined, nextAtMs: number): void {
    const { entry, evicted } = this.#dialTable.note(address, origin, id, nextAtMs, (other) => this.isLive(other))
    if (evicted !== undefined) this.#dialler.reconsider(evicted)
    this.#dialler.reconsider(entry)
  }
}
