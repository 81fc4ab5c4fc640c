/**
 * Learns this node's public IP from its peers if `reachedAt` is not configured (members/reached-at.ts). A new node
 * queries the peers at startup, before it changes the host. The first node of a cluster learns its address when the
 * second node joins. Periodic queries detect a changed address.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Membership, ObservedAddress } from '../../../gossip/types.ts'
import { isPrivateIpv4, isPublicIpv4 } from '../../base/config/ip.ts'
import type { EventLog } from '../../base/event-log.ts'
import type { Files } from '../../host/files.ts'
import { Saver } from '../../host/files/saver.ts'
import type { Logger } from '../../base/log.ts'
import {
  agreedPublicAddress,
  dialPublicAddresses,
  queryObservedAddresses,
  isReachOpen,
  keepReach,
  membersToAsk,
  reachOf,
} from '../../features/members/reached-at.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { Reloader } from '../reload/reload.ts'

/** Maximum time that startup waits for peers and their responses. */
const FIRST_MS = 3_000
const FIRST_PAUSE_MS = 50
/** Initial query interval while the peers disagree or do not know the address. It doubles after each query. */
const PAUSE_MS = 1_000
/** Query interval once the peers agree. */
const SETTLED_MS = 120_000

export interface PublicIpWatchOptions {
  files: Files
  membership: Pick<Membership, 'id' | 'members' | 'ask' | 'identify'>
  /** The seeds, with host names resolved. */
  seeds: () => readonly string[]
  reloader: Pick<Reloader, 'config' | 'isReachLearned' | 'learnReach'>
  eventLog: Pick<EventLog, 'record'>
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
  #publicPeers = 0

  constructor(options: PublicIpWatchOptions) {
    this.#options = options
    const { files, reloader, log, warnings } = options
    this.#saver = new Saver({
      write: () => keepReach(files, reloader.config, reachOf(reloader.config)),
      about: 'reached-at-file',
      harm: 'the learned public IP is not saved, so the next start must query the peers again',
      log,
      warnings,
    })
  }

  /** Learns the public IP at startup, if the peers agree in time. @param asked aborts the wait */
  async first(asked: AbortSignal): Promise<void> {
    const { membership, reloader, now } = this.#options
    const seeds = await dialPublicAddresses([], this.#options.seeds(), reloader.config, membership)
    const untilMs = now() + FIRST_MS
    // Collect responses across attempts: more peers are discovered over time, and a peer responds at most once per half
    // second.
    const observations = new Map<string, ObservedAddress>()
    while (this.#isOpen && now() < untilMs && !asked.aborted) {
      const ids = this.#peersToAsk(seeds)
      const left = ids.filter((id) => observations.get(id)?.answers !== true)
      for (const [id, sighting] of await queryObservedAddresses(left, membership)) observations.set(id, sighting)
      const current = new Map([...observations].filter(([id]) => ids.includes(id)))
      const agreed = agreedPublicAddress(current, ids.length, reloader.config.nodeAddress, seeds)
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
    if (!this.#isOpen || this.#isAsking) return
    if (this.#hasNewPublicPeer()) [this.#nextMs, this.#pauseMs] = [-Infinity, PAUSE_MS]
    if (now() < this.#nextMs) return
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

  /** Whether another peer could now observe a public IP of this node, which has only a private address so far. */
  #hasNewPublicPeer(): boolean {
    const { membership, reloader } = this.#options
    if (!isPrivateIpv4(reachOf(reloader.config))) return false
    const before = this.#publicPeers
    this.#publicPeers = membership.members().filter(({ self, status, record, metAt = '' }) => {
      return !self && status === 'alive' && (isPublicIpv4(record.gossipAddress) || isPublicIpv4(metAt))
    }).length
    return this.#publicPeers > before
  }

  #peersToAsk(seeds: ReadonlySet<string>): string[] {
    return [...new Set([...membersToAsk(this.#options.membership), ...seeds])]
  }

  async #follow(ids: readonly string[], passedOn: () => number): Promise<void> {
    const { membership, reloader, now } = this.#options
    const { nodeAddress } = reloader.config
    const seeds = await dialPublicAddresses(ids, this.#options.seeds(), reloader.config, membership)
    const asked = [...new Set([...ids, ...seeds])]
    const agreed = agreedPublicAddress(
      await queryObservedAddresses(asked, membership),
      asked.length,
      nodeAddress,
      seeds,
    )
    this.#pauseMs = Math.min(SETTLED_MS, 2 * this.#pauseMs)
    this.#nextMs = now() + this.#pauseMs
    // A reload may have set `reachedAt` in the meantime.
    if (agreed === undefined || !this.#isOpen) return
    // Peers in the same private network cannot show that a known public IP is gone.
    if (agreed === nodeAddress && isPrivateIpv4(agreed) && isPublicIpv4(reachOf(reloader.config))) return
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
    const { reloader, eventLog, warnings } = this.#options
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
    warnings.clear('public-ip-unusable')
    if (isChanged)
      eventLog.record({ type: 'reached-at', why: `peers reach this host at ${reachedAt} instead of ${before}` })
  }

  #reportError(error: unknown): void {
    this.#options.warnings.raise('public-ip-unusable', error, { event: 'reached-at' })
  }
}
