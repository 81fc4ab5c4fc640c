/** A prober on a fake host. By default, no probe gets a reply. */
import { Prober } from '../../node/features/reachability/prober.ts'
import type { NeighbourProber } from '../../node/host/probes.ts'

export function fakeProber(
  ask: NeighbourProber['ask'] = async () => undefined,
  nowMs = () => performance.now(),
): Prober {
  const close = (): void => undefined
  const counters = () => ({ asked: 0, answered: 0, silent: 0, failed: 0, ignored: 0 })
  return new Prober(
    {
      neighbours: () => ({ ask, counters, close }),
      ping: () => ({ ask: async () => 'failed' }),
      addresses: () => ({ send: () => undefined, ask: async () => 'silent', askOwner: async () => 'silent', close }),
      isPortOpen: async () => false,
    },
    nowMs,
  )
}
