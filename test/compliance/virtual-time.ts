/** The waiting functions of a network harness, in virtual time. */
import type { VirtualClock } from '../../lab/simulate/virtual-clock.ts'
import type { NetworkHarness } from './network-suite.ts'

export function virtualTime(clock: VirtualClock): Pick<NetworkHarness, 'until' | 'pass'> {
  return {
    until: async (what, condition, withinMs = 20_000) => {
      if (!clock.run(withinMs, condition)) throw new Error(`not within ${withinMs} ms: ${what}`)
    },
    pass: async (ms) => void clock.run(ms),
  }
}
