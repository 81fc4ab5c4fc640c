/** Says whether this node is a candidate for a VIP, in which place, and whether it should relieve a live owner. Pure. */
import type { Member } from '../../../../gossip/types.ts'
import { relieves } from '../../../state/candidates.ts'
import {
  isNearFront,
  keeps,
  present,
  segmentsFor,
  successors,
  waivesFailback,
  type Claimants,
  type Rendezvous,
  type Vip,
} from '../../../state/claims.ts'
import { Enforcement } from '../../../state/enforcement.ts'
import { FITNESS, fitnessOf, isFitter } from '../../../state/fitness.ts'
import { isTooOld } from '../../../state/old-peers.ts'
import type { RestartLeases } from '../../../state/restart-leases.ts'
import type { ClaimVerifier, Concern } from './claim-verifier.ts'
import type { FailoverInput } from './failover-actions.ts'
import type { OwnClaims } from './own-claims.ts'
import type { OwnerHistory } from './owner-history.ts'
import type { TransferKind } from './vip-transfer.ts'

/** Delay that lets the next candidate go first, and does not coincide with the turn of the candidate after that. */
const YIELDED_TURNS = 1.5
/** Number of failover candidates that verify the current owner's claim by ARP. */
const WATCHERS = 2

export interface CandidacyParts {
  rendezvous: Rendezvous
  /** Restart leases of peers. The caller keeps them in step with the membership that it passes in. */
  leases: Pick<RestartLeases, 'leftMs' | 'wasAnnounced'>
  history: OwnerHistory
  claims: OwnClaims
  verifier: ClaimVerifier
}

/** Valid for one evaluation. */
export class Candidacy {
  readonly input: FailoverInput
  readonly enforcement: Enforcement
  readonly #parts: CandidacyParts
  readonly #self: Member
  readonly #accepts: ReadonlySet<string>

  constructor(parts: CandidacyParts, input: FailoverInput) {
    this.input = input
    this.enforcement = new Enforcement(input.enforced, input.members)
    this.#parts = parts
    this.#self = input.members.find(({ self }) => self)!
    this.#accepts = new Set(this.#self.record.accepts)
  }

  accepts(address: string): boolean {
    return this.#accepts.has(address)
  }

  /** Returns the L2 segment on which this node would announce a VIP; undefined if it has no working link there. */
  segmentOf(vip: Vip, { first, gone, unverified }: Claimants): string | undefined {
    const segments = segmentsFor(vip, first?.member ?? gone?.member ?? unverified[0]?.member)
    return this.input.links.find((link) => link.up && segments.has(link.segment))?.segment
  }

  /** Whether this node may try to claim a VIP that has these claimants. */
  mayClaim(address: string, { first, gone }: Claimants, nowMs: number): boolean {
    const { serving, drained, hasBackend } = this.input
    const { claims } = this.#parts
    const owner = first?.member
    if (owner === undefined || owner.status === 'suspect') {
      // A silent owner may still serve beyond a partition.
      const mayServe = owner !== undefined || gone?.member.deadReason === 'silent'
      return serving || (drained && (!mayServe || hasBackend(address)))
    }
    const isBetter = this.#advantageOver(owner, address) > 0
    // If the announce hook has failed for this VIP before, it would probably fail again, so do not take the VIP from a
    // working owner.
    const isLeft = claims.hasGivenUp(address) && !owner.record.draining && !isBetter
    const isNeeded = isBetter || relieves(this.#self.record, owner.record)
    return (serving || (drained && isNeeded)) && !isLeft && nowMs >= claims.givenUpUntilMs(address)
  }

  /** Returns why this node should take a VIP from its live owner; undefined if it should not. */
  transferFrom({ address, preferredOwners }: Vip, owner: Member): TransferKind | undefined {
    const advantage = this.#advantageOver(owner, address)
    if (advantage < 0 || (isTooOld(owner.record) && !owner.record.draining)) return undefined
    if (advantage > 0 && !this.#isUnable(address)) return 'unfit'
    if (owner.record.draining) return 'drained'
    const isFailback =
      preferredOwners.some((one) => one.self && !waivesFailback(one) && !keeps(one, address)) &&
      !this.#isUnable(address) &&
      fitnessOf(this.#self.record, address) > FITNESS.cutOff &&
      !preferredOwners.some(({ record }) => record.id === owner.record.id)
    if (isFailback) return 'returned'
    return this.#mustDisplace(address, owner) ? 'excluded' : undefined
  }

  /** Whether a claimant is at fault if it answers no ARP, and not this node's own link. */
  mayOverrule(address: string, claimant: Member, sinceMs: number): boolean {
    const { isReached, isProven } = this.input
    const isSuspected = claimant.record.unfit === undefined || this.#advantageOver(claimant, address) > 0
    return isReached(address, sinceMs) && (isSuspected || isProven(address))
  }

  /** Whether an excluded peer may claim the next epoch at the same time. It does not know that it is excluded. */
  isContested(address: string): boolean {
    return (
      this.enforcement.appliesTo(address) &&
      this.input.members.some((member) => present(member) && this.enforcement.excludes(address, member))
    )
  }

  /** Returns the number of failover candidates ahead of this node; undefined if this node is not a candidate. */
  place(vip: Vip, claimants: Claimants, segment: string, withDraining: boolean, nowMs: number): number | undefined {
    const { rendezvous, verifier, claims } = this.#parts
    const { address } = vip
    // A suspect may have requested the release, and would then claim the VIP without ARP probes. It keeps its turn.
    const keepsTurn = ({ status }: Member): boolean => status === 'suspect' && this.#isReleased(address, claimants)
    const candidates = this.input.members
      .filter((member) => !verifier.isIgnored(address, member.record.id) && !this.enforcement.excludes(address, member))
      .map((member): Member => (keepsTurn(member) ? { ...member, status: 'alive' } : member))
    const retained = this.#retainedOwner(vip)
    const line = successors(vip, new Set([segment]), candidates, rendezvous, withDraining, retained)
    const place = line.findIndex(({ self }) => self)
    if (place < 0) return undefined
    // After its announce hook has failed, this node is the last resort.
    if (nowMs < claims.givenUpUntilMs(address)) return line.length + place
    return this.#isUnable(address) && place < line.length - 1 ? place + YIELDED_TURNS : place
  }

  /** Returns for how long a VIP without an owner is reserved for a node that restarts. */
  reservedMs(vip: Vip, gone: Member | undefined, nowMs: number): number {
    const { leases, verifier } = this.#parts
    const { address, preferredOwners } = vip
    const retained = this.#retainedOwner(vip)
    if (retained === undefined && preferredOwners.some(({ self }) => self)) return 0
    // Use the preferred owners' leases only if there was no last owner, because any peer can advertise itself as one.
    const last = retained ?? gone
    const awaited = (last === undefined ? preferredOwners : [last]).filter(
      ({ record }) => !verifier.isIgnored(address, record.id),
    )
    return Math.max(0, ...awaited.map(({ record }) => leases.leftMs(record.id, nowMs)))
  }

  /** Whether a claim stands without verification, because this node's own fault would explain the timeouts. */
  defersTo(claimant: Member, address: string): boolean {
    return this.#advantageOver(claimant, address) < 0
  }

  /** Returns this node's role in verifying a peer's claim; undefined if other nodes verify it. */
  concernOf(vip: Vip, claimants: Claimants, claimant: Member, isOurs: boolean): Concern | undefined {
    const { serving, drained, members } = this.input
    const { rendezvous, claims } = this.#parts
    const { address, preferredOwners } = vip
    const isAble =
      (serving || drained) && this.accepts(address) && fitnessOf(this.#self.record, address) > FITNESS.cutOff
    const segment = isAble ? this.segmentOf(vip, claimants) : undefined
    if (segment === undefined) return undefined
    const isConcerned =
      isOurs || claims.has(address) || isNearFront(vip, segment, members, rendezvous, WATCHERS, claimant)
    return isConcerned ? { segment, isPreferredOwner: preferredOwners.some(({ self }) => self) } : undefined
  }

  /** Whether the VIP's latest owner is alive and has dropped its claim. */
  #isReleased(address: string, { first, unverified }: Claimants): boolean {
    if (first !== undefined || unverified.length > 0) return false
    const id = this.#parts.history.lastOwner(address)
    return this.input.members.some(({ record, status }) => record.id === id && status === 'alive')
  }

  #advantageOver({ record }: Member, address: string): number {
    const own = this.#self.record
    return Number(isFitter(own, record, address)) - Number(isFitter(record, own, address))
  }

  /**
   * Whether to take a VIP from a live owner that is excluded. A VIP that has failed over to such a node is always
   * taken. While the settings are being added or removed, the owner keeps the VIP unless the enforcing nodes can serve it,
   * because they would refuse all clients.
   */
  #mustDisplace(address: string, owner: Member): boolean {
    if (!this.enforcement.excludes(address, owner)) return false
    const enforcer = this.#parts.history.lastEnforcer(address)
    return (enforcer !== undefined && enforcer !== owner.record.id) || this.enforcement.isServable(address)
  }

  /** Whether this node's datapath cannot enforce a service at the VIP. Its peers do not know that. */
  #isUnable(address: string): boolean {
    return !this.input.canEnforce && this.enforcement.appliesTo(address)
  }

  /** Returns the VIP's latest owner if no preferred owner will take the VIP back. That node keeps it across a restart. */
  #retainedOwner({ address, preferredOwners }: Vip): Member | undefined {
    const { history, leases } = this.#parts
    const mayReturn = (one: Member): boolean =>
      !waivesFailback(one) &&
      !keeps(one, address) &&
      !this.enforcement.excludes(address, one) &&
      fitnessOf(one.record, address) === FITNESS.fit
    if (preferredOwners.length === 0 || preferredOwners.some(mayReturn)) return undefined
    const id = history.lastOwner(address) ?? (leases.wasAnnounced(address) ? this.#self.record.id : undefined)
    return this.input.members.find(({ record }) => record.id === id)
  }
}
