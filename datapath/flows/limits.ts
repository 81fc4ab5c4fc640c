/** The rates and timeouts on which the datapath and flow handoff must agree. */

/**
 * Cluster-wide flow lookup rate limit. Every lookup goes to all peers and takes 0.3 µs to answer, so this rate costs
 * each node about 5 % of a core. A node's share of the limit shrinks as the cluster grows. That is acceptable, because
 * an ECMP rehash also moves fewer flows to each node in a larger cluster.
 */
const CLUSTER_LOOKUPS_PER_SECOND_MAX = 200_000

export const LOOKUPS_PER_SECOND_MIN = 1_000

/** Returns one node's flow lookup rate limit. */
export function lookupsPerSecond(members: number): number {
  return Math.max(LOOKUPS_PER_SECOND_MIN, CLUSTER_LOOKUPS_PER_SECOND_MAX / Math.max(1, members))
}

/** Lifetime of an idle UDP session (RFC 4787, REQ-5). */
export const SESSION_IDLE_MS = 300_000

/** How long a negative lookup result is cached. */
export const ABSENT_MS = 10_000
/** Timeout of one attempt of a flow lookup. After the last attempt, the flow is treated as not found. */
export const LOOKUP_TIMEOUT_MS = 3_000

/**
 * RST rate limit across all workers. At this rate, 100,000 flows are reset within ten seconds without flooding a
 * router. In one scan, each RST comes with a probe (../rules/dead-flows.ts).
 */
export const RESETS_PER_SECOND = 10_000

/**
 * If a packet's sequence or ACK number differs from the expected value by more than this, the packet belongs
 * to another connection on the same client port. The value exceeds any realistic reordering or retransmission. Both
 * numbers are checked, because a client that reuses a TIME_WAIT port may choose a nearby sequence number. The ACK
 * number then still differs, because a different backend node chose it.
 */
export const STRAY_WINDOW = 8 * 1_024 * 1_024

/** True if two sequence numbers are more than `STRAY_WINDOW` apart. */
export function isFar(number: number, from: number): boolean {
  return (number - from + STRAY_WINDOW) >>> 0 > 2 * STRAY_WINDOW
}
