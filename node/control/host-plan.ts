/** Makes the plan that this node wants its host to follow, from the picture of the cluster. Pure. */
import type { MssClamp } from '../../datapath/host/nft.ts'
import type { HostPlan, RoutePlan } from '../../datapath/host/plan.ts'
import { WIREGUARD_BYTES, type Inlet } from '../../datapath/host/wireguard.ts'
import { isInnerAddress } from '../../datapath/packet/inner-address.ts'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { UDP_HEADER_BYTES } from '../../datapath/snapshot.ts'
import { commonSegment, PUBLISHED_MAX, type PublishedAddress } from '../addresses/claims.ts'
import type { Config } from '../config/keys.ts'
import { isStandIn } from '../config/stand-in.ts'
import type { HostAttachment } from './host-facts.ts'
import { encryptionBetween } from './path-choice.ts'
import { arrivingOwn } from './own-record.ts'
import { arrivingMtu } from './segment-mtus.ts'
import type { LastingPicture } from './picture.ts'

const IPV4_TCP_HEADERS_BYTES = 40
const IPV6_TCP_HEADERS_BYTES = 60
/** Smallest MSS, which every host takes (RFC 9293, 3.7.1; RFC 8200, 5): a member that says less is mistaken. */
const IPV4_MSS_MIN = 536
const IPV6_MSS_MIN = 1_220
const OUTER_HEADER_BYTES = 20
/** Largest packet that the internet carries; tunnels for own addresses may cross it, whatever the cards at both ends take. */
const INTERNET_MTU = 1_500

/** Returns the one address that can be published with addressing `nat`, as the configuration's rules have made sure. */
export function restoredAddress({ addressing, publishedRanges }: Pick<Config, 'addressing' | 'publishedRanges'>) {
  return addressing === 'nat' ? publishedRanges[0]!.split('/', 1)[0]! : undefined
}

/**
 * Makes the plan. Every published address of the cluster is accepted and steered, announced here or not. Flows of an address
 * whose home is in another segment arrive here through a tunnel, so the MSS offered from it leaves room for the outer header. And
 * it fits the cards of those that may announce the address, where this host's own one is larger. With addressing `nat` nothing is
 * added to a packet, and the services' ports of the node addresses are steered as well.
 * @param inlet where encrypted tunnels arrive, if this node encrypts
 * @param kept published addresses that the host served before this start, and of which no member has told yet
 * @param keptApart published addresses that were anycast before this start
 * @param routes to anycast addresses that are announced here
 */
export function hostPlan(
  view: Pick<LastingPicture, 'addresses' | 'mtus'>,
  attachments: readonly HostAttachment[],
  config: Pick<
    Config,
    | 'addressing'
    | 'anycast'
    | 'encryption'
    | 'nodeAddress'
    | 'nodeAddressIpv6'
    | 'reachedAt'
    | 'publishNodeAddress'
    | 'services'
    | 'datapath'
    | 'tunnels'
  >,
  inlet?: Inlet,
  kept: readonly string[] = [],
  keptApart: readonly string[] = [],
  routes?: RoutePlan,
): HostPlan {
  const { addressing, services, datapath } = config
  // Other addresses may have filled the cluster meanwhile.
  const stillKept = kept.slice(0, Math.max(0, PUBLISHED_MAX - view.addresses.length))
  const isNat = addressing === 'nat'
  const own = arrivingOwn(config).map(({ address }) => address)
  const all = [...view.addresses.map(({ address }) => address), ...stillKept]
  // A host without IPv4 can answer nobody from an address of IPv4.
  const answerable = isStandIn(config.nodeAddress) ? all.filter(isIpv6Text) : all
  // Replies from another node's alias address enter the tunnel at the tc egress hook. Entry nodes of every version redirect
  // only to nodes that accept their alias address.
  const ownAliases = arrivingOwn(config).map(({ inner }) => inner)
  const publishedAddresses = attachments.some(({ hasIngressQdisc }) => hasIngressQdisc === true)
    ? answerable.filter((address) => !isInnerAddress(address) || ownAliases.includes(address))
    : answerable
  const spread = new Set([
    ...view.addresses.flatMap(({ address, isAnycast }) => (isAnycast === true ? address : [])),
    ...config.anycast,
    ...keptApart,
  ])
  const anycast = publishedAddresses.filter((address) => spread.has(address))
  return {
    device: datapath.device,
    interfaces: [
      ...attachments.map(({ interface: name, ifindex, mac, address }) => ({ name, ifindex, mac, address })),
      ...(inlet === undefined
        ? []
        : [{ ...inlet, address: config.reachedAt ?? config.nodeAddress, isInlet: true as const }]),
    ],
    publishedAddresses,
    ...(anycast.length > 0 && { anycast }),
    clamps: clamps(view, attachments, config, stillKept).filter(({ address }) => publishedAddresses.includes(address)),
    ...(routes !== undefined && { routes }),
    ...(own.length > 0 && { ownAddresses: own }),
    ...(config.tunnels === 'udp' && { hasUdpTunnels: true as const }),
    ...((isNat || own.length > 0) && { nodePorts: services.map(({ protocol, port }) => ({ protocol, port })) }),
  }
}

function clamps(
  { addresses, mtus }: Pick<LastingPicture, 'addresses' | 'mtus'>,
  attachments: readonly HostAttachment[],
  { addressing, encryption, tunnels }: Pick<Config, 'addressing' | 'encryption' | 'tunnels'>,
  kept: readonly string[],
): MssClamp[] {
  // A host without any interface offers no MSS to anybody.
  if (attachments.length === 0) return []
  const own = attachments.map(({ mtu }) => mtu)
  const [smallest, largest] = [Math.min(...own), Math.max(...own)]
  const carrierBytes = encryption === 'none' ? (tunnels === 'udp' ? UDP_HEADER_BYTES : 0) : WIREGUARD_BYTES
  const addedBytes = addressing === 'nat' ? 0 : OUTER_HEADER_BYTES + carrierBytes
  const innerSize = (arriving: number): number => Math.min(arriving, INTERNET_MTU) - addedBytes
  const isTunnelled = ({ homes }: PublishedAddress): boolean =>
    addressing !== 'nat' &&
    homes.some(
      ({ self, record }) =>
        !self &&
        (addressing === 'ipip' ||
          encryptionBetween(encryption, record) === 'all' ||
          commonSegment(attachments, record.attachments) === undefined),
    )
  const sizes = [
    ...addresses.map((one) => {
      const arriving = Math.min(smallest, arrivingMtu(one, mtus))
      const isInner = one.own !== undefined
      const size = isInner ? innerSize(arriving) : isTunnelled(one) ? arriving - addedBytes : arriving
      return { address: one.address, size, isBothWays: isInner }
    }),
    // The homes of kept addresses, and their segments, are not known yet.
    ...kept.map((address) => {
      const arriving = Math.min(smallest, ...mtus.values())
      const isInner = isInnerAddress(address)
      return { address, size: isInner ? innerSize(arriving) : arriving - addedBytes, isBothWays: isInner }
    }),
  ]
  return sizes
    .filter(({ size }) => size < largest)
    .map(({ address, size, isBothWays }) => ({
      address,
      ...(isBothWays && { isBothWays }),
      mss: isIpv6Text(address)
        ? Math.max(IPV6_MSS_MIN, size - IPV6_TCP_HEADERS_BYTES)
        : Math.max(IPV4_MSS_MIN, size - IPV4_TCP_HEADERS_BYTES),
    }))
}
