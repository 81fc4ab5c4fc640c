/**
 * Layout of the memory that the worker shares with the eBPF programs. The constants and offsets are generated from
 * layout.h, which documents them. This file adds time conversions.
 */
import { ENUM_COUNTER, ENUM_EVENT_TYPE, TICK_SHIFT } from './layout.generated.ts'

export * from './layout.generated.ts'
export { FLOW_KEY as KEY } from './layout.generated.ts'

/** Names of the values of `enum event_type` and `enum counter`, in order. */
export const EVENT_TYPES = Object.keys(ENUM_EVENT_TYPE) as (keyof typeof ENUM_EVENT_TYPE)[]
export const KERNEL_COUNTERS = Object.keys(ENUM_COUNTER) as KernelCounter[]
export type KernelCounter = keyof typeof ENUM_COUNTER

const TICK_MS = 2 ** TICK_SHIFT / 1e6
/**
 * Maximum distance of a converted time from now: a quarter of the 32-bit tick range. Times further away, including
 * infinite ones, are clamped to this distance.
 */
const HORIZON_MS = 2 ** 30 * TICK_MS

/**
 * Converts CLOCK_BOOTTIME in ms to the 32-bit ticks that the eBPF programs use.
 * @param nowMs the current time, used to clamp `timeMs`
 */
export function ticksOf(timeMs: number, nowMs: number): number {
  const near = Math.max(nowMs - HORIZON_MS, Math.min(nowMs + HORIZON_MS, timeMs))
  return Math.floor(near / TICK_MS) >>> 0
}

/** Converts a duration in ticks to ms. */
export function ticksToMs(ticks: number): number {
  return ticks * TICK_MS
}

/**
 * Converts ticks to CLOCK_BOOTTIME in ms.
 * @param nowMs the current time, which resolves wraparound. Times slightly in the future are clamped to it.
 */
export function timeOf(ticks: number, nowMs: number): number {
  return nowMs - Math.max(0, (ticksOf(nowMs, nowMs) - ticks) | 0) * TICK_MS
}
