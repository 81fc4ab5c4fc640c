/** Derives the host plan, the desired network configuration of this host, from the cluster state. Pure. */
import type { HostPlan, MssClamp, RoutePlan, VipLink } from '../../datapath/host/plan.ts'
import { WIREGUARD_BYTES, type WgIngress } from '../../datapath/host/wireguard.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { UDP_HEADER_BYTES } from '../../datapath/snapshot.ts'
import { commonSegment, isClaimed, CLUSTER_VIPS_MAX, type Vip } from './claims.ts'
import type { Config } from '../base/config/keys.ts'
import { isPlaceholder } from '../base/config/placeholder.ts'
import { nodePortsOf, openPortsOf, udpPortsOf } from './services/node-ports.ts'
import type { ServiceTable } from './services/table.ts'
import type { HostAttachment } from '../host/links/host-facts.ts'
import { hasDetectedInterfaces, longestMatch, type PoolConfig } from '../host/links/pool-subnets.ts'
import { encryptionBetween } from './path-choice.ts'
import { hasLocalClients, arrivingNodeIps } from './own-record.ts'
import { arrivingMtu } from './segment-mtus.ts'
import type { MembershipState } from './cluster-state.ts'
import { frameMac } from '../host/links/vpn.ts'
import { encryptionOf, type EncryptionKeys } from '../base/config/encryption.ts'
import { placesLocalClients, type LocalClientKeys } from '../base/config/local-clients.ts'

const IPV4_TCP_HEADERS_BYTES = 40
const IPV6_TCP_HEADERS_BYTES = 60
/**
 * Minimum MSS that every host must accept (RFC 9293, 3.7.1; RFC 8200, 5). Smaller values derived from a peer's MTU are
 * ignored.
 */
const IPV4_MSS_MIN = 536
const IPV6_MSS_MIN = 1_220
const OUTER_HEADER_BYTES = 20
/**
 * Internet path MTU. In node-IP mode, tunnels may cross the internet even if the NICs at both ends have a larger MTU.
 */
const INTERNET_MTU = 1_500

/** Returns the VIP in NAT mode. Configuration validation ensures that there is exactly one. */
export function restoredAddress({ addressing, publishedRanges }: Pick<Config, 'addressing' | 'publishedRanges'>) {
  return addressing === 'nat' ? publishedRanges[0]!.split('/', 1)[0]! : undefined
}

/**
 * Builds the host plan. The host accepts and steers every service address in the cluster, whichever node announces it.
 *
 * Flows for a VIP whose preferred owner is on another L2 segment arrive through a tunnel, as do those from a peer behind
 * a source filter, so the MSS is clamped to leave space for the outer header. It also fits any possible owner's MTU.
 * NAT mode adds no header, and also steers the service ports of the node IPs.
 * @param wgIngress WireGuard ingress device, if this node encrypts
 * @param kept service addresses left by the previous daemon that no peer has advertised yet
 * @param keptApart service addresses that were anycast under the previous daemon
 * @param routes routes for the anycast addresses that this node announces
 */
export function hostPlan(
  view: Pick<MembershipState, 'addresses' | 'mtus' | 'hasFilteredPeer'>,
  attachments: readonly HostAttachment[],
  config: PoolConfig &
    LocalClientKeys &
    Pick<
      Config,
      | 'addressing'
      | 'anycast'
      | 'encryption'
      | 'floatingIps'
      | 'kubernetes'
      | 'nodeAddress'
      | 'nodeAddressIpv6'
      | 'portGuard'
      | 'reachedAt'
      | 'publishNodeAddress'
      | 'datapath'
      | 'tunnels'
    >,
  services: ServiceTable,
  wgIngress?: WgIngress,
  kept: readonly string[] = [],
  keptApart: readonly string[] = [],
  routes?: RoutePlan,
): HostPlan {
  const { addressing, datapath } = config
  // Keep only as many leftover addresses as fit within the cluster's address limit. Other addresses may have been added
  // while this daemon was down.
  const stillKept = kept.slice(0, Math.max(0, CLUSTER_VIPS_MAX - view.addresses.length))
  const isNat = addressing === 'nat'
  const own = arrivingNodeIps(config).map(({ address }) => address)
  const all = [...view.addresses.map(({ address }) => address), ...stillKept]
  // An IPv6-only host cannot reply from an IPv4 address.
  const answerable = isPlaceholder(config.nodeAddress) ? all.filter(isIpv6Text) : all
  // Serving another node's alias address needs the tc egress hook, which tunnels the replies back to that node. A host
  // without the hook therefore accepts only its own alias addresses. This is safe, because entry nodes of all versions
  // redirect only to nodes that accept their alias address.
  const ownAliases = arrivingNodeIps(config).map(({ inner }) => inner)
  const vips = attachments.some(({ hasIngressQdisc }) => hasIngressQdisc === true)
    ? answerable.filter((address) => !isAliasAddress(address) || ownAliases.includes(address))
    : answerable
  const spread = new Set([
    ...view.addresses.flatMap(({ address, isAnycast }) => (isAnycast === true ? address : [])),
    ...config.anycast,
    ...keptApart,
  ])
  const anycast = vips.filter((address) => spread.has(address))
  // On Kubernetes, kube-proxy places the local clients.
  const placesAll = placesLocalClients(config)
  const vipLinks = vipLinksOf(vips, view.addresses, attachments, config)
  // On Kubernetes, conntrack restores the VIP, because every server is behind DNAT.
  const udpPorts = config.kubernetes === undefined ? udpPortsOf(services) : []
  const foreignIpip = leavesIpipToKernel(config) && { hasForeignIpip: true as const }
  return {
    device: datapath.device,
    interfaces: [
      ...attachments.map(({ interface: name, ifindex, mac, address, vpn }) => ({
        name,
        ifindex,
        mac: frameMac({ ifindex, mac }),
        address,
        ...(vpn && { isVpn: true as const }),
        ...foreignIpip,
      })),
      ...(wgIngress === undefined
        ? []
        : [{ ...wgIngress, address: config.reachedAt ?? config.nodeAddress, isWgIngress: true as const }]),
    ],
    vips,
    ...(anycast.length > 0 && { anycast }),
    ...(vipLinks.length > 0 && { vipLinks }),
    clamps: clamps(view, attachments, config, stillKept).filter(({ address }) => vips.includes(address)),
    ...(routes !== undefined && { routes }),
    ...(own.length > 0 && { ownAddresses: own }),
    ...(config.tunnels === 'udp' && { hasUdpTunnels: true as const }),
    ...(config.floatingIps !== undefined && { hasFloatingIps: true as const }),
    ...((isNat || own.length > 0) && {
      nodePorts: nodePortsOf(services),
    }),
    ...(udpPorts.length > 0 && { udpPorts }),
    ...(hasLocalClients(config, services) && { hasLocalClients: true as const }),
    ...(placesAll && { placesAllLocalClients: true as const }),
    ...(config.kubernetes !== undefined && { openPorts: openPortsOf(services, vips) }),
    ...(config.portGuard !== undefined && { portGuard: config.portGuard }),
  }
}

/** On Kubernetes, packets keep their interface, because the network plugin may handle Services only on some. */
function vipLinksOf(
  vips: readonly string[],
  known: readonly Vip[],
  attachments: readonly HostAttachment[],
  config: PoolConfig,
): VipLink[] {
  if (attachments.length < 2 || config.kubernetes !== undefined) return []
  const byAddress = new Map(known.map((vip) => [vip.address, vip]))
  const second = attachments.length === 2 && hasDetectedInterfaces(config) ? attachments[1] : undefined
  return vips.flatMap((address) => {
    const vip = byAddress.get(address)
    if (vip !== undefined && !isClaimed(vip)) return []
    // Another segment's VIP that is on a second NIC there belongs to the second NIC here.
    const isOnSecond = vip?.preferredOwners.some(
      ({ record }) => longestMatch(address, record.attachments.slice(1)) !== undefined,
    )
    const link = longestMatch(address, attachments)?.attachment ?? (isOnSecond === true ? second : undefined)
    return link?.up === true ? { address, ifindex: link.ifindex, hasFallbacks: !hasDetectedInterfaces(config) } : []
  })
}

/** Whether IPIP is left to the kernel. A Kubernetes network plugin, such as Calico, may carry pod traffic in it. */
export function leavesIpipToKernel({ kubernetes, tunnels }: Pick<Config, 'kubernetes' | 'tunnels'>): boolean {
  return kubernetes !== undefined && tunnels === 'udp'
}

function clamps(
  { addresses, mtus, hasFilteredPeer = false }: Pick<MembershipState, 'addresses' | 'mtus' | 'hasFilteredPeer'>,
  attachments: readonly HostAttachment[],
  config: EncryptionKeys & Pick<Config, 'addressing' | 'tunnels'>,
  kept: readonly string[],
): MssClamp[] {
  const { addressing, tunnels } = config
  // Also before the cluster has switched, so that open connections fit into WireGuard afterwards.
  const encryption = encryptionOf(config)
  // A host without interfaces has no connections to clamp.
  if (attachments.length === 0) return []
  const own = attachments.map(({ mtu }) => mtu)
  const [smallest, largest] = [Math.min(...own), Math.max(...own)]
  const carrierBytes = encryption === 'none' ? (tunnels === 'udp' ? UDP_HEADER_BYTES : 0) : WIREGUARD_BYTES
  const addedBytes = addressing === 'nat' ? 0 : OUTER_HEADER_BYTES + carrierBytes
  const aliasSize = (arriving: number): number => Math.min(arriving, INTERNET_MTU) - addedBytes
  const isTunnelled = ({ preferredOwners }: Vip): boolean =>
    addressing !== 'nat' &&
    preferredOwners.some(
      ({ self, record }) =>
        !self &&
        (addressing === 'ipip' ||
          encryptionBetween(encryption, record) === 'all' ||
          commonSegment(attachments, record.attachments) === undefined),
    )
  const sizes = [
    ...addresses.map((one) => {
      const arriving = Math.min(smallest, arrivingMtu(one, mtus))
      const isRelayed = one.own !== undefined || one.isFloatingIp === true
      const size = isRelayed
        ? aliasSize(arriving)
        : hasFilteredPeer || isTunnelled(one)
          ? arriving - addedBytes
          : arriving
      return { address: one.address, size, isBothWays: isRelayed }
    }),
    // The preferred owners and segments of the addresses left by the previous daemon are not known yet.
    ...kept.map((address) => {
      const arriving = Math.min(smallest, ...mtus.values())
      const isAlias = isAliasAddress(address)
      return { address, size: isAlias ? aliasSize(arriving) : arriving - addedBytes, isBothWays: isAlias }
    }),
  ]
  // A VPN may have only the minimum IPv6 MTU, which leaves less for a tunnel inside it.
  const ipv6MssMin = attachments.some(({ vpn }) => vpn) ? IPV4_MSS_MIN : IPV6_MSS_MIN
  return sizes
    .filter(({ size }) => size < largest)
    .map(({ address, size, isBothWays }) => ({
      address,
      ...(isBothWays && { isBothWays }),
      mss: isIpv6Text(address)
        ? Math.max(ipv6MssMin, size - IPV6_TCP_HEADERS_BYTES)
        : Math.max(IPV4_MSS_MIN, size - IPV4_TCP_HEADERS_BYTES),
    }))
}
