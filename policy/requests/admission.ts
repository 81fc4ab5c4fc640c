/**
 * Admission control (`load.refuseAboveMs`). Once every node in service is slower than the limit, each node may hold as many
 * requests as it answers within the limit (Little's law). New connections beyond that are refused.
 */
import type { LearnedCluster, ReportingNode } from './learned-capacity.ts'

/** Admission control keeps the response time at its limit, so it stays on until it has refused nobody for this long. */
const CALM_MS = 2_000

export class Admission {
  #neededMs = -Infinity
  #refused = 0

  /**
   * @param refused connections that this node has refused so far
   * @returns the score above which connections are refused; Infinity: none is
   */
  limit(
    reporting: readonly ReportingNode[],
    { nodes }: LearnedCluster,
    limitMs: number | undefined,
    refused: number,
    nowMs: number,
  ): number {
    const serving = nodes.flatMap((node, i) => (node.inService ? { ...node, ...reporting[i]!.requests } : []))
    const isOverloaded = limitMs !== undefined && serving.every(({ responseMs }) => responseMs > limitMs)
    if (isOverloaded || refused > this.#refused) this.#neededMs = nowMs
    this.#refused = refused
    if (limitMs === undefined || nowMs - this.#neededMs > CALM_MS) return Infinity
    let requests = 0
    let capacity = 0
    for (const { load, rate, responseMs, capacity: own } of serving) {
      if (rate === undefined) continue
      // Transfers and slow clients are in the load without being in the server's queue.
      requests += (rate * limitMs) / 1_000 + Math.max(0, load - (rate * responseMs) / 1_000)
      capacity += own
    }
    return capacity > 0 ? requests / capacity + 1 : Infinity
  }
}
