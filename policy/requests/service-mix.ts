/**
 * Compares nodes that serve different mixes of fast and slow services. A node that gets few requests of the fast service
 * has a high mean response time without being slow. Judged by that mean, it would never get those requests back.
 */
import type { RequestLoad } from './request-load.ts'

/** The services that a node lists in its load report. */
export type Listed = readonly (Pick<RequestLoad, 'rate' | 'responseMs'> & { key: number })[]

/** Added to both sides of a comparison, so that services with little traffic say little. In requests in flight. */
const DAMPING = 0.5

export class ServiceMix {
  /** By service key: responses per second, and the sum of their times. */
  readonly #totals = new Map<number, { rate: number; busyMs: number }>()
  readonly #meanMs: number

  constructor(nodes: readonly Listed[]) {
    const all = { rate: 0, busyMs: 0 }
    for (const listed of nodes) {
      for (const { key, rate, responseMs } of listed) {
        const total = this.#totals.getOrInsertComputed(key, () => ({ rate: 0, busyMs: 0 }))
        total.rate += rate
        total.busyMs += rate * responseMs
        all.rate += rate
        all.busyMs += rate * responseMs
      }
    }
    this.#meanMs = all.rate > 0 ? all.busyMs / all.rate : 0
  }

  /** The factor by which a node's mix alone raises its mean response time above the cluster's. */
  heaviness(listed: Listed): number {
    let [rate, expectedMs] = [0, 0]
    for (const service of listed) {
      rate += service.rate
      expectedMs += service.rate * this.#meanOf(service.key)
    }
    return expectedMs > 0 && this.#totals.size > 1 ? expectedMs / (rate * this.#meanMs) : 1
  }

  /** At most 1: how fast a node answers its services other than this one, relative to the cluster. */
  speedWithout(listed: Listed, without: number): number {
    let [expected, actual] = [DAMPING, DAMPING]
    for (const { key, rate, responseMs } of listed) {
      if (key === without) continue
      expected += (rate * this.#meanOf(key)) / 1_000
      actual += (rate * responseMs) / 1_000
    }
    return Math.min(1, expected / actual)
  }

  #meanOf(key: number): number {
    const total = this.#totals.get(key)
    return total !== undefined && total.rate > 0 ? total.busyMs / total.rate : 0
  }
}
