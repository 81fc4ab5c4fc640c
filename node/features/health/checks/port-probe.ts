/**
 * Probes a port that has no listening socket on the host. `closed` always means an observed TCP RST or ICMP port
 * unreachable.
 *
 * A probe does not take the same path as a client: it enters through a TUN device (hairpin-device.ts, IPv4 only) or
 * through loopback. A refusal is therefore ignored if DNAT rules could send clients to a server that the probe cannot
 * reach. If the rules name their targets, the refusal stands unless a server may be at one of them. The DNAT rules are
 * used for nothing else, so the rules alone never take a node out of service.
 */
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import type { Translations } from '../../../../system/sockets/translations.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { NatTarget } from '../../../host/firewall/rules.ts'
import type { ProbeResult, ServerProbes } from '../../../host/probes.ts'
import type { ProbeTarget } from './listener-states.ts'
import type { OwnService } from '../../../state/services/service.ts'

export interface Endpoint extends OwnService {
  readonly address: string
}

export interface ProbePaths {
  outside: Pick<ServerProbes, 'portProbe'>
  loopback: (endpoint: Endpoint) => Promise<ProbeResult>
  /** Reads the host's DNAT rules. Expensive, so it is called only when the result depends on them. */
  translations: () => Promise<Translations>
  /** The DNAT targets that only clients may reach, as `targetsMissedBy` returns them. Also expensive. */
  missedTargets: (endpoint: Endpoint) => Promise<readonly (NatTarget | 'unknown')[]>
  listeners: Pick<Listeners, 'has' | 'hasWildcard' | 'boundAddresses'>
  /** Whether the port's socket stands for a closed port of a container (published-ports.ts). */
  isClosedInContainer?: (endpoint: Endpoint) => boolean
}

/** Probes each target's destinations in order until one does not refuse. Each destination is probed only once. */
export function probeAll(targets: readonly ProbeTarget[], paths: ProbePaths): Promise<ProbeResult[]> {
  const started = new Map<string, Promise<ProbeResult>>()
  return Promise.all(
    targets.map(async ({ protocol, port, destinations, seenBy }) => {
      for (const address of destinations) {
        const key = `${protocol} ${port} ${address}`
        const result = await started.getOrInsertComputed(key, () => probe({ protocol, port, address }, seenBy, paths))
        if (result !== 'closed') return result
      }
      return 'closed'
    }),
  )
}

async function probe(endpoint: Endpoint, seenBy: ProbeTarget['seenBy'], paths: ProbePaths): Promise<ProbeResult> {
  if (paths.isClosedInContainer?.(endpoint) === true) return 'closed'
  const isIpv6 = isIpv6Text(endpoint.address)
  const result = isIpv6 ? undefined : await paths.outside.portProbe(endpoint)
  if (result === 'open') return result
  // The server had a socket on this port, so it is not behind a DNAT rule.
  if (seenBy === 'socket' && (isIpv6 || result === 'closed')) return result ?? paths.loopback(endpoint)
  const translations = await paths.translations()
  const targets =
    translations === 'none' || (!isIpv6 && result === undefined) ? [] : await paths.missedTargets(endpoint)
  const known = targets.filter((target) => target !== 'unknown')
  if (known.length < targets.length && seenBy === undefined) return undefined
  if ((await Promise.all(known.map((target) => mayServe(target, endpoint, paths)))).includes(true)) return undefined
  const areTargetsClosed = known.length > 0 && known.length === targets.length
  if (result === 'closed') {
    return seenBy !== undefined || areTargetsClosed || translations !== 'by-interface' ? result : undefined
  }
  // Fall back to a probe over loopback, where no ICMP rate limit applies. Loopback skips DNAT in prerouting, so use it
  // only if DNAT cannot change the result.
  return areTargetsClosed || translations === 'none' ? paths.loopback(endpoint) : undefined
}

/** Whether a server may be at a DNAT target. */
async function mayServe(target: NatTarget, endpoint: Endpoint, paths: ProbePaths): Promise<boolean> {
  const { listeners, outside, loopback } = paths
  const { protocol } = endpoint
  const { address = endpoint.address, port = endpoint.port } = target
  const isIpv6 = isIpv6Text(endpoint.address)
  if (address === 'local') {
    const isReachable = (one: string): boolean => isIpv6Text(one) === isIpv6 && one !== '::1' && !one.startsWith('127.')
    return listeners.hasWildcard(protocol, port, isIpv6) || listeners.boundAddresses(protocol, port).some(isReachable)
  }
  const to = { protocol, address, port }
  if (!isIpv6 && !address.startsWith('127.')) return (await outside.portProbe(to)) !== 'closed'
  // Check for a socket first, because the server might log a connection over loopback.
  return listeners.has(protocol, port, address) || (await loopback(to)) !== 'closed'
}
