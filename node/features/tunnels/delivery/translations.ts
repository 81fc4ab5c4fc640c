/** Lists the translations to a target port or an anchor that a node's services need. Pure. */
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { LOOPBACK_IFINDEX } from '../../../../system/ip/protocols.ts'
import type { InterfaceIdentity } from '../../../../system/linux/links.ts'
import type { Config } from '../../../base/config/keys.ts'
import { runsOn } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Destination } from './hidden-rules.ts'

export interface OverrideSubject {
  config: Config
  services: ServiceTable
  /** The service addresses that this host accepts. */
  accepted: readonly string[]
  interfaces: readonly (InterfaceIdentity & { isWgIngress?: boolean })[]
}

export interface Translation {
  kind: 'anchor' | 'target'
  protocol: 'tcp' | 'udp'
  iifname: string
  /** Whether the interface faces clients, so that the rules are expected to open it. */
  hasClients: boolean
  /** What the client connects to. For a port range, its first port. */
  service: Destination
  lastPort: number
  /** The anchor, or the target port at the node IP. */
  local: Destination
}

export interface ServiceTranslation extends Translation {
  name: string
  ifindex: number
}

export function translationsOf(subject: OverrideSubject, nodeIps: readonly string[]): ServiceTranslation[] {
  const { config, services, accepted, interfaces } = subject
  const anchors = config.floatingIps?.anchors ?? {}
  if (!services.hasGates && Object.keys(anchors).length === 0) return []
  const nodeIpFor = (address: string) => nodeIps.find((one) => isIpv6Text(one) === isIpv6Text(address))
  const all = [...new Set(accepted.flatMap((one) => (isAliasAddress(one) ? (nodeIpFor(one) ?? []) : one)))]
  const links = [
    ...interfaces.map(({ name, ifindex, isWgIngress }) => ({
      iifname: name,
      ifindex,
      hasClients: isWgIngress !== true,
    })),
    { iifname: 'lo', ifindex: LOOPBACK_IFINDEX, hasClients: false },
  ]
  const found: ServiceTranslation[] = []
  for (const service of services.all.filter((one) => runsOn(one, config))) {
    const { name, protocol, ports, transition } = service
    // As in node/routing/slots.ts, a transition decides which target port the gate has.
    const targetPort = transition?.isLocal === true ? undefined : (transition ?? service).targetPort
    const kind = targetPort === undefined ? 'anchor' : 'target'
    for (const { first: port, last: lastPort } of ports) {
      for (const address of services.addressesOf(service, kind === 'anchor' ? Object.keys(anchors) : all, port)) {
        const to = kind === 'anchor' ? anchors[address] : nodeIpFor(address)
        if (to === undefined) continue
        const ends = { service: { address, port }, lastPort, local: { address: to, port: targetPort ?? port } }
        for (const link of links) found.push({ name, kind, protocol, ...ends, ...link })
      }
    }
  }
  return found
}

/** Returns the translations of `next` that `current` lacks. A service's name and the interfaces play no part. */
export function introducedBy<One extends Translation>(next: readonly One[], current: readonly Translation[]): One[] {
  const keyOf = ({ protocol, service, local }: Translation): string =>
    `${protocol} ${service.address} ${local.address} ${local.port - service.port}`
  const known = Map.groupBy(current, keyOf)
  const covers = (old: Translation, one: Translation) =>
    old.service.port <= one.service.port && old.lastPort >= one.lastPort
  return next.filter((one) => known.get(keyOf(one))?.some((old) => covers(old, one)) !== true)
}
