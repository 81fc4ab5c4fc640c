/**
 * Formats the cluster state for `dpr status`, `dpr peers`, metrics and the load history. Only formats; all node state
 * is derived in ../state/cluster-state.ts. Pure.
 */
import type { DatapathState } from '../../../datapath/datapath.ts'
import type { SocketCounters } from '../../../system/sockets/socket-reader.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { MemberRecord } from '../../../gossip/types.ts'
import { stateOn, type ServiceState } from '../../state/service-state.ts'
import { claimsOf, floatingIpOf, latestSighting } from '../../state/floating-ips.ts'
import { isFloatingIpHere, type AnnouncedAddress } from '../../state/vip-owners.ts'
import { present, shownAddress } from '../../state/claims.ts'
import type {
  AddressJson,
  EjectionJson,
  FloatingIpJson,
  PeerJson,
  ServiceJson,
  StatusJson,
} from '../../base/schema/control-api.ts'
import type { ServiceStatusJson, RatesJson } from '../../base/schema/cluster-api.ts'
import { memberAddress } from '../../base/config/placeholder.ts'
import { dnsJson } from '../../features/ownership/dns/dns-status.ts'
import { ejectedText } from '../../features/health/ejection/ejection-text.ts'
import { isPassive } from '../../base/role-texts.ts'
import { serviceStatuses } from '../display/services.ts'
import { countStatuses } from '../../features/members/member-events.ts'
import { activeNodesJson, mayServeUnseen } from '../../features/ownership/roles/roles.ts'
import type { ServiceFigures } from '../../features/health/requests/service-times.ts'
import type { EjectionState } from '../../state/inputs.ts'
import { VERSION } from '../../base/version.ts'
import { differences } from '../../state/differences.ts'
import { publishedNodeIps } from '../../state/own-record.ts'
import { unencryptedWarnings, countPaths, pathsJson, pathConditions, type PathCounts } from './path-report.ts'
import { mayServe, type KnownMember, type ClusterState } from '../../state/cluster-state.ts'
import {
  clusterLoad,
  loadOf,
  loadSourceOf,
  nodeRequestsJson,
  requestMetrics,
  requestsJson,
  type RequestMetrics,
} from './request-status.ts'
import { restartLoopConditions, restartLoopOf } from '../../state/restart-loops.ts'
import { serviceSettingsJson, servicesJson } from './service-status.ts'
import { isWarning, withCode, type Condition, type ConditionJson } from '../../base/conditions/condition.ts'

/** Status fields that are not part of the cluster state. */
export type HostStatus = Pick<
  StatusJson,
  | 'pid'
  | 'steering'
  | 'datapath'
  | 'datapathReason'
  | 'loadSourceReason'
  | 'hook'
  | 'bypass'
  | 'workers'
  | 'encryption'
  | 'keys'
  | 'hashKey'
  | 'allowed'
  | 'checks'
  | 'ignoredChecks'
> & {
  conditions: ConditionJson[]
  /** Whether this node's external address (`reachedAt`) was learned from peers. */
  isReachLearned: boolean
  /** Whether a cluster-wide policy is set, which overrides the policy in the configuration file. */
  isPolicySet: boolean
  /** Request statistics of the local services, with load source `requests`. */
  requests?: readonly ServiceFigures[]
}

/** Lists the nodes for `dpr peers`. @param statesOn selects the services to list for a node; the default is all */
export function peersJson(clusterState: ClusterState, statesOn?: (node: KnownMember) => ServiceState[]): PeerJson[] {
  return clusterState.known.map((known) => peerJson(known, clusterState, statesOn?.(known)))
}

function peerJson(known: KnownMember, clusterState: ClusterState, states?: ServiceState[]): PeerJson {
  const { engine: datapath, nowMs } = clusterState
  const ejections = ejectionsJson(clusterState).filter(({ id }) => id === known.id)
  const { member, mode, allowedPaths, index, drains, drainingSinceMs } = known
  const { record, report, status, deadReason, self } = member
  const requests = nodeRequestsJson(known, clusterState)
  const services = servicesJson(known, clusterState, states)
  const restartLoop = restartLoopOf(member, nowMs)
  const startSinceMs = clusterState.starts?.startSinceMs(record.id, nowMs)
  return {
    name: record.name,
    id: record.id,
    status,
    ...(deadReason === undefined ? {} : { deadReason }),
    ...(status === 'dead' && { contact: contactJson(known, clusterState) }),
    ...(isUnmet(known) && { unmet: true as const }),
    address: memberAddress(record),
    ...(Object.keys(record.labels ?? {}).length > 0 && { labels: record.labels! }),
    load: round(loadOf(known, clusterState)),
    ...(requests && { requests }),
    ...(report.requests !== undefined && { measuresRequests: true as const }),
    draining: drains,
    ...(drains && { drainingForMs: age(drainingSinceMs, nowMs) }),
    ...(isRestarting(known) && { restarting: true as const }),
    ...(startSinceMs !== undefined && { startForMs: Math.max(0, Math.round(nowMs - startSinceMs)) }),
    ...(restartLoop !== undefined && { restartLoop }),
    healthy: services.every((one) => one.health === 'healthy' || one.excluded === true || isPassive(one)),
    services,
    self,
    segments: record.attachments.map(({ segment }) => segment),
    homes: record.homes.map((vip) => record.own?.find(({ inner }) => inner === vip)?.address ?? vip),
    announces: claimsOf(record),
    ...(record.own !== undefined && { ownAddresses: record.own.map((own) => own.address) }),
    ...(routesOut(record).length > 0 && { anycast: routesOut(record) }),
    mode: mode ?? null,
    encrypted: mode === 'ipip' && allowedPaths.encryption !== 'none',
    ...(mode === 'ipip' && allowedPaths.tunnelPort !== undefined && { tunnelPort: allowedPaths.tunnelPort }),
    eligible: mode !== undefined && mayServe(known) && !isFullyEjected(ejections, known, clusterState),
    ...(ejections.length > 0 && { ejections }),
    statusForMs: Math.max(0, Math.round(nowMs - member.statusSinceMs)),
    version: record.software,
    flows: self ? datapath.activeFlows : (datapath.flowsByMember[index] ?? 0),
    reportAgeMs: Math.round(report.ageMs),
  }
}

function isRestarting({ member: { record, status }, isReturning }: KnownMember): boolean {
  return record.restartLeaseMs > 0 && (status === 'alive' || isReturning)
}

function isUnmet({ member }: KnownMember): boolean {
  return member.status === 'dead' && member.isRestored === true
}

function contactJson(
  { id, member, policy }: KnownMember,
  { hostAnswers }: ClusterState,
): NonNullable<PeerJson['contact']> {
  const answers = hostAnswers?.(id)
  const ofHost = answers === undefined ? undefined : answers ? 'answers' : 'silent'
  return { dial: member.dial, host: policy.lacksOnlyGossip === true ? 'daemon' : ofHost }
}

function ejectionsJson({ ejections, nowMs }: ClusterState): EjectionJson[] {
  return ejections.ejected.map(({ sinceMs, ...ejection }) => ({ ...ejection, forMs: Math.round(nowMs - sinceMs) }))
}

/** Whether one node's ejections cover every service that it runs, in every address family that is in use. */
function isFullyEjected(
  ejections: readonly EjectionJson[],
  known: KnownMember,
  { addresses, services }: ClusterState,
): boolean {
  if (ejections.length === 0) return false
  const families = new Set(addresses.map(({ address }) => isIpv6Text(address)))
  return ejections.length >= services.states.filter((state) => stateOn(state, known)?.runs).length * families.size
}

/** Returns the time since a state change, ms; null if no change was observed. */
function age(sinceMs: number | undefined, nowMs: number): number | null {
  return sinceMs === undefined ? null : nowMs - sinceMs
}

/** Placement settings that the datapath currently uses. */
export interface ActivePlacement {
  /** Active policy. */
  readonly policy: { readonly name: string }
  /** Number of active flows up to which new flows stay local. Infinity means that all new flows stay local. */
  readonly localLimit: number
}

/**
 * Builds the response for `dpr status`.
 * @param startedMs start time of this daemon
 */
export function statusJson(
  clusterState: ClusterState,
  { policy, localLimit }: ActivePlacement,
  host: HostStatus,
  startedMs: number,
): Omit<StatusJson, 'evidence' | 'configuration' | 'overloadedForMs'> {
  const { number, config, engine: datapath, self, known, isStale, lastExchangeAgeMs, nowMs } = clusterState
  const { counters } = datapath
  const { record } = self.member
  const requests = requestsJson(clusterState, host.requests ?? [])
  const paths = pathsJson(clusterState)
  const warnings = host.conditions.filter(isWarning)
  const dns = dnsJson(clusterState)
  const awaitedMembers = known.filter((one) => one.status === 'dead' && (isRestarting(one) || isUnmet(one))).length
  const checked = new Set(host.checks.map(({ service }) => service))
  const unverified = new Set(host.checks.flatMap((check) => (check.unverified ? check.service : [])))
  return {
    picture: number,
    name: record.name,
    id: record.id,
    policy: policy.name,
    ...(host.isPolicySet && { isPolicySet: true as const }),
    datapath: host.datapath,
    datapathReason: host.datapathReason,
    hook: host.hook,
    announces: [
      ...(isStale ? [] : clusterState.announced),
      ...routesOut(record),
      ...floatingIpsHere(clusterState),
      ...ownAnnounced(clusterState),
    ],
    homes: [
      ...new Set([...config.published, ...(config.keptVips ?? [])]),
      ...config.anycast,
      ...publishedNodeIps(config).map(({ address }) => address),
    ],
    ...reachJson(config, host),
    addresses: clusterState.addresses.map((row) => addressJson(row, clusterState)),
    // On Kubernetes, a failed node's IP leaves the Services' statuses, so a lack of DNS failover needs no warning.
    ...((config.kubernetes === undefined || dns.length > 0) && { dns }),
    load: round(loadOf(self, clusterState)),
    loadSource: loadSourceOf(clusterState),
    ...(host.loadSourceReason !== undefined && { loadSourceReason: host.loadSourceReason }),
    ...(requests && { requests }),
    clusterLoad: round(clusterLoad(clusterState)),
    activeFlows: datapath.activeFlows,
    localLimit: Number.isFinite(localLimit) ? localLimit : null,
    snapshotVersion: datapath.snapshotVersion,
    steering: host.steering,
    bypass: host.bypass,
    workers: host.workers,
    encryption: host.encryption,
    unsure: isStale,
    lastExchangeAgeMs: Number.isFinite(lastExchangeAgeMs) ? Math.round(lastExchangeAgeMs) : null,
    paths,
    members: countStatuses(known.map(({ status }) => status)),
    ...(awaitedMembers > 0 && { awaitedMembers }),
    keys: host.keys,
    hashKey: host.hashKey,
    allowed: host.allowed,
    services: servicesJson(self, clusterState).map((service, place) => {
      const state = clusterState.services.states[place]!
      const activeNodes = activeNodesJson(clusterState, state)
      const isUnverified = service.health === 'healthy' && unverified.has(service.service)
      return {
        ...service,
        checked: state.service.check === undefined ? checked.has(service.service) : state.service.check.type !== 'none',
        ...(isUnverified && { unverified: true as const }),
        ...(activeNodes && { activeNodes }),
        ...(activeNodes?.length === 0 && mayServeUnseen(clusterState, state) && { unknown: true as const }),
      }
    }),
    serviceSettings: serviceSettingsJson(clusterState.services.table),
    ejections: ejectionsJson(clusterState),
    checks: host.checks,
    ...(host.ignoredChecks?.[0] && { ignoredChecks: host.ignoredChecks }),
    uptimeMs: Math.round(nowMs - startedMs),
    pid: host.pid,
    version: VERSION,
    counters: {
      local: counters.flowsLocal,
      redirected: counters.flowsRedirected,
      received: counters.flowsReceived,
      dropped: counters.packetsDropped,
    },
    packets: {
      local: counters.packetsLocal,
      mac: counters.packetsMac,
      ipip: counters.packetsIpip,
      nat: counters.packetsNat,
      decapsulated: counters.packetsDecapsulated,
      tunnelBytes: counters.tunnelBytes,
      restored: counters.packetsRestored,
      held: counters.packetsHeld,
    },
    drops: counters.drops,
    events: counters.events,
    warnings: warnings.map(({ text }) => text),
    warningsForMs: warnings.map(({ forMs }) => forMs ?? 0),
    conditions: host.conditions.map(({ key: _key, event: _event, ...one }) => one),
  }
}

function reachJson(
  { nodeAddress, reachedAt = nodeAddress }: ClusterState['config'],
  { isReachLearned }: Pick<HostStatus, 'isReachLearned'>,
): Pick<StatusJson, 'reachedAt'> {
  if (reachedAt === nodeAddress) return {}
  return { reachedAt: { address: reachedAt, nodeAddress, learned: isReachLearned } }
}

/** Returns the conditions that follow from the cluster state. Other nodes may report the same ones. */
export function stateConditions(clusterState: ClusterState, isPolicySet: boolean): Condition[] {
  const { members, conditions, ejections, engine: datapath } = clusterState
  // Only a daemon that serves answers path probes.
  const isSettled = ({ id }: KnownMember): boolean =>
    clusterState.starts?.startSinceMs(id, clusterState.nowMs) === undefined
  const paths = isSettled(clusterState.self)
    ? pathsJson({ ...clusterState, known: clusterState.known.filter(isSettled) })
    : []
  return [
    ...conditions,
    ...withCode('services-punted', puntedWarnings(datapath)),
    ...pathConditions(paths),
    ...withCode('path-unencrypted', unencryptedWarnings(clusterState)),
    ...ejections.ejected.map((one): Condition => ({
      code: 'node-ejected',
      subject: one.node,
      key: `${one.service} ${one.family}`,
      related: { service: [one.service] },
      text: ejectedText(one),
    })),
    ...differences(members, isPolicySet),
    ...restartLoopConditions(members, clusterState.nowMs),
  ]
}

function puntedWarnings({ puntedServices = 0 }: DatapathState): string[] {
  if (puntedServices === 0) return []
  return [
    `the eBPF datapath has no space for ${puntedServices} of the services' ports, so their new connections pass through ` +
      'user space, which is slower and needs a running daemon; use fewer ports, VIPs or distinct sets of nodes',
  ]
}

/** Returns the anycast addresses that a node announces. */
function routesOut({ anycast = [] }: MemberRecord): string[] {
  return anycast.filter(({ announced }) => announced).map(({ address }) => address)
}

function round(value: number): number {
  return Math.round(value * 10_000) / 10_000
}

/** Control plane values for metrics. */
export interface ControlFigures {
  /** Number of control loop rounds so far. */
  rounds: number
  engine: DatapathState
  load: number
  /** Cluster average against which `load` is compared. */
  clusterLoad: number
  /** Number of active flows up to which new flows stay local. Infinity means that all new flows stay local. */
  localLimit: number
  requests?: RequestMetrics | undefined
  isStale: boolean
  /** Whether this node has been drained or is stopping. */
  draining: boolean
  /** Service address counts: total in the cluster, announced by this node, anycast, and announced by no live node. */
  vipCount: number
  announced: number
  anycast: number
  unannounced: number
  floatingIps: readonly { address: string; isOwner: boolean; isReceiver: boolean; lastMoveMs: number | null }[]
  /** The conditions of `dpr status`, and those that this node derives from gossip. */
  conditions: readonly ConditionJson[]
  /** Counters for socket table scans. */
  sockets: SocketCounters
  uptimeMs: number
  paths: PathCounts
  ejections: Pick<EjectionState, 'ejected' | 'total'>
  /** Cluster-wide status of each service. */
  services: readonly ServiceStatusJson[]
  /** State of each service on this node. */
  ownServices: readonly ServiceJson[]
}

/** Collects the control plane values for metrics. */
export function controlFigures(
  clusterState: ClusterState,
  { localLimit }: ActivePlacement,
  { conditions, requests = [] }: Pick<HostStatus, 'conditions' | 'requests'>,
  sockets: SocketCounters,
  startedMs: number,
): ControlFigures {
  const { number, engine: datapath, self, addresses, announced, isStale, nowMs } = clusterState
  const cluster = {
    hosts: peersJson(clusterState),
    addresses: addresses.map((row) => addressJson(row, clusterState)),
    services: serviceSettingsJson(clusterState.services.table),
  }
  return {
    rounds: number,
    engine: datapath,
    load: loadOf(self, clusterState),
    clusterLoad: clusterLoad(clusterState),
    localLimit,
    requests: requestMetrics(clusterState, requests),
    isStale,
    draining: self.drains,
    vipCount: addresses.length,
    announced: (isStale ? 0 : announced.length) + floatingIpsHere(clusterState).length,
    anycast: addresses.filter(({ isAnycast }) => isAnycast).length,
    unannounced: addresses.filter((row, at) => row.vipOwners.length === 0 && !cluster.addresses[at]!.answers).length,
    floatingIps: addresses
      .filter(({ isFloatingIp }) => isFloatingIp)
      .map((row) => ({
        address: row.address,
        isOwner: row.vipOwners[0]?.self === true,
        isReceiver: row.receiver?.self === true,
        lastMoveMs: floatingIpJson(row, clusterState).lastMoveMs,
      })),
    conditions,
    sockets,
    uptimeMs: nowMs - startedMs,
    paths: countPaths(clusterState),
    ejections: clusterState.ejections,
    services: serviceStatuses(cluster),
    ownServices: servicesJson(self, clusterState),
  }
}

/** Takes a sample for this node's load history. */
export function sample(clusterState: ClusterState): HistorySample {
  const { engine: datapath, self } = clusterState
  const { counters } = datapath
  return {
    load: loadOf(self, clusterState),
    clusterLoad: clusterLoad(clusterState),
    activeFlows: datapath.activeFlows,
    totals: {
      local: counters.flowsLocal,
      redirected: counters.flowsRedirected,
      received: counters.flowsReceived,
      packets:
        counters.packetsLocal +
        counters.packetsMac +
        counters.packetsIpip +
        counters.packetsNat +
        counters.packetsHeld +
        counters.packetsDropped,
      dropped: counters.packetsDropped,
    },
  }
}

/** Returns this node's IPs that clients connect to in node-IP mode. */
function ownAnnounced({ addresses }: ClusterState): string[] {
  return addresses.flatMap(({ own, vipOwners }) => (own !== undefined && vipOwners.some(({ self }) => self) ? own : []))
}

function floatingIpsHere({ addresses }: ClusterState): string[] {
  return addresses.filter(isFloatingIpHere).map(({ address }) => address)
}

function floatingIpJson(row: AnnouncedAddress, { config, members, nowMs }: ClusterState): FloatingIpJson {
  const {
    address,
    vipOwners: [owner],
    sinceMs,
  } = row
  const receiver = row.receiver && present(row.receiver) ? row.receiver.record : undefined
  const isMoving = owner !== undefined && owner.record.id !== receiver?.id
  return {
    provider: config.floatingIps!.provider,
    receiver: receiver?.name ?? null,
    observed: receiver !== undefined && latestSighting(address, members)!.isProven,
    movingMs: isMoving ? Math.max(0, Math.round(nowMs - sinceMs)) : null,
    lastMoveMs: (owner && floatingIpOf(owner.record, address)?.lastMoveMs) ?? null,
  }
}

function addressJson(row: AnnouncedAddress, clusterState: ClusterState): AddressJson {
  const { members, nowMs } = clusterState
  const { address, own, preferredOwners, vipOwners, isAnycast, isFloatingIp, epoch, sinceMs, why } = row
  const holders = own === undefined ? members : preferredOwners
  const isUnknown = vipOwners.length === 0 && holders.some(({ status }) => status === 'dead')
  return {
    address: shownAddress(row),
    ...(own !== undefined && { inner: address }),
    homes: isFloatingIp ? [] : preferredOwners.map(({ record }) => record.name),
    ...(isFloatingIp && { floatingIp: floatingIpJson(row, clusterState) }),
    announcer: isAnycast === true ? null : (vipOwners[0]?.record.name ?? null),
    ...(isAnycast && { anycast: vipOwners.map(({ record }) => record.name) }),
    ...(isUnknown && { unknown: true as const }),
    ...(isUnknown && clusterState.addressAnswers?.(address) === true && { answers: true as const }),
    here: vipOwners.some(({ self }) => self),
    epoch,
    forMs: Math.max(0, Math.round(nowMs - sinceMs)),
    why,
  }
}

export interface HistorySample {
  load: number
  clusterLoad: number
  activeFlows: number
  /** Counters since the daemon started. */
  totals: RatesJson
}
