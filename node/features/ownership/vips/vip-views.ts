/**
 * Applies the takeover rule (../takeover-rule.ts) to VIPs. It tracks the *lost* peers, which may own a VIP beyond a
 * partition, and selects the VIPs that are watched through the gateway (../../reachability/address-watch.ts). Pure.
 */
import type { Member } from '../../../../gossip/types.ts'
import type { HolderAnswer } from '../../reachability/address-watch.ts'
import { takeoverAtMs } from '../takeover-rule.ts'
import type { FailoverActions, FailoverInput } from './failover-actions.ts'

/** A peer stays lost for this long after its return, so that two owners settle their claims before either announces. */
const RETURN_MS = 1_000
/** Interval at which a VIP that the rule leaves alone is reconsidered. */
const RECONSIDER_MS = 500

interface Watch {
  sinceMs: number
  /** Whether nothing waits for the next probe. */
  isRoutine: boolean
  /** Whether a probe has returned to this node. */
  hasReturned: boolean
}

export class VipViews {
  readonly #actions: FailoverActions
  /** By id. An entry outlasts the member's expiry only while the probes show that the partition does too. */
  readonly #lost = new Map<string, { attachments: Member['record']['attachments']; untilMs: number }>()
  /** How often a host that serves less has taken each VIP from this node. */
  readonly #overwrites = new Map<string, number>()
  #watched = new Map<string, Watch>()
  #before = new Map<string, Watch>()
  #input!: FailoverInput

  constructor(actions: FailoverActions) {
    this.#actions = actions
  }

  /** Begins a full evaluation. A VIP stays watched only if the evaluation asks about it. */
  begin(input: FailoverInput, nowMs: number): void {
    this.#input = input
    this.#before = this.#watched
    this.#watched = new Map()
    for (const { status, record } of input.members) {
      const known = this.#lost.get(record.id)
      if (status === 'suspect' || status === 'dead')
        this.#lost.set(record.id, { attachments: record.attachments, untilMs: Infinity })
      else if (known !== undefined) known.untilMs = Math.min(known.untilMs, nowMs + RETURN_MS)
    }
    if (this.#lost.size === 0) return this.#overwrites.clear()
    const alive = input.members.filter(({ status }) => status === 'alive')
    const macs = new Set(alive.flatMap(({ record }) => record.attachments.map(({ mac }) => mac)))
    const ids = new Set(input.members.map(({ record }) => record.id))
    for (const [id, { attachments, untilMs }] of this.#lost) {
      const isReinstalled = untilMs === Infinity && attachments.some(({ mac }) => macs.has(mac))
      const isGone = !ids.has(id) && !this.#seesOtherOwner
      if (isReinstalled || isGone || nowMs >= untilMs) this.#lost.delete(id)
      else this.#actions.wake(untilMs)
    }
  }

  /** Whether another host answers a watched VIP's probes, or gets those that used to return to this node. */
  get #seesOtherOwner(): boolean {
    return this.#before.entries().some(([address, { hasReturned }]) => {
      const answer = this.#input.watch.answerOf(address)
      return answer === 'serves' || answer === 'serves-less' || (hasReturned && answer !== 'here')
    })
  }

  forget(id: string): void {
    this.#lost.delete(id)
  }

  isLost(id: string): boolean {
    return this.#lost.has(id)
  }

  /** The interfaces of the lost peers. */
  get lostAttachments(): Member['record']['attachments'] {
    return [...this.#lost.values()].flatMap(({ attachments }) => attachments)
  }

  watched(isRoutine: boolean): string[] {
    return [...this.#watched].flatMap(([address, watch]) => (watch.isRoutine === isRoutine ? address : []))
  }

  /** The watched VIPs that another host serves. */
  get elsewhere(): string[] {
    return [...this.#watched.keys()].filter((address) => this.#input.watch.viewOf(address).is === 'serves')
  }

  /** Watches a VIP. @returns the result of its latest probe */
  answerOf(address: string, isRoutine: boolean, nowMs: number): HolderAnswer {
    const { sinceMs = nowMs, hasReturned = false } = this.#before.get(address) ?? {}
    const answer = this.#input.watch.answerOf(address)
    this.#watched.set(address, { sinceMs, isRoutine, hasReturned: hasReturned || answer === 'here' })
    return answer
  }

  /**
   * Watches a VIP.
   * @param vacantMs when it lost its owner, if that was before the watch began
   * @returns from when this node may take it; undefined until the first probes have ended
   */
  takeoverAtMs(address: string, isRoutine: boolean, nowMs: number, vacantMs = nowMs): number | undefined {
    const { members, watch, coverageOf, hasMasterHook } = this.#input
    const answer = this.answerOf(address, isRoutine, nowMs)
    const seen = watch.viewOf(address)
    if (seen.is === 'pending') return undefined
    // While peers are suspect, this node does not know what its own side serves, or how large that side is.
    const isUnsettled = answer === 'serves-less' && members.some(({ status }) => status === 'suspect')
    const view = isUnsettled ? ({ ...seen, is: 'serves' } as const) : seen
    const atMs = takeoverAtMs({
      members,
      view,
      hasMasterHook,
      nowMs,
      sinceMs: Math.min(vacantMs, this.#watched.get(address)!.sinceMs),
      // An owner's answer says what it serves now, and ends with its lease.
      coverage: view.is === 'serves' ? 'comparable' : coverageOf(address),
      isExpired: false,
      // An owner that has not lost this node repeats its announcements, and would take the VIP back each time.
      hasWritten: answer === 'serves-less' && (this.#overwrites.get(address) ?? 0) > 1,
      isOverwritten: false,
      wasAway: false,
    })
    if (nowMs < atMs) this.#actions.wake(Math.min(atMs, nowMs + RECONSIDER_MS))
    return atMs
  }

  /** Watches a VIP. @returns whether this node may take it now */
  mayTake(address: string, nowMs: number): boolean {
    return nowMs >= (this.takeoverAtMs(address, false, nowMs) ?? Infinity)
  }

  noteOverwrite(address: string): void {
    this.#overwrites.set(address, (this.#overwrites.get(address) ?? 0) + 1)
  }
}
