/** The clock of the request meter. */
import { CLOCK_SHIFT } from './layout.generated.ts'

/** Converts CLOCK_MONOTONIC milliseconds to the request meter's time unit. */
export function meterTime(monotonicMs: number): number {
  return Math.floor((monotonicMs * 1e6) / 2 ** CLOCK_SHIFT) % 2 ** 32
}

/** Converts a duration from the request meter's time unit to milliseconds. */
export function meterMs(units: number): number {
  return (units * 2 ** CLOCK_SHIFT) / 1e6
}
