/**
 * Determines the owner of each service address, since when it has been the owner, and why. The result is part of the
 * cluster state (node/state/cluster-state.ts), where all other code reads it. Pure.
 *
 *   floating VIP    one owner: the alive or suspect node with the highest-ranking claim (`outranks` in claims.ts).
 *                   Claims that failed ARP verification are ignored (../features/ownership/vips/claim-verifier.ts).
 *   floating IP     the same, but another node may still be its receiver (floating-ips.ts)
 *   anycast         every node that announces a route to the address
 *   alias address   the node whose node IP the alias address represents
 *
 * A member record contains a claim but not its reason. The reason is inferred from the state at the time the owner
 * changed.
 */
import type { Member } from '../../gossip/types.ts'
import { someOf } from '../base/format.ts'
import {
  ClaimIndex,
  isClaimed,
  outranks,
  present,
  shownAddress,
  type IgnoredClaims,
  type Vip,
  type Rendezvous,
} from './claims.ts'
import { claimsOf, receiverOf } from './floating-ips.ts'

/** A service address and the nodes that announce it. */
export interface AnnouncedAddress extends Vip {
  /** At most one node, except for an anycast address, which lists every node that announces a route. */
  readonly vipOwners: readonly Member[]
  /** The most recent owner among the nodes that are dead or have left. */
  readonly gone: Member | undefined
  /** Epoch of the winning claim; 0 if there is no claim. */
  readonly epoch: number
  /** Time at which this node saw the last owner change, ms. */
  readonly sinceMs: number
  readonly why: string
  /** For a floating IP: the node at which its packets arrive. */
  readonly receiver?: Member | undefined
}

export interface VipOwnerChange {
  address: string
  member?: string
  epoch?: number
  why: string
}

export interface VipOwnerSources {
  vips: readonly Vip[]
  members: readonly Member[]
  /** Reason for each of this node's claims, by VIP. */
  reasons: ReadonlyMap<string, string>
  /** The claimed VIPs that this node actually announces. Empty while the node may be isolated. */
  announced: ReadonlySet<string>
  ignoredClaims: IgnoredClaims
  nowMs: number
}

export class VipOwners {
  readonly #rendezvous: Rendezvous
  #rows = new Map<string, AnnouncedAddress>()
  #isFirst = true

  constructor(rendezvous: Rendezvous) {
    this.#rendezvous = rendezvous
  }

  /**
   * Computes the owners for this control loop round, in the order of `vips`.
   * @returns one row per address, and the owner changes except those that involve this node's own claims
   */
  compute(sources: VipOwnerSources): { rows: AnnouncedAddress[]; changes: VipOwnerChange[] } {
    const { vips, members, ignoredClaims, announced } = sources
    const board = new ClaimIndex(members, this.#rendezvous, ignoredClaims)
    const self = members.find((member) => member.self)?.record
    const own = self && claimsOf({ ...self, announces: self.announces.filter(({ address }) => announced.has(address)) })
    const claims = new Map(own?.map(({ address, epoch }) => [address, epoch]))
    const changes: VipOwnerChange[] = []
    const rows = vips.map((one) => {
      const found =
        isClaimed(one) || one.isFloatingIp === true
          ? this.#byClaim(one, board, claims, members)
          : one.isAnycast === true
            ? byRoutes(one, members)
            : byNodeIp(one)
      const before = this.#rows.get(one.address)
      const isSame = before !== undefined && before.epoch === found.epoch && sameMembers(before, found)
      const row = {
        ...one,
        ...found,
        ...(one.isFloatingIp && { receiver: receiverOf(one.address, members) }),
        sinceMs: isSame ? before.sinceMs : sources.nowMs,
        why: isSame ? before.why : whyNow(one, found, before, sources),
      }
      if (!isSame && !this.#isFirst && !isOwnDoing(row, before) && !isAwaited(row)) changes.push(changeOf(row))
      return row
    })
    this.#rows = new Map(rows.map((row) => [row.address, row]))
    this.#isFirst = false
    return { rows, changes }
  }

  #byClaim(
    { address, isFloatingIp }: Vip,
    board: ClaimIndex,
    own: ReadonlyMap<string, number>,
    members: readonly Member[],
  ) {
    const { first, gone } = board.of(address)
    const self = members.find((member) => member.self)
    const epoch = own.get(address)
    const isOurs =
      self !== undefined &&
      epoch !== undefined &&
      (first === undefined ||
        // VIP failover decides whether to yield to a suspect. A gap here would restart the initial announcements.
        (first.member.status === 'suspect' && isFloatingIp !== true) ||
        outranks(
          address,
          { epoch, id: self.record.id },
          { epoch: first.epoch, id: first.member.record.id },
          this.#rendezvous,
        ))
    if (isOurs) return { vipOwners: [self], gone: gone?.member, epoch }
    return { vipOwners: first === undefined ? [] : [first.member], gone: gone?.member, epoch: first?.epoch ?? 0 }
  }
}

type Found = Pick<AnnouncedAddress, 'vipOwners' | 'gone' | 'epoch'>

function byRoutes({ address }: Vip, members: readonly Member[]): Found {
  const isOut = ({ record }: Member): boolean =>
    record.anycast?.some((route) => route.address === address && route.announced) === true
  return { vipOwners: members.filter((member) => present(member) && isOut(member)), gone: undefined, epoch: 0 }
}

/**
 * The owner of an alias address is always its own node, even while that node drains, because clients still connect to
 * its IP.
 */
function byNodeIp({ preferredOwners }: Vip): Found {
  const [preferredOwner] = preferredOwners
  const isThere = preferredOwner !== undefined && present(preferredOwner) && preferredOwner.record.accepts.length > 0
  return { vipOwners: isThere ? [preferredOwner] : [], gone: isThere ? undefined : preferredOwner, epoch: 0 }
}

function sameMembers(before: Found, now: Found): boolean {
  return (
    before.vipOwners.length === now.vipOwners.length &&
    before.vipOwners.every(({ record }, i) => record.id === now.vipOwners[i]!.record.id)
  )
}

/** Whether an owner change involves this node's own claim. ../features/ownership/vips/failover.ts reports those changes. */
function isOwnDoing(row: AnnouncedAddress, before: AnnouncedAddress | undefined): boolean {
  const isOurs = (one: AnnouncedAddress | undefined): boolean => one?.vipOwners.some(({ self }) => self) === true
  return (isClaimed(row) || row.isFloatingIp === true) && (isOurs(row) || isOurs(before))
}

/** Whether an address has no owner only because its node is starting or restarting. The address has not moved. */
function isAwaited({ vipOwners, gone }: AnnouncedAddress): boolean {
  return vipOwners.length === 0 && gone !== undefined && isInRestart(gone)
}

function isInRestart({ record, status }: Member): boolean {
  return status !== 'left' && record.restartLeaseMs > 0
}

function changeOf(row: AnnouncedAddress): VipOwnerChange {
  const { isAnycast, vipOwners, epoch, why } = row
  const address = shownAddress(row)
  const [vipOwner] = vipOwners
  if (isAnycast === true || vipOwner === undefined) return { address, why }
  return { address, member: vipOwner.record.name, epoch, why }
}

function whyNow(
  { address, preferredOwners, isAnycast, isFloatingIp, own: ownAddress }: Vip,
  { vipOwners }: Found,
  before: AnnouncedAddress | undefined,
  { members, reasons }: VipOwnerSources,
): string {
  if (isAnycast === true) {
    const names = vipOwners.map(({ record }) => record.name)
    return names.length === 0 ? 'no node announces a route' : `route announced by ${someOf(names)}`
  }
  const [vipOwner] = vipOwners
  if (ownAddress !== undefined) {
    if (vipOwner !== undefined) return 'node IP'
    const [preferredOwner] = preferredOwners
    const name = preferredOwner?.record.name ?? 'its node'
    if (preferredOwner === undefined || present(preferredOwner)) return `${name} is starting or stopping`
    return `${name} ${ending(preferredOwner)}, and a node IP cannot fail over`
  }
  if (vipOwner === undefined && reasons.has(address))
    return 'this node claims the VIP but may be isolated, so it does not announce it'
  const last = before?.vipOwners[0]?.record
  const lastNow = members.find(({ record }) => record.id === last?.id)
  if (vipOwner === undefined) return last === undefined ? 'not claimed yet' : `${last.name} ${ending(lastNow)}`
  const own = vipOwner.self ? reasons.get(address) : undefined
  if (own !== undefined) return own
  if (isFloatingIp === true)
    return last === undefined || last.id === vipOwner.record.id
      ? 'claimed'
      : `failover from ${last.name}, which ${ending(lastNow)}`
  const isPreferredOwner = preferredOwners.some(({ record }) => record.id === vipOwner.record.id)
  if (last === undefined || last.id === vipOwner.record.id) return isPreferredOwner ? 'preferred owner' : 'failover'
  return isPreferredOwner
    ? `failback from ${last.name} to the preferred owner`
    : `failover from ${last.name}, which ${ending(lastNow)}`
}

function ending(member: Member | undefined): string {
  if (member === undefined || member.status === 'left') return 'has left'
  if (isInRestart(member)) return 'began a restart'
  if (member.status === 'dead') return 'stopped answering gossip'
  return member.record.draining ? 'is draining' : 'no longer announces it'
}

/** Whether this node claims or receives a floating IP, and so is or is about to be its entry node. */
export function isFloatingIpHere({ isFloatingIp, vipOwners, receiver }: AnnouncedAddress): boolean {
  return isFloatingIp === true && (receiver?.self === true || vipOwners.some(({ self }) => self))
}
