/**
 * Runs this node's attempts to claim VIPs. Pure.
 *
 *   owner is suspect ───────────▶ start the checks (ARP probes for the VIP, connectivity test)
 *   and its host is silent too ─▶ claim before the owner is declared dead (`#takeFromSuspect`)
 *   VIP has no owner ───────────▶ wait for this node's turn ─▶ checks ─▶ claim (`#takeVacant`)
 *   owner does not answer ARP ──▶ same as no owner (claim-verifier.ts)
 *   owner drains, or failback ──▶ sync flows ─▶ request release ─▶ claim (vip-transfer.ts)
 *   owner cannot serve ─────────▶ the same, once this node has tested its own link (../fitness)
 *   owner is excluded ──────────▶ the same, but a refusal is overridden (../../../state/enforcement.ts)
 *
 * Unless the owner has released the VIP, the takeover rule must allow the claim too (vip-views.ts). With
 * `hooks.failover: majority`, contact with most nodes replaces the ARP checks (majority.ts).
 *
 * Candidates take turns (candidacy.ts). A turn lasts longer than gossip needs to converge. If two nodes still claim the
 * same VIP, the claim ranking decides.
 */
import { FEW_VIPS } from '../../../../datapath/datapath.ts'
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { GossipConfig } from '../../../../gossip/config.ts'
import { CLAIMS_MAX } from '../../../../gossip/members/member-record.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { present, previousOf, type Claimants, type PreviousVipOwner, type Vip } from '../../../state/claims.ts'
import type { AddressView } from '../../reachability/address-watch.ts'
import { AddressProbes, PROBE_WAIT_MS, type ArpChecks } from './arp-checks.ts'
import type { Candidacy, CandidacyParts } from './candidacy.ts'
import { RECHECK_MS } from './claim-verifier.ts'
import type { FailoverActions, FailoverInput } from './failover-actions.ts'
import type { Majority } from './majority.ts'
import type { ClaimReason } from './own-claims.ts'
import { FAILBACK_SYNCS_MAX, PULL_MAX_MS, RELEASES_MAX, VipTransfer, type TransferKind } from './vip-transfer.ts'
import type { VipViews } from './vip-views.ts'
import type { WithheldVips } from './withheld-vips.ts'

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
/** A failover candidate starts its ARP checks this long before it may claim the VIP. */
const AHEAD_MS = 4 * PROBE_WAIT_MS
/** A waiting candidate probes again this long before its turn, because the candidate ahead may have claimed late. */
const LAST_PROBE_MS = 2 * PROBE_WAIT_MS
/** Interval at which a postponed failback is reconsidered. */
const POSTPONED_MS = 200

export interface AttemptParts extends CandidacyParts {
  actions: FailoverActions
  arp: ArpChecks
  majority: Majority
  withheld: WithheldVips
  views: VipViews
  /** Gossip timers, if a VIP may fail over before its owner is declared dead. */
  fastFailover: Pick<GossipConfig, 'probeDeadlineMs' | 'probeFinalMs' | 'accusersWanted'> | undefined
}

/** State of a pending attempt to claim one VIP. */
interface Attempt {
  segment: string
  /** Time since which the VIP has had no owner. */
  vacantMs: number | undefined
  /** Whether this node ignored a live peer's claim to the VIP in the last evaluation. A change restarts `vacantMs`. */
  isUnverified: boolean
  probes: AddressProbes | undefined
  /** The suspect or dead owner. */
  owner?: Member | undefined
  /** Key of the last reported reason for not claiming the VIP, to avoid duplicate events. */
  told: string | undefined
  transfer: VipTransfer | undefined
  /** Whether the flow sync was started while the dead owner's kernel still answers ARP for the VIP. */
  pulling: boolean
  /** Whether only the takeover rule prevents the claim. ARP probes then pause, because a partition can last. */
  isBarred: boolean
}

/** The inputs for the decision about one VIP. */
interface Situation {
  candidacy: Candidacy
  vip: Vip
  claimants: Claimants
  /** L2 segment on which this node would announce the VIP. */
  segment: string
  isPreferredOwner: boolean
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

export class ClaimAttempts {
  readonly #parts: AttemptParts
  readonly #attempts = new Map<string, Attempt>()
  /**
   * Remaining number of other nodes' VIPs that this node may claim in this evaluation without exceeding `CLAIMS_MAX`.
   */
  #freeClaims = 0
  /** Number of VIPs that the latest evaluation skipped because of the claim limit. */
  #crowdedOut = 0
  /** Number of unanswered release requests, counted during an evaluation. */
  #releases = 0
  #failbackSyncs = 0

  constructor(parts: AttemptParts) {
    this.#parts = parts
  }

  get addresses(): string[] {
    return [...this.#attempts.keys()]
  }

  get isIdle(): boolean {
    return this.#attempts.size + this.#crowdedOut === 0
  }

  get(address: string): Pick<Attempt, 'probes' | 'transfer'> | undefined {
    return this.#attempts.get(address)
  }

  /**
   * Counts an owner's ARP reply for all its VIPs on the segment, if it has many. An ARP rate limit drops most of their
   * probes, which would make them appear unused.
   */
  answeredForAll(address: string, mac: string, nowMs: number): void {
    const { owner, segment } = this.#attempts.get(address) ?? {}
    if (owner?.record.attachments.some((attachment) => attachment.mac === mac) !== true) return
    const all = [...this.#attempts.values()].filter(
      (other) => other.owner?.record.id === owner.record.id && other.segment === segment,
    )
    if (all.length > FEW_VIPS) for (const { probes } of all) probes?.answered(mac, nowMs)
  }

  /** Cancels the attempts for all other VIPs. */
  keepOnly(addresses: ReadonlySet<string>): void {
    for (const address of this.#attempts.keys()) if (!addresses.has(address)) this.#forget(address)
  }

  /**
   * Begins an evaluation, and enforces the limit of `CLAIMS_MAX` claims per member record.
   * This node's configured VIPs always count toward the limit, claimed or not. If more VIPs are configured later, this
   * node gives up VIPs of other nodes as needed, and the next failover candidate takes them over.
   */
  begin({ vips }: FailoverInput): void {
    const own = vips.filter(({ preferredOwners }) => preferredOwners.some(({ self }) => self)).length
    this.#freeClaims = Math.max(0, CLAIMS_MAX - own)
    this.#freeClaims -= this.#parts.claims.keepOthers(this.#freeClaims)
    this.#crowdedOut = 0
    const transfers = [...this.#attempts.values()].map(({ transfer }) => transfer)
    this.#releases = transfers.filter((transfer) => transfer?.isAwaitingRelease).length
    this.#failbackSyncs = transfers.filter((transfer) => transfer?.isSyncingFailback).length
  }

  /** Decides whether to claim a VIP that this node does not own, and claims it if so. */
  consider(vip: Vip, claimants: Claimants, candidacy: Candidacy, nowMs: number): void {
    const { actions, withheld, claims, history } = this.#parts
    const { input } = candidacy
    const { address, preferredOwners } = vip
    const segment = candidacy.segmentOf(vip, claimants)
    const waitMs = claims.givenUpUntilMs(address)
    const isTop = history.epoch(address) >= VERSION_MAX
    const epoch = Math.min(VERSION_MAX, history.epoch(address) + (candidacy.isContested(address) ? 2 : 1))
    const isWithheld = withheld.addresses.has(address)
    const isPreferredOwner = preferredOwners.some(({ self }) => self)
    const isOurs = candidacy.accepts(address) || isWithheld
    if (segment === undefined || !isOurs || !candidacy.mayClaim(address, claimants, nowMs)) {
      this.#forget(address)
      if (nowMs < waitMs) actions.wake(waitMs)
      return
    }
    if (!isPreferredOwner && this.#freeClaims === 0) {
      this.#crowdedOut++
      this.#forget(address)
      return
    }
    const ground = this.#step(
      { candidacy, vip, claimants, segment, isPreferredOwner, epoch, isTop, isWithheld },
      input,
      nowMs,
    )
    if (ground === undefined) {
      withheld.withholdIfDue(address, input.members, nowMs)
      return
    }
    // The attempt ends, but its flow sync continues.
    this.#attempts.delete(address)
    withheld.free(address)
    // A VIP that was withheld is claimed once this host accepts packets for it again.
    if (isWithheld) return
    history.noteOwnClaim(address, epoch)
    if (!isPreferredOwner) this.#freeClaims--
    claims.make(vip, segment, epoch, ground.reason, ground.previous, nowMs)
  }

  /**
   * Advances the attempt to claim a VIP.
   * @returns the reason for the claim, once the VIP should be claimed
   */
  #step(now: Situation, input: FailoverInput, nowMs: number): Ground | undefined {
    const { candidacy, vip, claimants, isPreferredOwner } = now
    const { address } = vip
    const attempt = this.#attempts.get(address)
    const transfer = attempt?.transfer
    // Once the owner has released the VIP, do not wait for its claim to disappear from gossip.
    const release = transfer?.releaseState(now.isTop, nowMs)
    if (release === 'waiting') return undefined
    if (release === 'released' || (release === 'unanswered' && this.#hasLetGo(now, attempt!, nowMs))) {
      // Clients may have reused the ports of the synced flows. The claim then starts a new sync, as in a failover.
      if (transfer!.isSyncOutdated(nowMs)) this.#parts.actions.add({ do: 'end-pull', address })
      const { from, kind } = transfer!
      const reason = kind === 'returned' || kind === 'drained' ? kind : isPreferredOwner ? 'home' : 'took-over'
      return { reason, previous: previousOf(from, kind) }
    }
    const { first } = claimants
    if (first === undefined) return this.#takeVacant(now, input, nowMs)
    if (first.member.status === 'suspect') return this.#takeFromSuspect(now, first.member, input, nowMs)
    const kind = candidacy.transferFrom(vip, first.member)
    if (kind !== undefined) this.#transfer(now, first.member, kind, input, nowMs)
    else this.#forget(address)
    return undefined
  }

  /**
   * Whether an owner that has not responded to the release request no longer serves the VIP. If it does, it is asked
   * again: a handover needs both nodes.
   */
  #hasLetGo({ vip: { address }, segment, isPreferredOwner }: Situation, attempt: Attempt, nowMs: number): boolean {
    const { arp, views } = this.#parts
    attempt.probes ??= new AddressProbes(nowMs)
    const isFree = arp.isFree(address, segment, attempt.probes, !isPreferredOwner, nowMs)
    if (views.mayTake(address, nowMs) && isFree) return true
    if (attempt.probes.answeredBy === undefined && views.answerOf(address, false, nowMs) !== 'serves') return false
    const { from } = attempt.transfer!
    this.#reportNotClaimed(
      address,
      attempt,
      'unanswered',
      from,
      `${from.record.name} still serves the VIP, but does not respond`,
    )
    attempt.transfer!.retry(nowMs)
    attempt.probes = undefined
    return false
  }

  /**
   * Starts the ARP checks while the owner is suspect, so that they are complete when it is declared dead. The first
   * candidate does not wait for that verdict if the owner's host answers no ARP either. The suspicion timeout protects
   * stalled daemons, but the kernel of such a host would still reply.
   */
  #takeFromSuspect(now: Situation, owner: Member, input: FailoverInput, nowMs: number): Ground | undefined {
    const { arp, majority, leases, views, fastFailover } = this.#parts
    const { vip, segment, isPreferredOwner, isTop } = now
    const { address } = vip
    const place = placeOf(now, true, nowMs)
    const isNear = place !== undefined && place <= 1
    const mayTake = isNear && views.mayTake(address, nowMs)
    if (!isNear || majority.applies) {
      this.#forget(address)
      return undefined
    }
    const attempt = this.#attempt(address, segment)
    attempt.vacantMs = undefined
    attempt.owner = owner
    attempt.probes ??= new AddressProbes(nowMs)
    const isFree = arp.isFree(address, segment, attempt.probes, !isPreferredOwner, nowMs)
    const timers = fastFailover
    // Where hooks move the VIPs, hosts may never answer each other's ARP requests.
    if (timers === undefined || place > 0 || input.isHooked || isTop || leases.leftMs(owner.record.id, nowMs) > 0)
      return undefined
    const isSilent = arp.isHostSilent(owner, segment)
    const possibleAccusers = input.members.filter(present).length - 1
    const isConfirmed = (owner.accusers ?? 0) >= Math.min(timers.accusersWanted, possibleAccusers)
    // Without a third node for indirect probes, the probe that caused the suspicion took longer.
    const probedMs = owner.statusSinceMs - (possibleAccusers > 1 ? timers.probeDeadlineMs : timers.probeFinalMs)
    if (!isFree || !mayTake || !isSilent || !isConfirmed || nowMs - probedMs < SILENT_HOST_MS) return undefined
    return { reason: isPreferredOwner ? 'home' : 'took-over', previous: previousOf(owner, 'dead') }
  }

  /** Takes over a VIP without an owner: the owner is dead or has left, or the VIP was never claimed. */
  #takeVacant(now: Situation, input: FailoverInput, nowMs: number): Ground | undefined {
    const { actions, arp, majority, views } = this.#parts
    const { candidacy, vip, claimants, segment, isPreferredOwner } = now
    const { address } = vip
    const gone = claimants.gone?.member
    const place = placeOf(now, true, nowMs)
    const waitMs = candidacy.reservedMs(vip, gone, nowMs)
    if (place === undefined || waitMs > 0) {
      this.#forget(address)
      if (place !== undefined) actions.wake(nowMs + waitMs)
      return undefined
    }
    const attempt = this.#attempt(address, segment)
    attempt.transfer = undefined
    attempt.owner = gone
    const isUnverified = claimants.unverified.length > 0
    if (attempt.vacantMs === undefined || attempt.isUnverified !== isUnverified) attempt.vacantMs = nowMs
    attempt.isUnverified = isUnverified
    // Each candidate waits `TURN_MS` for every candidate ahead of it. An ARP reply for the VIP restarts that wait. All
    // candidates learn of a death together, but one of them can see a claim fail `RECHECK_MS` before the others.
    const delayMs = place * TURN_MS + (isUnverified && place > 0 ? RECHECK_MS : 0)
    const dueMs = Math.max(attempt.vacantMs, attempt.probes?.answeredMs ?? -Infinity) + delayMs
    // The first candidate's turn begins only when the owner's kernel stops answering, so the second must observe that.
    const isWatching = place <= 1 && gone?.deadReason === 'daemon-only' && !majority.applies
    if (nowMs < dueMs - AHEAD_MS && attempt.probes === undefined && !isWatching && !attempt.isBarred) {
      actions.wake(dueMs - AHEAD_MS)
      return undefined
    }
    // A claimant with a path to this node is not lost. It yields to a higher epoch, and its connections survive.
    const isReachable = isUnverified && claimants.unverified.every(({ member }) => input.hasPathTo(member.record.id))
    const takeoverMs = isReachable
      ? attempt.vacantMs
      : views.takeoverAtMs(address, attempt.isBarred && place > 1, nowMs, attempt.vacantMs)
    const isLate = nowMs < (takeoverMs ?? -Infinity) - AHEAD_MS
    if (attempt.isBarred && isLate) {
      attempt.probes = undefined
      if (takeoverMs === Infinity)
        this.#reportNotClaimed(address, attempt, 'serves', gone, whyBarred(input.watch.viewOf(address).is))
      return undefined
    }
    // The turns begin when the rule allows the claim.
    const mayTake = nowMs >= (takeoverMs ?? Infinity) + delayMs
    attempt.probes ??= new AddressProbes(nowMs)
    const reason = isPreferredOwner ? 'home' : 'took-over'
    const previous = gone && previousOf(gone, gone.status)
    if (majority.applies) {
      actions.wakeSoon(nowMs)
      const turnMs = gone === undefined ? dueMs : Math.max(dueMs, majority.settledMs + delayMs)
      const isConfirmed = majority.isConfirmed(attempt.probes)
      attempt.isBarred ||= isConfirmed && isLate
      if (isConfirmed) return nowMs < turnMs || !mayTake ? undefined : { reason, previous }
      // Without a majority, only the preferred owner may claim the VIP, after the usual ARP checks.
      if (!isPreferredOwner) {
        if (nowMs >= dueMs + NO_MAJORITY_MS)
          this.#reportNotClaimed(address, attempt, 'majority', undefined, 'this node reaches no majority of the nodes')
        return undefined
      }
    }
    const isFree = arp.isFree(address, segment, attempt.probes, !isPreferredOwner, nowMs)
    attempt.isBarred ||= isFree && isLate
    if (!claimants.unverified.every(({ member }) => candidacy.mayOverrule(address, member, attempt.vacantMs!)))
      return undefined
    // The owner's daemon has crashed or hangs, but its kernel answers probes for a little longer.
    const isGoingOn =
      gone?.status === 'dead' && gone.record.attachments.some(({ mac }) => mac === attempt.probes!.answeredBy)
    if (isGoingOn && nowMs - attempt.vacantMs < PULL_MAX_MS) attempt.probes.expectTimeout()
    if (nowMs < dueMs - LAST_PROBE_MS) attempt.probes.repeatBy(dueMs - LAST_PROBE_MS)
    if (nowMs < dueMs) return undefined
    // Use that time to sync the flows, unless the owner may be serving behind blocked gossip.
    if (isGoingOn && gone.deadReason === 'daemon-only' && !attempt.pulling) {
      attempt.pulling = true
      actions.add({ do: 'pull', address, epoch: now.epoch, previous })
    }
    // Do not wait for the sync, because the next candidate's turn is running out.
    if (isFree) return mayTake ? { reason, previous } : undefined
    if (isGoingOn && nowMs - attempt.vacantMs < PULL_MAX_MS) return undefined
    if (attempt.probes.answeredBy !== undefined) this.#reportArpReply(address, attempt, isPreferredOwner, input, nowMs)
    else if (nowMs >= dueMs + TURN_MS && !isPreferredOwner && !attempt.isBarred && !arp.isOn(segment, nowMs)) {
      const why = 'no router, peer or client on the segment answers ARP, so this node may be isolated'
      this.#reportNotClaimed(address, attempt, 'wire', undefined, why)
    }
    return undefined
  }

  /** Takes over a VIP from a live owner with a flow sync and a release request. */
  #transfer(now: Situation, from: Member, kind: TransferKind, input: FailoverInput, nowMs: number): void {
    const { actions, arp } = this.#parts
    const { vip, segment, isPreferredOwner, epoch } = now
    const { address } = vip
    const place = kind === 'returned' ? 0 : placeOf(now, kind !== 'excluded', nowMs)
    if (place === undefined) {
      this.#forget(address)
      return
    }
    const attempt = this.#attempt(address, segment)
    attempt.vacantMs = undefined
    if (kind === 'returned' && !input.isProven(address)) {
      actions.wake(nowMs + POSTPONED_MS)
      return
    }
    const known = attempt.transfer
    const isSame = known?.from.record.id === from.record.id && known.kind === kind
    attempt.transfer = isSame ? known : new VipTransfer(address, from, kind, actions, nowMs)
    if (kind === 'returned' && !attempt.transfer.isPulling && this.#failbackSyncs++ >= FAILBACK_SYNCS_MAX) {
      actions.wakeSoon(nowMs)
      return
    }
    const mayRequest = (): boolean => (isPreferredOwner || arp.isOn(segment, nowMs)) && this.#releases < RELEASES_MAX
    if (attempt.transfer.advance(epoch, place, mayRequest, input, nowMs))
      this.#reportNotClaimed(address, attempt, 'refused', from, `${from.record.name} refuses to release the VIP`)
    if (attempt.transfer.isAwaitingRelease) this.#releases++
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
      isBarred: false,
    }
    this.#attempts.set(address, made)
    return made
  }

  /** Cancels the attempt to claim a VIP, including its flow sync. */
  #forget(address: string): void {
    const attempt = this.#attempts.get(address)
    if (attempt === undefined) return
    if (attempt.transfer?.isPulling === true || attempt.pulling) this.#parts.actions.add({ do: 'end-pull', address })
    this.#attempts.delete(address)
  }

  /**
   * Reports that another host answers ARP for the VIP. Either the owner is alive and only gossip is partitioned, or the
   * address belongs to a host outside the cluster.
   */
  #reportArpReply(
    address: string,
    attempt: Attempt,
    isPreferredOwner: boolean,
    { members, isHooked }: FailoverInput,
    nowMs: number,
  ): void {
    const { majority, withheld } = this.#parts
    const mac = attempt.probes?.answeredBy
    if (mac === undefined) return
    const owner = members.find(({ record }) => record.attachments.some((attachment) => attachment.mac === mac))
    if (owner !== undefined) withheld.endConflict(address)
    else if (isPreferredOwner) withheld.noteConflict(address, mac, nowMs)
    const mayOptIn = isHooked && !majority.applies
    const hint = mayOptIn ? '; if the network replies on behalf of dead hosts, set hooks.failover: majority' : ''
    const who = owner?.record.name ?? `${mac}, a host outside the cluster,`
    this.#reportNotClaimed(address, attempt, mac, owner, `${who} answers ARP for the VIP${hint}`)
  }

  /** Reports why a VIP is not claimed, once per distinct reason. */
  #reportNotClaimed(address: string, attempt: Attempt, what: string, member: Member | undefined, why: string): void {
    if (attempt.told === what) return
    attempt.told = what
    this.#parts.actions.report({ type: 'not-claimed', address, ...(member && { member: member.record.name }), why })
  }

  /** Warnings for `dpr status` about VIPs that this node cannot claim. */
  get conditions(): Condition[] {
    const found: Condition[] = []
    for (const [address, { transfer }] of this.#attempts) {
      if (transfer !== undefined && this.#parts.history.epoch(address) >= VERSION_MAX)
        found.push({
          code: 'address-unclaimable',
          subject: address,
          text: `VIP ${address} cannot be claimed: another node claims it with the maximum epoch`,
        })
    }
    if (this.#crowdedOut > 0)
      found.push({
        code: 'address-limit',
        text: `${this.#crowdedOut} VIPs are left to other nodes: a node can announce at most ${CLAIMS_MAX}`,
      })
    return found
  }
}

function whyBarred(view: AddressView['is']): string {
  return view === 'serves' ? 'another node answers its clients' : 'no reachable node has a healthy server for it'
}

/** @param withDraining whether draining nodes are candidates too, because no working owner is left */
function placeOf({ candidacy, vip, claimants, segment, isWithheld }: Situation, withDraining: boolean, nowMs: number) {
  return isWithheld ? 0 : candidacy.place(vip, claimants, segment, withDraining, nowMs)
}
