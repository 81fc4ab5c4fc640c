/**
 * Member status transitions on this node: from `alive` to `suspect` to `dead`, and back.
 *
 *              accusation                enough accusers, timeout
 *     alive ───────────────▶ suspect ─────────────────────────────▶ dead ──forgetAfterMs──▶ forgotten
 *       ▲                       │                                     │                        ▲
 *       └──── higher incarnation, signed by the member itself ────────┘     left (signed) ─────┘
 *
 * A member becomes `suspect` with the first verified accusation against its incarnation. It becomes `dead`
 *   - immediately, if enough members report that its gossip port refuses connections (host up, daemon down), or
 *   - when the suspicion timeout expires without a refutation. The timeout shrinks with each accuser. It is also cut
 *     short by a `dead` update with enough accusers, because other members have already waited.
 *
 * "Enough" is min(accusersWanted, eligible), where all alive and suspect members except the accused are eligible.
 * Suspects are included on purpose. A node that suspects all its peers is probably partitioned itself, and including
 * them makes that node wait for the maximum timeout.
 *
 * A dead or departed member is not forgotten while it is the only member that has a certain VIP configured, because its
 * record is needed for failover. Node IPs cannot fail over, so they do not keep a member in the list indefinitely. A
 * dead member that counts toward the majority for failover is never forgotten automatically.
 */
import {
  accuse,
  withAccusation,
  type AccusationKind,
  AccuserLimits,
  evidenceOf,
  isGenuine,
  type Accusation,
} from './accusations.ts'
import { isVoter } from '../voters.ts'
import type { GossipConfig } from '../config.ts'
import type { Signer, Verifier } from './identity.ts'
import type { Overlay } from './overlay.ts'
import type { OwnMember } from './own-member.ts'
import { isPresent, type MemberState, type MemberTable } from './member-table.ts'
import type { DeadReason, ForgetReason, MemberStatus } from '../types.ts'
import type { PendingUpdate } from './broadcasts.ts'
import type { StallDetector } from './local-health.ts'
import type { CoreCounters } from '../counters.ts'

/**
 * How long a dead member with node IPs stays in the member list, as a multiple of `forgetAfterMs` (one day with the
 * presets). The member is kept because its kernel may still forward connections to backend nodes, and those nodes
 * identify the member by its node IPs.
 */
const OWN_REMEMBERED_FACTOR = 24
/**
 * Maximum downtime after which saved records are still used, as a multiple of `forgetAfterMs` (one day with the
 * presets). After a longer downtime, the VIPs in the records may have been reassigned.
 */
const SAVED_FACTOR = 24
/**
 * A voter that has left is remembered for this multiple of `forgetAfterMs` (30 days with the presets). A peer that was down
 * meanwhile would otherwise bring it back as a dead voter.
 */
const LEFT_VOTER_FACTOR = 30 * 24

export interface StatusActions {
  changed(state: MemberState, from: MemberStatus, nowMs: number): void
  /** Removes the member's record. */
  forget(state: MemberState, reason: ForgetReason): void
  /**
   * Broadcasts an update about a member. `receivedFrom` is the sender of the update, or undefined if it originates on
   * this node.
   */
  broadcast(owed: PendingUpdate, receivedFrom: string | undefined, nowMs: number): void
  /** Notifies a member immediately that this node has accused it. */
  warn(state: MemberState, nowMs: number): void
}

interface StatusParts {
  config: GossipConfig
  signer: Signer
  own: OwnMember
  table: MemberTable
  suspicions: Suspicions
  overlay: Overlay
  stallDetector: StallDetector
  counters: CoreCounters
  actions: StatusActions
}

/** The fields that determine whether a dead or departed member must be kept. */
type GoneMember = Pick<MemberState, 'record' | 'status' | 'statusSinceMs'>

export class MemberStatuses {
  readonly #parts: StatusParts
  readonly #config: GossipConfig
  readonly #suspicions: Suspicions
  readonly #table: MemberTable
  readonly #counters: CoreCounters
  readonly #actions: StatusActions
  /** Members that are dead or left. */
  readonly #gone = new Set<MemberState>()
  /** Dead or departed members kept beyond `forgetAfterMs`, with the time at which each was last needed. */
  readonly #neededMs = new Map<MemberState, number>()
  /** Earliest time at which a dead or departed member stops being gossiped or is forgotten. */
  #goneDueMs = Infinity
  /** Time at which the restored members that no peer has confirmed become ordinary dead members. */
  #restoredUntilMs = Infinity

  constructor(parts: StatusParts) {
    this.#parts = parts
    this.#config = parts.config
    this.#suspicions = parts.suspicions
    this.#table = parts.table
    this.#counters = parts.counters
    this.#actions = parts.actions
  }

  // -- suspect, dead -----------------------------------------------------------------------------------------------

  /** Accuses a member, unless the accusation is redundant or this node's own view is unreliable. */
  accuse(state: MemberState, kind: AccusationKind, nowMs: number): void {
    const { signer, stallDetector } = this.#parts
    const own = this.#parts.own.state
    if (state === own || own.status === 'left' || !stallDetector.mayAccuse(nowMs) || !isPresent(state)) return
    if (state.accusations.some((a) => a.accuser === own.id && (a.kind === 'refused' || kind === 'silent'))) return
    const accused = { id: state.id, incarnation: state.record.incarnation }
    const accusation = accuse(accused, own.record.incarnation, kind, nowMs, signer)
    const kept = withAccusation(state.accusations, accusation)
    if (kept === undefined) return
    this.#counters.accusationsMade++
    const evidence = state.evidence
    this.#suspicions.keep(state, kept)
    this.suspect(state, 0, nowMs)
    this.#table.changed(state)
    if (state.evidence !== evidence)
      this.#actions.broadcast({ state, record: false, statusUpdate: true }, undefined, nowMs)
    this.#actions.warn(state, nowMs)
    this.#evaluate(state, undefined, nowMs)
  }

  /** Marks an alive member as suspect. */
  suspect(state: MemberState, ageMs: number, nowMs: number): void {
    if (state.status !== 'alive') return
    this.#counters.suspicions++
    this.#suspicions.begin(state, ageMs, nowMs)
    this.become(state, 'suspect', undefined, nowMs)
  }

  /**
   * Declares a member dead if the accusations are now sufficient. `receivedFrom` is the peer that sent the latest
   * update.
   */
  evaluate(state: MemberState, receivedFrom: string, nowMs: number): void {
    if (!this.#parts.stallDetector.isStale(nowMs)) this.#evaluate(state, receivedFrom, nowMs)
  }

  /** Re-evaluates all suspects when a suspicion timeout expires. */
  evaluateSuspects(nowMs: number): void {
    if (nowMs < this.#suspicions.nextDueMs() || this.#parts.stallDetector.isStale(nowMs)) return
    for (const state of this.#suspicions.suspects) this.#evaluate(state, undefined, nowMs)
  }

  /**
   * Time at which the next suspicion times out at the latest; Infinity while the member list is stale after a stall. The
   * regular probe timer checks the suspicions too.
   */
  suspicionDueMs(nowMs: number): number {
    const { stallDetector } = this.#parts
    return stallDetector.isStale(nowMs) ? Infinity : this.#suspicions.nextDueMs() + stallDetector.slackMs(nowMs)
  }

  #evaluate(state: MemberState, receivedFrom: string | undefined, nowMs: number): void {
    // The kernel of an overloaded host still accepts connections, so a silent host gets no extra time.
    const slackMs = state.hostSilentAtMs > state.heardAtMs ? 0 : this.#parts.stallDetector.slackMs(nowMs)
    const reason = this.#suspicions.evaluate(state, nowMs, slackMs)
    if (reason === undefined) return
    if (reason === 'silent') this.#counters.deathsSilent++
    else this.#counters.deathsDaemonOnly++
    this.become(state, 'dead', reason, nowMs)
    this.#actions.broadcast({ state, record: false, statusUpdate: true }, receivedFrom, nowMs)
  }

  // -- statuses -------------------------------------------------------------------------------------------------

  become(state: MemberState, status: MemberStatus, reason: DeadReason | undefined, nowMs: number): void {
    const from = state.status
    if (from === status) return
    state.status = status
    state.deadReason = reason
    state.statusSinceMs = nowMs
    if (status !== 'suspect') this.#suspicions.end(state)
    if (status === 'alive') this.#suspicions.keep(state, [])
    this.settle(state)
    if (!isPresent(state)) for (const accused of this.#suspicions.dropAccusationsBy(state)) this.#table.changed(accused)
    this.#actions.changed(state, from, nowMs)
  }

  /** Updates the member table, removal timers and overlay after a status change. */
  settle(state: MemberState): void {
    const wasPresent = state.presentAt >= 0
    const isGone = !isPresent(state)
    state.quiet = state.isRestored
    this.#table.changed(state)
    if (isGone) {
      this.#gone.add(state)
      this.#goneDueMs = Math.min(this.#goneDueMs, this.#quietAtMs(state))
    } else {
      this.#gone.delete(state)
      this.#neededMs.delete(state)
    }
    if (wasPresent && isGone) this.#parts.overlay.gone(state)
    else if (!wasPresent && !isGone) this.#parts.overlay.joined(state)
  }

  // -- dead and departed members --------------------------------------------------------------------------------------

  /** Immediately removes a member that is no longer allowed, regardless of its status. */
  expel(state: MemberState, nowMs: number): void {
    this.become(state, 'left', undefined, nowMs)
    this.#forget(state, 'not allowed')
  }

  dismiss(state: MemberState): void {
    this.#forget(state, 'dismissed')
  }

  /**
   * Whether a dead or departed member must stay in the member list. It must stay if one of its VIPs is configured
   * neither on a live member nor on a member that departed later. Its record is then the only source for that VIP and
   * its L2 segment, and clients may still use the VIP. Node IPs cannot fail over, so they keep the member in the list
   * for a limited time at most.
   */
  isNeeded({ record, status, statusSinceMs: sinceMs }: GoneMember, nowMs: number): boolean {
    const leftUntilMs = sinceMs + LEFT_VOTER_FACTOR * this.#config.forgetAfterMs
    if (isVoter(record) && (status === 'dead' || nowMs < leftUntilMs)) return true
    const { id, homes, own = [] } = record
    const ownUntilMs = status === 'left' ? sinceMs : sinceMs + OWN_REMEMBERED_FACTOR * this.#config.forgetAfterMs
    const isOver = (address: string): boolean => nowMs >= ownUntilMs && own.some(({ inner }) => inner === address)
    const isListed = (address: string): boolean =>
      this.#table.all.some(
        (other) =>
          other.id !== id &&
          (isPresent(other) || other.statusSinceMs > sinceMs || (other.statusSinceMs === sinceMs && other.id > id)) &&
          other.record.homes.includes(address),
      )
    return !homes.every((address) => isOver(address) || isListed(address))
  }

  /**
   * Whether to restore a saved member. After a long downtime, only members that the cluster cannot have forgotten by
   * itself are restored.
   */
  isWorthRestoring(gone: GoneMember, downMs: number, nowMs: number): boolean {
    const { forgetAfterMs } = this.#config
    if (downMs > SAVED_FACTOR * forgetAfterMs) return gone.status === 'dead' && isVoter(gone.record)
    return nowMs - gone.statusSinceMs < forgetAfterMs || this.isNeeded(gone, downMs < forgetAfterMs ? nowMs : Infinity)
  }

  /** Lists a member that was loaded from disk as gone, until a peer confirms it. */
  restore(state: MemberState, gone: GoneMember, reason: DeadReason, nowMs: number): void {
    state.status = gone.status
    state.statusSinceMs = gone.statusSinceMs
    state.deadReason = gone.status === 'dead' ? reason : undefined
    state.isRestored = true
    this.#restoredUntilMs = nowMs + this.#config.introductionMs
    this.settle(state)
  }

  /**
   * Evicts the member that has been dead or departed the longest, to make space for a live member. A dead member that
   * is kept only for its node IPs can be evicted too.
   * @returns whether a member was evicted
   */
  evictOldest(): boolean {
    const gone = [...this.#gone].toSorted((a, b) => a.statusSinceMs - b.statusSinceMs)
    const state = gone.find((one) => !this.isNeeded(one, Infinity))
    if (state !== undefined) this.#forget(state, 'long gone')
    return state !== undefined
  }

  /**
   * Removes members that have long been dead or departed, unless they are still needed. Stops gossiping a member
   * shortly before its removal.
   */
  reapExpired(nowMs: number): void {
    if (nowMs >= this.#restoredUntilMs) this.#endRestoration()
    if (nowMs < this.#goneDueMs) return
    this.#goneDueMs = Infinity
    for (const state of this.#gone) {
      if (state.isRestored) continue
      if (nowMs >= this.#quietAtMs(state) && this.isNeeded(state, nowMs)) {
        this.#neededMs.set(state, nowMs)
        if (state.quiet) {
          state.quiet = false
          this.#table.changed(state)
        }
      }
      const forgetAtMs = this.#forgetAtMs(state)
      if (nowMs >= forgetAtMs) {
        this.#forget(state, 'long gone')
        continue
      }
      if (!state.quiet && nowMs >= this.#quietAtMs(state)) {
        state.quiet = true
        this.#table.changed(state)
      }
      this.#goneDueMs = Math.min(this.#goneDueMs, state.quiet ? forgetAtMs : this.#quietAtMs(state))
    }
  }

  /** Starts to gossip the restored members that no peer knows, because this node may have their only records. */
  #endRestoration(): void {
    this.#restoredUntilMs = Infinity
    for (const state of this.#gone) {
      if (!state.isRestored) continue
      state.isRestored = false
      this.settle(state)
    }
  }

  #forget(state: MemberState, reason: ForgetReason): void {
    this.#gone.delete(state)
    this.#neededMs.delete(state)
    this.#actions.forget(state, reason)
  }

  #quietAtMs(state: MemberState): number {
    return this.#forgetAtMs(state) - this.#config.forgetQuietMs
  }

  #forgetAtMs(state: MemberState): number {
    const { forgetAfterMs, forgetQuietMs } = this.#config
    return Math.max(state.statusSinceMs + forgetAfterMs, (this.#neededMs.get(state) ?? -Infinity) + 2 * forgetQuietMs)
  }
}

/** Result of processing a received accusation. Only `taken` changes any state. */
export type AccusationResult = 'taken' | 'known' | 'stranger' | 'outdated' | 'forged' | 'replay' | 'too many'

/** Active suspicions, with their accusations and timeouts. */
export class Suspicions {
  readonly #config: GossipConfig
  readonly #table: MemberTable
  readonly #verify: Verifier
  readonly #limits: AccuserLimits
  /** Start time of each suspicion, backdated by its propagation delay. */
  readonly #sinceMs = new Map<MemberState, number>()
  /** Cached earliest suspicion timeout. Undefined if it must be recomputed. */
  #dueMs: number | undefined = Infinity
  /** Accusers required when `#dueMs` was computed. */
  #dueRequired = 0

  constructor(config: GossipConfig, table: MemberTable, verify: Verifier) {
    this.#config = config
    this.#table = table
    this.#verify = verify
    this.#limits = new AccuserLimits(config.accusationsPerSecondMax)
  }

  /**
   * Validates a received accusation and stores it if it is authentic and new.
   * @param mayCheck rate limit, called before the signature is verified
   */
  receive(accusation: Accusation, nowMs: number, mayCheck: () => boolean): AccusationResult | 'unchecked' {
    const accused = this.#table.get(accusation.accused)
    const accuser = this.#table.get(accusation.accuser)
    if (accused === undefined || accuser === undefined || accused === accuser) return 'stranger'
    if (!isPresent(accuser)) return 'stranger'
    if (!isPresent(accused) || accusation.incarnation !== accused.record.incarnation) return 'outdated'
    const kept = withAccusation(accused.accusations, accusation)
    if (kept === undefined) return 'known'
    if (!mayCheck()) return 'unchecked'
    if (!isGenuine(accusation, this.#verify)) return 'forged'
    const admission = this.#limits.admit(accusation, nowMs)
    if (admission !== 'admitted') return admission
    this.keep(accused, kept)
    return 'taken'
  }

  /** Stores the accusations against a member. The caller compares `evidence` to detect a relevant change. */
  keep(accused: MemberState, accusations: Accusation[]): void {
    accused.accusations = accusations
    accused.evidence = evidenceOf(accusations, this.#config.accusersWanted)
    this.#dueMs = undefined
  }

  /** Starts a suspicion, backdated by `ageMs` but by no more than `suspicionCreditMs`. */
  begin(accused: MemberState, ageMs: number, nowMs: number): void {
    this.#sinceMs.set(accused, nowMs - Math.min(ageMs, this.#config.suspicionCreditMs))
    this.#dueMs = undefined
  }

  /** Ends a suspicion, whether it was refuted or confirmed. */
  end(accused: MemberState): void {
    if (this.#sinceMs.delete(accused)) this.#dueMs = undefined
  }

  /** A copy of the current list of suspects. */
  get suspects(): MemberState[] {
    return [...this.#sinceMs.keys()]
  }

  /** Drops the accusations made by a member that died or left. Returns the members that it had accused. */
  dropAccusationsBy(accuser: MemberState): MemberState[] {
    this.#limits.forget(accuser.id)
    const accused: MemberState[] = []
    for (const state of this.#sinceMs.keys()) {
      const left = state.accusations.filter((a) => a.accuser !== accuser.id)
      if (left.length === state.accusations.length) continue
      this.keep(state, left)
      accused.push(state)
    }
    return accused
  }

  /**
   * Shortens the suspicion timeout after peers have declared the member dead with enough accusers. Their verdict may be
   * outdated if it comes from a partition that has just healed. The timeout therefore leaves time for one local probe,
   * which lets a live member refute the suspicion.
   */
  hasten(accused: MemberState, nowMs: number): void {
    const since = this.#sinceMs.get(accused)
    const required = this.#required()
    if (since === undefined || accused.accusations.length < required) return
    const graceMs = this.#config.probeDeadlineMs
    this.#sinceMs.set(accused, Math.min(since, nowMs + graceMs - this.#timeoutMs(accused, required)))
    this.#dueMs = undefined
  }

  /** Returns the reason to declare a suspect dead now, or undefined. `slackMs` extends the timeout. */
  evaluate(accused: MemberState, nowMs: number, slackMs: number): DeadReason | undefined {
    const since = this.#sinceMs.get(accused)
    if (since === undefined || accused.status !== 'suspect') return undefined
    const required = this.#required()
    let refusals = 0
    for (const { kind } of accused.accusations) if (kind === 'refused') refusals++
    if (refusals >= required) return 'daemon-only'
    if (nowMs < since + this.#timeoutMs(accused, required) + slackMs) return undefined
    return refusals > 0 ? 'daemon-only' : 'silent'
  }

  shift(ms: number): void {
    for (const [accused, since] of this.#sinceMs) this.#sinceMs.set(accused, since + ms)
    this.#dueMs = undefined
  }

  nextDueMs(): number {
    const required = this.#required()
    if (this.#dueMs === undefined || required !== this.#dueRequired) {
      this.#dueMs = Infinity
      this.#dueRequired = required
      for (const [accused, since] of this.#sinceMs) {
        this.#dueMs = Math.min(this.#dueMs, since + this.#timeoutMs(accused, required))
      }
    }
    return this.#dueMs
  }

  #timeoutMs(accused: MemberState, required: number): number {
    const { suspicionMinMs, suspicionMaxFactor } = this.#config
    const confirmations = accused.accusations.length - 1
    return suspicionTimeoutMs(confirmations, required - 1, suspicionMinMs, suspicionMinMs * suspicionMaxFactor)
  }

  /** Number of accusers required. Every live member except the accused is eligible, including this node. */
  #required(): number {
    return accusersRequired(this.#config.accusersWanted, this.#table.present.length)
  }
}

/**
 * Lifeguard's dynamic suspicion timeout (Dadgar, Phillips, Currey 2017, section IV-B): the time that a suspect has to
 * refute. It starts at the maximum, because a single accuser may itself be faulty, and shrinks with each independent
 * confirmation.
 *
 *     timeout(c) = max(min, max − (max − min) · ln(c + 1) ÷ ln(k + 1))
 *
 * c is the number of confirmations after the first accuser, and k is the number wanted. If k = 0 (no other member can
 * confirm), the timeout is min.
 */
export function suspicionTimeoutMs(confirmations: number, wanted: number, minMs: number, maxMs: number): number {
  if (wanted <= 0 || confirmations >= wanted) return minMs
  const shrink = Math.log(Math.max(0, confirmations) + 1) / Math.log(wanted + 1)
  return Math.max(minMs, maxMs - (maxMs - minMs) * shrink)
}

/**
 * Number of accusers needed to declare a member dead before the maximum timeout: all eligible members, but at most
 * `wanted` and at least one.
 */
export function accusersRequired(wanted: number, eligible: number): number {
  return Math.max(1, Math.min(wanted, eligible))
}
