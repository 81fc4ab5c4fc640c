/**
 * Runs a long computation without blocking the daemon. Tenants decide how many Services there are and how large they
 * are, so such a computation is a generator that yields after each object.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'

/** Time after which gossip, probes and the control loop get their turn. */
const SLICE_MS = 10

export type Steps<Result> = Generator<void, Result, void>

export async function inTimeSlices<Result>(steps: Steps<Result>, nowMs = () => performance.now()): Promise<Result> {
  let endMs = nowMs() + SLICE_MS
  for (;;) {
    const step = steps.next()
    if (step.done === true) return step.value
    if (nowMs() < endMs) continue
    await nextTurn()
    endMs = nowMs() + SLICE_MS
  }
}
