/**
 * Constants and offsets of ../kernel/programs/include/requests-layout.h; a test compares them with the C definitions.
 */

export const METER_MEMBERS = 1_024
export const METER_SERVICES = 128
export const METER_BUCKET_BITS = 12
export const METER_WAYS = 4
export const METER_CANDIDATES = 3
/** Fixed-point unit of scores and their terms. */
export const SCORE_ONE = 256
export const CLOCK_SHIFT = 10
export const TIME_STEPS = 16
export const TIME_BINS = 336
export const LARGE_BYTES = 131_072

/** `enum phase`. */
export const PHASE_IDLE = 0
export const PHASE_OPENING = 1
export const PHASE_WAITING = 2
export const PHASE_PARKED = 3
export const STAGE_NEW = 0
export const FLOW_REDIRECTED = 0x01
export const FLOW_UDP = 0x02

export const METERED = { since: 0, bytes: 4, member: 16, service: 20, phase: 21, flags: 22, stage: 23 } as const
export const METERED_BYTES = 28
export const METER_BUCKET = { tags: 0, flows: 16, bytes: 128 } as const
export const TERMS = { live: 0, base: 4, cost: 8, penalty: 12, bytes: 16 } as const
export const SERVICE_TIMES = { responses: 0, answered: 4, sends_tickets: 12, bins: 16, bytes: 1_360 } as const
export const METER = {
  is_on: 0,
  is_placing: 4,
  self: 8,
  seed: 12,
  keep_up_to: 16,
  refuse_above: 20,
  has_redirected: 24,
  is_flooded: 28,
  now: 68,
  terms: 128,
  services: 16_512,
  buckets: 190_592,
  ports: 714_880,
  bytes: 845_952,
} as const

/** Converts CLOCK_MONOTONIC milliseconds to the request meter's time unit. */
export function meterTime(monotonicMs: number): number {
  return Math.floor((monotonicMs * 1e6) / 2 ** CLOCK_SHIFT) % 2 ** 32
}

/** Converts a duration from the request meter's time unit to milliseconds. */
export function meterMs(units: number): number {
  return (units * 2 ** CLOCK_SHIFT) / 1e6
}
