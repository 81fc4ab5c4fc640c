/**
 * One VIP move from a live owner to this node: a drain, a failback, or a move away from an unfit or excluded owner
 * (../../../state/enforcement.ts). An excluded owner sees no reason to release the VIP, so it is outranked instead. Pure.
 *
 *   wait for this node's turn ─▶ sync flows ─▶ request release ─▶ owner confirms or stops serving ─▶ claim
 *                                                     ▲                    │
 *                                                     └─── otherwise ──────┘
 */
import type { Member } from '../../../../gossip/types.ts'
import { previousOf } from '../../../state/claims.ts'
import { SUBSCRIPTION_MS } from '../../flows/sync/flow-messages.ts'
import { ACTION_STEP_MS, type FailoverActions, type FailoverInput } from './failover-actions.ts'

/** How long each candidate waits for the candidate ahead of it, which must sync the flows first. */
const TRANSFER_TURN_MS = 6_000
/** The same if the owner's clients are failing. */
const UNFIT_TURN_MS = 1_500
/** Time for an unfit owner to notice the end of a router outage. The flow sync gets no longer, and continues afterwards. */
const UNFIT_WAIT_MS = 500
/** Maximum wait for the flow sync in a drain. The sync normally times out earlier by itself. */
export const PULL_MAX_MS = 4_000
/**
 * Maximum wait for the flow sync in a failback, longer than a pull is retried (flow-pull.ts). A failback is never urgent,
 * and a node that was isolated has stale flow entries that only a complete sync replaces.
 */
const FAILBACK_PULL_MAX_MS = 16_000
/**
 * After an outage, gossip reconnects to each peer within this time. Until then, a peer that appears dead may be alive and
 * have flows.
 */
const RECONNECT_MS = 3_000
/** Timeout for the VIP owner's response to a release request. */
export const RELEASE_WAIT_MS = 1_000
/**
 * Maximum time for moving a VIP from a draining node if the first failover candidate fails and the second takes over. A
 * drain does not wait for a third candidate.
 */
export const HANDOVER_MAX_MS = TRANSFER_TURN_MS + PULL_MAX_MS + RELEASE_WAIT_MS
/**
 * Maximum number of unanswered release requests. With the flow pulls, they stay below the limit on outstanding requests
 * to one peer (gossip/links/rpc.ts). A request above that limit would fail, and the VIP would be claimed without a release.
 */
export const RELEASES_MAX = 12
/**
 * Maximum number of failbacks whose flows are synced at once. Further pulls would only queue (../../flows/sync/reconciler.ts),
 * and a stall cancels all transfers, so a busy host would repeat hundreds of syncs without finishing one.
 */
export const FAILBACK_SYNCS_MAX = 16
const REFUSED_RETRY_MS = 1_000

export type TransferKind = 'returned' | 'drained' | 'excluded' | 'unfit'

export class VipTransfer {
  readonly from: Member
  readonly kind: TransferKind
  #pullSinceMs: number | undefined
  #hasRequested = false
  readonly #address: string
  readonly #actions: FailoverActions
  readonly #sinceMs: number
  /** The pending release request. */
  #request: { epoch: number; sentMs: number; outcome?: 'stopped' | 'refused' } | undefined
  #retryMs = -Infinity

  constructor(address: string, from: Member, kind: TransferKind, actions: FailoverActions, nowMs: number) {
    this.from = from
    this.kind = kind
    this.#address = address
    this.#actions = actions
    this.#sinceMs = nowMs
  }

  /** Whether the flow sync has been started. */
  get isPulling(): boolean {
    return this.#pullSinceMs !== undefined
  }

  /** Whether this transfer counts toward `FAILBACK_SYNCS_MAX`. */
  get isSyncingFailback(): boolean {
    return this.kind === 'returned' && this.isPulling && !this.#hasRequested
  }

  /** Whether the owner has yet to respond to the release request. */
  get isAwaitingRelease(): boolean {
    return this.#request !== undefined && this.#request.outcome === undefined
  }

  /** Whether refusals have delayed the move until the peers no longer report their new flows. */
  isSyncOutdated(nowMs: number): boolean {
    return this.#retryMs > -Infinity && nowMs - this.#pullSinceMs! >= SUBSCRIPTION_MS
  }

  /**
   * Returns the state of the release request: undefined if none is pending or it was refused.
   * @param isTop whether the epoch is at its maximum. A timeout then counts as a refusal, because the new claim could not
   * outrank the old claim and both nodes would announce the VIP.
   */
  releaseState(isTop: boolean, nowMs: number): 'waiting' | 'released' | 'unanswered' | undefined {
    const request = this.#request
    if (request === undefined) return undefined
    if (request.outcome === 'refused' && (this.kind !== 'excluded' || isTop)) return undefined
    this.#actions.wakeSoon(nowMs)
    if (request.outcome !== undefined) return 'released'
    if (nowMs - request.sentMs < RELEASE_WAIT_MS) return 'waiting'
    if (!isTop) return this.kind === 'excluded' ? 'released' : 'unanswered'
    request.outcome = 'refused'
    return undefined
  }

  /**
   * Starts the flow sync and sends the release request when they are due.
   * @param place number of candidates ahead of this node
   * @param mayRequest tests whether this host is connected to the VIP's segment and below `RELEASES_MAX`
   * @returns whether the owner has just refused to release the VIP
   */
  advance(epoch: number, place: number, mayRequest: () => boolean, input: FailoverInput, nowMs: number): boolean {
    const address = this.#address
    const dueMs = this.#sinceMs + place * (this.kind === 'unfit' ? UNFIT_TURN_MS : TRANSFER_TURN_MS)
    this.#actions.wake(Math.max(dueMs, nowMs + ACTION_STEP_MS))
    if (nowMs < dueMs) return false
    // If the router has failed, the owner is merely the first node to notice.
    if (this.kind === 'unfit' && !input.isReached(address, this.#sinceMs)) return false
    if (this.#pullSinceMs === undefined) {
      this.#pullSinceMs = this.kind === 'returned' || this.kind === 'unfit' ? nowMs : dueMs
      this.#actions.add({ do: 'pull', address, epoch, previous: previousOf(this.from, this.kind) })
      // Until this action has run, the input describes the sync from this node's earlier time as the owner.
      return false
    }
    const isRefused = this.#request?.outcome === 'refused'
    if (isRefused) this.retry(nowMs)
    if (
      this.#request === undefined &&
      mayRequest() &&
      nowMs >= this.#retryMs &&
      this.#isSynced(input, nowMs - this.#pullSinceMs, nowMs)
    ) {
      this.#hasRequested = true
      this.#request = { epoch, sentMs: nowMs }
      this.#actions.add({ do: 'release', address, epoch, from: this.from.record.id })
    }
    return isRefused
  }

  retry(nowMs: number): void {
    this.#request = undefined
    this.#retryMs = nowMs + REFUSED_RETRY_MS
  }

  #isSynced({ members, isPulled, isPulledFromAll }: FailoverInput, forMs: number, nowMs: number): boolean {
    if (this.kind === 'unfit') return forMs >= UNFIT_WAIT_MS
    if (this.kind !== 'returned') return isPulled(this.#address) || forMs >= PULL_MAX_MS
    if (nowMs - this.#sinceMs < RECONNECT_MS && members.some(({ status }) => status === 'dead')) return false
    return isPulledFromAll(this.#address) || forMs >= FAILBACK_PULL_MAX_MS
  }

  /** Records the response to a release request. */
  answered(epoch: number, stopped: boolean): void {
    if (this.#request?.epoch === epoch) this.#request.outcome = stopped ? 'stopped' : 'refused'
  }
}
