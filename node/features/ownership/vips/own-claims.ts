/**
 * Manages this node's VIP claims after they are made: pausing, resuming, losing and releasing them. failover.ts has the
 * state diagram. Pure.
 *
 * A paused claim stays in the member record, so that a brief outage causes no failover. A claim is dropped as soon as
 * a reachable peer's claim outranks it, or another host answers the VIP's clients.
 */
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { Claim, Member } from '../../../../gossip/types.ts'
import { HOOK_TIMEOUT_MS } from './address-hooks.ts'
import { AddressProbes, type ArpChecks } from './arp-checks.ts'
import {
  outranks,
  present,
  segmentsFor,
  type ClaimIndex,
  type Claimants,
  type HeldClaim,
  type PreviousVipOwner,
  type Vip,
  type Rendezvous,
} from '../../../state/claims.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { enforcesMore } from '../../../state/enforcement.ts'
import { isFitter } from '../../../state/fitness.ts'
import { GARP_SCHEDULE_MS } from '../../../base/constants.ts'
import type { HolderAnswer } from '../../reachability/address-watch.ts'
import type { VipViews } from './vip-views.ts'
import type { FailoverActions, FailoverEvent, FailoverInput } from './failover-actions.ts'

/** Why this node claimed a VIP. See `reasonText`. */
export type ClaimReason = 'home' | 'returned' | 'took-over' | 'drained'

export interface OwnClaim {
  epoch: number
  sinceMs: number
  reason: ClaimReason
  previous: PreviousVipOwner | undefined
}

/** How long a claim is kept while its link is down, so that a link flap causes no failover. */
const LINK_DOWN_MS = 1_000
/** Delay before releasing a VIP that was removed from its preferred owner's configuration. */
const UNWANTED_MS = 10_000
/**
 * Minimum interval between epoch increases. Limits gossip updates if a peer keeps claiming the VIP with a higher epoch.
 */
const RAISE_EVERY_MS = 1_000
/** Duration of the initial announcements. It also exceeds the announce hook's timeout. */
const WRITE_MS = GARP_SCHEDULE_MS.at(-1)! + 100
const HOOK_TRIES = 3
const HOOK_RETRY_MS = 1_000
/** Interval between further runs of an announce hook that has failed `HOOK_TRIES` times. */
const HOOK_RETRY_LATER_MS = 10_000
/** Initial back-off before this node claims a VIP again after its announce hook failed. Doubles each time. */
const GIVEN_UP_MS = 60_000
const GIVEN_UP_MAX_MS = 960_000

interface Claimed extends OwnClaim {
  /** Last known ids of the VIP's preferred owners. */
  preferredOwners: ReadonlySet<string>
  segment: string
  /** Whether announcements are suspended until `probes` show that the VIP is unused. */
  paused: boolean
  probes: AddressProbes | undefined
  /** Start of the latest initial announcements. */
  writtenMs: number
  /** Whether they have taken effect, or have been followed by periodic ones. */
  isInEffect: boolean
  isQuiet: boolean
  downSinceMs: number | undefined
  unwantedSinceMs: number | undefined
  hookFailures: number
  hookDueMs: number
  /** Time of the last epoch increase. */
  raisedMs: number
}

export class OwnClaims {
  readonly #self: string
  readonly #rendezvous: Rendezvous
  readonly #actions: FailoverActions
  readonly #views: VipViews
  readonly #arp: Pick<ArpChecks, 'isFree'>
  readonly #held = new Map<string, Claimed>()
  readonly #formers = new Map<string, string>()
  readonly #givenUp = new Map<string, { untilMs: number; forMs: number }>()
  /** Claimed VIPs whose preferred owner the operator has permanently removed. */
  readonly #retired = new Set<string>()
  #members: readonly Member[] = []
  #serving = false
  #handshakeMs: FailoverInput['handshakeMs'] = () => -Infinity
  /** Whether a probe through the gateway has ever returned to this node. */
  #hasView = false
  /** Incremented whenever `claims`, `announced` or `formers` changes. */
  version = 0
  /** Number of claims made, by reason. */
  readonly made: Record<ClaimReason, number> = { home: 0, returned: 0, 'took-over': 0, drained: 0 }
  /**
   * Number of claims that ended: lost to a higher claim, released on request, or given up after a hook or link failure.
   */
  readonly ends = { lost: 0, released: 0, givenUp: 0 }

  constructor(
    self: string,
    rendezvous: Rendezvous,
    actions: FailoverActions,
    views: VipViews,
    arp: Pick<ArpChecks, 'isFree'>,
  ) {
    this.#self = self
    this.#rendezvous = rendezvous
    this.#actions = actions
    this.#views = views
    this.#arp = arp
  }

  // -- state ----------------------------------------------------------------------------------------------------------

  /** All claims for the member record, including paused claims. */
  get claims(): Claim[] {
    return [...this.#held].map(([address, { epoch }]) => ({ address, epoch }))
  }

  get(address: string): OwnClaim | undefined {
    return this.#held.get(address)
  }

  has(address: string): boolean {
    return this.#held.has(address)
  }

  get announced(): Set<string> {
    return new Set([...this.#held].filter(([, claim]) => !claim.paused).map(([address]) => address))
  }

  /** Whether all claims are stable: none is paused or has a pending timer. */
  get areAtRest(): boolean {
    return this.#held.values().every((claim) => isSteady(claim) && claim.isInEffect && claim.epoch < VERSION_MAX)
  }

  /** The VIPs whose claims are about to be resumed, announced again or released. */
  get unsettled(): string[] {
    return [...this.#held].flatMap(([address, claim]) => (isSteady(claim) ? [] : address))
  }

  /** Maps each VIP that this node used to own to the id of its current owner. */
  get formers(): ReadonlyMap<string, string> {
    return this.#formers
  }

  /** See `SnapshotQuiet.addresses`. */
  get quiet(): string[] {
    return [...this.#held].flatMap(([address, { isQuiet }]) => (isQuiet ? address : []))
  }

  /** Warnings for `dpr status` about failures of the announce hook. */
  get conditions(): Condition[] {
    const found: Condition[] = []
    for (const address of this.#givenUp.keys()) {
      if (this.#held.has(address)) continue
      found.push({
        code: 'announce-hook-failed',
        subject: address,
        text:
          `VIP ${address} is left to other nodes because the announce hook failed on this node; ` +
          'run dpr node reload to retry',
      })
    }
    for (const [address, { hookFailures }] of this.#held) {
      if (hookFailures < HOOK_TRIES) continue
      found.push({
        code: 'announce-hook-failed',
        subject: address,
        text:
          `the announce hook fails for VIP ${address}, which this node keeps because it gets clients or no other node takes it; ` +
          'if the hook only notifies, use hooks.notifyMaster instead',
      })
    }
    return found
  }

  retire(preferredOwner: string): void {
    for (const [address, { preferredOwners }] of this.#held)
      if (preferredOwners.has(preferredOwner)) this.#retired.add(address)
  }

  /** Whether a VIP was given up after repeated announce hook failures, and the hook has not succeeded since. */
  hasGivenUp(address: string): boolean {
    return this.#givenUp.has(address)
  }

  forgetFailures(): void {
    this.#givenUp.clear()
  }

  /** End of the back-off after hook failures; -Infinity if there is none. */
  givenUpUntilMs(address: string): number {
    return this.#givenUp.get(address)?.untilMs ?? -Infinity
  }

  /** Returns the ARP probes of a paused claim that is about to resume. */
  probesOf(address: string): AddressProbes | undefined {
    return this.#held.get(address)?.probes
  }

  // -- transitions ----------------------------------------------------------------------------------------------------

  /** Stores the current membership for the following calls. */
  see({ members, serving, handshakeMs }: Pick<FailoverInput, 'members' | 'serving' | 'handshakeMs'>): void {
    this.#handshakeMs = handshakeMs
    this.#members = members
    this.#serving = serving
  }

  /** Claims a VIP, starts its flow sync and runs the announce hook. */
  make(
    { address, preferredOwners }: Vip,
    segment: string,
    epoch: number,
    reason: ClaimReason,
    previous: PreviousVipOwner | undefined,
    nowMs: number,
  ): void {
    this.#formers.delete(address)
    this.#held.set(address, {
      epoch,
      sinceMs: nowMs,
      reason,
      previous,
      preferredOwners: new Set(preferredOwners.map(({ record }) => record.id)),
      segment,
      paused: false,
      probes: undefined,
      writtenMs: nowMs,
      isInEffect: false,
      isQuiet: false,
      downSinceMs: undefined,
      unwantedSinceMs: undefined,
      hookFailures: 0,
      hookDueMs: Infinity,
      raisedMs: -Infinity,
    })
    this.version++
    this.made[reason]++
    this.#actions.add({ do: 'pull', address, epoch, previous })
    this.#actions.add({ do: 'hook', hook: 'announce', address, epoch, reason })
    const why = reasonText(reason, previous)
    this.#actions.report({ type: 'claimed', address, ...(previous && { member: previous.name }), epoch, why })
  }

  /** Pauses all claims. They stay in the member record, but the VIPs are not announced. */
  pause(nowMs: number): void {
    for (const claim of this.#held.values()) {
      claim.probes = undefined
      if (!claim.paused) this.version++
      claim.paused = true
    }
    if (this.#held.size > 0) this.#actions.wakeSoon(nowMs)
  }

  /** Re-evaluates this node's claim to a VIP, if it has one, and keeps, resumes or drops it. */
  keep(vip: Vip, claimants: Claimants, isStill: boolean, input: FailoverInput, nowMs: number): void {
    const { address, preferredOwners } = vip
    const { first } = claimants
    const mine = this.#held.get(address)
    if (mine === undefined) return
    const answer = this.#observe(address, mine, input, nowMs)
    if (first !== undefined) this.#meet(mine, first, answer, nowMs)
    // The gateway may point to that peer, whichever claim wins.
    if (first !== undefined) mine.isInEffect = false
    const ours = { epoch: mine.epoch, id: this.#self }
    // A suspect's claim may have crossed a one-way partition. After a release, this node would retake the VIP.
    const isDeferred = first?.member.status === 'suspect' && !mine.paused && !input.isHooked
    if (
      first !== undefined &&
      !isDeferred &&
      outranks(address, { ...first, id: first.member.record.id }, ours, this.#rendezvous)
    ) {
      this.ends.lost++
      this.#drop(
        address,
        mine,
        first.member,
        'lost',
        `${first.member.record.name} has a higher-ranking claim (epoch ${first.epoch})`,
      )
      return
    }
    if (
      answer === 'serves' ||
      answer === 'serves-less' ||
      (mine.paused && input.watch.answerOf(address) === 'serves')
    ) {
      if (answer === 'serves-less') this.#views.noteOverwrite(address)
      this.ends.lost++
      this.#drop(address, mine, first?.member, 'lost', 'the gateway sends the clients to another node')
      return
    }
    // A peer that claimed the VIP at the same time has run its announce hook too, possibly last.
    if (input.isHooked && first?.epoch === mine.epoch) mine.hookDueMs = nowMs + HOOK_TIMEOUT_MS
    this.#setEpoch(mine, claimants, nowMs)
    if (preferredOwners.length > 0) mine.preferredOwners = new Set(preferredOwners.map(({ record }) => record.id))
    mine.unwantedSinceMs = this.#isWanted(vip, mine) ? undefined : (mine.unwantedSinceMs ?? nowMs)
    const graceMs = mine.preferredOwners.has(this.#self) ? 0 : UNWANTED_MS
    if (mine.unwantedSinceMs !== undefined && nowMs - mine.unwantedSinceMs >= graceMs) {
      this.ends.released++
      this.#drop(address, mine, undefined, 'released', 'the preferred owner no longer publishes the VIP')
      return
    }
    // The interface with the VIP's subnet may have appeared after the claim.
    const segments = segmentsFor(vip, undefined)
    if (!segments.has(mine.segment)) {
      const link = input.links.find(({ segment }) => segments.has(segment))
      mine.segment = link?.segment ?? vip.missingSegment ?? mine.segment
    }
    const isUp = input.links.some(({ segment, up }) => up && segment === mine.segment)
    mine.downSinceMs = isUp ? undefined : (mine.downSinceMs ?? nowMs)
    // Give up the claim if its link stays down, unless all links are down. An isolated node keeps its claim, because no
    // peer would receive the update.
    if (nowMs - (mine.downSinceMs ?? nowMs) >= LINK_DOWN_MS && !isStill) {
      this.ends.givenUp++
      this.#drop(address, mine, undefined, 'given-up', `the link to ${mine.segment} is down`)
      return
    }
    if (mine.paused && !isStill && isUp) this.#resume(address, mine, nowMs)
    if (nowMs >= mine.hookDueMs) {
      mine.hookDueMs = Infinity
      this.#actions.add({ do: 'hook', hook: 'announce', address, epoch: mine.epoch, reason: mine.reason })
    } else this.#actions.wake(mine.hookDueMs)
  }

  /**
   * Observes a VIP while a lost peer may own it too. The VIP is quiet unless the gateway has never been seen to follow
   * its announcements. They would otherwise alternate with that peer's.
   * @returns the result of the VIP's latest probe
   */
  #observe(address: string, mine: Claimed, input: FailoverInput, nowMs: number): HolderAnswer {
    mine.isQuiet = this.#views.lostAttachments.some(({ segment }) => segment === mine.segment)
    if (mine.paused) return undefined
    const observedFromMs = mine.writtenMs + WRITE_MS
    if (!mine.isQuiet) mine.isInEffect ||= nowMs >= observedFromMs
    if (!mine.isQuiet || mine.hookDueMs < Infinity) return undefined
    if (nowMs < observedFromMs) return void this.#actions.wake(observedFromMs)
    const answer = this.#views.answerOf(address, mine.isInEffect, nowMs)
    this.#hasView ||= answer === 'here'
    // A client on the link says nothing about the gateway, so clients count only where probes get no answer.
    mine.isInEffect ||= answer === 'here' || (!this.#hasView && input.handshakeMs(address) > mine.writtenMs)
    mine.isQuiet = mine.isInEffect || answer !== 'silent'
    return answer
  }

  /** When two owners meet, the one that has the clients wins. */
  #meet(mine: Claimed, { member, epoch }: HeldClaim, answer: HolderAnswer, nowMs: number): void {
    if (!this.#views.isLost(member.record.id) || member.status !== 'alive') return
    if (answer !== 'here' || epoch < mine.epoch || nowMs - mine.raisedMs < RAISE_EVERY_MS) return
    mine.epoch = Math.min(VERSION_MAX, epoch + 1)
    mine.raisedMs = nowMs
    this.version++
  }

  /**
   * Adjusts the epoch of this node's claim in two cases. If a peer's claim failed verification, the epoch is raised
   * above it, because other nodes may still accept that claim, and the peer yields only to a higher-ranking one. If the
   * epoch is `VERSION_MAX` and no peer claims that value any more, it is lowered, so that peers can outrank this node
   * again.
   */
  #setEpoch(mine: Claimed, { unverified, epochMax }: Claimants, nowMs: number): void {
    const isBelow = unverified.length > 0 && epochMax >= mine.epoch && mine.epoch < VERSION_MAX
    const isStuck = mine.epoch === VERSION_MAX && epochMax < VERSION_MAX
    if (!isStuck && !(isBelow && nowMs - mine.raisedMs >= RAISE_EVERY_MS)) return
    mine.epoch = Math.min(VERSION_MAX, epochMax + 1)
    mine.raisedMs = nowMs
    this.version++
  }

  /**
   * Whether the VIP should stay in service. False if its preferred owner is alive and no longer has it configured. True
   * if the preferred owner is dead or was removed from the membership, because clients still use the VIP.
   */
  #isWanted({ address, preferredOwners }: Vip, mine: Claimed): boolean {
    if (preferredOwners.length > 0) {
      this.#retired.delete(address)
      return true
    }
    if (this.#retired.has(address)) return false
    const known = this.#members.filter(({ record }) => mine.preferredOwners.has(record.id))
    return (
      known.length === 0 || known.some(({ status, record }) => status !== 'alive' || record.homes.includes(address))
    )
  }

  /**
   * Resumes a paused claim once the probes show that the VIP is unused. The probes are needed because a peer may have
   * taken over the VIP, and its claim may not have reached this node yet.
   */
  #resume(address: string, mine: Claimed, nowMs: number): void {
    mine.probes ??= new AddressProbes(nowMs)
    const isForeign = !mine.preferredOwners.has(this.#self)
    const isFree = this.#arp.isFree(address, mine.segment, mine.probes, isForeign, nowMs)
    if (!this.#views.mayTake(address, nowMs) || !isFree) return
    mine.paused = false
    mine.writtenMs = nowMs
    mine.isInEffect = false
    mine.probes = undefined
    this.version++
  }

  /** Drops the claims to VIPs that have been removed from the cluster. */
  keepOnly(addresses: ReadonlySet<string>, board: ClaimIndex): void {
    for (const [address, claim] of this.#held) {
      if (addresses.has(address)) continue
      this.ends.released++
      this.#drop(address, claim, board.of(address).first?.member, 'released', 'the VIP is no longer published')
    }
    for (const map of [this.#formers, this.#givenUp]) {
      for (const address of map.keys()) if (!addresses.has(address)) map.delete(address)
    }
  }

  /**
   * Keeps at most `max` claims to VIPs that have another preferred owner.
   * @returns the number of claims kept
   */
  keepOthers(max: number): number {
    const others = [...this.#held].filter(([, { preferredOwners }]) => !preferredOwners.has(this.#self))
    for (const [address, claim] of others.splice(max)) {
      this.ends.givenUp++
      this.#drop(
        address,
        claim,
        undefined,
        'given-up',
        'this node reached its claim limit because more VIPs were added to its own configuration',
      )
    }
    return others.length
  }

  /** Updates `formers` when a VIP moves between peers. */
  followFormers(board: ClaimIndex): void {
    for (const [address, id] of this.#formers) {
      const now = board.of(address).first?.member.record.id
      if (now === undefined || now === id) continue
      this.#formers.set(address, now)
      this.version++
    }
  }

  /**
   * Releases a VIP if the requesting peer is entitled to it. Call `Failover.evaluate` soon afterwards.
   * @returns the reason for a refusal; undefined if this node no longer announces the VIP
   */
  release(address: string, epoch: number, from: string): string | undefined {
    const claim = this.#held.get(address)
    if (claim === undefined) return undefined
    const asker = this.#members.find(({ record }) => record.id === from)
    if (asker === undefined || !present(asker)) return 'the requesting node is not a live cluster member'
    // The request must have a higher epoch than the claim. At `VERSION_MAX` no higher epoch exists, so an equal epoch
    // is accepted.
    if (epoch <= claim.epoch && epoch < VERSION_MAX) return `epoch ${epoch} is not above ${claim.epoch}`
    if (!asker.record.accepts.includes(address)) return 'the requesting node does not accept packets for the VIP yet'
    const isTheirs = claim.preferredOwners.has(from) && !claim.preferredOwners.has(this.#self)
    const { record } = this.#members.find(({ self }) => self)!
    const isUnfit = isFitter(asker.record, record, address)
    // Such a peer would otherwise take the VIP by force, and both nodes would answer ARP for a moment.
    const lacksSettings = enforcesMore(asker.record, record)
    if (this.#serving && !isTheirs && !isUnfit && !lacksSettings)
      return 'the owner is not draining, and the requesting node has no higher priority'
    this.ends.released++
    const planned = isTheirs
      ? 'failback to the preferred owner'
      : this.#serving
        ? 'this node lacks settings that the peer enforces'
        : 'this node is draining'
    this.#drop(address, claim, asker, 'released', isUnfit ? 'this node cannot serve the VIP' : planned)
    return undefined
  }

  /** Records the result of the announce hook. Call `Failover.evaluate` soon afterwards. */
  hookDone(address: string, epoch: number, ok: boolean, nowMs: number): void {
    const claim = this.#held.get(address)
    if (claim?.epoch !== epoch) return
    if (ok) {
      claim.hookFailures = 0
      this.#givenUp.delete(address)
      return
    }
    claim.hookFailures++
    claim.hookDueMs = nowMs + HOOK_RETRY_MS
    if (claim.hookFailures < HOOK_TRIES) return
    // ARP alone may be enough on this network, so an owner whose hook fails is better than no owner. A claim that was
    // made as a last resort is offered to the peers again only after the back-off.
    const hasPeer = this.#members.some(
      ({ self, status, record }) =>
        !self &&
        status === 'alive' &&
        record.accepts.includes(address) &&
        record.attachments.some(({ segment }) => segment === claim.segment),
    )
    // The network still points here after a restart. A peer could only take a VIP that serves.
    const isServing = claim.previous === undefined && this.#handshakeMs(address) > claim.sinceMs
    if (!hasPeer || isServing || nowMs < this.givenUpUntilMs(address)) {
      claim.hookDueMs = nowMs + HOOK_RETRY_LATER_MS
      return
    }
    const forMs = Math.min(GIVEN_UP_MAX_MS, 2 * (this.#givenUp.get(address)?.forMs ?? GIVEN_UP_MS / 2))
    this.#givenUp.set(address, { untilMs: nowMs + forMs, forMs })
    this.ends.givenUp++
    this.#drop(address, claim, undefined, 'given-up', `the announce hook failed ${HOOK_TRIES} times`)
  }

  #drop(address: string, claim: Claimed, winner: Member | undefined, type: FailoverEvent['type'], why: string): void {
    const { epoch } = claim
    this.#held.delete(address)
    this.#retired.delete(address)
    this.version++
    if (winner !== undefined) this.#formers.set(address, winner.record.id)
    this.#actions.add({ do: 'end-pull', address })
    this.#actions.add({ do: 'hook', hook: 'release', address, epoch, reason: type })
    this.#actions.report({ type, address, ...(winner && { member: winner.record.name }), epoch, why })
  }
}

/** Describes why this node owns a VIP: "failover from h1, which has left". */
export function reasonText(reason: ClaimReason, previous: PreviousVipOwner | undefined): string {
  if (previous === undefined) return reason === 'home' ? 'preferred owner' : 'no other host answered ARP for the VIP'
  const { name, why } = previous
  if (why === 'unfit') return `failover from ${name}, which cannot serve the VIP`
  if (why === 'excluded') return `taken over from ${name}, which does not enforce failClosed or targetPort`
  const texts: Record<ClaimReason, string> = {
    home: 'preferred owner',
    returned: `failback from ${name} to the preferred owner`,
    drained: `taken over from ${name}, which is draining`,
    'took-over': `failover from ${name}, which ${why === 'dead' ? 'stopped answering gossip' : 'has left'}`,
  }
  return texts[reason]
}

function isSteady(claim: Claimed): boolean {
  return (
    !claim.paused &&
    claim.downSinceMs === undefined &&
    claim.unwantedSinceMs === undefined &&
    claim.hookDueMs === Infinity
  )
}
