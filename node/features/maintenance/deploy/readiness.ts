/**
 * Decides which services are healthy enough after a deploy. A server may listen on only one address family or on only
 * some VIPs, or be down by design, as a database replica is. A service must therefore be healthy wherever it was healthy
 * before, and nowhere else. Pure.
 */
import { z } from 'zod'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { MemberService } from '../../../state/services/advertised.ts'
import type { Service } from '../../../state/services/service.ts'

/** The places at which services are not healthy, by service name. A place is `IPv4`, `IPv6` or a service address. */
export const gapsSchema = z.array(z.tuple([z.string(), z.array(z.string())]))
export type Gaps = z.infer<typeof gapsSchema>

/** A service that this node runs. */
export interface LocalService {
  service: Service
  state: MemberService
  /** The service's addresses that this node accepts. */
  addresses: readonly string[]
}

export function gapsOf(services: readonly LocalService[]): Gaps {
  return services.flatMap(({ service, state: { health, ipv6, refusedAt } }): Gaps => {
    const places = [...(health === 'healthy' ? [] : ['IPv4']), ...(ipv6 === 'healthy' ? [] : ['IPv6']), ...refusedAt]
    return places.length === 0 ? [] : [[service.name, places]]
  })
}

/** Returns the addresses at which a service was healthy before, and so must be healthy again. */
export function requiredOf({ addresses }: LocalService, gaps: readonly string[] = []): string[] {
  return addresses.filter((address) => !gaps.includes(address) && !gaps.includes(isIpv6Text(address) ? 'IPv6' : 'IPv4'))
}

/** @param gaps the places at which the service was not healthy before */
export function isRestored(local: LocalService, gaps?: readonly string[]): boolean {
  const { health, ipv6, refusedAt } = local.state
  const isHealthyAt = (address: string): boolean =>
    (isIpv6Text(address) ? ipv6 : health) === 'healthy' && !refusedAt.includes(address)
  return requiredOf(local, gaps).every(isHealthyAt)
}
