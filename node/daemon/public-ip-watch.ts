/**
 * Learns this node's public IP from its peers if `reachedAt` is not configured (members/reached-at.ts). A new node
 * queries the peers at startup, before it changes the host. The first node of a cluster learns its address when the
 * second node joins. Periodic queries detect a changed address.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Membership, ObservedAddress } from '../../gossip/types.ts'
import type { EventLog } from '../event-log.ts'
import { Saver } from '../files/saver.ts'
import type { Logger } from '../log.ts'
import {
  agreedAddress,
  queryObservedAddresses,
  isReachOpen,
  keepReach,
  membersToAsk,
  reachOf,
} from '../members/reached-at.ts'
import type { Warnings } from '../warnings.ts'
import type { Reloader } from './reload.ts'

/** Maximum time that startup waits for peers and their responses. */
const FIRST_MS = 3_000
const FIRST_PAUSE_MS = 50
/** Initial query interval while the peers disagree or do not know the address. It doubles after each query. */
const PAUSE_MS = 1_000
/** Query interval once the peers agree. */
const SETTLED_MS = 120_000

export interface PublicIpWatchOptions {
  membership: Pick<Membership, 'id' | 'members' | 'ask'>
  reloader: Pick<Reloader, 'config' | 'isReachLearned' | 'learnReach'>
  book: Pick<EventLog, 'record'>
  log: Logger
  warnings: Warnings
  /** Monotonic clock, ms. */
  now: () => number
}

export class PublicIpWatch {
  readonly #options: PublicIpWatchOptions
  readonly #saver: Saver
  #isAsking = false
  #pauseMs = PAUSE_MS
  #nextMs = -Infinity

  constructor(options: PublicIpWatchOptions) {
    this.#options = options
    const { reloader, log, warnings } = options
    this.#saver = new Saver({
      write: () => keepReach(reloader.config, reachOf(reloader.config)),
      about: 'reached-at-file',
      harm: 'the learned public IP is not saved, so the next start must query the peers again',
      log,
      warnings,
    })
  }

  /** Learns the public IP at startup, if the peers agree in time. @param asked aborts the wait */
  async first(asked: AbortSignal): Promise<void> {
    const { membership, now } = this.#options
    const untilMs = now() + FIRST_MS
    // Collect responses across attempts: more peers are discovered over time, and a peer responds at most once per half
    // second.
    const observations = new Map<string, ObservedAddress>()
    while (this.#isOpen && now() < untilMs && !asked.aborted) {
      const ids = membersToAsk(membership)
      const left = ids.filter((id) => observations.get(id)?.answers !== true)
      for (const [id, sighting] of await queryObservedAddresses(left, membership)) observations.set(id, sighting)
      const agreed = agreedAddress(
        ids.flatMap((id) => observations.get(id) ?? []),
        ids.length,
      )
      // Accept the address only after all known peers have been asked. Otherwise the result could depend on the first
      // peer alone, and that peer may report a wrong address.
      const isComplete = membersToAsk(membership).every((id) => ids.includes(id))
      if (agreed !== undefined && isComplete) return this.#learn(agreed)
      await sleep(FIRST_PAUSE_MS)
    }
  }

  /**
   * Queries the peers again if a query is due. Call it every second.
   * @param passedOn returns the number of this node's connections that are redirected to peers
   */
  poll(passedOn: () => number): void {
    const { membership, now } = this.#options
    if (!this.#isOpen || this.#isAsking || now() < this.#nextMs) return
    const ids = membersToAsk(membership)
    if (ids.length === 0) return
    this.#isAsking = true
    void this.#follow(ids, passedOn)
      .catch((error: unknown) => this.#reportError(error))
      .finally(() => (this.#isAsking = false))
  }

  async close(): Promise<void> {
    await this.#saver.stop({ once: true })
  }

  get #isOpen(): boolean {
    const { reloader } = this.#options
    return reloader.isReachLearned || isReachOpen(reloader.config)
  }

  async #follow(ids: readonly string[], passedOn: () => number): Promise<void> {
    const { membership, reloader, now } = this.#options
    const sightings = await queryObservedAddresses(ids, membership)
    const agreed = agreedAddress([...sightings.values()], ids.length)
    this.#pauseMs = Math.min(SETTLED_MS, 2 * this.#pauseMs)
    this.#nextMs = now() + this.#pauseMs
    // A reload may have set `reachedAt` in the meantime.
    if (agreed === undefined || !this.#isOpen) return
    // Keep the old public IP while redirected connections exist, because peers identify those connections by the old
    // address.
    if (agreed !== reachOf(reloader.config) && passedOn() > 0) {
      this.#pauseMs = PAUSE_MS
      this.#reportError(
        `peers now reach this host at ${agreed}; the new address takes effect once no redirected connections remain`,
      )
      return
    }
    this.#nextMs = now() + SETTLED_MS
    this.#learn(agreed)
  }

  #learn(reachedAt: string): void {
    const { reloader, book, warnings } = this.#options
    const before = reachOf(reloader.config)
    const isChanged = reachedAt !== before
    if (isChanged || !reloader.isReachLearned) {
      if (!reloader.learnReach(reachedAt)) {
        const remedy = 'set encryption: all or tunnels: udp on every node'
        this.#reportError(
          `peers reach this host through NAT at ${reachedAt}, where IPIP tunnels do not work: ${remedy}`,
        )
        return
      }
      void this.#saver.save().catch(() => undefined)
    }
    warnings.clear('reached-at')
    if (isChanged)
      book.record({ type: 'reached-at', why: `peers reach this host at ${reachedAt} instead of ${before}` })
  }

  #reportError(error: unknown): void {
    if (this.#options.warnings.raise('reached-at', error))
      this.#options.log.warn({ event: 'reached-at', error }, 'keeping the current public IP')
  }
}
