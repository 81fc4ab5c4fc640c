/**
 * Builds probe packets from a sampled packet, to find the ingress interface and destination address (the delivery
 * variant) with which the network stack accepts a service's packets.
 */
import type { Delivery } from '../../../../datapath/delivery/delivery.ts'
import type { DeliveryProber, ProbeTarget } from '../../../../datapath/delivery/prober.ts'
import {
  isTransparent,
  type Outcome,
  type Route,
  type Sample,
  type Variant,
} from '../../../../datapath/delivery/routes.ts'
import { hasStrictReversePath } from '../../../../system/linux/reverse-path.ts'
import { routeTo } from '../../../../system/linux/routes.ts'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { u32 } from '../../../../system/ip/bytes.ts'
import { formatIpv4, formatIpv6, ipBytes, ipNumber, isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { InjectedSyn } from '../../health/evidence/client-evidence.ts'
import { chooseVariant, isAccepted, type VariantChoice } from './variant-choice.ts'

export interface RouteProbeParts {
  delivery: Delivery
  prober: Pick<DeliveryProber, 'probe' | 'probeUnnamed'>
}

/** Whether strict rp_filter drops the sampled client's packets on the client-facing interface. */
export function failsReversePath(delivery: Delivery, route: Route, sample: Sample): boolean {
  const link = linksOf(delivery, route, sample).clients
  if (route.isIpv6 || link === undefined || !hasStrictReversePath(link.name)) return false
  return routeTo(u32(sample.client, 0))?.ifindex !== link.ifindex
}

/**
 * Tests which ways of handing a sampled packet to the local stack the host firewall accepts, and chooses one.
 * @param served address of a client whose packets the host accepted with the default delivery
 */
export function probeRoute(
  { delivery, prober }: RouteProbeParts,
  route: Route,
  sample: Sample,
  served: Uint8Array | undefined,
): Promise<VariantChoice> {
  const links = linksOf(delivery, route, sample)
  if (links.clients === undefined) return Promise.resolve({ is: 'failed', isReached: true })
  const isTranslated = isAlias(sample.destination) && delivery.translates(route.isIpv6)
  const own = delivery.table.ownAddress(route.isIpv6).bytes.subarray(0, sample.destination.length)
  const bound =
    sample.boundTo && (sample.boundTo === 'anchor' ? anchorOf(delivery, addressText(sample.destination)) : own)
  const entrances = (['clients', 'arrival', 'device', 'uplink'] as const).filter(
    (entrance) => entrance === 'clients' || (links[entrance] ?? links.clients)!.ifindex !== links.clients!.ifindex,
  )
  const fallbacks = (isTranslated ? [false, true] : [false])
    .flatMap((keepsAlias) => entrances.map((entrance) => ({ entrance, keepsAlias })))
    .filter((variant) => bound === undefined && !isTransparent(variant))
  const targetOf = ({ entrance, keepsAlias }: Variant): ProbeTarget => ({
    link: links[entrance]!,
    destination: bound ?? (isTranslated && !keepsAlias ? own : sample.destination),
  })
  const service = { protocol: route.protocol, port: sample.port }
  return chooseVariant(
    {
      protocol: service.protocol,
      client: sample.client,
      served,
      fallbacks,
      failsReversePath: failsReversePath(delivery, route, sample),
    },
    {
      probe: (client, variants) => prober.probe(service, client, variants.map(targetOf)),
      probeUnnamed: (client) => prober.probeUnnamed(service, client),
    },
  )
}

/** Injects a SYN as transparent delivery would. @returns undefined if the service uses a fallback */
export async function injectSyn({ delivery, prober }: RouteProbeParts, syn: InjectedSyn): Promise<Outcome | undefined> {
  const { service, port, address, client, ifindex } = syn
  const { slots, links, table } = delivery
  const isIpv6 = isIpv6Text(address)
  const routes = slots.routesOf(slots.slotOf({ protocol: 'tcp', port }, ipNumber(address)))
  if (routes.some(({ variant }) => !isTransparent(variant))) return undefined
  const isAtNodeIp = isAliasAddress(address)
  const link = isAtNodeIp
    ? links.own[Number(isIpv6)]
    : (links.all.find((one) => one.ifindex === ifindex) ?? links.uplink)
  if (link === undefined) return undefined
  const own = table.ownAddress(isIpv6).bytes.subarray(0, isIpv6 ? 16 : 4)
  const destination = isAtNodeIp || service.targetPort !== undefined ? own : ipBytes(address)
  const target = { protocol: 'tcp', port: service.targetPort ?? port } as const
  const probe = async (to: Uint8Array) => (await prober.probe(target, ipBytes(client), [{ link, destination: to }]))[0]!
  const anchor = service.targetPort === undefined ? anchorOf(delivery, address) : undefined
  const outcome = await probe(destination)
  if (anchor === undefined || isAccepted('tcp', outcome)) return outcome
  const atAnchor = await probe(anchor)
  return outcome.isReached || isAccepted('tcp', atAnchor) ? atAnchor : outcome
}

function anchorOf({ table }: Delivery, floatingIp: string): Uint8Array | undefined {
  const anchor = table.anchorOf(ipNumber(floatingIp))
  return anchor === 0 ? undefined : ipBytes(formatIpv4(anchor))
}

/**
 * Maps each `entrance` of a delivery variant to its ingress interface, as delivery.h does; undefined if not applicable.
 */
function linksOf(delivery: Delivery, { isIpv6, isTunnelled }: Route, { arrival, destination }: Sample) {
  const { own, uplink, device, all } = delivery.links
  const arrived = all.find(({ ifindex }) => ifindex === arrival)
  const vipLink = delivery.vipLinks.of(addressText(destination))
  if (vipLink !== undefined) {
    const clients = all.find(({ ifindex }) => ifindex === vipLink.ifindex)
    const { hasFallbacks } = vipLink
    return { clients, arrival: hasFallbacks ? arrived : undefined, device, uplink: hasFallbacks ? uplink : undefined }
  }
  if (isTunnelled) {
    const clients = isAlias(destination) ? own[Number(isIpv6)] : uplink
    return { clients, arrival: arrived, device, uplink }
  }
  // A packet to the node IP arrives on the interface that the client used. A packet to a VIP may be forwarded by a peer
  // over any L2 segment.
  const isDirect = destination.every((byte, i) => byte === delivery.table.ownAddress(isIpv6).bytes[i])
  return { clients: arrived, arrival: undefined, device, uplink: isDirect ? undefined : uplink }
}

function isAlias(address: Uint8Array): boolean {
  return isAliasAddress(addressText(address))
}

export function addressText(address: Uint8Array): string {
  return address.length > 4 ? formatIpv6(address) : formatIpv4(u32(address, 0))
}
