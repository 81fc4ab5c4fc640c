/**
 * Checks that the routers can learn routes to this host's anycast VIPs. DPR only configures the VIPs locally, so a
 * routing daemon must announce them.
 */
import type { Commands } from '../../../system/linux/command.ts'
import { ROUTE_PROTOCOL } from '../../../system/linux/links.ts'
import { hasRoutingDaemon, UNANNOUNCED } from '../../host/links/routing-daemon.ts'
import { orOk, warning, type CheckResult } from './check.ts'

export interface AnycastFacts {
  addresses: readonly string[]
  /** Whether BIRD or FRR runs in this network namespace. */
  isAnnounced: boolean
  /** Routes to the anycast VIPs that DPR did not create, as `ip route` prints them. */
  others: readonly string[]
}

export async function readAnycast(commands: Commands, addresses: readonly string[]): Promise<AnycastFacts> {
  const routes = await Promise.all(
    addresses.map((address) => commands.run('ip', [address.includes(':') ? '-6' : '-4', 'route', 'show', address])),
  )
  // Ignore routes with `proto kernel`, which the kernel creates for the addresses on `lo`.
  const others = routes
    .flatMap((text) => text.split('\n'))
    .map((line) => line.trim())
    .filter((line) => line !== '' && !new RegExp(`proto (?:${ROUTE_PROTOCOL}|kernel)\\b`, 'u').test(line))
  return { addresses, isAnnounced: hasRoutingDaemon(), others }
}

export function evaluateAnycast({ addresses, isAnnounced, others }: AnycastFacts): readonly CheckResult[] {
  const found = others.map((route) =>
    warning(
      `found a route to an anycast VIP that DPR did not create: ${route}`,
      'remove the route, or the routing daemon may keep announcing the VIP after DPR withdraws it',
    ),
  )
  if (!isAnnounced)
    found.push(
      warning(
        UNANNOUNCED,
        'run BIRD 2 or FRR on this host (docs/anycast.md), or configure static routes on the routers',
      ),
    )
  return orOk(found, `a routing daemon is running and can announce ${addresses.join(', ')}`)
}
