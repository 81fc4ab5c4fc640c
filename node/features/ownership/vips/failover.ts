/**
 * The VIP failover state machine. It passes the cluster state, the time and the results of actions to its parts, and
 * returns claims and actions for failover-runner.ts to execute. Pure.
 *
 *             its turn, and no ARP reply                    ┌── outranked, or failback requested ──▶ former owner
 *   unclaimed ────────────────────────────────▶ announced ──┤
 *      ▲                                         ▲          ├── hook fails, or link is down ───────▶ unclaimed
 *      │                            no ARP reply │          │
 *      └── outranked while paused                └─ paused ◀── stalled, or isolated (arp-checks.ts)
 *
 * claim-attempts.ts has the transition to "announced", and own-claims.ts has the others. No VIP is claimed or resumed,
 * and no claim is kept, while another host serves the VIP (vip-views.ts).
 */
import { isDeepStrictEqual } from 'node:util'
import type { Claim } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { ClaimIndex, type Claimants, type IgnoredClaims, type Vip } from '../../../state/claims.ts'
import type { ClaimState } from '../../../state/inputs.ts'
import type { NeighbourEvidence } from '../../reachability/prober.ts'
import { ArpChecks, type ArpChecksOptions } from './arp-checks.ts'
import { Candidacy } from './candidacy.ts'
import { ClaimAttempts, type AttemptParts } from './claim-attempts.ts'
import { ClaimVerifier } from './claim-verifier.ts'
import {
  FailoverActions,
  isSameInput,
  type FailoverAction,
  type FailoverInput,
  type ClaimProbe,
} from './failover-actions.ts'
import { Majority } from './majority.ts'
import { OwnClaims, type ClaimReason, type OwnClaim } from './own-claims.ts'
import { OwnerHistory } from './owner-history.ts'
import { VipViews } from './vip-views.ts'
import { WithheldVips } from './withheld-vips.ts'

export interface FailoverOptions
  extends ArpChecksOptions, Pick<AttemptParts, 'rendezvous' | 'leases' | 'fastFailover'> {
  self: string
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

export class Failover {
  readonly #parts: AttemptParts
  readonly #attempts: ClaimAttempts
  /** From the latest full evaluation. */
  #candidacy: Candidacy | undefined
  #probesAnswered = 0
  #quietVersion = 0
  quiet: ClaimState['quiet']
  /** Input of the latest full evaluation, if that evaluation found nothing to do and nothing pending. */
  #settled: { input: FailoverInput; version: number } | undefined

  constructor({ self, rendezvous, leases, fastFailover, ...checks }: FailoverOptions) {
    const actions = new FailoverActions()
    const arp = new ArpChecks(actions, checks)
    const majority = new Majority()
    const views = new VipViews(actions)
    const claims = new OwnClaims(self, rendezvous, actions, views, {
      isFree: (address, segment, probes, isForeign, atMs) =>
        (majority.applies && majority.isConfirmed(probes)) || arp.isFree(address, segment, probes, isForeign, atMs),
    })
    const verifier = new ClaimVerifier(actions, arp)
    const [history, withheld] = [new OwnerHistory(self), new WithheldVips()]
    this.#parts = {
      rendezvous,
      leases,
      fastFailover,
      actions,
      arp,
      majority,
      claims,
      verifier,
      history,
      withheld,
      views,
    }
    this.#attempts = new ClaimAttempts(this.#parts)
  }

  /**
   * Evaluates all VIPs. If the input is unchanged since an evaluation that found nothing to do, only timers are
   * checked.
   * @returns the actions to execute, in order
   */
  evaluate(input: FailoverInput, nowMs: number): FailoverAction[] {
    const { actions, arp, majority, claims, history, verifier, views, rendezvous } = this.#parts
    actions.wakeMs = Infinity
    actions.routineMs = Infinity
    claims.see(input)
    arp.update(input, nowMs)
    const isStill = input.isStale || arp.lapsed || arp.hasRecovered
    const { version } = this
    if (!isStill && this.#settled?.version === version && isSameInput(this.#settled.input, input)) {
      verifier.seeAgain(input.members, nowMs)
      verifier.end(nowMs)
      return actions.take()
    }
    this.#settled = undefined
    verifier.begin(input.members)
    views.begin(input, nowMs)
    majority.update(input.members, nowMs)
    const candidacy = (this.#candidacy = new Candidacy(this.#parts, input))
    if (isStill) {
      this.#attempts.keepOnly(new Set())
      claims.pause(nowMs)
    }
    // Decide nothing while the cluster state is stale after a stall. Isolation alone does not stop the evaluation,
    // because the state may still be current and show that a VIP has a new owner.
    if (!input.isStale) {
      verifier.accept((address, claimant) => candidacy.defersTo(claimant, address))
      const board = new ClaimIndex(input.members, rendezvous, verifier.ignoredClaims)
      this.#keepOnly(input, board)
      this.#attempts.begin(input)
      for (const vip of input.vips) {
        const claimants = board.of(vip.address)
        history.noteClaims(vip.address, claimants)
        claims.keep(vip, claimants, isStill, input, nowMs)
        history.noteOwner(vip.address, claimants, claims.has(vip.address), candidacy.enforcement)
        if (isStill) continue
        if (!input.isHooked) this.#verify(vip, claimants, candidacy, nowMs)
        if (!claims.has(vip.address)) this.#attempts.consider(vip, claimants, candidacy, nowMs)
      }
      this.#updateQuiet()
      // At this point every pending operation has set its deadline, so `wakeMs` shows whether any operation is pending.
      const isWaiting = isStill || actions.wakeMs !== Infinity || !this.#attempts.isIdle
      verifier.end(nowMs)
      claims.followFormers(board)
      if (!isWaiting && this.version === version && this.#isAtRest) this.#settled = { input, version }
    }
    return actions.take()
  }

  #updateQuiet(): void {
    const { claims, views } = this.#parts
    const [addresses, elsewhere] = [claims.quiet, views.elsewhere]
    const macs = views.lostAttachments.map(({ mac }) => mac)
    const quiet = macs.length + elsewhere.length === 0 ? undefined : { addresses, elsewhere, macs }
    if (isDeepStrictEqual(quiet, this.quiet)) return
    this.quiet = quiet
    this.#quietVersion++
  }

  /** Whether no claim, address conflict or ignored claim can change without new input. */
  get #isAtRest(): boolean {
    const { withheld, claims, verifier } = this.#parts
    const isQuiet = withheld.isEmpty && verifier.ignoredClaims.size === 0
    return isQuiet && claims.areAtRest
  }

  /**
   * Verifies the current owner's claim to a VIP by ARP. Also rechecks ignored claims, because their nodes may have
   * recovered.
   */
  #verify(vip: Vip, claimants: Claimants, candidacy: Candidacy, nowMs: number): void {
    const { claims, verifier } = this.#parts
    const { address, preferredOwners } = vip
    // Verify a peer's claim even if this node's claim outranks it, because a working peer would drop its claim on
    // learning of the higher one.
    const { first, unverified } = claimants
    const claiming = first === undefined ? unverified : [...unverified, first]
    if (claiming.length === 0) return
    const isOurs = preferredOwners.some(({ self }) => self) || claims.formers.has(address)
    for (const claim of claiming) {
      if (candidacy.defersTo(claim.member, address)) continue
      const concern = () => candidacy.concernOf(vip, claimants, claim.member, isOurs)
      verifier.see(address, claim, isOurs, concern, nowMs)
    }
  }

  /** Forgets VIPs that have been removed from the cluster. */
  #keepOnly({ vips }: FailoverInput, board: ClaimIndex): void {
    const { withheld, claims, history, verifier } = this.#parts
    const addresses = new Set(vips.map(({ address }) => address))
    claims.keepOnly(addresses, board)
    verifier.keepOnly(addresses)
    this.#attempts.keepOnly(addresses)
    withheld.keepOnly(addresses)
    history.keepOnly(addresses)
  }

  // -- action results and peer requests -------------------------------------------------------------------------------

  /** Call it when the watch has a new result, and `evaluate` soon afterwards. */
  viewChanged(): void {
    this.#settled = undefined
  }

  /** Records the result of an ARP probe for a VIP: a reply, a timeout or a send failure. */
  probed(address: string, outcome: NeighbourEvidence, nowMs: number): void {
    const { claims, verifier } = this.#parts
    this.#settled = undefined
    const probes = claims.probesOf(address) ?? this.#attempts.get(address)?.probes
    if (outcome.is === 'answers') {
      this.#probesAnswered++
      probes?.answered(outcome.mac, nowMs)
      this.#attempts.answeredForAll(address, outcome.mac, nowMs)
      verifier.replyObserved(address, outcome.mac, nowMs)
    } else if (outcome.is === 'silent') probes?.timedOut(nowMs)
    else probes?.failed(nowMs)
  }

  /**
   * Records the result of a probe that verifies a peer's claim.
   * @returns whether to call `evaluate` soon; an expected reply changes nothing
   */
  claimProbed(claimProbe: ClaimProbe, outcome: NeighbourEvidence, nowMs: number): boolean {
    return this.#parts.verifier.answered(claimProbe, outcome, nowMs)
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
    const { claims, verifier } = this.#parts
    if (claims.has(address) && verifier.isIgnored(address, from))
      return 'the requesting node claimed the VIP earlier but did not answer ARP for it'
    const peer = this.#candidacy?.input.members.find(({ record }) => record.id === from)
    if (claims.has(address) && peer !== undefined && this.#candidacy!.enforcement.excludes(address, peer))
      return 'the requesting node does not enforce failClosed or targetPort of a service at the VIP'
    return claims.release(address, epoch, from)
  }

  /** Records the result of the announce hook. Call `evaluate` soon afterwards. */
  hookDone(address: string, epoch: number, ok: boolean, nowMs: number): void {
    this.#settled = undefined
    this.#parts.claims.hookDone(address, epoch, ok, nowMs)
  }

  /**
   * Clears the hook failures, so that this node may again claim the VIPs that it gave up. Call `evaluate` soon
   * afterwards.
   */
  forgetFailures(): void {
    this.#settled = undefined
    this.#parts.claims.forgetFailures()
  }

  /**
   * Releases the VIPs of a node that the operator has permanently removed, unless another node has them configured.
   * Call `evaluate` soon afterwards.
   */
  retire(preferredOwner: string): void {
    this.#settled = undefined
    this.#parts.claims.retire(preferredOwner)
    this.#parts.views.forget(preferredOwner)
  }

  // -- state ----------------------------------------------------------------------------------------------------------

  /** Incremented whenever a part of the `ClaimState` changes. */
  get version(): number {
    const { arp, withheld, claims, verifier } = this.#parts
    return claims.version + withheld.version + verifier.version + arp.version + this.#quietVersion
  }

  /** Deadline for the next call to `evaluate`; Infinity if none is needed until the input changes. */
  get wakeMs(): number {
    const { actions } = this.#parts
    return Math.min(actions.wakeMs, actions.routineMs)
  }

  /** Like `wakeMs`, but ignores routine work that can wait for the next control loop round. */
  get urgentMs(): number {
    return this.#parts.actions.wakeMs
  }

  /** The VIPs that this node is claiming or releasing. A withheld VIP stays with the conflicting host. */
  get unsettled(): string[] {
    const { arp, claims } = this.#parts
    // While the node may be isolated, as after every start, it postpones its attempts.
    const postponed = arp.lapsed || arp.hasRecovered ? (this.#candidacy?.input.vips ?? []) : []
    const attempted = this.#attempts.addresses.filter((address) => !this.withheld.has(address))
    return [...postponed.map(({ address }) => address), ...attempted, ...claims.unsettled]
  }

  /** All claims for the member record, including paused claims. */
  get claims(): Claim[] {
    return this.#parts.claims.claims
  }

  ownClaim(address: string): OwnClaim | undefined {
    return this.#parts.claims.get(address)
  }

  get announced(): Set<string> {
    return this.#parts.claims.announced
  }

  /** Whether this node must not send gratuitous ARP. See `ArpChecks.isPassive`. */
  get isPassive(): boolean {
    return this.#parts.arp.isPassive
  }

  /** The VIPs to watch through the gateway. */
  watched(isRoutine: boolean): string[] {
    return this.#parts.views.watched(isRoutine)
  }

  /** Claims of peers that are ignored because they failed ARP verification. */
  get ignoredClaims(): IgnoredClaims {
    return this.#parts.verifier.ignoredClaims
  }

  /**
   * This node's VIPs that a host outside the cluster uses. They are omitted from the member record, so no node accepts
   * them.
   */
  get withheld(): ReadonlySet<string> {
    return this.#parts.withheld.addresses
  }

  /** Maps each VIP that this node used to own to the id of its current owner. */
  get formers(): ReadonlyMap<string, string> {
    return this.#parts.claims.formers
  }

  /** Warnings for `dpr status` about VIPs that this node cannot claim or announce. */
  get conditions(): Condition[] {
    const { arp, majority, withheld, claims, verifier } = this.#parts
    const found = [withheld, this.#attempts, verifier, majority, claims].flatMap(({ conditions }) => conditions)
    return [...found, ...arp.conditionsOf(claims.announced.size > 0)]
  }

  get counts(): FailoverCounts {
    const { arp, claims, verifier } = this.#parts
    const { lapses } = arp
    const probesSent = arp.probesSent + verifier.probesSent
    return { claims: claims.made, ...claims.ends, lapses, probesSent, probesAnswered: this.#probesAnswered }
  }
}
