/**
 * Admission control (`load.refuseAboveMs`). It starts when the response time of every node in service exceeds the
 * limit. While it is on, each node may have only as many requests in flight as it can complete within the limit
 * (Little's law). Further new connections are refused.
 */
import type { LearnedCluster, ReportingNode } from './learned-capacity.ts'

/**
 * Admission control stays on until it has refused no connection for this long. The response time cannot signal the end
 * of overload, because admission control holds it at the limit.
 */
const CALM_MS = 2_000
/**
 * Decay time constant of the peak response rate. The peak is used because a brief lull does not mean lower capacity.
 */
const PEAK_MS = 10_000
/**
 * A response time triggers admission control only if its `precision` (see request-load.ts) is at least this value. A
 * lower precision means that the samples are too old.
 */
const PRECISION_MIN = 8

export class Admission {
  #neededMs = -Infinity
  #refused = 0
  #peakRate = 0
  #atMs = -Infinity

  /**
   * @param refused total connections that this node has refused
   * @returns the score above which connections are refused, or Infinity if admission control is off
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
      // Large transfers and slow clients are part of the reported load but do not wait in the server's queue, so they
      // are allowed on top of the limit.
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
