/**
 * The VIP failover state machine. Decides which VIPs this node claims: its own, and those of nodes that are dead,
 * draining or have left. Pure: it takes the cluster state and the time, and returns claims and actions for
 * failover-runner.ts to execute.
 *
 *             its turn, and no ARP reply                    ┌── outranked, or failback requested ──▶ former owner
 *   unclaimed ────────────────────────────────▶ announced ──┤
 *      ▲                                         ▲          ├── hook fails, or link is down ───────▶ unclaimed
 *      │                            no ARP reply │          │
 *      └── outranked while paused                └─ paused ◀── stalled, or isolated (arp-checks.ts)
 *
 * This file implements the transition to "announced"; own-claims.ts has the others. The steps before a claim are:
 *
 *   owner is suspect ───────────▶ start the checks (ARP probes for the VIP, connectivity test)
 *   and its host is silent too ─▶ claim before the owner is declared dead (`#takeFromSuspect`)
 *   VIP has no owner ───────────▶ wait for this node's turn ─▶ checks ─▶ claim (`#takeVacant`)
 *   owner does not answer ARP ──▶ same as no owner (claim-verifier.ts)
 *   owner drains, or failback ──▶ sync flows ─▶ request release ─▶ claim (vip-transfer.ts)
 *   owner is excluded ──────────▶ the same, but a refusal is overridden (../../../state/enforcement.ts)
 *
 * With `hooks.failover: majority`, contact with most nodes replaces the ARP checks (majority.ts).
 *
 * Candidates take turns: the preferred owners first, then the other nodes on the segment by rendezvous hash
 * (`successors` in ../../../state/claims.ts). A turn lasts longer than gossip needs to converge. If two nodes still claim the
 * same VIP, the claim ranking decides.
 */
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { GossipConfig } from '../../../../gossip/config.ts'
import { CLAIMS_MAX } from '../../../../gossip/members/member-record.ts'
import type { Claim, Member } from '../../../../gossip/types.ts'
import { AddressProbes, ArpChecks, PROBE_WAIT_MS } from './arp-checks.ts'
import { ClaimVerifier, RECHECK_MS, type ClaimProbe, type Concern } from './claim-verifier.ts'
import {
  ClaimIndex,
  isNearFront,
  present,
  previousOf,
  segmentsFor,
  successors,
  waivesFailback,
  type Claimants,
  type IgnoredClaims,
  type PreviousVipOwner,
  type Vip,
  type Rendezvous,
} from '../../../state/claims.ts'
import { Enforcement } from '../../../state/enforcement.ts'
import type { ClaimState } from '../../../state/inputs.ts'
import { Majority } from './majority.ts'
import { OwnClaims, type ClaimReason, type OwnClaim } from './own-claims.ts'
import { OwnerHistory } from './owner-history.ts'
import type { RestartLeases } from '../../../state/restart-leases.ts'
import { FailoverActions, isSameInput, type FailoverAction, type FailoverInput } from './failover-actions.ts'
import { FAILBACK_SYNCS_MAX, PULL_MAX_MS, RELEASES_MAX, VipTransfer, type TransferKind } from './vip-transfer.ts'
import { WithheldVips } from './withheld-vips.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { NeighbourEvidence } from '../../health/evidence/prober.ts'

export interface FailoverOptions {
  self: string
  rendezvous: Rendezvous
  /** Restart leases of peers. The caller keeps them in step with the membership that it passes in. */
  leases: Pick<RestartLeases, 'leftMs' | 'wasAnnounced'>
  /** See `Isolation` for `silentMs` and `expectsPeers`. */
  silentMs: number
  expectsPeers: boolean
  /** Gossip timers, if a VIP may fail over before its owner is declared dead. */
  fastFailover: Pick<GossipConfig, 'probeDeadlineMs' | 'probeFinalMs' | 'accusersWanted'> | undefined
  nowMs: number
}

/** Counters for metrics. */
export interface FailoverCounts {
  claims: Record<ClaimReason, number>
  /** Claims that ended: lost to a higher claim, released on request, or given up after a hook or link failure. */
  lost: number
  released: number
  givenUp: number
  lapses: number
  probesSent: number
  probesAnswered: number
}

/** How long each failover candidate waits for the candidate ahead of it. */
export const TURN_MS = 1_000
/**
 * Time from the first unanswered gossip probe until the VIPs of a host that answers nothing fail over. With up to 0.4 s
 * until that probe, the VIP moves before a Linux client's third retransmission, 1.65 s after its first lost segment. The
 * next retransmission comes only after 3.3 s.
 */
const SILENT_HOST_MS = 1_100
/** Time without a majority after which an event reports it. Load reports arrive within seconds with every preset. */
const NO_MAJORITY_MS = 3_000
/** Delay that lets the next candidate go first, and does not coincide with the turn of the candidate after that. */
const YIELDED_TURNS = 1.5
/** Number of failover candidates that verify the current owner's claim by ARP. */
const WATCHERS = 2
/** A failover candidate starts its ARP checks this long before it may claim the VIP. */
const AHEAD_MS = 4 * PROBE_WAIT_MS

/** State of a pending attempt to claim one VIP. */
interface Attempt {
  segment: string
  /** Time since which the VIP has had no owner. */
  vacantMs: number | undefined
  /** Whether this node ignored a live peer's claim to the VIP in the last evaluation. A change restarts `vacantMs`. */
  isUnverified: boolean
  probes: AddressProbes | undefined
  /** Key of the last reported reason for not claiming the VIP, to avoid duplicate events. */
  told: string | undefined
  transfer: VipTransfer | undefined
  /** Whether the flow sync was started while the dead owner's kernel still answers ARP for the VIP. */
  pulling: boolean
}

/** The inputs for the decision about one VIP. */
interface Situation {
  published: Vip
  claimants: Claimants
  /** L2 segment on which this node would announce the VIP. */
  segment: string
  isHome: boolean
  /** Epoch that a new claim would have. */
  epoch: number
  /** Whether `epoch` is already the maximum, so that a new claim would not outrank the existing claims. */
  isTop: boolean
  /**
   * Whether the VIP is omitted from the member record because a host outside the cluster uses it. Such a VIP is probed
   * but not claimed.
   */
  isWithheld: boolean
}

/** The reason for claiming a VIP now. */
interface Ground {
  reason: ClaimReason
  previous: PreviousVipOwner | undefined
}

export class Failover {
  readonly #rendezvous: Rendezvous
  readonly #leases: FailoverOptions['leases']
  readonly #self: string
  readonly #actions = new FailoverActions()
  readonly #fastFailover: FailoverOptions['fastFailover']
  readonly #arp: ArpChecks
  readonly #majority = new Majority()
  readonly #claims: OwnClaims
  readonly #ignoredClaims: ClaimVerifier
  readonly #attempts = new Map<string, Attempt>()
  readonly #history: OwnerHistory
  #members: readonly Member[] = []
  #published: FailoverInput['published'] = []
  #enforcement = new Enforcement([], [])
  readonly #withheld = new WithheldVips()
  #probesAnswered = 0
  /**
   * Remaining number of other nodes' VIPs that this node may claim in this evaluation without exceeding `CLAIMS_MAX`.
   */
  #freeClaims = 0
  /** Number of VIPs that the latest evaluation skipped because of the claim limit. */
  #crowdedOut = 0
  /** Number of unanswered release requests, counted during an evaluation. */
  #releases = 0
  #failbackSyncs = 0
  #accepts: ReadonlySet<string> = new Set()
  /** Input of the latest full evaluation, if that evaluation found nothing to do and nothing pending. */
  #settled: { input: FailoverInput; version: number } | undefined

  constructor({ self, rendezvous, leases, silentMs, expectsPeers, fastFailover, nowMs }: FailoverOptions) {
    this.#fastFailover = fastFailover
    this.#rendezvous = rendezvous
    this.#leases = leases
    this.#self = self
    this.#history = new OwnerHistory(self)
    this.#arp = new ArpChecks(this.#actions, silentMs, expectsPeers, nowMs)
    this.#claims = new OwnClaims(self, rendezvous, this.#actions, {
      isFree: (address, segment, probes, isForeign, atMs) =>
        (this.#majority.applies && this.#majority.isConfirmed(probes)) ||
        this.#arp.isFree(address, segment, probes, isForeign, atMs),
    })
    this.#ignoredClaims = new ClaimVerifier(this.#actions, this.#arp)
  }

  /**
   * Evaluates all VIPs. If the input is unchanged since an evaluation that found nothing to do, only timers are
   * checked.
   * @returns the actions to execute, in order
   */
  evaluate(input: FailoverInput, nowMs: number): FailoverAction[] {
    this.#actions.wakeMs = Infinity
    this.#actions.routineMs = Infinity
    this.#claims.see(input)
    this.#arp.update(input, nowMs)
    const isStill = input.unsure || this.#arp.lapsed || this.#arp.hasRecovered
    const { version } = this
    if (!isStill && this.#settled?.version === version && isSameInput(this.#settled.input, input)) {
      this.#ignoredClaims.seeAgain(input.members, nowMs)
      this.#ignoredClaims.end(nowMs)
      return this.#actions.take()
    }
    this.#settled = undefined
    this.#ignoredClaims.begin(input.members)
    this.#majority.update(input.members, nowMs)
    this.#members = input.members
    this.#published = input.published
    this.#enforcement = new Enforcement(input.enforced, input.members)
    this.#accepts = new Set(input.members.find(({ self }) => self)?.record.accepts)
    if (isStill) {
      for (const address of this.#attempts.keys()) this.#forget(address)
      this.#claims.pause(nowMs)
    }
    // Decide nothing while the cluster state is stale after a stall. Isolation alone does not stop the evaluation,
    // because the state may still be current and show that a VIP has a new owner.
    if (!input.unsure) {
      const board = new ClaimIndex(input.members, this.#rendezvous, this.#ignoredClaims.ignoredClaims)
      this.#keepOnly(input, board)
      this.#enforceClaimLimit(input)
      const transfers = [...this.#attempts.values()].map(({ transfer }) => transfer)
      this.#releases = transfers.filter((transfer) => transfer?.isAwaitingRelease).length
      this.#failbackSyncs = transfers.filter((transfer) => transfer?.isSyncingFailback).length
      for (const published of input.published) {
        const claimants = board.of(published.address)
        this.#history.noteClaims(published.address, claimants)
        this.#claims.keep(published, claimants, isStill, input, nowMs)
        this.#history.noteOwner(published.address, claimants, this.#claims.has(published.address), this.#enforcement)
        if (isStill) continue
        if (!input.isHooked) this.#watch(published, claimants, input, nowMs)
        if (!this.#claims.has(published.address)) this.#consider(published, claimants, input, nowMs)
      }
      // At this point every pending operation has set its deadline, so `wakeMs` shows whether any operation is pending.
      const isWaiting = isStill || this.#actions.wakeMs !== Infinity || this.#attempts.size > 0
      this.#ignoredClaims.end(nowMs)
      this.#claims.followFormers(board)
      this.#claims.followRivals()
      if (!isWaiting && this.version === version && this.#isAtRest) this.#settled = { input, version }
    }
    return this.#actions.take()
  }

  /** Whether no claim, address conflict or ignored claim can change without new input. */
  get #isAtRest(): boolean {
    const isQuiet = this.#withheld.isEmpty && this.#ignoredClaims.ignoredClaims.size + this.#crowdedOut === 0
    return isQuiet && this.#claims.areAtRest
  }

  // -- claiming a VIP -------------------------------------------------------------------------------------------------

  /** Decides whether to claim a VIP that this node does not own, and claims it if so. */
  #consider(published: Vip, claimants: Claimants, input: FailoverInput, nowMs: number): void {
    const { address, homes } = published
    const segment = this.#segment(published, claimants, input)
    const waitMs = this.#claims.givenUpUntilMs(address)
    const isTop = this.#history.epoch(address) >= VERSION_MAX
    // An excluded peer does not know that it is excluded, and may claim the next epoch at the same time.
    const isContested =
      this.#enforcement.appliesTo(address) &&
      input.members.some((member) => present(member) && this.#enforcement.excludes(address, member))
    const epoch = Math.min(VERSION_MAX, this.#history.epoch(address) + (isContested ? 2 : 1))
    const isWithheld = this.#withheld.addresses.has(address)
    const isHome = homes.some(({ self }) => self)
    const isOurs = this.#accepts.has(address) || isWithheld
    const holder = claimants.first?.member
    const isVacant = holder === undefined || holder.status === 'suspect'
    const mayClaim = input.serving || (input.drained && isVacant)
    // If the announce hook has failed for this VIP before, it would probably fail again, so do not take the VIP from a
    // working owner.
    const isLeft = this.#claims.hasGivenUp(address) && !isVacant && !holder.record.draining
    const isBackingOff = nowMs < waitMs && !isVacant
    if (!mayClaim || isLeft || segment === undefined || isBackingOff || !isOurs) {
      this.#forget(address)
      if (nowMs < waitMs) this.#actions.wake(waitMs)
      return
    }
    if (!isHome && this.#freeClaims === 0) {
      this.#crowdedOut++
      this.#forget(address)
      return
    }
    const ground = this.#step({ published, claimants, segment, isHome, epoch, isTop, isWithheld }, input, nowMs)
    if (ground === undefined) {
      this.#withheld.withholdIfDue(address, input.members, nowMs)
      return
    }
    // The attempt ends, but its flow sync continues.
    this.#attempts.delete(address)
    this.#withheld.free(address)
    // A VIP that was withheld is claimed once this host accepts packets for it again.
    if (isWithheld) return
    this.#history.noteOwnClaim(address, epoch)
    if (!isHome) this.#freeClaims--
    this.#claims.make(published, segment, epoch, ground.reason, ground.previous, nowMs)
  }

  /**
   * Advances the attempt to claim a VIP.
   * @returns the reason for the claim, once the VIP should be claimed
   */
  #step(now: Situation, input: FailoverInput, nowMs: number): Ground | undefined {
    const { published, claimants, isHome } = now
    const { address, homes } = published
    const transfer = this.#attempts.get(address)?.transfer
    // Once the owner has released the VIP or timed out, do not wait for its claim to disappear from gossip.
    const release = transfer?.releaseState(now.isTop, nowMs)
    if (release === 'waiting') return undefined
    if (release === 'released') {
      const { from, kind } = transfer!
      const reason = kind !== 'excluded' ? kind : isHome ? 'home' : 'took-over'
      return { reason, previous: previousOf(from, kind) }
    }
    const { first } = claimants
    if (first === undefined) return this.#takeVacant(now, input, nowMs)
    if (first.member.status === 'suspect') return this.#takeFromSuspect(now, first.member, input, nowMs)
    if (first.member.record.draining) this.#transfer(now, first.member, 'drained', input, nowMs)
    else if (
      homes.some((home) => home.self && !waivesFailback(home)) &&
      !this.#isUnable(address, input) &&
      !homes.some(({ record }) => record.id === first.member.record.id)
    ) {
      this.#transfer(now, first.member, 'returned', input, nowMs)
    } else if (this.#mustDisplace(address, first.member)) this.#transfer(now, first.member, 'excluded', input, nowMs)
    else this.#forget(address)
    return undefined
  }

  /**
   * Whether to take a VIP from a live owner that is excluded. A VIP that has failed over to such a node is always
   * taken. While the settings are being added or removed, the owner keeps the VIP unless the enforcing nodes can serve it,
   * because they would refuse all clients.
   */
  #mustDisplace(address: string, owner: Member): boolean {
    if (!this.#enforcement.excludes(address, owner)) return false
    const enforcer = this.#history.lastEnforcer(address)
    return (enforcer !== undefined && enforcer !== owner.record.id) || this.#enforcement.isServable(address)
  }

  /** Whether this node's datapath cannot enforce a service at the VIP. Its peers do not know that. */
  #isUnable(address: string, { canEnforce }: FailoverInput): boolean {
    return !canEnforce && this.#enforcement.appliesTo(address)
  }

  /** Returns the VIP's latest owner if no preferred owner will take the VIP back. That node keeps it across a restart. */
  #retainedOwner({ address, homes }: Vip): Member | undefined {
    const mayReturn = (home: Member): boolean => !waivesFailback(home) && !this.#enforcement.excludes(address, home)
    if (homes.length === 0 || homes.some(mayReturn)) return undefined
    const id = this.#history.lastOwner(address) ?? (this.#leases.wasAnnounced(address) ? this.#self : undefined)
    return this.#members.find(({ record }) => record.id === id)
  }

  /**
   * Starts the ARP checks while the owner is suspect, so that they are complete when it is declared dead. The first
   * candidate does not wait for that verdict if the owner's host answers no ARP either. The suspicion timeout protects
   * stalled daemons, but the kernel of such a host would still reply.
   */
  #takeFromSuspect(now: Situation, owner: Member, input: FailoverInput, nowMs: number): Ground | undefined {
    const { published, segment, isHome, isTop } = now
    const { address } = published
    const place = this.#placeInLine(now, input, true, nowMs)
    if (place === undefined || place > 1 || this.#majority.applies) {
      this.#forget(address)
      return undefined
    }
    const attempt = this.#attempt(address, segment)
    attempt.vacantMs = undefined
    attempt.probes ??= new AddressProbes(nowMs)
    const isFree = this.#arp.isFree(address, segment, attempt.probes, !isHome, nowMs)
    const timers = this.#fastFailover
    // Where hooks move the VIPs, hosts may never answer each other's ARP requests.
    if (timers === undefined || place > 0 || input.isHooked || isTop || this.#leaseMs([owner], nowMs) > 0)
      return undefined
    const isSilent = this.#arp.isHostSilent(owner, segment, nowMs)
    const possibleAccusers = input.members.filter(present).length - 1
    const isConfirmed = (owner.accusers ?? 0) >= Math.min(timers.accusersWanted, possibleAccusers)
    // Without a third node for indirect probes, the probe that caused the suspicion took longer.
    const probedMs = owner.statusSinceMs - (possibleAccusers > 1 ? timers.probeDeadlineMs : timers.probeFinalMs)
    if (!isFree || !isSilent || !isConfirmed || nowMs - probedMs < SILENT_HOST_MS) return undefined
    return { reason: isHome ? 'home' : 'took-over', previous: previousOf(owner, 'dead') }
  }

  /** Takes over a VIP without an owner: the owner is dead or has left, or the VIP was never claimed. */
  #takeVacant(now: Situation, input: FailoverInput, nowMs: number): Ground | undefined {
    const { published, claimants, segment, isHome } = now
    const { address, homes } = published
    const gone = claimants.gone?.member
    const place = this.#placeInLine(now, input, true, nowMs)
    // Wait for the restart lease of the last owner. Use the preferred owners' leases only if there was no last owner,
    // because any peer can advertise itself as a preferred owner.
    const retained = this.#retainedOwner(published)
    const last = retained ?? gone
    const awaited = last === undefined ? homes : [last]
    const believed = awaited.filter(({ record }) => !this.#ignoredClaims.isIgnored(address, record.id))
    const waitMs = isHome && retained === undefined ? 0 : this.#leaseMs(believed, nowMs)
    if (place === undefined || waitMs > 0) {
      this.#forget(address)
      if (place !== undefined) this.#actions.wake(nowMs + waitMs)
      return undefined
    }
    const attempt = this.#attempt(address, segment)
    attempt.transfer = undefined
    const isUnverified = claimants.unverified.length > 0
    if (attempt.vacantMs === undefined || attempt.isUnverified !== isUnverified) attempt.vacantMs = nowMs
    attempt.isUnverified = isUnverified
    // Each candidate waits `TURN_MS` for every candidate ahead of it. An ARP reply for the VIP restarts that wait. All
    // candidates learn of a death together, but one of them can see a claim fail `RECHECK_MS` before the others.
    const delayMs = place * TURN_MS + (isUnverified && place > 0 ? RECHECK_MS : 0)
    const dueMs = Math.max(attempt.vacantMs, attempt.probes?.answeredMs ?? -Infinity) + delayMs
    if (nowMs < dueMs - AHEAD_MS && attempt.probes === undefined) {
      this.#actions.wake(dueMs - AHEAD_MS)
      return undefined
    }
    attempt.probes ??= new AddressProbes(nowMs)
    const reason = isHome ? 'home' : 'took-over'
    const previous = gone && previousOf(gone, gone.status)
    if (this.#majority.applies) {
      this.#actions.wakeSoon(nowMs)
      const turnMs = gone === undefined ? dueMs : Math.max(dueMs, this.#majority.settledMs + delayMs)
      if (this.#majority.isConfirmed(attempt.probes)) return nowMs < turnMs ? undefined : { reason, previous }
      // Without a majority, only the preferred owner may claim the VIP, after the usual ARP checks.
      if (!isHome) {
        if (nowMs >= dueMs + NO_MAJORITY_MS)
          this.#reportNotClaimed(address, attempt, 'majority', undefined, 'this node reaches no majority of the nodes')
        return undefined
      }
    }
    const isFree = this.#arp.isFree(address, segment, attempt.probes, !isHome, nowMs)
    // The owner's daemon has crashed, but its kernel answers ARP for a little longer. Use that time to sync the flows.
    const isGoingOn =
      gone?.deadReason === 'daemon-only' &&
      gone.record.attachments.some(({ mac }) => mac === attempt.probes!.answeredBy)
    if (isGoingOn && nowMs - attempt.vacantMs < PULL_MAX_MS) attempt.probes.expectTimeout()
    if (nowMs < dueMs) return undefined
    if (isGoingOn && !attempt.pulling) {
      attempt.pulling = true
      this.#actions.add({ do: 'pull', address, epoch: now.epoch, previous })
    }
    // Do not wait for the sync, because the next candidate's turn is running out.
    if (isFree) return { reason, previous }
    if (isGoingOn && nowMs - attempt.vacantMs < PULL_MAX_MS) return undefined
    if (attempt.probes.answeredBy !== undefined) this.#reportArpReply(address, attempt, isHome, input, nowMs)
    else if (nowMs >= dueMs + TURN_MS && !isHome && !this.#arp.isOn(segment, nowMs)) {
      const why = 'no router, peer or client on the segment answers ARP, so this node may be isolated'
      this.#reportNotClaimed(address, attempt, 'wire', undefined, why)
    }
    return undefined
  }

  /** Takes over a VIP from a live owner in a planned transfer: the owner is draining, or this is a failback. */
  #transfer(now: Situation, from: Member, kind: TransferKind, input: FailoverInput, nowMs: number): void {
    const { published, segment, isHome, epoch } = now
    const { address } = published
    const place = kind === 'returned' ? 0 : this.#placeInLine(now, input, false, nowMs)
    if (place === undefined) {
      this.#forget(address)
      return
    }
    const attempt = this.#attempt(address, segment)
    attempt.vacantMs = undefined
    const known = attempt.transfer
    const isSame = known?.from.record.id === from.record.id && known.kind === kind
    attempt.transfer = isSame ? known : new VipTransfer(address, from, kind, this.#actions, nowMs)
    if (kind === 'returned' && !attempt.transfer.isPulling && this.#failbackSyncs++ >= FAILBACK_SYNCS_MAX) {
      this.#actions.wakeSoon(nowMs)
      return
    }
    const mayRequest = (): boolean => (isHome || this.#arp.isOn(segment, nowMs)) && this.#releases < RELEASES_MAX
    if (attempt.transfer.advance(epoch, place, mayRequest, input, nowMs))
      this.#reportNotClaimed(address, attempt, 'refused', from, `${from.record.name} refuses to release the VIP`)
    if (attempt.transfer.isAwaitingRelease) this.#releases++
  }

  /**
   * Returns the number of failover candidates ahead of this node; undefined if this node is not a candidate.
   * @param isVacant whether the VIP has no owner or its owner is about to be declared dead. If so, draining nodes are
   * candidates too.
   */
  #placeInLine(
    { published, segment, isWithheld }: Situation,
    input: FailoverInput,
    isVacant: boolean,
    nowMs: number,
  ): number | undefined {
    if (isWithheld) return 0
    const { address } = published
    const unverified = this.#ignoredClaims.ignoredClaims.get(address)
    const candidates = input.members.filter(
      (member) => unverified?.has(member.record.id) !== true && !this.#enforcement.excludes(address, member),
    )
    const line = successors(published, new Set([segment]), candidates, this.#rendezvous, isVacant)
    const retained = this.#retainedOwner(published)
    const isFirst = (member: Member): number => Number(member === retained && !member.record.draining)
    const place = line.toSorted((a, b) => isFirst(b) - isFirst(a)).findIndex(({ self }) => self)
    if (place < 0) return undefined
    // After its announce hook has failed, this node is the last resort.
    if (nowMs < this.#claims.givenUpUntilMs(address)) return line.length + place
    return this.#isUnable(address, input) && place < line.length - 1 ? place + YIELDED_TURNS : place
  }

  /** Returns the L2 segment on which this node would announce a VIP; undefined if it has no working link there. */
  #segment(published: Vip, { first, gone, unverified }: Claimants, { links }: FailoverInput): string | undefined {
    const segments = segmentsFor(published, first?.member ?? gone?.member ?? unverified[0]?.member)
    return links.find((link) => link.up && segments.has(link.segment))?.segment
  }

  /** Returns the longest remaining restart lease among these nodes, ms. */
  #leaseMs(members: readonly Member[], nowMs: number): number {
    return Math.max(0, ...members.map(({ record }) => this.#leases.leftMs(record.id, nowMs)))
  }

  #attempt(address: string, segment: string): Attempt {
    const known = this.#attempts.get(address)
    if (known?.segment === segment) return known
    const made = {
      segment,
      vacantMs: undefined,
      isUnverified: false,
      probes: undefined,
      told: undefined,
      transfer: undefined,
      pulling: false,
    }
    this.#attempts.set(address, made)
    return made
  }

  /** Cancels the attempt to claim a VIP, including its flow sync. */
  #forget(address: string): void {
    const attempt = this.#attempts.get(address)
    if (attempt === undefined) return
    if (attempt.transfer?.isPulling === true || attempt.pulling) this.#actions.add({ do: 'end-pull', address })
    this.#attempts.delete(address)
  }

  // -- claim verification ---------------------------------------------------------------------------------------------

  /**
   * Verifies the current owner's claim to a VIP by ARP. Also rechecks ignored claims, because their nodes may have
   * recovered.
   */
  #watch(published: Vip, claimants: Claimants, input: FailoverInput, nowMs: number): void {
    const { address, homes } = published
    // Verify a peer's claim even if this node's claim outranks it, because a working peer would drop its claim on
    // learning of the higher one.
    const { first, unverified } = claimants
    const claiming = first === undefined ? unverified : [...unverified, first]
    if (claiming.length === 0) return
    const isHome = homes.some(({ self }) => self)
    const isOurs = isHome || this.#claims.formers.has(address)
    for (const claim of claiming) {
      const concern = (): Concern | undefined => {
        const mayClaim = (input.serving || input.drained) && this.#accepts.has(address)
        const segment = mayClaim ? this.#segment(published, claimants, input) : undefined
        if (segment === undefined) return undefined
        const isNext = () => isNearFront(published, segment, input.members, this.#rendezvous, WATCHERS, claim.member)
        return isOurs || this.#claims.has(address) || isNext() ? { segment, isHome } : undefined
      }
      this.#ignoredClaims.see(address, claim, isOurs, concern, nowMs)
    }
  }

  // -- VIPs in use by another host ------------------------------------------------------------------------------------

  /**
   * Reports that another host answers ARP for the VIP. Either the owner is alive and only gossip is partitioned, or the
   * address belongs to a host outside the cluster.
   */
  #reportArpReply(
    address: string,
    attempt: Attempt,
    isHome: boolean,
    { members, isHooked }: FailoverInput,
    nowMs: number,
  ): void {
    const mac = attempt.probes?.answeredBy
    if (mac === undefined) return
    const owner = members.find(({ record }) => record.attachments.some((attachment) => attachment.mac === mac))
    if (owner !== undefined) this.#withheld.endConflict(address)
    else if (isHome) this.#withheld.noteConflict(address, mac, nowMs)
    const mayOptIn = isHooked && !this.#majority.applies
    const hint = mayOptIn ? '; if the network replies on behalf of dead hosts, set hooks.failover: majority' : ''
    const who = owner?.record.name ?? `${mac}, a host outside the cluster,`
    this.#reportNotClaimed(address, attempt, mac, owner, `${who} answers ARP for the VIP${hint}`)
  }

  /** Reports why a VIP is not claimed, once per distinct reason. */
  #reportNotClaimed(address: string, attempt: Attempt, what: string, member: Member | undefined, why: string): void {
    if (attempt.told === what) return
    attempt.told = what
    this.#actions.report({ type: 'not-claimed', address, ...(member && { member: member.record.name }), why })
  }

  // -- housekeeping before each evaluation ----------------------------------------------------------------------------

  /** Forgets VIPs that have been removed from the cluster. */
  #keepOnly({ published }: FailoverInput, board: ClaimIndex): void {
    const addresses = new Set(published.map(({ address }) => address))
    this.#claims.keepOnly(addresses, board)
    this.#ignoredClaims.keepOnly(addresses)
    for (const address of this.#attempts.keys()) if (!addresses.has(address)) this.#forget(address)
    this.#withheld.keepOnly(addresses)
    this.#history.keepOnly(addresses)
  }

  /**
   * Enforces the limit of `CLAIMS_MAX` claims per member record. This node's configured VIPs always count toward the
   * limit, claimed or not. If more VIPs are configured later, this node gives up VIPs of other nodes as needed, and the
   * next failover candidate takes them over.
   */
  #enforceClaimLimit({ published }: FailoverInput): void {
    const own = published.filter(({ homes }) => homes.some(({ self }) => self)).length
    this.#freeClaims = Math.max(0, CLAIMS_MAX - own)
    this.#freeClaims -= this.#claims.keepOthers(this.#freeClaims)
    this.#crowdedOut = 0
  }

  // -- action results and peer requests -------------------------------------------------------------------------------

  /** Records the result of an ARP probe for a VIP: a reply, a timeout or a send failure. */
  probed(address: string, outcome: NeighbourEvidence, nowMs: number): void {
    this.#settled = undefined
    const probes = this.#claims.probesOf(address) ?? this.#attempts.get(address)?.probes
    if (outcome.is === 'answers') {
      this.#probesAnswered++
      probes?.answered(outcome.mac, nowMs)
      this.#ignoredClaims.replyObserved(address, outcome.mac, nowMs)
    } else if (outcome.is === 'silent') probes?.timedOut(nowMs)
    else probes?.failed(nowMs)
  }

  /**
   * Records the result of a probe that verifies a peer's claim.
   * @returns whether to call `evaluate` soon; an expected reply changes nothing
   */
  claimProbed(claimProbe: ClaimProbe, outcome: NeighbourEvidence, nowMs: number): boolean {
    return this.#ignoredClaims.answered(claimProbe, outcome, nowMs)
  }

  /** Records an ARP reply from a neighbor on a segment. */
  neighbourAnswered(segment: string, target: string, nowMs: number): void {
    this.#arp.answered(segment, target, nowMs)
  }

  /** Records that an ARP request to a suspect owner's host could not be sent. */
  hostProbeFailed(target: string): void {
    this.#arp.hostProbeFailed(target)
  }

  /** Records the response to a release request. Timeouts are not reported here; `evaluate` detects them. */
  releaseAnswered(address: string, epoch: number, stopped: boolean): void {
    this.#settled = undefined
    this.#attempts.get(address)?.transfer?.answered(epoch, stopped)
  }

  /**
   * Releases a VIP if the requesting peer is entitled to it. Call `evaluate` soon afterwards.
   * @returns the reason for a refusal; undefined if this node no longer announces the VIP
   */
  release(address: string, epoch: number, from: string): string | undefined {
    if (this.#claims.has(address) && this.#ignoredClaims.isIgnored(address, from))
      return 'the requesting node claimed the VIP earlier but did not answer ARP for it'
    const peer = this.#members.find(({ record }) => record.id === from)
    if (this.#claims.has(address) && peer !== undefined && this.#enforcement.excludes(address, peer))
      return 'the requesting node does not enforce failClosed or targetPort of a service at the VIP'
    return this.#claims.release(address, epoch, from)
  }

  /** Records the result of the announce hook. Call `evaluate` soon afterwards. */
  hookDone(address: string, epoch: number, ok: boolean, nowMs: number): void {
    this.#settled = undefined
    this.#claims.hookDone(address, epoch, ok, nowMs)
  }

  /**
   * Clears the hook failures, so that this node may again claim the VIPs that it gave up. Call `evaluate` soon
   * afterwards.
   */
  forgetFailures(): void {
    this.#settled = undefined
    this.#claims.forgetFailures()
  }

  /**
   * Releases the VIPs of a node that the operator has permanently removed, unless another node has them configured.
   * Call `evaluate` soon afterwards.
   */
  retire(preferredOwner: string): void {
    this.#settled = undefined
    this.#claims.retire(preferredOwner)
  }

  // -- state ----------------------------------------------------------------------------------------------------------

  /** Incremented whenever a part of the `ClaimState` changes. */
  get version(): number {
    return this.#claims.version + this.#withheld.version + this.#ignoredClaims.version + this.#arp.version
  }

  /** Deadline for the next call to `evaluate`; Infinity if none is needed until the input changes. */
  get wakeMs(): number {
    return Math.min(this.#actions.wakeMs, this.#actions.routineMs)
  }

  /** Like `wakeMs`, but ignores routine work that can wait for the next control loop round. */
  get urgentMs(): number {
    return this.#actions.wakeMs
  }

  /** The VIPs that this node is claiming or releasing. A withheld VIP stays with the conflicting host. */
  get unsettled(): string[] {
    // While the node may be isolated, as after every start, it postpones its attempts.
    const postponed = this.#arp.lapsed || this.#arp.hasRecovered ? this.#published.map(({ address }) => address) : []
    const attempted = [...this.#attempts.keys()].filter((address) => !this.withheld.has(address))
    return [...postponed, ...attempted, ...this.#claims.unsettled]
  }

  /** All claims for the member record, including paused claims. */
  get claims(): Claim[] {
    return this.#claims.claims
  }

  ownClaim(address: string): OwnClaim | undefined {
    return this.#claims.get(address)
  }

  get announced(): Set<string> {
    return this.#claims.announced
  }

  /** Whether this node must not send gratuitous ARP. See `ArpChecks.isPassive`. */
  get isPassive(): boolean {
    return this.#arp.isPassive
  }

  get rivals(): ClaimState['rivals'] {
    return this.#claims.rivals
  }

  /** Claims of peers that are ignored because they failed ARP verification. */
  get ignoredClaims(): IgnoredClaims {
    return this.#ignoredClaims.ignoredClaims
  }

  /**
   * This node's VIPs that a host outside the cluster uses. They are omitted from the member record, so no node accepts
   * them.
   */
  get withheld(): ReadonlySet<string> {
    return this.#withheld.addresses
  }

  /** Maps each VIP that this node used to own to the id of its current owner. */
  get formers(): ReadonlyMap<string, string> {
    return this.#claims.formers
  }

  /** Warnings for `dpr status` about VIPs that this node cannot claim or announce. */
  get conditions(): Condition[] {
    const found = this.#withheld.conditions
    for (const [address, { transfer }] of this.#attempts) {
      if (transfer !== undefined && this.#history.epoch(address) >= VERSION_MAX)
        found.push({
          code: 'address-unclaimable',
          subject: address,
          text: `VIP ${address} cannot be claimed: another node claims it with the maximum epoch`,
        })
    }
    found.push(...this.#ignoredClaims.conditions, ...this.#majority.conditions)
    if (this.#crowdedOut > 0)
      found.push({
        code: 'address-limit',
        text: `${this.#crowdedOut} VIPs are left to other nodes: a node can announce at most ${CLAIMS_MAX}`,
      })
    for (const address of this.#claims.givenUp) {
      found.push({
        code: 'announce-hook-failed',
        subject: address,
        text:
          `VIP ${address} is left to other nodes because the announce hook failed on this node; ` +
          'run dpr node reload to retry',
      })
    }
    for (const address of this.#claims.keptAsLastResort) {
      found.push({
        code: 'announce-hook-failed',
        subject: address,
        text:
          `the announce hook fails for VIP ${address}, which this node keeps because no other node takes it; ` +
          'if the hook only notifies, use hooks.notifyMaster instead',
      })
    }
    // Do not warn about the hold-down period that follows every startup.
    if (this.#arp.lapsed && this.#arp.lapses > 0)
      found.push({
        code: 'announcing-suspended',
        text:
          'this node may be isolated from the network: it announces no VIPs until a peer responds ' +
          'or a link has been up for 3 s',
      })
    else if (this.#arp.isPassive && this.#claims.announced.size > 0)
      found.push({
        code: 'announcing-passive',
        text: 'no peer or router responds to this node: it sends no gratuitous ARP for its VIPs until one does',
      })
    return found
  }

  get counts(): FailoverCounts {
    const { lapses } = this.#arp
    const probesSent = this.#arp.probesSent + this.#ignoredClaims.probesSent
    return { claims: this.#claims.made, ...this.#claims.ends, lapses, probesSent, probesAnswered: this.#probesAnswered }
  }
}
