/** Timing and size constants that are shared by the daemon, its tests and the simulator. They are not configurable. */

/** Interval at which a node samples its load and reacts to changes. */
export const LOAD_SAMPLE_MS = 100
export const PROBE_INTERVAL_MS = 200
/**
 * Minimum time that a member stays suspect before it is declared dead. It must exceed the longest process stall that a
 * node should survive. A lower value detects failures sooner but causes more false positives.
 */
export const SUSPICION_MIN_MS = 1_200
/**
 * Duration of the control plane's lease, which acts as a watchdog. If the control plane does not renew the lease within
 * this time, the datapath stops redirecting new flows.
 */
export const CONTROL_LEASE_MS = 1_000
/** Maximum time that a restarted daemon waits for the peers that it knew before the restart. */
export const STARTUP_HOLD_MS = 10_000
/**
 * Maximum time that flow misses are held for a peer whose host is up but whose daemon does not respond. A Linux client
 * retransmits for about this long (net.ipv4.tcp_retries2).
 */
export const UNDECIDED_MAX_MS = 15 * 60_000

/** A load report has full weight up to this age. Its weight then falls gradually to zero at `REPORT_STALE_MS`. */
export const REPORT_FRESH_MS = 2_000
export const REPORT_STALE_MS = 5_000

export const RING_SLOTS_MAX = 1_024
/**
 * Maglev table size, a prime number. It does not depend on the cluster size, because changing it would remap nearly
 * every flow. The imbalance between nodes is 1 % with 160 nodes and 2 % with 300. A larger table takes longer to build.
 */
export const MAGLEV_SLOTS = 16_381

/** Delays of the gratuitous ARPs sent after acquiring a VIP. After that, one is sent every `GARP_EVERY_MS`. */
export const GARP_SCHEDULE_MS: readonly number[] = Object.freeze([0, 200, 1_000, 3_000])
export const GARP_EVERY_MS = 5_000

export const SERVICES_NOT_IN_FORCE =
  'the services in the file are not in force, because the cluster has a shared document; use dpr config apply'

/** Maximum size of the flow table and of the translation table. */
export const TABLE_ENTRIES_MAX = 16_777_216

/** With more services, two steps that each pass over all of them should not share a turn of the event loop. */
export const MANY_SERVICES = 256
