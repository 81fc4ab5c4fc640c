/** The clock of the delivery maps. */
import { SECOND_SHIFT } from './layout.generated.ts'

/** Converts CLOCK_BOOTTIME milliseconds to the eBPF programs' time unit (2^30 ns, about one second). */
export function secondsOf(boottimeMs: number): number {
  return Math.floor((boottimeMs * 1e6) / 2 ** SECOND_SHIFT)
}
