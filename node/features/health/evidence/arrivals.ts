/**
 * Observes at which addresses clients still arrive at this node after it has lost a peer. Holding an address does not
 * show that, because the router may send the clients to the other side of a partition. Pure.
 */
import { shownAddress } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { TrafficLog } from './traffic-log.ts'

/** For how long an arrival is evidence. */
const FRESH_MS = 10_000

export class Arrivals {
  readonly #traffic: Pick<TrafficLog, 'seenMs'>
  /** Clients without a backend node start no handshake, and their counter names no address. */
  #refused = { count: 0, afterMs: -Infinity }
  #followedMs = -Infinity

  constructor(traffic: Pick<TrafficLog, 'seenMs'>) {
    this.#traffic = traffic
  }

  /** Call it once per second. */
  follow({ engine, nowMs }: ClusterState): void {
    const count = engine.counters.drops['no-backend'] ?? 0
    if (count > this.#refused.count) this.#refused = { count, afterMs: this.#followedMs }
    this.#followedMs = nowMs
  }

  /** Returns nothing while no peer is dead. */
  addresses({ members, addresses, nowMs }: ClusterState): string[] {
    const deathsMs = members.flatMap(({ status, statusSinceMs }) => (status === 'dead' ? statusSinceMs : []))
    if (deathsMs.length === 0) return []
    const sinceMs = Math.max(nowMs - FRESH_MS, ...deathsMs)
    return addresses
      .filter(({ receiver, vipOwners }) => receiver?.self ?? vipOwners.some(({ self }) => self))
      .filter(({ address }) => Math.max(this.#traffic.seenMs(address), this.#refused.afterMs) > sinceMs)
      .map(shownAddress)
  }
}
