/**
 * Verifies that a peer that claims a VIP really answers ARP for it. A member record is authenticated but may still be
 * wrong: a node may claim a VIP that it does not serve, or its ARP replies may be dropped. The nodes that would
 * otherwise own the VIP (the preferred owner, the previous owner and the next candidates) therefore probe it. A claim
 * that fails verification is ignored, and the VIP fails over as if its owner were dead. Pure, like arp-checks.ts.
 *
 *     claimed ──ARP reply──▶ verified, rechecked periodically
 *        │                      │
 *        └──────────────────────┴──`TIMEOUTS_TO_IGNORE` consecutive timeouts──▶ ignored for 30 s, doubling each time
 *
 * A probe can also time out for other reasons, which must not cause a failover. There are three safeguards:
 *
 *   - A timeout is counted only if a neighbor has replied since the probe was sent, so this host's link is working.
 *   - A claim does not fail while its node is suspect, because that node may be stalled or about to be declared dead.
 *   - A verifying node other than the preferred owner also needs a reply from the claimant's own address. Without
 *     that reply, the fault may be only in the path between these two hosts.
 *
 * If a working node's claim is ignored by mistake, that node yields to the new owner's higher epoch. Its requests to
 * get the VIP back are refused until its claim is no longer ignored.
 */
import { announcingMs, FEW_VIPS } from '../../../../datapath/datapath.ts'
import type { Member } from '../../../../gossip/types.ts'
import { GARP_SCHEDULE_MS } from '../../../base/constants.ts'
import { someOf } from '../../../base/format.ts'
import { neighbourAddress } from '../../../host/links/pool-subnets.ts'
import type { ArpChecks } from './arp-checks.ts'
import type { IgnoredClaims, HeldClaim } from '../../../state/claims.ts'
import { ACTION_STEP_MS, type FailoverActions, type ClaimProbe } from './failover-actions.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { NeighbourEvidence } from '../../reachability/prober.ts'

/** Interval between probes for one VIP, and the timeout of each probe. */
const PROBE_EVERY_MS = 150
/** Consecutive timeouts after which a claim is ignored. At 20 % frame loss, the false positive rate is 1 in 30,000. */
const TIMEOUTS_TO_IGNORE = 10
/**
 * Minimum number of probe timeouts after the claiming node was last suspect, before its claim is ignored. This gives a
 * node that has stalled a moment to recover.
 */
const TIMEOUTS_WHILE_ALIVE = 4
/** Minimum interval between probes across all VIPs. `ROUTINE_PACE_MS` applies to rechecks of verified claims. */
const PACE_MS = 75
const ROUTINE_PACE_MS = 500
/** Minimum delay before a verified claim is rechecked. The probe rate limit may delay the recheck further. */
export const RECHECK_MS = 2_500
const IGNORE_MS = 30_000
const IGNORE_MAX_MS = 960_000
/**
 * If a peer's claim to one VIP fails verification, its other unverified claims are ignored too, without probing. This
 * rule applies for this long after the failure.
 */
const CAUGHT_MS = 10_000
/** Maximum number of claims examined per evaluation to decide whether this node is responsible for verifying them. */
const CLAIMS_PER_EVALUATION_MAX = 32
/** How long a withdrawn claim and its verification failures are remembered, in case the claim returns. */
const FORGET_MS = 2 * IGNORE_MAX_MS
/** Maximum number of claimants tracked per VIP, in case a node keeps changing its id. The oldest is evicted. */
const CHECKS_MAX = 16

/** This node's role for a VIP whose claims it must verify. */
export interface Concern {
  /** L2 segment on which this node would announce the VIP. */
  segment: string
  isPreferredOwner: boolean
}

interface Check {
  claimant: Member
  epoch: number
  concern: Concern | undefined
  /** Number of the latest evaluation that saw the claim. */
  look: number
  seenMs: number
  nextMs: number
  sentMs: number
  isWaiting: boolean
  isAnswered: boolean
  /** Whether a probe has timed out since the last reply. */
  isSuspicious: boolean
  /** Number of consecutive timeouts. `silentSinceMs` is the send time of the first of these probes. */
  silent: number
  silentSinceMs: number
  /** Consecutive timeouts since the claimant was last suspect. */
  silentAlive: number
  /** Time at which the claimant's host last answered ARP for its own address. */
  hostMs: number
  /** Time until which the claim is ignored, unless a reply arrives earlier. */
  unverifiedUntilMs: number | undefined
  /** Time at which the claim last failed verification. `ignoreMs` is the back-off period that was applied. */
  unverifiedMs: number
  ignoreMs: number
}

/** A claim as seen by one evaluation. */
interface Seen {
  address: string
  check: Check
  /** Whether this node is the preferred owner or a previous owner of the VIP. */
  isOurs: boolean
  concern: () => Concern | undefined
  /** Cached result of `concern`, valid until the input changes. */
  found: { concern: Concern | undefined } | undefined
}

/** A peer that recently failed verification for a VIP. */
interface Caught {
  atMs: number
  /** Whether the peer's host answered ARP for its own address. */
  isThere: boolean
}

export class ClaimVerifier {
  /** Incremented whenever the set of ignored claims changes. */
  version = 0
  probesSent = 0
  readonly #actions: FailoverActions
  readonly #arp: Pick<ArpChecks, 'askNeighbours' | 'answeredMs'>
  readonly #checks = new Map<string, Map<string, Check>>()
  readonly #ignoredClaims = new Map<string, Set<string>>()
  readonly #caught = new Map<string, Caught>()
  #seen: Seen[] = []
  /** Claims in `#seen` that are due for a probe. */
  #due: Seen[] = []
  #evaluation = 0
  #probedMs = -Infinity
  #members: readonly Member[] = []

  constructor(actions: FailoverActions, arp: Pick<ArpChecks, 'askNeighbours' | 'answeredMs'>) {
    this.#actions = actions
    this.#arp = arp
  }

  get ignoredClaims(): IgnoredClaims {
    return this.#ignoredClaims
  }

  isIgnored(address: string, id: string): boolean {
    return this.#ignoredClaims.get(address)?.has(id) === true
  }

  /** Stops ignoring the matching claims, also those that their nodes have withdrawn. */
  accept(matches: (address: string, claimant: Member) => boolean): void {
    for (const [address, ids] of this.#ignoredClaims) {
      for (const { record } of this.#members.filter((member) => ids.has(member.record.id) && matches(address, member)))
        this.#stopIgnoring(address, record.id, this.#checks.get(address)!.get(record.id)!)
    }
  }

  // -- evaluation -----------------------------------------------------------------------------------------------------

  begin(members: readonly Member[]): void {
    this.#members = members
    this.#evaluation++
    this.#seen = []
    this.#due = []
  }

  /** Call this instead of `begin` and `see` if the input has not changed since the last evaluation. */
  seeAgain(members: readonly Member[], nowMs: number): void {
    this.#members = members
    this.#evaluation++
    this.#due = []
    for (const seen of this.#seen) this.#see(seen, nowMs)
  }

  /**
   * Records that an alive or suspect peer claims a VIP.
   * @param isOurs whether this node is the preferred owner or a previous owner of the VIP
   * @param concern called lazily; returns this node's role for the VIP, or undefined if other nodes verify the claim
   */
  see(
    address: string,
    { member: claimant, epoch }: HeldClaim,
    isOurs: boolean,
    concern: () => Concern | undefined,
    nowMs: number,
  ): void {
    const check = this.#checkOf(address, claimant, nowMs)
    // The result for the previous epoch does not apply to the new claim. Two nodes that ignore each other's claims raise
    // their epochs in turn, and only a reply ends that.
    if (epoch !== check.epoch && (check.isAnswered || check.unverifiedUntilMs !== undefined)) {
      check.isAnswered = false
      check.nextMs = nowMs
    }
    check.epoch = epoch
    check.claimant = claimant
    const seen = { address, check, isOurs, concern, found: undefined }
    this.#seen.push(seen)
    this.#see(seen, nowMs)
  }

  #see(seen: Seen, nowMs: number): void {
    const { check } = seen
    check.look = this.#evaluation
    check.seenMs = nowMs
    const isOthers = seen.found !== undefined && seen.found.concern === undefined
    if (check.isWaiting || isOthers) return
    if (nowMs >= check.nextMs) this.#due.push(seen)
    else if (check.isSuspicious || (!check.isAnswered && check.concern !== undefined)) this.#actions.wake(check.nextMs)
    else this.#actions.wakeByRound(check.nextMs)
  }

  /**
   * Probes the claims that are due. Claims whose probes have timed out come first, then new claims. Within each group,
   * this node's own VIPs come first.
   */
  end(nowMs: number): void {
    this.#expire(nowMs)
    const rank = ({ check, isOurs }: Seen): number =>
      (check.isSuspicious ? 4 : check.isAnswered ? 0 : 2) + Number(isOurs)
    this.#due.sort((a, b) => rank(b) - rank(a) || a.check.nextMs - b.check.nextMs)
    let evaluated = 0
    for (const seen of this.#due) {
      const { address, check } = seen
      const caught = this.#caughtLately(check, nowMs)
      const isRoutine = check.isAnswered && !check.isSuspicious
      const turnMs = this.#probedMs + (isRoutine ? ROUTINE_PACE_MS : PACE_MS)
      if ((caught === undefined && nowMs < turnMs) || ++evaluated > CLAIMS_PER_EVALUATION_MAX) {
        if (isRoutine) this.#actions.wakeByRound(turnMs)
        else this.#actions.wake(Math.max(turnMs, nowMs + ACTION_STEP_MS))
        return
      }
      seen.found ??= { concern: seen.concern() }
      check.concern = seen.found.concern
      if (check.concern === undefined) check.nextMs = nowMs + RECHECK_MS
      else if (check.concern.isPreferredOwner ? caught !== undefined : caught?.isThere === true)
        this.#ignore(address, check, nowMs)
      else if (nowMs >= turnMs) this.#probe(address, check, check.concern, nowMs)
    }
  }

  /**
   * Returns the claiming node's recent verification failure for another VIP. Undefined if there was none, or if this
   * claim is already verified or ignored.
   */
  #caughtLately(check: Check, nowMs: number): Caught | undefined {
    if (check.isAnswered || check.unverifiedUntilMs !== undefined) return undefined
    const caught = this.#caught.get(check.claimant.record.id)
    return caught !== undefined && nowMs - caught.atMs < CAUGHT_MS ? caught : undefined
  }

  #probe(address: string, check: Check, { segment, isPreferredOwner }: Concern, nowMs: number): void {
    const { record, metAt } = check.claimant
    const claimProbe = { do: 'question', address, claimant: record.id, segment, waitMs: PROBE_EVERY_MS } as const
    this.#probedMs = nowMs
    check.isWaiting = true
    check.sentMs = nowMs
    this.probesSent++
    this.#actions.add({ ...claimProbe, target: address })
    // The connectivity test is needed only to interpret a timeout, so skip it until a probe has timed out.
    if (!check.isSuspicious) return
    this.#arp.askNeighbours(segment)
    if (isPreferredOwner) return
    const there = record.attachments.filter((attachment) => attachment.segment === segment)
    // If the claiming node has no interface on this segment, its host cannot reply here, so do not require a reply.
    if (there.length === 0) check.hostMs = nowMs
    const hosts = new Set([...there.map(neighbourAddress), ...(metAt === undefined ? [] : [metAt])])
    for (const target of hosts) this.#actions.add({ ...claimProbe, target })
  }

  /** For withdrawn claims, clears expired back-off periods and eventually forgets the claim. */
  #expire(nowMs: number): void {
    for (const [address, checks] of this.#checks) {
      for (const [id, check] of checks) {
        if (check.look === this.#evaluation) continue
        if (nowMs >= (check.unverifiedUntilMs ?? Infinity)) this.#stopIgnoring(address, id, check)
        if (nowMs - check.seenMs >= FORGET_MS) checks.delete(id)
      }
      if (checks.size === 0) this.#checks.delete(address)
    }
    for (const [id, { atMs }] of this.#caught) if (nowMs - atMs >= CAUGHT_MS) this.#caught.delete(id)
  }

  /** Forgets VIPs that have been removed from the cluster. */
  keepOnly(addresses: ReadonlySet<string>): void {
    for (const address of this.#checks.keys()) if (!addresses.has(address)) this.#checks.delete(address)
    for (const address of this.#ignoredClaims.keys()) {
      if (addresses.has(address)) continue
      this.#ignoredClaims.delete(address)
      this.version++
    }
  }

  #checkOf(address: string, claimant: Member, nowMs: number): Check {
    const { id } = claimant.record
    const checks = this.#checks.getOrInsertComputed(address, () => new Map())
    const known = checks.get(id)
    if (known !== undefined) return known
    const oldest = checks.size >= CHECKS_MAX ? checks.keys().next().value : undefined
    if (oldest !== undefined) {
      this.#stopIgnoring(address, oldest, checks.get(oldest)!)
      checks.delete(oldest)
    }
    const made: Check = {
      claimant,
      epoch: 0,
      concern: undefined,
      look: this.#evaluation,
      seenMs: nowMs,
      nextMs: nowMs,
      sentMs: -Infinity,
      isWaiting: false,
      isAnswered: false,
      isSuspicious: false,
      silent: 0,
      silentSinceMs: Infinity,
      silentAlive: 0,
      hostMs: -Infinity,
      unverifiedUntilMs: undefined,
      unverifiedMs: -Infinity,
      ignoreMs: 0,
    }
    checks.set(id, made)
    return made
  }

  // -- probe results --------------------------------------------------------------------------------------------------

  /**
   * Records a probe result: a reply, a timeout or a send failure.
   * @returns whether to call `Failover.evaluate` soon
   */
  answered({ address, claimant, target }: ClaimProbe, outcome: NeighbourEvidence, nowMs: number): boolean {
    const check = this.#checks.get(address)?.get(claimant)
    if (check === undefined) return false
    if (target !== address) {
      if (outcome.is === 'answers') check.hostMs = nowMs
      return true
    }
    const wasExpected = check.isAnswered && !check.isSuspicious
    check.isWaiting = false
    check.nextMs = nowMs
    if (outcome.is === 'answers' && this.#isFrom(check.claimant, outcome.mac)) {
      this.#confirm(address, check, nowMs)
      this.#actions.wakeByRound(check.nextMs)
      return !wasExpected
    }
    if (outcome.is === 'failed') {
      check.silent = 0
      check.nextMs = nowMs + PROBE_EVERY_MS
    } else this.#recordTimeout(address, check, outcome.is === 'answers', nowMs)
    return true
  }

  /** Records an ARP reply for a VIP that a different probe has received. */
  replyObserved(address: string, mac: string, nowMs: number): void {
    for (const check of this.#checks.get(address)?.values() ?? []) {
      if (this.#isFrom(check.claimant, mac)) this.#confirm(address, check, nowMs)
    }
  }

  /**
   * Whether a MAC may belong to the claiming node. Also true for a MAC that no node advertises, because the claiming
   * node may have more MACs than it advertises.
   */
  #isFrom(claimant: Member, mac: string): boolean {
    const has = ({ record }: Member): boolean => record.attachments.some((attachment) => attachment.mac === mac)
    return has(claimant) || !this.#members.some(has)
  }

  /**
   * Leaves the other new claims of a node with many VIPs to the routine rechecks, after its announcements. Behind an ARP
   * rate limit, its replies would displace those.
   */
  #confirmOthers({ record }: Member, nowMs: number): void {
    const checks = this.#seen.flatMap(({ check }) => (check.claimant.record.id === record.id ? check : []))
    if (checks.length <= FEW_VIPS) return
    const nextMs = nowMs + announcingMs(checks.length, GARP_SCHEDULE_MS)
    for (const check of checks) {
      if (!check.isAnswered && check.unverifiedUntilMs === undefined)
        Object.assign(check, { isAnswered: true, isSuspicious: false, silent: 0, nextMs })
    }
  }

  #confirm(address: string, check: Check, nowMs: number): void {
    if (!check.isAnswered) this.#confirmOthers(check.claimant, nowMs)
    check.isAnswered = true
    check.isSuspicious = false
    check.silent = 0
    check.nextMs = nowMs + RECHECK_MS
    this.#stopIgnoring(address, check.claimant.record.id, check)
  }

  /**
   * Records that the claimant did not reply.
   * @param isOthers whether another node replied instead, which also proves that this host is connected
   */
  #recordTimeout(address: string, check: Check, isOthers: boolean, nowMs: number): void {
    check.isSuspicious = true
    const { concern, claimant } = check
    // The claimant has died or withdrawn its claim in the meantime, so the timeout means nothing.
    if (check.look !== this.#evaluation || concern === undefined) return
    // One probe is enough for a claim that is ignored anyway.
    if (check.unverifiedUntilMs !== undefined && nowMs < check.unverifiedUntilMs) {
      check.nextMs = check.unverifiedUntilMs
      return
    }
    if (!isOthers && this.#arp.answeredMs(concern.segment) < check.sentMs) {
      check.silent = 0
      return
    }
    if (check.silent++ === 0) check.silentSinceMs = check.sentMs
    check.silentAlive = claimant.status === 'alive' ? check.silentAlive + 1 : 0
    if (check.silent < TIMEOUTS_TO_IGNORE || check.silentAlive < TIMEOUTS_WHILE_ALIVE) return
    check.silent = 0
    const isThere = check.hostMs >= check.silentSinceMs
    if (!concern.isPreferredOwner && !isThere) {
      check.nextMs = nowMs + RECHECK_MS
      return
    }
    this.#caught.set(claimant.record.id, { atMs: nowMs, isThere })
    this.#ignore(address, check, nowMs)
  }

  #ignore(address: string, check: Check, nowMs: number): void {
    const { id, name } = check.claimant.record
    const isNewlyUnverified = check.unverifiedUntilMs === undefined
    const isAgain = nowMs - check.unverifiedMs < FORGET_MS
    check.ignoreMs = isAgain ? Math.min(IGNORE_MAX_MS, 2 * check.ignoreMs) : IGNORE_MS
    check.unverifiedMs = nowMs
    check.unverifiedUntilMs = nowMs + check.ignoreMs
    check.nextMs = check.unverifiedUntilMs
    check.isAnswered = false
    if (!isNewlyUnverified) return
    this.#ignoredClaims.getOrInsertComputed(address, () => new Set()).add(id)
    this.version++
    this.#actions.report({
      type: 'unverified',
      address,
      member: name,
      why: `${name} claims the VIP but does not answer ARP for it`,
    })
  }

  #stopIgnoring(address: string, id: string, check: Check): void {
    if (check.unverifiedUntilMs === undefined) return
    check.unverifiedUntilMs = undefined
    const unverified = this.#ignoredClaims.get(address)
    if (unverified?.delete(id) === true) this.version++
    if (unverified?.size === 0) this.#ignoredClaims.delete(address)
  }

  /** Warnings for `dpr status` about ignored claims. */
  get conditions(): Condition[] {
    const byName = new Map<string, string[]>()
    for (const [address, ids] of this.#ignoredClaims) {
      for (const id of ids) {
        const { name } = this.#checks.get(address)!.get(id)!.claimant.record
        byName.getOrInsert(name, []).push(address)
      }
    }
    return [...byName].map(([name, addresses]) => {
      const [them, claims] = addresses.length === 1 ? ['it', 'claim'] : ['them', 'claims']
      const text = `${name} claims ${someOf(addresses)} but does not answer ARP for ${them}: this node ignores the ${claims}`
      return { code: 'claim-ignored', subject: name, related: { address: addresses }, text }
    })
  }
}
