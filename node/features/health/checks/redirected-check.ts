/**
 * Repeats a refused health check on the port that DNAT rules send clients to. A check does not match a rule for certain
 * source networks or interfaces, so it would otherwise miss the server.
 */
import type { ListenerWatch } from './listener-watch.ts'
import { protocolOf } from './checked-port.ts'
import type { RunCheck } from '../../../host/checks/run-check.ts'

export function followingRedirects(run: RunCheck, listeners: Pick<ListenerWatch, 'redirectsOf'>): RunCheck {
  return async (spec, address, port, signal) => {
    const result = await run(spec, address, port, signal)
    if (result.outcome !== 'refused') return result
    for (const to of await listeners.redirectsOf({ protocol: protocolOf(spec), address, port })) {
      const seen = await run(spec, to.address, to.port, signal)
      if (seen.outcome === 'passed') return seen
    }
    return result
  }
}
