/**
 * Determines the cluster's service addresses, which nodes claim each VIP, and which nodes may take it over. Pure.
 *
 * Among the alive and suspect nodes, the claim with the highest epoch wins. Ties go to the highest rendezvous hash of
 * (address, node id), so nodes with the same membership view agree without coordination (Thaler and Ravishankar 1998).
 * vip-owners.ts derives the VIP owner from the winning claim, and all other code must get the owner from there.
 */
import { aliasAddressOf } from '../../system/ip/alias-address.ts'
import { ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'
import { withoutReplaced } from '../../gossip/replaced.ts'
import type { Anycast, Attachment, Member, OwnAddress } from '../../gossip/types.ts'
import { isIn, parseIp, type Ip, type IpBlock } from '../base/config/ip.ts'
import { someOf } from '../base/format.ts'
import { aheadOfSelf, inCandidateOrder, isCandidate } from './candidates.ts'
import { claimsOf, floatingIpOf } from './floating-ips.ts'
import { missingSegmentFinder, segmentOf } from './vip-segments.ts'
import { NO_MAC } from '../../system/ip/bytes.ts'

/**
 * Maximum number of service addresses per cluster, limited by the host setup and the member record. `fairShare` chooses
 * which to keep.
 */
export const CLUSTER_VIPS_MAX = 1_024

/** Keyed hash of an address and a node id, as an unsigned integer. */
export type Rendezvous = (address: string, id: string) => number

export function present({ status }: Pick<Member, 'status'>): boolean {
  return status === 'alive' || status === 'suspect'
}

/** Whether one claim to a VIP wins over another. */
export function outranks(
  address: string,
  { epoch, id }: { epoch: number; id: string },
  other: { epoch: number; id: string },
  rendezvous: Rendezvous,
): boolean {
  if (epoch !== other.epoch) return epoch > other.epoch
  const [mine, theirs] = [rendezvous(address, id), rendezvous(address, other.id)]
  return mine > theirs || (mine === theirs && id > other.id)
}

/** Ids of the peers whose claims this node ignores, by VIP (../features/ownership/vips/claim-verifier.ts). */
export type IgnoredClaims = ReadonlyMap<string, ReadonlySet<string>>

const NO_IGNORED_CLAIMS: IgnoredClaims = new Map()

/** The previous owner of a VIP, and why it lost or is giving up the VIP. */
export interface PreviousVipOwner {
  id: string
  name: string
  why: 'dead' | 'left' | 'returned' | 'drained' | 'excluded' | 'unfit'
}

export function previousOf(
  { record: { id, name } }: Member,
  why: Member['status'] | PreviousVipOwner['why'],
): PreviousVipOwner {
  return { id, name, why: why === 'alive' || why === 'suspect' ? 'dead' : why }
}

/** A claim and the node that makes it. */
export interface HeldClaim {
  member: Member
  epoch: number
}

/** The claims of all peers to one VIP. */
export interface Claimants {
  /** The winning claim among the alive and suspect peers. */
  first: HeldClaim | undefined
  /** The latest claim of a peer that is dead or has left. */
  gone: HeldClaim | undefined
  /** Claims of alive or suspect peers that this node ignores because they failed verification. */
  unverified: readonly HeldClaim[]
  /** Highest epoch of any claim, including ignored claims; 0 if there is none. */
  epochMax: number
}

const NOBODY: Claimants = Object.freeze({ first: undefined, gone: undefined, unverified: [], epochMax: 0 })

/** Indexes the claims of all peers by VIP, in one pass over the membership. */
export class ClaimIndex {
  readonly #byAddress = new Map<string, Claimants>()

  constructor(members: readonly Member[], rendezvous: Rendezvous, ignoredClaims = NO_IGNORED_CLAIMS) {
    for (const member of members) {
      if (member.self) continue
      for (const { address, epoch } of claimsOf(member.record)) {
        const epochMax = Math.max(epoch, this.of(address).epochMax)
        if (ignoredClaims.get(address)?.has(member.record.id) !== true) this.#add(address, member, epoch, rendezvous)
        else if (present(member))
          this.#set(address, { unverified: [...this.of(address).unverified, { member, epoch }] })
        this.#set(address, { epochMax })
      }
    }
  }

  of(address: string): Claimants {
    return this.#byAddress.get(address) ?? NOBODY
  }

  #add(address: string, member: Member, epoch: number, rendezvous: Rendezvous): void {
    const known = this.of(address)
    if (!present(member)) {
      if (known.gone === undefined || epoch > known.gone.epoch) {
        this.#set(address, { gone: { member, epoch } })
      }
      return
    }
    const { first } = known
    const isFirst =
      first === undefined ||
      outranks(address, { epoch, id: member.record.id }, { epoch: first.epoch, id: first.member.record.id }, rendezvous)
    if (isFirst) this.#set(address, { first: { member, epoch } })
  }

  #set(address: string, change: Partial<Claimants>): void {
    this.#byAddress.set(address, { ...this.of(address), ...change })
  }
}

/** Configuration key by which a preferred owner waives failback. Member records carry it in `configured`. */
export const NOPREEMPT_KEY = 'nopreempt'

export function waivesFailback({ record }: Member): boolean {
  return record.configured[NOPREEMPT_KEY] === 'true'
}

/** Whether a node advertises a VIP only because no file lists it. Such a VIP does not fail back. */
export function keeps({ record }: Member, address: string): boolean {
  return record.keptVips?.includes(address) === true
}

/**
 * Returns the failover candidates for a VIP in order (candidates.ts), which puts its preferred owners first among equals.
 * Health does not matter: a node whose local server is down still announces the VIP and redirects all flows.
 * @param withDraining whether to include draining nodes as a last resort
 * @param retained a node that comes before the preferred owners
 */
export function successors(
  { address, preferredOwners, missingSegment }: Vip,
  segments: ReadonlySet<string>,
  members: readonly Member[],
  rendezvous: Rendezvous,
  withDraining = false,
  retained?: Member,
): Member[] {
  const isPreferredOwner = ({ record }: Member): boolean =>
    preferredOwners.some((preferred) => preferred.record.id === record.id)
  const candidates = members
    .filter((member) => isCandidate(member, address) && (withDraining || !member.record.draining))
    .filter(
      (member) =>
        (isPreferredOwner(member) && missingSegment === undefined) ||
        member.record.attachments.some(({ segment }) => segments.has(segment)),
    )
  const preference = (member: Member): number => (member === retained ? 2 : Number(isPreferredOwner(member)))
  return inCandidateOrder(address, candidates, rendezvous, preference)
}

/**
 * Whether fewer than `most` candidates rank ahead of this node in `successors`. Avoids building the whole list.
 * @param but node to leave out
 */
export function isNearFront(
  { address, preferredOwners }: Vip,
  segment: string,
  members: readonly Member[],
  rendezvous: Rendezvous,
  most: number,
  but: Member,
): boolean {
  const isOther = (member: Member): boolean =>
    member.record.id !== but.record.id &&
    member.record.attachments.some((attachment) => attachment.segment === segment) &&
    isCandidate(member, address)
  const preference = ({ record }: Member): number =>
    Number(preferredOwners.some((preferred) => preferred.record.id === record.id))
  return (
    aheadOfSelf(address, members, rendezvous, preference)
      .filter(isOther)
      .drop(most - 1)
      .next().done === true
  )
}

/**
 * Returns the segments on which a VIP can be announced: those of its preferred owners or, if it has none, of its
 * current owner.
 */
export function segmentsFor(
  { address, preferredOwners, missingSegment }: Vip,
  holder: Member | undefined,
): Set<string> {
  if (missingSegment !== undefined) return new Set([missingSegment])
  const owners = preferredOwners.length > 0 || holder === undefined ? preferredOwners : [holder]
  return new Set(owners.flatMap(({ record }) => segmentOf(address, record.attachments) ?? []))
}

/**
 * Returns the service addresses that a peer announces or could take over. Peers that are restarting, draining or dead
 * are included, because they may take over later.
 */
export function sharedAddresses(vips: readonly Vip[], members: readonly Member[]): string[] {
  const self = members.find((member) => member.self)
  const others = members.filter(({ self: isSelf, status }) => !isSelf && status !== 'left')
  const reached = new Set(others.flatMap(({ record }) => record.attachments.map(({ segment }) => segment)))
  return vips
    .filter((one) =>
      !isClaimed(one)
        ? one.preferredOwners.some((preferred) => others.some(({ record }) => record.id === preferred.record.id))
        : [...segmentsFor(one, self)].some((segment) => reached.has(segment)),
    )
    .map(({ address }) => address)
}

export interface Vip {
  address: string
  /**
   * Set if all nodes that configure the address announce it by routing. It then has no single owner, and no node
   * answers ARP for it.
   */
  isAnycast?: true
  /** Set if a provider's API moves the address. `preferredOwners` then lists all nodes that serve it, as equals. */
  isFloatingIp?: true
  /** If `address` is an alias address: the node IP that it represents, to which clients connect. */
  own?: string
  /**
   * Nodes that have the address configured (its preferred owners), alive or not. For a floating VIP, more than one is a
   * misconfiguration that `dpr status` reports. Empty if a live node still announces the VIP although the preferred
   * owner was removed from the membership or no longer has the VIP configured. The old id of a reinstalled host is
   * omitted if its successor has the address configured.
   */
  preferredOwners: Member[]
  /** The segment of a floating VIP whose preferred owner has no interface in its subnet. */
  missingSegment?: string
}

export interface VipView {
  addresses: Vip[]
  /** Warnings about configured addresses that are rejected. */
  refused: string[]
  /**
   * Peers that advertise a node IP that is also configured as a VIP. ../features/ownership/vips/endpoint-verifier.ts must check that
   * the peer really has that IP.
   */
  unmet: Member[]
}

/**
 * Collects the service addresses of the whole cluster. Addresses of nodes that are dead or have left are included,
 * because clients still use them. VIPs that a live node still announces are included even if their preferred owner was
 * removed from the membership.
 *
 * An address is rejected if it is outside `publishedRanges`, is a node's own address, or belongs to a local router, so
 * that a typo in one configuration cannot hijack the gateway. A peer's node IP is verified before it causes a
 * rejection, so that a peer with a wrong node IP cannot disable a VIP.
 * @param absent gossip endpoints (see `memberEndpoint`) at which the advertising peer could not be reached
 */
export function vipView(
  members: readonly Member[],
  ranges: readonly IpBlock[],
  gateways: ReadonlySet<string>,
  absent: ReadonlySet<string> = new Set(),
): VipView {
  const ownRecord = members.find(({ self }) => self)?.record
  const accepted = new Set(ownRecord?.accepts)
  const nodeAddresses = new Map(
    members.flatMap((member) => ownAddresses(member, accepted, absent).map((own) => [own, member])),
  )
  const unmet = new Set<Member>()
  const listed = new Map<string, Listed>()
  const refused: string[] = []
  for (const member of members) {
    let place = 0
    for (const address of member.record.homes) {
      const own = ownBehind(address, member)
      const why =
        own === undefined
          ? rejectionReason(address, ranges, nodeAddresses, gateways)
          : nodeIpRejectionReason(own, member)
      if (why === undefined) {
        list(listed, address, member, place++, true)
        continue
      }
      refused.push(`${member.record.name} publishes ${own?.address ?? address}, ${why}: the address is rejected`)
      const owner = nodeAddresses.get(address)
      if (owner !== undefined && !owner.self && owner.metAt === undefined) unmet.add(owner)
    }
  }
  // A node serves only its own list of floating IPs, because it needs the tc filter and the anchors.
  const floatingIps = new Set(ownRecord?.floatingIps?.addresses.map(({ address }) => address))
  for (const address of floatingIps) {
    listed.delete(address)
    for (const member of members) if (floatingIpOf(member.record, address)) list(listed, address, member, 0, true)
  }
  const withOwner = new Set(listed.keys())
  for (const member of members.filter(present)) {
    let place = member.record.homes.length
    for (const { address } of member.record.announces) {
      if (withOwner.has(address) || rejectionReason(address, ranges, nodeAddresses, gateways) !== undefined) continue
      list(listed, address, member, place++, false)
    }
  }
  const { kept, beyond } = fairShare([...listed.values()])
  refused.push(...beyond)
  const findMissingSegment = missingSegmentFinder(members)
  const addresses = kept
    .toSorted(byValue)
    .filter(hasOwnNumber(kept, accepted, refused))
    .map(({ address, preferredOwners: all }) => {
      const list = withoutReplaced(all)
      const vip = {
        address,
        preferredOwners: list,
        ...(isAnycast(address, list) && { isAnycast: true as const }),
        ...(floatingIps.has(address) && { isFloatingIp: true as const }),
        ...ownOf(address, list),
      }
      const missingSegment = isClaimed(vip) && list.length === 1 ? findMissingSegment(address, list[0]!) : undefined
      return missingSegment === undefined ? vip : { ...vip, missingSegment }
    })
  return { addresses, refused, unmet: [...unmet] }
}

/** Whether the address is a floating VIP, which nodes claim and announce by ARP or NDP. */
export function isClaimed({ isAnycast, isFloatingIp, own }: Pick<Vip, 'isAnycast' | 'isFloatingIp' | 'own'>): boolean {
  return isAnycast !== true && isFloatingIp !== true && own === undefined
}

/**
 * Returns the node whose IP an alias address represents; undefined for other addresses. After a reinstall, the host's
 * dead former identity has the same alias address.
 */
export function entryNodeOf({ own, preferredOwners }: Pick<Vip, 'own' | 'preferredOwners'>): Member | undefined {
  if (own === undefined) return undefined
  return preferredOwners.find(present) ?? preferredOwners.toSorted((a, b) => b.statusSinceMs - a.statusSinceMs)[0]
}

/** Returns only the floating VIPs. */
export function floatingVips(vips: readonly Vip[]): readonly Vip[] {
  return vips.every(isClaimed) ? vips : vips.filter(isClaimed)
}

/**
 * Returns the address that clients and operators see: the node IP for an alias address, otherwise the address itself.
 */
export function shownAddress({ address, own }: Pick<Vip, 'address' | 'own'>): string {
  return own ?? address
}

/** Returns a function that applies `shownAddress` to an address string. */
export function shownBy(vips: readonly Vip[]): (address: string) => string {
  const own = new Map(vips.map((one) => [one.address, shownAddress(one)]))
  return (address) => own.get(address) ?? address
}

/** Returns the node IP that an alias address represents on the given node, if any. */
function ownBehind(address: string, { record }: Member): OwnAddress | undefined {
  return record.own?.find(({ inner }) => inner === address)
}

function ownOf(address: string, [preferred]: readonly Member[]): Pick<Vip, 'own'> {
  const own = preferred && ownBehind(address, preferred)
  return own === undefined ? {} : { own: own.address }
}

/**
 * Returns why a node may not publish a node IP, or undefined if it may. A node may publish only its own IP, which for
 * IPv4 must be its gossip address.
 */
function nodeIpRejectionReason({ address, inner }: OwnAddress, { record }: Member): string | undefined {
  if (aliasAddressOf(address) !== inner) return `whose alias address is not ${inner}`
  if (isIpv6Text(address) || address === record.gossipAddress) return undefined
  return `as its node IP, but peers reach it at ${record.gossipAddress}`
}

/**
 * Whether every node that has the address configured uses anycast for it. If any of them announces it by ARP instead,
 * the address needs failover and is treated as a floating VIP.
 */
function isAnycast(address: string, preferredOwners: readonly Member[]): boolean {
  return (
    preferredOwners.length > 0 &&
    preferredOwners.every(({ record }) => routesOf(record).some((route) => route.address === address))
  )
}

function routesOf({ anycast = [] }: Member['record']): readonly Anycast[] {
  return anycast
}

interface Listed extends Vip {
  value: Ip
  /**
   * Position of the address among its node's configured addresses; the lowest position if several nodes have it
   * configured.
   */
  place: number
  by: string
}

function list(
  listed: Map<string, Listed>,
  address: string,
  member: Member,
  place: number,
  isPreferredOwner: boolean,
): void {
  const known = listed.get(address)
  const preferredOwners = [...(known?.preferredOwners ?? []), ...(isPreferredOwner ? [member] : [])]
  const isFirst = known === undefined || place < known.place
  const first = isFirst ? { place, by: member.record.name } : { place: known.place, by: known.by }
  listed.set(address, { address, value: parseIp(address)!, preferredOwners, ...first })
}

/**
 * Returns a filter that rejects IPv6 addresses with colliding hashes, because the datapath identifies an IPv6 address
 * by its hash (ipv6-number.ts). With 1,024 addresses, 1 cluster in 500 has a collision by chance, and a collision is
 * easy to construct on purpose. Of two colliding addresses, the one already active on this node is kept, otherwise the
 * lower one.
 */
function hasOwnNumber(
  kept: readonly Listed[],
  accepted: ReadonlySet<string>,
  refused: string[],
): (listed: Listed) => boolean {
  const inForce = kept.filter(({ address }) => isIpv6Text(address) && accepted.has(address))
  const known = new Map(inForce.map(({ address }) => [ipNumber(address), address]))
  return ({ address, by }) => {
    if (!isIpv6Text(address)) return true
    const number = ipNumber(address)
    const other = known.get(number)
    if (other === address) return true
    if (other === undefined) known.set(number, address)
    else
      refused.push(
        `${by} publishes ${address}, whose hash collides with that of ${other}: ` +
          'the address is rejected; use a different one',
      )
    return other === undefined
  }
}

function byValue(a: Listed, b: Listed): number {
  return a.value < b.value ? -1 : 1
}

/**
 * Chooses the addresses to keep if the cluster exceeds `CLUSTER_VIPS_MAX`. Addresses are taken round-robin: the first
 * address of each node, then the second, and so on; ties go to the lowest address. A node with many addresses therefore
 * cannot displace another node's first address.
 */
function fairShare(all: Listed[]): { kept: Listed[]; beyond: string[] } {
  if (all.length <= CLUSTER_VIPS_MAX) return { kept: all, beyond: [] }
  const kept = all.toSorted((a, b) => a.place - b.place || byValue(a, b))
  const losses = new Map<string, string[]>()
  for (const { address, by } of kept.splice(CLUSTER_VIPS_MAX)) losses.getOrInsert(by, []).push(address)
  const beyond = [...losses].map(([name, addresses]) => {
    const why = `a cluster can have at most ${CLUSTER_VIPS_MAX} addresses, shared fairly among its nodes`
    return `${name} publishes ${someOf(addresses)} above the cluster's limit: rejected (${why})`
  })
  return { kept, beyond }
}

/**
 * Returns the addresses that are known to belong to a node. For this node, these are all interface addresses. For a
 * peer, it is the gossip address once verified. An unverified gossip address of a live peer is also trusted, with two
 * exceptions: this node already uses it as a service address, or the peer could not be reached at it.
 */
function ownAddresses(member: Member, accepted: ReadonlySet<string>, absent: ReadonlySet<string>): string[] {
  const { record, self, metAt } = member
  if (self) return [record.gossipAddress, ...record.attachments.map(({ address }) => address)]
  const mayBe = present(member) && !accepted.has(record.gossipAddress) && !absent.has(memberEndpoint(member))
  const isBelieved = metAt === undefined ? mayBe : metAt === record.gossipAddress
  return isBelieved ? [record.gossipAddress] : []
}

/** Returns a key made of a node's id and its advertised gossip endpoint. */
export function memberEndpoint({ record: { id, gossipAddress, gossipPort } }: Member): string {
  return `${id} ${gossipAddress}:${gossipPort}`
}

/** Adds this node's VIPs that are omitted from its member record because of an address conflict. */
export function withWithheld(
  vips: readonly Vip[],
  withheld: ReadonlySet<string>,
  members: readonly Member[],
): readonly Vip[] {
  const self = members.find((member) => member.self)
  if (withheld.size === 0 || self === undefined) return vips
  const others = vips.filter(({ address }) => !withheld.has(address))
  const ours = [...withheld].map((address) => {
    const known = vips.find((candidate) => candidate.address === address)
    return {
      address,
      preferredOwners: [...(known?.preferredOwners ?? []).filter((preferred) => !preferred.self), self],
    }
  })
  return [...others, ...ours]
}

function rejectionReason(
  address: string,
  ranges: readonly IpBlock[],
  nodeAddresses: ReadonlyMap<string, Member>,
  gateways: ReadonlySet<string>,
): string | undefined {
  const value = parseIp(address)
  if (value === undefined) return 'which is not a valid IP address'
  if (!ranges.some((range) => isIn(range, value))) return 'which is outside publishedRanges'
  const owner = nodeAddresses.get(address)
  if (owner !== undefined) return `which is the node IP of ${owner.record.name}`
  return gateways.has(address) ? 'which is a gateway of this node' : undefined
}

/** Returns both interfaces on the first L2 segment that two nodes share, if there is one. */
export function commonSegment(
  ours: readonly Attachment[],
  theirs: readonly Attachment[],
): { ours: Attachment; theirs: Attachment } | undefined {
  for (const mine of ours) {
    const other = theirs.find(({ segment }) => segment === mine.segment)
    if (other !== undefined && mine.mac !== NO_MAC && other.mac !== NO_MAC) return { ours: mine, theirs: other }
  }
  return undefined
}
