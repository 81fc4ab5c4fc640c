/** Finds the servers that would use the node IP where their clients use a VIP: to listen, or to reply. */
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { Config } from '../../../base/config/keys.ts'
import { singlePorts, type Service } from '../../../state/services/service.ts'
import type { Endpoint } from './port-probe.ts'
import type { AddressesOf } from './service-addresses.ts'

export interface NodeIpSubject {
  config: Pick<Config, 'floatingIps'>
  services: readonly Service[]
  nodeIps: readonly string[]
  addressesOf: AddressesOf
}

/**
 * Reports the servers that listen on the node IP but on none of their service's VIPs, and so need `targetPort`.
 * @param mayBeTranslated whether a DNAT rule may lead from the VIP to a server. Expensive.
 */
export async function nodeIpServers(
  { config, services, nodeIps, addressesOf }: NodeIpSubject,
  listeners: Pick<Listeners, 'has' | 'hasWildcard'>,
  mayBeTranslated: (endpoint: Endpoint) => Promise<boolean>,
): Promise<Condition[]> {
  const found = new Map<string, Condition>()
  for (const service of services) {
    const { name, protocol, targetPort } = service
    for (const port of targetPort === undefined ? singlePorts(service) : []) {
      const has = (address?: string): boolean => address !== undefined && listeners.has(protocol, port, address)
      for (const nodeIp of nodeIps) {
        const isIpv6 = isIpv6Text(nodeIp)
        if (listeners.hasWildcard(protocol, port, isIpv6) || !has(nodeIp) || found.has(name)) continue
        const vips = addressesOf({ name, protocol, port }).filter(
          (one) => isIpv6Text(one) === isIpv6 && !isAliasAddress(one),
        )
        if (vips.length === 0 || vips.some((vip) => has(vip) || has(config.floatingIps?.anchors?.[vip]))) continue
        if (await mayBeTranslated({ protocol, port, address: vips[0]! })) continue
        const text = `${name}: the server listens on the node IP ${nodeIp}, but not on ${vips[0]}; ${targetPortAdvice(service, port)}`
        found.set(name, { code: 'server-on-node-ip', subject: name, text })
      }
    }
  }
  return [...found.values()]
}

/** Reports the UDP servers on a wildcard address whose replies neither DPR's rules correct nor a UDP check sees. */
export function wildcardUdpServers(
  { services, addressesOf }: NodeIpSubject,
  listeners: Pick<Listeners, 'hasWildcard'>,
  areRulesMissing: () => boolean,
): Condition[] {
  const found = services.filter((service) => {
    const { name, protocol, targetPort, check } = service
    if (protocol !== 'udp' || targetPort !== undefined || check?.type === 'udp' || check?.type === 'dns') return false
    return singlePorts(service).some((port) =>
      addressesOf({ name, protocol, port }).some(
        (address) => !isAliasAddress(address) && listeners.hasWildcard(protocol, port, isIpv6Text(address)),
      ),
    )
  })
  if (found.length === 0 || !areRulesMissing()) return []
  return found.map(({ name }) => ({
    code: 'udp-replies-unchanged',
    subject: name,
    text: `${name}: the nftables rules for UDP replies are missing, so clients drop the replies unless the server sends them from the VIP`,
  }))
}

export function targetPortAdvice({ ports }: Pick<Service, 'ports'>, port: number): string {
  const where = ports.length > 1 ? 'a service with only this port' : 'the service'
  return `set \`targetPort: ${port}\` in ${where} on every node, or bind the server to all addresses`
}
