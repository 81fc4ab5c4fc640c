/**
 * Admission control (`load.refuseAboveMs`). Once every node in service is slower than the limit, each node may hold as many
 * requests as it answers within the limit (Little's law). New connections beyond that are refused.
 */
import type { LearnedCluster, ReportingNode } from './learned-capacity.ts'

/** Admission control keeps the response time at its limit, so it stays on until it has refused nobody for this long. */
const CALM_MS = 2_000
/** Time constant with which the highest response rate is forgotten: a lull says nothing about capacity. */
const PEAK_MS = 10_000
/** A response time with less precision is too old to start admission control. */
const PRECISION_MIN = 8

export class Admission {
  #neededMs = -Infinity
  #refused = 0
  #peakRate = 0
  #atMs = -Infinity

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
    let [rate, outside, capacity] = [0, 0, 0]
    for (const node of serving) {
      if (node.rate === undefined) continue
      rate += node.rate
      // Transfers and slow clients are in the load without being in the server's queue.
      outside += Math.max(0, node.load - (node.rate * node.responseMs) / 1_000)
      capacity += node.capacity
    }
    this.#peakRate = Math.max(rate, this.#peakRate * Math.exp((this.#atMs - nowMs) / PEAK_MS))
    this.#atMs = nowMs
    const isPast = ({ responseMs, precision = Infinity }: (typeof serving)[number]): boolean =>
      responseMs > (limitMs ?? Infinity) && precision >= PRECISION_MIN
    if ((capacity > 0 && serving.every(isPast)) || refused > this.#refused) this.#neededMs = nowMs
    this.#refused = refused
    if (limitMs === undefined || capacity === 0 || nowMs - this.#neededMs > CALM_MS) return Infinity
    return ((this.#peakRate * limitMs) / 1_000 + outside) / capacity + 1
  }
}
