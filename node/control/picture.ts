/**
 * Derives once a round what this node knows of its cluster: one immutable picture, with a number. The policy, the engine's
 * snapshot, takeover, handoff, drain and all answers of the control socket read it, and nobody works out anew what is in it.
 *
 *     facts: membership, engine, host, claims, configuration, the time
 *        └─▶ the part that stays as long as the membership does: addresses with their announcers, groups of services
 *             └─▶ the picture: with loads, flows and ways of this moment
 *
 * Pure, but for what has to be remembered from one round to the next (`Memory`; picture-maker.ts keeps it).
 */
import { MEMBERS_MAX } from '../../datapath/counters.ts'
import type { EngineState } from '../../datapath/engine.ts'
import type { HostPlan } from '../../datapath/host/plan.ts'
import type { Inlet } from '../../datapath/host/wireguard.ts'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import type { AddressingMode, SnapshotMember, SnapshotWireguard } from '../../datapath/snapshot.ts'
import { healthOf, ipv6HealthOf, servedAddresses } from '../../gossip/served.ts'
import type { Member, MemberRecord } from '../../gossip/types.ts'
import type { PolicyMember, PolicyView } from '../../policy/types.ts'
import type { AnnouncedAddress, AnnouncerChange, Announcers } from '../addresses/announcers.ts'
import { commonSegment, isClaimed, publishedView, sharedAddresses, type Rendezvous } from '../addresses/claims.ts'
import type { RestartLeases } from '../addresses/restart-leases.ts'
import type { ClaimState } from '../addresses/takeover-runner.ts'
import type { IpBlock } from '../config/ip.ts'
import type { Config } from '../config/keys.ts'
import { isStandIn } from '../config/stand-in.ts'
import type { EjectionState } from '../ejection/ejector.ts'
import { groupServices, serviceName, type Health, type ServiceGroups } from '../health/service-groups.ts'
import type { RequestState } from '../requests/request-balancer.ts'
import type { HostAttachment } from './host-facts.ts'
import type { MemberHistory } from './member-history.ts'
import type { IndexedMember, MemberIndex } from './member-index.ts'
import type { OwnLinks, Routers } from './own-links.ts'
import type { OwnStanding } from './own-record.ts'
import { memberWarnings } from './picture-warnings.ts'
import { segmentMtus, type SegmentMtus } from './segment-mtus.ts'
import { carriesIpv6, choosePath, probeOf, waysTo, type PathChoice, type Ways } from './path-choice.ts'

/** Facts that a round goes by: control-plane.ts gathers them, and nothing else is asked while the picture is made. */
export interface RoundFacts {
  readonly nowMs: number
  readonly members: readonly Member[]
  /** Version of the membership that has these `members`. */
  readonly version: number
  /** Whether this node doubts what it believes. */
  readonly unsure: boolean
  /** Time since any member was heard, ms; Infinity: never. */
  readonly lastExchangeAgeMs: number
  readonly engine: EngineState
  /** Configuration in force. */
  readonly config: Config
  readonly ranges: readonly IpBlock[]
  /** Standing of this node, as its record says it. */
  readonly own: OwnStanding
  /** Attachments that the host is to have; members may know others yet, and `links` are of those. */
  readonly wanted: readonly HostAttachment[]
  readonly links: OwnLinks
  readonly routers: Routers
  /** Claims and doubts of this node. */
  readonly claims: ClaimState
  /** Places where members were not met, though they say that they are there. */
  readonly absent: ReadonlySet<string>
  /** Says what becomes of flows that live at a member (host-watch.ts). */
  readonly existing: (id: string) => SnapshotMember['existing']
  /** Backend nodes whose handshakes fail. `policyViews` does not reflect them; the snapshot publisher applies them. */
  readonly ejections: EjectionState
  /** What the previous round has learned with load source `requests`; undefined with other sources. */
  readonly requests?: RequestState | undefined
  /** Whether members from before this start may not have been heard of yet. */
  readonly isAwaiting: boolean
  /** End of the time in which members may send here what they only guess to be here, ms. */
  readonly guessesUntilMs: number
  /** Inlet where encrypted tunnels arrive, and the device that they pass; undefined: this node encrypts nothing. */
  readonly inlet: Inlet | undefined
  readonly wireguard: SnapshotWireguard | undefined
}

/** Memory that lasts from one round to the next. */
export interface Memory {
  readonly index: MemberIndex
  readonly history: MemberHistory
  readonly announcers: Announcers
  /** Leases of members that restart on purpose. */
  readonly leases: Pick<RestartLeases, 'isReturning'>
  /** Two keyed hashes of an identity. */
  readonly hashes: (id: string) => readonly [number, number]
  readonly rendezvous: Rendezvous
}

/** A member with everything that this node concludes about it. */
export interface KnownMember extends MemberBasis {
  readonly member: Member
  /** Treatment of packets of flows that live at the member. */
  readonly existing: SnapshotMember['existing']
  /** Way by which packets get to the member from here; undefined if they do not. */
  readonly mode: AddressingMode | undefined
  /** Choice of the way to a peer; undefined for others. */
  readonly path: PathChoice | undefined
  /** Time for which the member has been able to serve, whatever the health of its services, ms; Infinity: for long. */
  readonly ableForMs: number
  /** Whether the member restarts on purpose, and will serve again in a moment. */
  readonly isReturning: boolean
  /** Whether the member takes nothing new, since it was told so or stops; not while it starts. */
  readonly drains: boolean
  /** Member as the policy sees it for the first group of services; the other groups are in `policyViews`. */
  readonly policy: PolicyMember
}

export interface ClusterPicture extends RoundFacts, LastingPicture {
  /** Number that grows by one with each round: answers with one number are of one moment. */
  readonly number: number
  readonly self: KnownMember
  readonly known: readonly KnownMember[]
  /** View of the policy for each group of services; the first one counts for all services while members have none of them ill. */
  readonly policyViews: readonly [PolicyView, ...PolicyView[]]
  /** Plan that this node wants its host to follow: the same object as long as the plan is the same. */
  readonly plan: HostPlan
  /** Lasting part of the picture: the same object as long as the membership is the same. */
  readonly lasting: LastingPicture
}

/**
 * Whether a member drains: it takes nothing new because somebody told it so, or because it stops. One that starts says in its
 * record as well that it takes nothing new; but it asks others to wait, and accepts no address yet.
 */
function isDraining({ draining, restartLeaseMs, accepts }: MemberRecord): boolean {
  return draining && (restartLeaseMs === 0 || accepts.length > 0)
}

/** Part of the picture that follows from who is a member, from statuses and from records; loads and flows leave it as it is. */
export interface LastingPicture {
  readonly bases: readonly MemberBasis[]
  /** All addresses that are published in the cluster, and who announces them. */
  readonly addresses: readonly AnnouncedAddress[]
  /** Members by whose mere word about their node address a published one is refused: to be met (meetings.ts). */
  readonly unmet: readonly Member[]
  /** Published addresses that this node announces by ARP. */
  readonly announced: readonly string[]
  /** Published addresses that another member announces, or could. */
  readonly shared: readonly string[]
  /** Whether routers spread an address of this host over several hosts. */
  readonly isAnycast: boolean
  /** Whether all members are alive, or have left. */
  readonly isCalm: boolean
  readonly warnings: readonly string[]
  readonly services: ServiceGroups
  readonly mtus: SegmentMtus
}

interface MemberBasis {
  readonly id: string
  readonly status: Member['status']
  readonly index: number
  readonly generation: number
  /** First generation of the member at its index: its flows of generations before `generation` predate its host's restart. */
  readonly firstGeneration: number
  readonly ways: Ways
  /** Published address to which the engine's probes go; undefined where none are sent. */
  readonly probe: string | undefined
  /** Whether the member's host has IPv4; otherwise it has IPv6 alone. */
  readonly hasIpv4: boolean
  /** Whether the member accepts every address of IPv4 that we announce, as far as it has IPv4. */
  readonly acceptsOurs: boolean
  /** Whether the tunnel to the member is too small for what every link has to carry of IPv6. */
  readonly isNarrow: boolean
  /** Health at the member of each service of this node, in their order. */
  readonly health: readonly Health[]
  /** Times since which the services have that health, ms; undefined: since they are known. */
  readonly healthSinceMs: readonly (number | undefined)[]
  /**
   * Health of the member's services to clients of IPv6; undefined: the member does not accept what we announce, cannot answer
   * these clients, or the tunnel to it is too small.
   */
  readonly ipv6Health: readonly Health[] | undefined
  /** Time since which the member drains, ms; undefined: it does not, or did so at first sight. */
  readonly drainingSinceMs: number | undefined
  /** Whether the member, if reachable, may serve what is healthy there. A suspect may: suspicion is too short for slow start. */
  readonly able: boolean
  readonly hash: readonly [number, number]
}

const NOTHING: ReadonlySet<string> = new Set()

/** Ways to this node itself, and to members that left. */
const NO_WAYS: Ways = { link: undefined, modes: [], addressing: 'auto', encryption: 'none' }

export function makeLasting(
  facts: RoundFacts,
  memory: Memory,
): { lasting: LastingPicture; changes: AnnouncerChange[] } {
  const { members, config, claims, nowMs } = facts
  const { index, history } = memory
  const ids = new Set(members.map(({ record }) => record.id))
  index.keepOnly(ids)
  history.keepOnly(ids)
  history.noteLives(members)
  const published = publishedView(members, facts.ranges, facts.routers.addresses, facts.absent)
  const { reasons, doubts } = claims
  const own = facts.own.announces ? claims.announced : NOTHING
  const announcing = { published: published.addresses, members, reasons, announced: own, doubts, nowMs }
  const { rows: addresses, changes } = memory.announcers.workOut(announcing)
  // A better claim ends ours in the moment in which it is heard.
  const announced = addresses
    .filter((one) => isClaimed(one) && one.announcers.some(({ self }) => self))
    .map(({ address }) => address)
  const ours = addresses.filter((one) => !isClaimed(one) && one.homes.some(({ self }) => self))
  const spread = ours.filter(({ isAnycast }) => isAnycast)
  // Addresses whose packets arrive here come first: these packets will be redirected.
  const arriving = [...announced, ...ours.map(({ address }) => address)]
  const reached = {
    arriving,
    probeTargets: [...arriving, ...addresses.map(({ address }) => address)],
    served: config.services.map((service) => ({
      ipv4: servedAddresses(
        members,
        service,
        arriving.filter((address) => !isIpv6Text(address)),
      ),
      ipv6: servedAddresses(members, service, arriving.filter(isIpv6Text)),
    })),
  }
  const noIndex: string[] = []
  const bases: MemberBasis[] = []
  for (const member of members) {
    history.noteDraining(member.record.id, member.record.draining, nowMs)
    const { id, bootId, incarnation } = member.record
    const given = index.take(id, bootId, incarnation)
    if (given === undefined)
      noIndex.push(
        `${member.record.name} gets no connections from here: a host passes them on to ${MEMBERS_MAX} members at most`,
      )
    else bases.push(basisOf(member, given, reached, facts, memory))
  }
  const isIpv6 = addresses.some(({ address }) => isIpv6Text(address))
  const isIpv4 = addresses.some(({ address }) => !isIpv6Text(address))
  const services = groupServices(config.services, bases, history, nowMs, { isIpv4, isIpv6 })
  const names = config.services.map(serviceName)
  const narrow = new Set(bases.flatMap(({ id, isNarrow }) => (isNarrow ? [id] : [])))
  const said = { members, addresses, config, narrow, isIpv6 }
  return {
    changes,
    lasting: {
      bases: bases.map((basis) => ({
        ...basis,
        healthSinceMs: names.map((name) => history.serviceChangedMs(basis.id, name)),
      })),
      addresses,
      unmet: published.unmet,
      announced,
      shared: sharedAddresses(addresses, members),
      isAnycast: spread.length > 0,
      isCalm: members.every(({ status }) => status === 'alive' || status === 'left'),
      warnings: [...published.refused, ...noIndex, ...memberWarnings(said)],
      services,
      mtus: segmentMtus(members),
    },
  }
}

interface Reached {
  /** Addresses whose packets arrive at this host. */
  arriving: readonly string[]
  probeTargets: readonly string[]
  /** Addresses that a member has to serve for each service. */
  served: readonly { ipv4: readonly string[]; ipv6: readonly string[] }[]
}

function basisOf(
  member: Member,
  { index, generation, firstGeneration }: IndexedMember,
  { arriving, probeTargets, served }: Reached,
  { engine, links, config }: RoundFacts,
  { history, hashes }: Memory,
): MemberBasis {
  const { record, status, self } = member
  const isPeer = !self && status !== 'left'
  const link = isPeer ? commonSegment(links.usable, record.attachments) : undefined
  const ways = isPeer ? waysTo(link, config, record) : NO_WAYS
  const isLiving = status === 'alive' || status === 'suspect'
  const refused = self ? [] : arriving.filter((address) => !record.accepts.includes(address))
  const hasIpv4 = !isStandIn(record.gossipAddress)
  const acceptsOurs = !hasIpv4 || refused.every(isIpv6Text)
  const probe = isPeer && isLiving ? probeOf(record, ways, probeTargets) : undefined
  const given = { index, generation }
  const path = isPeer ? choosePath(ways, engine.paths, probe !== undefined, given, undefined) : undefined
  const isNarrow = path !== undefined && !carriesIpv6(path)
  return {
    id: record.id,
    status,
    index,
    generation,
    firstGeneration,
    ways,
    probe,
    hasIpv4,
    acceptsOurs,
    isNarrow,
    ipv6Health:
      record.routesIpv6 === true && !isNarrow && !refused.some(isIpv6Text)
        ? config.services.map((service, place) => ipv6HealthOf(record, service, served[place]!.ipv6))
        : undefined,
    health: config.services.map((service, place) => healthOf(record, service, served[place]!.ipv4)),
    healthSinceMs: [],
    drainingSinceMs: history.drainingSinceMs(record.id),
    able: isLiving && !record.draining && acceptsOurs,
    hash: hashes(record.id),
  }
}

/** Concludes how the members are at this moment. */
export function concludeMembers(
  facts: RoundFacts,
  lasting: LastingPicture,
  memory: Memory,
): Pick<ClusterPicture, 'self' | 'known' | 'policyViews'> {
  // Members beyond the last index have no place in `bases`, hence the second cursor.
  let next = 0
  const known: KnownMember[] = []
  for (const member of facts.members) {
    const basis = lasting.bases[next]
    if (basis === undefined || basis.id !== member.record.id) continue
    known.push(conclude(member, basis, next, lasting, facts, memory))
    next++
  }
  const self = known.find(({ member }) => member.self)
  if (self === undefined) throw new Error('the membership does not list this node')
  const first = { members: known.map(({ policy }) => policy) }
  return { self, known, policyViews: [first, ...furtherViews(known, lasting.services, facts.nowMs)] }
}

function conclude(
  member: Member,
  basis: MemberBasis,
  place: number,
  { services: { groups }, isAnycast }: LastingPicture,
  { engine, existing, own, nowMs }: RoundFacts,
  { history, leases }: Memory,
): KnownMember {
  const { record, report, status, self } = member
  const { index, acceptsOurs, hash, ways, probe } = basis
  const isPeer = !self && status !== 'left'
  const last = history.wayOpenLast(record.id)
  const path = isPeer ? choosePath(ways, engine.paths, probe !== undefined, basis, last) : undefined
  if (path?.probed !== undefined && path.open && path.mode !== undefined) history.wayIsOpen(record.id, path.mode)
  const mode = self ? 'self' : path?.mode
  const isOpen = self || path?.open === true
  const flows = engine.flowsByMember[index] ?? 0
  // The member had those flows already that hosts have handed over to each other since its report.
  const moved = engine.movedByMember[index] ?? 0
  const { flowsAtReport, ableForMs } = history.observe(member, basis.able && isOpen, flows - moved, nowMs)
  return {
    ...basis,
    member,
    existing: self ? 'forward' : existing(record.id),
    mode,
    path,
    ableForMs,
    isReturning: !self && leases.isReturning(member, nowMs),
    // While this node starts, its record does not show that it drains.
    drains: isDraining(record) || (self && own.drained),
    policy: {
      index,
      id: record.id,
      hash,
      self,
      status,
      health: groups[0]!.health[place]!,
      draining: record.draining,
      reachable: self || (mode !== undefined && isOpen && acceptsOurs),
      capacity: record.capacity,
      capacityFlows: record.capacityFlows,
      load: report.load,
      reportAgeMs: self ? 0 : report.ageMs,
      myFlows: self ? 0 : flows,
      myFlowsAtReport: self ? 0 : flowsAtReport + moved,
      eligibleForMs: Math.min(ableForMs, nowMs - groups[0]!.sinceMs[place]!),
      ...(isAnycast && { served: history.served(member, nowMs) }),
    },
  }
}

/** Returns the views for the other groups, which differ in health and in how long ago a service recovered. */
function furtherViews(known: readonly KnownMember[], { groups }: ServiceGroups, nowMs: number): PolicyView[] {
  return groups.slice(1).map(({ health, sinceMs }) => ({
    members: known.map(({ policy, ableForMs }, place) => ({
      ...policy,
      health: health[place]!,
      eligibleForMs: Math.min(ableForMs, nowMs - sinceMs[place]!),
    })),
  }))
}

/** Whether new flows may go from here to a member, for one service at least. */
export function mayServe({ member, policy, health }: KnownMember): boolean {
  const refuses = health.every((one) => one === 'refused')
  return member.status === 'alive' && !policy.draining && !refuses && policy.reachable
}
