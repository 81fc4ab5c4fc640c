/**
 * Integral controller for the local flow limit, for load sources that are not proportional to flows: CPU, pressure
 * (PSI) or a value reported by the server. With those sources, the flow count that matches the cluster's average load
 * cannot be calculated. The controller raises the limit while the node's load is below the target and lowers it while
 * the load is above.
 *
 *     L ← L · clamp((target ÷ load)^(GAIN · Δt), 1 − STEP_MAX, 1 + STEP_MAX)        for each new load sample
 *     target = max(minLoad, A · (1 + tolerance))
 *
 * The load is smoothed with a time constant τ of 2 s. Short flows follow the limit immediately, so the loop is an
 * integrator with a first-order lag, K ÷ (s (1 + τ s)). Its damping is ζ = 1 ÷ (2 √(K τ)), and a GAIN of 0.25 per
 * second gives ζ = 0.7.
 *
 * Long flows add another lag, because their count drops only as they end. For anti-windup, the limit rises only while
 * it is actually restricting flows, and it never falls more than STEP_MAX/2 below the active flow count (conditional
 * integration; Åström and Hägglund, "Advanced PID Control", 3.5). No I/O.
 */

/** Gain per second. */
const GAIN = 0.25
/** Maximum relative change of the limit per sample. */
export const STEP_MAX = 0.25
/** The limit may rise only while at least this fraction of it is in use (anti-windup). */
const BINDING = 0.9
/** Minimum limit, in flows. With no flows at all, a node could never measure the load that one flow causes. */
export const LIMIT_MIN = 1
export const LIMIT_MAX = 1_000_000_000

export interface LimitSample {
  /** This node's smoothed utilization, ≥ 0. */
  load: number
  /** Target utilization, above which this node should redirect new flows; > 0. */
  target: number
  /** Current number of local flows. */
  activeFlows: number
  /** Time since the previous sample, ms. */
  sinceMs: number
}

/** Returns the updated limit in flows. The result may be fractional. */
export function nextLimit(limit: number, { load, target, activeFlows, sinceMs }: LimitSample): number {
  const ratio = load > 0 ? target / load : Infinity
  const wanted = limit * ratio ** ((GAIN * sinceMs) / 1_000)
  const least = limit * (1 - STEP_MAX)
  if (ratio >= 1) {
    const isBinding = activeFlows >= BINDING * limit - 1
    return clamp(isBinding ? Math.min(wanted, limit * (1 + STEP_MAX)) : limit)
  }
  // The load is too high, but the limit is above the active flow count and so restricts nothing. Lower it toward that
  // count.
  if (activeFlows < limit) return clamp(Math.max(least, activeFlows))
  return clamp(Math.max(wanted, least, Math.min(limit, activeFlows * (1 - STEP_MAX / 2))))
}

function clamp(limit: number): number {
  return Math.min(LIMIT_MAX, Math.max(LIMIT_MIN, limit))
}
