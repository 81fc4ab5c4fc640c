/**
 * Builds the member record that this node advertises through gossip. The record depends on the node's lifecycle stage:
 *
 *     starting ──▶ serving ──▶ leaving       stop: VIPs move to other nodes and the host is cleaned up
 *         ▲           │ ▲
 *         │           ▼ └── undrained
 *         └──── restarting                   restart: the node keeps its VIPs until the restart lease expires
 *
 * A node that is starting or leaving advertises itself as draining, so that peers redirect no flows to it. A starting
 * node also advertises a restart lease, which delays failover of its VIPs, because most starts are restarts.
 */
import { aliasAddressOf } from '../../system/ip/alias-address.ts'
import { ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'
import type {
  Claim,
  EncryptionStage,
  FloatingIpsRecord,
  Member,
  OwnAddress,
  OwnRecord,
  Unfit,
} from '../../gossip/types.ts'
import { hostOf } from '../../gossip/endpoint.ts'
import { hasGate } from '../base/config/gates.ts'
import { isPrivateIpv4, isPublicIpv4 } from '../base/config/ip.ts'
import { type Config, flowsFullAt, NODE_VIPS_MAX } from '../base/config/keys.ts'
import { isPlaceholder } from '../base/config/placeholder.ts'
import { advertise, type Serving } from './services/advertised.ts'
import type { Health } from './services/service.ts'
import type { ServiceTable } from './services/table.ts'
import { isBeforeSwitch } from './encryption-stage.ts'
import { clusterWideSettings } from './differences.ts'
import type { HostAttachment } from '../host/links/host-facts.ts'
import { gossipAttachment } from '../host/links/own-links.ts'
import { encryptionOf } from '../base/config/encryption.ts'
import { placesLocalClients, type LocalClientKeys } from '../base/config/local-clients.ts'

export type Stage = 'starting' | 'serving' | 'restarting' | 'leaving'

/** The DNS update tasks that this node can run, and its results as a witness. */
export type AdvertisedDns = Required<Pick<OwnRecord, 'names' | 'witnessed'>>

export interface OwnState {
  stage: Stage
  /** Whether the daemon found its host not set up: at the first start, or after a stop or a reboot. */
  isJoining?: boolean | undefined
  /** Whether the operator has drained this node. */
  drained: boolean
  /** Whether the drain precedes a stop. */
  isStopping?: boolean
  /** Service addresses that the host currently accepts and steers. */
  accepts: readonly string[]
  /** Anycast addresses that this node currently announces. */
  routes?: readonly string[]
  /** This node's VIP claims, decided in ../features/ownership/vips/failover.ts. */
  claims?: readonly Claim[]
  /** This node's configured VIPs that are in use by a host outside the cluster. */
  withheld?: ReadonlySet<string>
  /** Whether this host has a route to IPv6 clients. */
  routesIpv6?: boolean
  hasSourceFilter?: boolean
  /** Whether the eBPF datapath's programs are attached, by this daemon or the previous one. */
  hasPrograms?: boolean
  /** Public key of this node's WireGuard device, if it has one. */
  wireguardKey?: string | undefined
  encryptionStage?: EncryptionStage | undefined
  hashKey?: string
  /** With the eBPF datapath and the request meter. */
  pushNonce?: string | undefined
  dns?: AdvertisedDns
  floatingIps?: FloatingIpsRecord | undefined
  /** Health check results by `serviceName`. A service without an entry is advertised as healthy. */
  health?: ReadonlyMap<string, Health>
  /** Health of the services over IPv6, if checked. */
  ipv6Health?: ReadonlyMap<string, Health>
  /** Services whose servers answer nothing. */
  hung?: readonly string[]
  /** Services that have no listener on specific addresses. */
  unserved?: Serving['unserved']
  /** This node's fixed shares of new connections by service name, 0 to 1. */
  shares?: ReadonlyMap<string, number>
  drainedServices?: DrainedServices
  unfit?: Unfit | undefined
  transitionStep?: number | undefined
  restartLoop?: number | undefined
  document?: OwnRecord['document'] | undefined
  /** The services that this node leaves to others while it is cut off from their clients. */
  yielded?: DrainedServices
  terms?: NonNullable<Serving['terms']>
}

/** Service names; see ../features/maintenance/drain/service-drain.ts. */
export interface DrainedServices {
  readonly paused: readonly string[]
  readonly withdrawn: readonly string[]
  readonly stopping?: readonly string[] | 'all'
  readonly isDeploying?: true
}

export const STARTING: OwnState = { stage: 'starting', drained: false, accepts: [] }

/** This node's advertised state. */
export interface AdvertisedState {
  /** Service addresses that the host accepts and steers. */
  readonly accepts: readonly string[]
  /** Whether the operator has drained this node. */
  readonly drained: boolean
  /** Whether this node announces the VIPs that it claims. Stays true during a restart. */
  readonly announces: boolean
  /** Whether this node accepts new flows and may claim VIPs. */
  readonly serves: boolean
  /** Whether this node is ready to serve but has been drained by the operator. */
  readonly isHeldBack: boolean
  /** Set in the last stage of a stop, after the drain. */
  readonly isLeaving?: true
  /** See `Snapshot.isDeploying`. */
  readonly isDeploying?: true
  /** Configured VIPs that are omitted from the member record because of an address conflict. */
  readonly withheld: ReadonlySet<string>
}

/** Whether DPR places some connections of this host's own clients. */
export function hasLocalClients(config: LocalClientKeys, services: ServiceTable): boolean {
  return services.hasGates || placesLocalClients(config)
}

/** Builds this node's member record. Never throws; the gossip layer validates the record. */
export function ownRecord(
  config: Config,
  services: ServiceTable,
  attachments: readonly HostAttachment[],
  bootId: string,
  own: OwnState,
): OwnRecord {
  const { stage, drained, accepts, routes, claims, withheld, routesIpv6, dns, floatingIps } = own
  const drains = [own.drainedServices ?? [], own.yielded ?? []].flat()
  const [paused, withdrawn] = [drains.flatMap((one) => one.paused), drains.flatMap((one) => one.withdrawn)]
  if (stage === 'starting' && own.isJoining === true) paused.push(...failbackServices(services))
  const shares = new Map([...(own.shares ?? []), ...paused.map((name) => [name, 0] as const)])
  const isServing = stage === 'serving' || stage === 'restarting'
  const keptVips = (config.keptVips ?? [])
    .filter((vip) => !config.published.includes(vip) && !config.anycast.includes(vip) && withheld?.has(vip) !== true)
    .slice(0, keptVipsMax(config))
  // Peers find a node IP by its alias address, except for the replies from a floating IP.
  const sourceAddresses = (attachments[0]?.sourceAddresses ?? []).filter(
    (address) =>
      config.floatingIps !== undefined ||
      !publishedNodeIps(config).some((advertised) => advertised.address === address),
  )
  return {
    name: config.name,
    bootId,
    gossipAddress: config.reachedAt ?? config.nodeAddress,
    gossipPort: config.gossip.port,
    ...(config.nodeAddressIpv6 !== undefined && { gossipIpv6: config.nodeAddressIpv6 }),
    attachments: attachments.map(gossipAttachment),
    homes: [
      ...config.published.filter((address) => withheld?.has(address) !== true),
      ...keptVips,
      ...config.anycast,
      ...publishedNodeIps(config).map(({ inner }) => inner),
    ],
    ...(config.publishNodeAddress === true && { own: publishedNodeIps(config) }),
    ...(keptVips.length > 0 && { keptVips }),
    ...(sourceAddresses.length > 0 && { sourceAddresses }),
    ...(config.anycast.length > 0 && {
      anycast: config.anycast.map((address) => ({ address, announced: routes?.includes(address) === true })),
    }),
    // Never advertise a claim before the host is set up to accept the address.
    announces: isServing
      ? (claims ?? [])
          .filter(({ address }) => accepts.includes(address))
          .map(({ address, epoch }) => ({ address, epoch }))
      : [],
    accepts: [...accepts],
    ...(config.labels !== undefined && { labels: config.labels }),
    ...advertise(services.all, config, own, shares, withdrawn, own.isStopping ? 'all' : own.drainedServices?.stopping),
    ...(own.hasPrograms === true && hasLocalClients(config, services) && { localClients: true }),
    ...(routesIpv6 === true && { routesIpv6 }),
    hasSourceFilter: own.hasSourceFilter === true,
    ...(config.addressing === 'nat' && { restores: true }),
    ...encryptionFields(config, own),
    ...(config.tunnels === 'udp' && { tunnelPort: config.gossip.port }),
    // A node that is leaving or restarting hands DNS updates over to another node.
    ...(stage === 'serving' && dns !== undefined && dns.names.length > 0 && { names: dns.names }),
    ...(config.publishNodeAddress === true || dns !== undefined ? { witnessed: dns?.witnessed ?? [] } : {}),
    ...(own.pushNonce !== undefined &&
      own.stage === 'serving' &&
      config.load.source === 'requests' && { pushNonce: own.pushNonce }),
    ...(own.hashKey !== undefined && { hashKey: own.hashKey }),
    ...privateAddressOf(config),
    ...(floatingIps !== undefined && { floatingIps }),
    ...(own.unfit !== undefined && { unfit: own.unfit }),
    ...(own.document !== undefined && { document: own.document }),
    ...(own.transitionStep !== undefined && { transitionStep: own.transitionStep }),
    ...(own.restartLoop !== undefined && { restartLoop: own.restartLoop }),
    draining: drained || !isServing,
    restartLeaseMs: stage === 'starting' || stage === 'restarting' ? config.exits.restartLeaseMs : 0,
    capacity: config.capacity,
    capacityFlows: flowsFullAt(config.load),
    configured: clusterWideSettings(config),
  }
}

function encryptionFields(
  config: Config,
  { wireguardKey, encryptionStage }: OwnState,
): Pick<OwnRecord, 'encryption' | 'encryptionStage' | 'wireguardOffer'> {
  const scope = encryptionOf(config)
  if (scope === 'none') return config.encryption === undefined ? {} : { encryptionStage: 'off' }
  const stage = encryptionStage && { encryptionStage }
  if (wireguardKey === undefined) return { ...stage }
  const settings = { scope, publicKey: wireguardKey, port: config.wireguard.port }
  return { ...stage, ...(isBeforeSwitch(encryptionStage) ? { wireguardOffer: settings } : { encryption: settings }) }
}

/** Returns the services for which peers select a starting node at once. In the others, terms protect the active node. */
function failbackServices({ all }: ServiceTable): string[] {
  return all
    .filter((one) => hasGate(one) && one.mode !== 'single-primary' && one.failback !== false)
    .map(({ name }) => name)
}

/** A node with a public seed reaches the internet, and may be behind 1:1 NAT. */
function privateAddressOf(config: Config): Pick<OwnRecord, 'privateAddress'> {
  const { privateAddress = 'auto', publishNodeAddress, nodeAddress, reachedAt, gossip } = config
  const isUnknown = publishNodeAddress === true && reachedAt === undefined && isPrivateIpv4(nodeAddress)
  if (!isUnknown || privateAddress === 'publish') return {}
  return { privateAddress: gossip.seeds.map(hostOf).some(isPublicIpv4) ? 'withhold' : privateAddress }
}

/** Kept VIPs get the space that the file leaves in the member record, so they cannot fail a start or a reload. */
export function keptVipsMax(config: Config): number {
  return Math.max(0, NODE_VIPS_MAX - config.published.length - config.anycast.length - publishedNodeIps(config).length)
}

/** Returns the floating VIPs and floating IPs in this node's configuration. */
export function configuredVips({
  published,
  keptVips = [],
  floatingIps,
}: Pick<Config, 'published' | 'keptVips' | 'floatingIps'>): string[] {
  return [...published, ...keptVips, ...(floatingIps?.addresses ?? [])]
}

type OwnKeys = Pick<Config, 'publishNodeAddress' | 'nodeAddress' | 'nodeAddressIpv6' | 'reachedAt'>

/** Returns the node IPs that clients connect to in node-IP mode, with their alias addresses. */
export function publishedNodeIps({
  publishNodeAddress = false,
  nodeAddress,
  nodeAddressIpv6,
  reachedAt = nodeAddress,
}: OwnKeys): OwnAddress[] {
  if (!publishNodeAddress) return []
  const advertised = [isPlaceholder(nodeAddress) ? [] : reachedAt, nodeAddressIpv6 ?? []].flat()
  return advertised.map((address) => ({ address, inner: aliasAddressOf(address) }))
}

/** Like `publishedNodeIps`, but returns the node IPs as seen in arriving packets, after any 1:1 NAT by the provider. */
export function arrivingNodeIps(config: OwnKeys): OwnAddress[] {
  return publishedNodeIps(config).map(({ address, inner }) => ({
    address: isIpv6Text(address) ? address : config.nodeAddress,
    inner,
  }))
}

/**
 * Maps node IPs to alias addresses, as numbers. Local sockets show the node IP, but flow entries use the alias address.
 */
export function aliasNumbersByNodeIp(config: OwnKeys): ReadonlyMap<number, number> {
  return new Map(arrivingNodeIps(config).map(({ address, inner }) => [ipNumber(address), ipNumber(inner)]))
}

/**
 * Whether a node has left after a clean stop, which removes all DPR state from its host. The status `left` alone is not
 * enough, because a daemon that fails during startup also leaves, while its kernel may still serve earlier flows. Such
 * a daemon is recognized by the restart lease in its member record.
 */
export function hasStopped({ status, record }: Pick<Member, 'status' | 'record'>): boolean {
  return status === 'left' && record.draining && record.accepts.length === 0 && record.restartLeaseMs === 0
}
