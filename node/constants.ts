/** Timing and size constants that are shared by the daemon, its tests and the simulator. They are not configurable. */

/** Interval at which a node samples its load and reacts to changes. */
export const LOAD_SAMPLE_MS = 100
export const PROBE_INTERVAL_MS = 200
/**
 * Minimum time that a member stays suspect before it is declared dead. Must exceed the longest tolerated stall. A lower
 * value detects failures sooner but causes more false positives.
 */
export const SUSPICION_MIN_MS = 1_200
/** The datapath stops redirecting new flows if the control plane does not renew its lease within this time. */
export const CONTROL_LEASE_MS = 1_000
/** Maximum time that a node waits after startup for previously known members. */
export const STARTUP_HOLD_MS = 10_000

/** A load report has full weight up to this age. Its weight then falls gradually to zero at `REPORT_STALE_MS`. */
export const REPORT_FRESH_MS = 2_000
export const REPORT_STALE_MS = 5_000

export const RING_SLOTS_MAX = 1_024
/**
 * Maglev table size: a prime, and the same for every cluster size, because changing it would remap nearly every flow.
 * The imbalance is 1 % with 160 members and 2 % with 300. A larger table takes longer to build.
 */
export const MAGLEV_SLOTS = 16_381

/** Delays of the gratuitous ARPs sent after acquiring a VIP. After that, one is sent every `GARP_EVERY_MS`. */
export const GARP_SCHEDULE_MS: readonly number[] = Object.freeze([0, 200, 1_000, 3_000])
export const GARP_EVERY_MS = 5_000
