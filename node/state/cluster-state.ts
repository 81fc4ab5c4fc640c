/**
 * Derives the cluster state: an immutable, numbered value that is computed once per control loop round. It is the
 * single source of truth for the policy, the datapath snapshot, failover, flow handoff, drain and all control socket
 * responses.
 *
 *     inputs: membership, datapath, host, VIP claims, configuration, services, time
 *        └─▶ the part that changes only with the membership: nodes, addresses and their owners
 *             └─▶ the states of the services that a change affects (service-states.ts)
 *                  └─▶ the full cluster state, with the current loads, flow counts and paths
 *
 * Pure, except for the data that carries over between rounds (`Memory`, kept by cluster-state-builder.ts).
 */
import type { DatapathState } from '../../datapath/datapath.ts'
import type { HostPlan } from '../../datapath/host/plan.ts'
import type { WgIngress } from '../../datapath/host/wireguard.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import {
  MEMBERS_MAX,
  type AddressingMode,
  type SnapshotMember,
  type SnapshotWireguard,
} from '../../datapath/snapshot.ts'
import type { EncryptionStage, Member, MemberRecord } from '../../gossip/types.ts'
import type { PolicyMember } from '../../policy/types.ts'
import type { StoredServices } from './services/store.ts'
import { type ServiceContext, type ServiceState, type ServingNode, shownHealth, stateOn } from './service-state.ts'
import type { ServiceStates } from './service-states.ts'
import type { AnnouncedAddress, VipOwnerChange, VipOwners } from './vip-owners.ts'
import { commonSegment, isClaimed, vipView, sharedAddresses, type Rendezvous } from './claims.ts'
import type { RestartLeases } from './restart-leases.ts'
import { isBarred } from '../base/config/encryption.ts'
import type { IpBlock } from '../base/config/ip.ts'
import type { Config } from '../base/config/keys.ts'
import { isPlaceholder } from '../base/config/placeholder.ts'
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isUnrouted } from './fitness.ts'
import { acceptsWithoutDaemon, peerLeaseMs } from './gate-lease.ts'
import type { ClaimState, EjectionState, RequestState } from './inputs.ts'
import type { HostAttachment } from '../host/links/host-facts.ts'
import type { MemberHistory } from './member-history.ts'
import type { IndexedMember, MemberIndex } from './member-index.ts'
import type { OwnLinks, Routers } from '../host/links/own-links.ts'
import { hasLocalClients, type AdvertisedState } from './own-record.ts'
import { memberConditions } from './cluster-state-warnings.ts'
import { segmentMtus, type SegmentMtus } from './segment-mtus.ts'
import {
  carriesIpv6,
  choosePath,
  lastPathReplyMs,
  workedUntilMs,
  probeOf,
  type ProbeTargets,
  allowedPathsTo,
  type PathChoice,
  type AllowedPaths,
} from './path-choice.ts'
import { withCode, type Condition } from '../base/conditions/condition.ts'

/**
 * Inputs of a control loop round, gathered by ../control/control-plane.ts. The cluster state is computed from these
 * inputs alone.
 */
export interface RoundFacts {
  readonly nowMs: number
  readonly members: readonly Member[]
  /** Membership version of `members`. */
  readonly version: number
  /** Whether the cluster state may be stale because the process stalled. */
  readonly isStale: boolean
  /** Time since the last gossip exchange with any peer, ms; Infinity if there was none. */
  readonly lastExchangeAgeMs: number
  readonly engine: DatapathState
  /** Active configuration. */
  readonly config: Config
  readonly stored: StoredServices
  /** Duration of slow start in the active policy, ms. */
  readonly slowStartMs: number
  readonly ranges: readonly IpBlock[]
  /** This node's advertised state. */
  readonly own: AdvertisedState
  /**
   * Interfaces that this node should use. `links` describes the interfaces that it currently advertises to peers, which
   * are updated later, after the host is configured.
   */
  readonly wanted: readonly HostAttachment[]
  readonly links: OwnLinks
  readonly routers: Routers
  /** This node's VIP claims, and the claims of peers that failed verification. */
  readonly claims: ClaimState
  /** Advertised gossip endpoints at which the advertising peer could not be reached. */
  readonly absent: ReadonlySet<string>
  /** Returns whether existing flows to a peer are forwarded, held or reset (../features/flows/resets/dead-hosts.ts). */
  readonly existing: (id: string) => SnapshotMember['existing']
  /** Returns whether a peer's host has answered the latest probe; undefined without a recent result. */
  readonly hostAnswers?: (id: string) => boolean | undefined
  /** Returns whether an address without a reachable owner answers probes through the gateway. */
  readonly addressAnswers?: ((address: string) => boolean) | undefined
  readonly starts?: Pick<RestartLeases, 'startSinceMs'>
  /** Backend nodes that are ejected because client handshakes with them fail. Only routing applies them. */
  readonly ejections: EjectionState
  /**
   * Node capacities and loads as estimated in the previous control loop round. Undefined unless the load source is
   * `requests`.
   */
  readonly requests?: RequestState | undefined
  /** True during the startup period in which previously known peers may not have been rediscovered yet. */
  readonly isAwaiting: boolean
  /** Whether this daemon has met a peer or has waited for one (../control/first-contact.ts). */
  readonly mayAnnounce: boolean
  /** Whether this node has seeds, but knows no peer. */
  readonly isUnjoined: boolean
  /**
   * Time until which peers may forward packets of unknown flows (flow misses) to this host in case its kernel has the
   * socket, ms.
   */
  readonly guessesUntilMs: number
  /** The WireGuard ingress device and, in `wireguard`, the WireGuard device. Undefined if encryption is off. */
  readonly wgIngress: WgIngress | undefined
  readonly wireguard: SnapshotWireguard | undefined
  /** Ids of the peers with which this daemon has ever seen a WireGuard handshake. */
  readonly wireguardPeers?: ReadonlySet<string> | undefined
}

/** Data that carries over from one control loop round to the next. */
export interface Memory {
  readonly index: MemberIndex
  readonly history: MemberHistory
  readonly vipOwners: VipOwners
  /** Restart leases of peers. */
  readonly leases: Pick<RestartLeases, 'isReturning'>
  /** Returns two keyed hashes of a node id. */
  readonly hashes: (id: string) => readonly [number, number]
  readonly rendezvous: Rendezvous
}

/** A cluster member together with the state that this node derives for it. */
export interface KnownMember extends MemberBasis {
  readonly member: Member
  /** Whether existing flows to the node are forwarded, held or reset. */
  readonly existing: SnapshotMember['existing']
  /** Forwarding mode to the node; undefined if there is no path. */
  readonly mode: AddressingMode | undefined
  /** Chosen path to a peer; undefined for this node and for nodes that have left. */
  readonly path: PathChoice | undefined
  /**
   * How long the node has been eligible for new flows, ms, regardless of service health. Infinity if the node skips
   * slow start.
   */
  readonly ableForMs: number
  /** Whether the node is in a planned restart and will serve again shortly. */
  readonly isReturning: boolean
  /** Whether the node has been drained or is stopping. False while it is starting. */
  readonly drains: boolean
  /** Whether the node accepts connections of at least one service. */
  readonly hasServer: boolean
  /** The balancing policy's input for this member, with its health in the primary service group. */
  readonly policy: PolicyMember
}

export interface ClusterState extends RoundFacts, MembershipState {
  /** Number of the control loop round. API responses with the same number were built from the same cluster state. */
  readonly number: number
  readonly self: KnownMember
  readonly known: readonly KnownMember[]
  readonly services: ServiceStates
  readonly hasHealthyService: (id: string) => boolean
  /** Changes with any path. The datapath's version is not enough, because a further reply can qualify a tunnel. */
  readonly pathsKey: string
  /** Desired network configuration of this host; the same object as long as it does not change. */
  readonly plan: HostPlan
  /** The membership-dependent part of the cluster state; the same object as long as the membership does not change. */
  readonly membershipState: MembershipState
}

/**
 * Whether a node has been drained or is stopping. The `draining` flag alone is not enough, because a starting node also
 * sets it. A starting node is recognized by having a restart lease and no accepted addresses.
 */
export function isDraining({ draining, restartLeaseMs, accepts }: MemberRecord): boolean {
  return draining && (restartLeaseMs === 0 || accepts.length > 0)
}

/** The part of the cluster state that depends on the membership and the member records, but not on loads or flows. */
export interface MembershipState {
  readonly bases: readonly MemberBasis[]
  /** All service addresses in the cluster, with their owners. */
  readonly addresses: readonly AnnouncedAddress[]
  /**
   * Peers that advertise a node IP that is also configured as a VIP. ../features/ownership/vips/endpoint-verifier.ts must check that
   * the peer really has that IP.
   */
  readonly unmet: readonly Member[]
  /** VIPs that this node announces by ARP or NDP. */
  readonly announced: readonly string[]
  /** Service addresses that a peer announces or could take over. */
  readonly shared: readonly string[]
  /** Whether this node has an anycast address. */
  readonly isAnycast: boolean
  /** Whether no node is suspect or dead. */
  readonly isCalm: boolean
  readonly conditions: readonly Condition[]
  readonly serviceContext: ServiceContext
  readonly mtus: SegmentMtus
  /** Set if a source filter makes some peer use tunnels within its L2 segment. */
  readonly hasFilteredPeer?: boolean
}

interface MemberBasis extends ServingNode {
  readonly status: Member['status']
  readonly generation: number
  /**
   * Generation number at which the node was assigned its index. The generation increases when the node's host reboots,
   * so a flow entry with a generation >= `firstGeneration` and < `generation` was created before a reboot.
   */
  readonly firstGeneration: number
  readonly allowedPaths: AllowedPaths
  /** Undefined if the node is not probed. */
  readonly probe: ProbeTargets | undefined
  /** Whether the node accepts an address that this node steers, so that the path can carry clients. */
  readonly sharesAddress: boolean
  /** Whether the node accepts the IPv4 addresses that all its services need. Always true for an IPv6-only host. */
  readonly acceptsOurs: boolean
  /** Whether the tunnel MTU to the node is below the minimum IPv6 MTU. */
  readonly isNarrow: boolean
  /** Time at which the node started draining, ms; undefined if it is not draining or was draining when first seen. */
  readonly drainingSinceMs: number | undefined
  /**
   * Whether the node is eligible for new flows, regardless of reachability and service health. A suspect node remains
   * eligible, because otherwise a brief suspicion would trigger slow start.
   */
  readonly able: boolean
  readonly hash: readonly [number, number]
}

/** Each service needs a further datapath entry for each VIP that a peer lacks. Beyond this, the peer is not used. */
const PER_VIP_ENTRIES_MAX = 1_024

const NOTHING: ReadonlySet<string> = new Set()

/** Empty path set, used for this node and for nodes that have left. */
const NO_PATHS: AllowedPaths = { link: undefined, modes: [], addressing: 'auto', encryption: 'none' }

export function makeMembershipState(
  facts: RoundFacts,
  memory: Memory,
): { membershipState: MembershipState; changes: VipOwnerChange[] } {
  const { members, config, claims, nowMs } = facts
  const { index, history } = memory
  const ids = new Set(members.map(({ record }) => record.id))
  index.keepOnly(ids)
  history.keepOnly(ids)
  history.noteLives(members)
  const vips = vipView(members, facts.ranges, facts.routers.addresses, facts.absent)
  const { reasons, ignoredClaims } = claims
  const own = facts.own.announces ? claims.announced : NOTHING
  const announcing = { vips: vips.addresses, members, reasons, announced: own, ignoredClaims, nowMs }
  const { rows: addresses, changes } = memory.vipOwners.compute(announcing)
  // Stop announcing a VIP as soon as a higher-ranking claim arrives.
  const announced = addresses
    .filter((one) => isClaimed(one) && one.vipOwners.some(({ self }) => self))
    .map(({ address }) => address)
  const ours = addresses.filter((one) => !isClaimed(one) && one.preferredOwners.some(({ self }) => self))
  const spread = ours.filter(({ isAnycast }) => isAnycast)
  // As destinations for path probes, prefer the addresses for which this host is the entry node, because those are the
  // addresses whose packets it redirects.
  const arriving = [...announced, ...ours.map(({ address }) => address)]
  const all = [...arriving, ...addresses.map(({ address }) => address)]
  const reached = { arriving, all, probeTargets: probeTargetsOf(all, facts) }
  const stage = members.find(({ self }) => self)?.record.encryptionStage
  const noIndex: string[] = []
  const bases: MemberBasis[] = []
  for (const member of members) {
    history.noteDraining(member.record, nowMs)
    const { id, bootId, incarnation } = member.record
    const given = index.take(id, bootId, incarnation)
    if (given === undefined)
      noIndex.push(
        `${member.record.name} gets no connections from this node: a node can redirect to at most ${MEMBERS_MAX} nodes`,
      )
    else bases.push(basisOf(member, given, reached, stage, facts, memory))
  }
  const isIpv6 = addresses.some(({ address }) => isIpv6Text(address))
  const isIpv4 = addresses.some(({ address }) => !isIpv6Text(address))
  // Clients cannot reach this node at a peer's alias address.
  const reachable = addresses.filter((one) => one.own === undefined || ours.includes(one))
  const serviceContext = {
    // Gossip delivers members in any order, and equal groups must get equal keys.
    nodes: bases.toSorted((a, b) => a.index - b.index),
    self: config,
    isIpv4,
    isIpv6,
    reachable: new Set(reachable.map(({ address }) => address)),
    arriving: new Set(arriving),
    slowStartMs: facts.slowStartMs,
  }
  const narrow = new Set(bases.flatMap(({ id, isNarrow }) => (isNarrow ? [id] : [])))
  const warningInput = { members, addresses, config, narrow, isIpv6 }
  return {
    changes,
    membershipState: {
      bases,
      addresses,
      unmet: vips.unmet,
      announced,
      shared: sharedAddresses(addresses, members),
      isAnycast: spread.length > 0,
      isCalm: members.every(({ status }) => status === 'alive' || status === 'left'),
      conditions: [
        ...withCode('address-rejected', vips.refused),
        ...withCode('member-limit', noIndex),
        ...memberConditions(warningInput),
      ],
      serviceContext,
      mtus: segmentMtus(members),
      hasFilteredPeer: members.some(({ self, record }) => !self && record.hasSourceFilter),
    },
  }
}

interface Reached {
  /** Service addresses for which this host is the entry node. */
  arriving: readonly string[]
  all: readonly string[]
  probeTargets: readonly string[]
}

/**
 * Omits the VIPs that this host is still setting up: replies go to the probed VIP, and a peer replies only to nodes that
 * it probes too. A starting node probes anyway, so that it uses no untested path. So does a host that may never accept
 * the address (host-plan.ts).
 */
function probeTargetsOf(all: readonly string[], { members, own, config }: RoundFacts): readonly string[] {
  if (!own.announces || isPlaceholder(config.nodeAddress)) return all
  const steered = new Set(members.find(({ self }) => self)?.record.accepts)
  return all.filter((address) => steered.has(address) || isAliasAddress(address))
}

function basisOf(
  member: Member,
  { index, generation, firstGeneration }: IndexedMember,
  { arriving, all, probeTargets }: Reached,
  stage: EncryptionStage | undefined,
  { engine: datapath, links, config, stored, wireguardPeers }: RoundFacts,
  { index: indices, history, hashes }: Memory,
): MemberBasis {
  const { record, status, self } = member
  const isPeer = !self && status !== 'left'
  const link = isPeer ? commonSegment(links.usable, record.attachments) : undefined
  const standing = { stage, hadHandshake: wireguardPeers?.has(record.id) === true }
  const allowedPaths = isPeer ? allowedPathsTo(link, config, record, standing) : NO_PATHS
  const isLive = status === 'alive' || status === 'suspect'
  const accepted = new Set(record.accepts)
  const missing = self ? [] : arriving.filter((address) => !accepted.has(address))
  const hasIpv4 = !isPlaceholder(record.gossipAddress)
  // A peer that does not accept a new VIP yet keeps the clients that this node sends it at other addresses.
  const mayKeep = isLive && missing.length > 0 && missing.length * stored.table.all.length <= PER_VIP_ENTRIES_MAX
  const kept = mayKeep
    ? (hasLocalClients(config, stored.table) ? all : arriving).filter((one) => accepted.has(one))
    : []
  const isPerVip = (vip: string): boolean =>
    stored.table.listsVips
      ? accepted.size > 0
      : !isAliasAddress(vip) && (isIpv6Text(vip) ? kept.some(isIpv6Text) : hasIpv4 && kept.length > 0)
  const refused = missing.filter((vip) => !isPerVip(vip))
  const acceptsOurs = !hasIpv4 || refused.every(isIpv6Text)
  // Dead peers are probed too, because their paths may work although gossip does not (../features/flows/resets/dead-hosts.ts).
  const probe = isPeer ? probeOf(record, allowedPaths, probeTargets, config.nodeAddress) : undefined
  const given = { index, generation }
  const path = isPeer ? choosePath(allowedPaths, datapath.paths, probe !== undefined, given, undefined) : undefined
  const isNarrow = path !== undefined && !carriesIpv6(path, record)
  return {
    id: record.id,
    status,
    index,
    generation,
    firstGeneration,
    allowedPaths,
    probe,
    sharesAddress: probeTargets.some((address) => accepted.has(address)),
    hasIpv4,
    acceptsOurs,
    isNarrow,
    hasIpv6: indices.followIpv6(member, record.routesIpv6 === true && !isNarrow && !refused.some(isIpv6Text)),
    record,
    missingVips: missing.filter(isPerVip),
    ...(!self && record.unfit?.unrouted && { unroutedVips: all.filter((vip) => isUnrouted(record, vip)) }),
    drainingSinceMs: history.drainingSinceMs(record.id),
    able: isLive && !record.draining && acceptsOurs,
    hash: hashes(record.id),
  }
}

/** Derives the current state of every node. */
export function concludeMembers(
  facts: RoundFacts,
  membershipState: MembershipState,
  services: ServiceStates,
  memory: Memory,
): Pick<ClusterState, 'self' | 'known' | 'hasHealthyService' | 'pathsKey'> {
  // `bases` omits the nodes that were not assigned an index, so its positions can differ from those in `members`.
  let next = 0
  const known: KnownMember[] = []
  for (const member of facts.members) {
    const basis = membershipState.bases[next]
    if (basis === undefined || basis.id !== member.record.id) continue
    known.push(conclude(member, basis, services, membershipState, facts, memory))
    next++
  }
  const self = known.find(({ member }) => member.self)
  if (self === undefined) throw new Error('this node is missing from the membership list')
  const hasHealthyService = (id: string): boolean => {
    const node = known.find((one) => one.id === id)
    if (node === undefined) return false
    const isStopping = (state: ServiceState): boolean => node.drains && stateOn(state, node)?.isStopping === true
    return services.states.some((state) => shownHealth(state, node).health === 'healthy' && !isStopping(state))
  }
  const openModes = known.map(({ path }) => (path?.open === true ? path.mode : ''))
  return { self, known, hasHealthyService, pathsKey: `${facts.engine.paths?.version} ${openModes.join()}` }
}

function conclude(
  member: Member,
  basis: MemberBasis,
  { primary, servers }: ServiceStates,
  { isAnycast }: MembershipState,
  { engine: datapath, config, existing, own, isAwaiting, nowMs }: RoundFacts,
  { index: indices, history, leases }: Memory,
): KnownMember {
  const { record, report, status, self } = member
  const { index, acceptsOurs, hash, allowedPaths, probe } = basis
  const isPeer = !self && status !== 'left'
  const last = indices.workingMode(record.id)
  let path = isPeer ? choosePath(allowedPaths, datapath.paths, probe !== undefined, basis, last) : undefined
  if (path?.probed !== undefined && path.open && path.mode !== undefined) indices.setWorkingMode(record.id, path.mode)
  // When probes begin on a path that is in use, it stays open until they have a result.
  if (!isUnmet(status, path)) history.noteUnprobed(record.id, path?.open === true && !probe && basis.sharesAddress)
  else if (history.wasUnprobed(record.id) && !isBarred(allowedPaths, path?.mode)) path = { ...path!, open: true }
  const mode = self ? 'self' : path?.mode
  const isOpen = self || path?.open === true
  const flows = datapath.flowsByMember[index] ?? 0
  // Flows imported by a flow handoff are not new load: the backend node already had them at its last load report.
  const moved = datapath.movedByMember[index] ?? 0
  const { flowsAtReport, ableForMs } = history.observe(member, basis.able && isOpen, flows - moved, nowMs)
  const existingFlows = self ? 'forward' : existing(record.id)
  const isReturning = !self && leases.isReturning(member, nowMs)
  const isPeerStarting = (peer: Member): boolean =>
    (leases.isReturning(peer, nowMs) && !history.wasDrained(record.id)) || (basis.able && isUnmet(peer.status, path))
  const isStarting = self ? !own.announces && !own.drained && own.isLeaving !== true : isPeerStarting(member)
  const reachable = self || (mode !== undefined && isOpen && acceptsOurs)
  const isJoining = !self && history.followJoining(member, basis.generation, last !== undefined, reachable)
  // A starting daemon on a busy host can miss gossip probes before it has answered a path probe.
  const isSlowToStart = status === 'suspect' && isPeerStarting({ ...member, status: 'alive' })
  // Only a daemon answers path probes, so after a crash the path that worked last is assumed to work still.
  // After this daemon's own restart, its saved peers are dead until it has met them.
  const isUnmetPeer = isAwaiting && status === 'dead' && member.metAt === undefined
  // The same holds for a hung daemon, which matters as long as its gates admit clients, and until it answers again.
  const isBack = status === 'alive' && nowMs - member.statusSinceMs < REOPEN_WITHIN_MS
  const mayHang = (history.followHost(member, existingFlows === 'forward') || isBack) && acceptsWithoutDaemon(member)
  const mayWork =
    member.deadReason === 'daemon-only' ||
    mayHang ||
    isUnmetPeer ||
    (status !== 'dead' && mayReopen(path, isAwaiting, nowMs))
  const isUsable = isOpen || (mayWork && last !== undefined)
  const isForwarding =
    mode !== undefined &&
    !isBarred(allowedPaths, mode) &&
    existingFlows === 'forward' &&
    (isStarting || isReturning || isSlowToStart || (isUsable && acceptsOurs))
  const lacksOnlyGossip = status === 'dead' && isOpen && lastPathReplyMs(path) > member.statusSinceMs
  const isLeased =
    status === 'dead' && (isReturning || isUnmetPeer || nowMs - member.statusSinceMs < peerLeaseMs(member, config))
  return {
    ...basis,
    member,
    existing: existingFlows,
    mode,
    path,
    ableForMs,
    hasServer: servers.has(index),
    isReturning,
    // The member record of a starting node does not show whether the operator has drained it, so use the local flag.
    drains: isDraining(record) || (self && own.drained),
    policy: {
      index,
      id: record.id,
      hash,
      self,
      status,
      health: primary.backends.get(index)?.health ?? 'refused',
      draining: record.draining,
      reachable,
      capacity: record.capacity,
      capacityFlows: record.capacityFlows,
      load: report.load,
      reportAgeMs: self ? 0 : report.ageMs,
      myFlows: self ? 0 : flows,
      myFlowsAtReport: self ? 0 : flowsAtReport + moved,
      eligibleForMs: ableForMs,
      ...(isForwarding && { forwarding: isStarting ? (isJoining ? 'joining' : 'starting') : 'yes' }),
      ...(isLeased && { isLeased }),
      ...(lacksOnlyGossip && { lacksOnlyGossip }),
      ...(isAnycast && { served: history.served(member, nowMs) }),
    },
  }
}

/** Probes also fail while either host applies new addresses, which takes seconds on a busy host. */
const REOPEN_WITHIN_MS = 5_000

/**
 * Whether a closed path will probably open again in a moment, so that it is better than refusing clients. A starting
 * daemon gets no probe replies until it has installed its steering filters.
 */
function mayReopen(path: PathChoice | undefined, isAwaiting: boolean, nowMs: number): boolean {
  const figures = path?.mode && path.probed?.[path.mode]
  const replyMs = Math.max(lastPathReplyMs(path), figures ? workedUntilMs(figures) : 0)
  return replyMs === 0 ? isAwaiting : nowMs - replyMs < REOPEN_WITHIN_MS
}

/** Whether all paths to a peer are still waiting for their first probe result. */
export function isUnmet(status: Member['status'], path: PathChoice | undefined): boolean {
  if (status !== 'alive' || path?.probed === undefined || path.open) return false
  const { mac, ipip, nat } = path.probed
  return [mac, ipip, nat].every(({ state }) => state === 'unknown')
}

/** Whether this node may send new flows of at least one service to the given node. */
export function mayServe({ member, policy, hasServer }: KnownMember): boolean {
  return member.status === 'alive' && !policy.draining && hasServer && policy.reachable
}
