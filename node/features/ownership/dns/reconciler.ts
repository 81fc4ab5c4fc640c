/**
 * Keeps the records of one provider in line with the plan (record-plan.ts) while this node is the DNS updater. It runs
 * one attempt at a time, and cancels a write whose addresses are outdated.
 *
 *              plan changed, or periodic check due
 *     waiting ─────────────────────────────────────▶ read ──▶ plan ──▶ write the differences ──▶ waiting
 *        ▲                                                                │
 *        ╰── back-off: 1 s to 5 or 30 s; 5 min if a peer took over ────── failed
 *
 * After two failures a node advertises that it is failing, and the next node takes over. The failing node keeps
 * retrying so that it can become eligible again.
 */
import { backOffMs, demandedPauseMs } from '../../../host/provider-api/retry.ts'
import type { AddressStates } from './address-states.ts'
import {
  ADDRESS_TYPES,
  RecordConflict,
  sameAddresses,
  typeOf,
  type AddressSet,
  type DnsProvider,
  type RecordChange,
} from '../../../host/dns/provider.ts'
import { RecordPlan, type PlanInputs } from './record-plan.ts'

/** Interval between evaluations of the plan. */
const PLAN_EVERY_MS = 200
/** Interval between checks in a calm cluster. They revert manual changes. */
const CHECK_MS = 30_000
/**
 * Interval between checks while a node is unreachable and for `UNSETTLED_MS` after a change, when another updater or a
 * delayed request may change the record. It applies per four names, to stay within the providers' rate limits.
 */
const CHECK_SOON_MS = 5_000
const NAMES_PER_INTERVAL = 4
const UNSETTLED_MS = 60_000
/** The same interval for a hook, which has to write in order to check. */
const HOOK_SOON_MS = 10_000
/** Delay before a hook's one repetition of a removal without a majority. Other nodes' hooks have timed out by then. */
const HOOK_REPEAT_MS = 35_000
/** Retry delay while a peer is the DNS updater. */
const ASIDE_PAUSE_MS = 300_000
/** Consecutive failures after which a peer takes over. A single failure may just be a name server restart. */
const FAILURES_TO_YIELD = 2
/** Consecutive conflicts that count as a failure. A few are normal while two updaters overlap. */
const CONFLICTS_MAX = 5
const CONFLICT_PAUSE_MS = 250

export interface Outcome {
  changes: readonly RecordChange[]
  /** Whether the changes revert an edit that no other node of the cluster can have made. */
  revertsEdit: boolean
  wasFailing: boolean
}

export interface ReconcilerOptions extends PlanInputs {
  states: AddressStates
  provider: DnsProvider
  succeeded: (outcome: Outcome) => void
  failed: (error: unknown, isFirst: boolean) => void
}

export interface ReconcilerCounts {
  changed: number
  unchanged: number
  failed: number
}

export class Reconciler {
  readonly counts: ReconcilerCounts = { changed: 0, unchanged: 0, failed: 0 }
  readonly #options: ReconcilerOptions
  #plan: RecordPlan
  #isUpdater = false
  /** The records after the latest read or write; undefined if there was none since this node became the updater. */
  #sets: readonly AddressSet[] | undefined
  /** False after a write that may or may not have been applied. */
  #isCertain = false
  #isPending = false
  /** The attempt in progress, and the plan that it is writing. */
  #attempt: { abort: AbortController; plan?: string } | undefined
  /** The plan of the latest attempt. */
  #tried: string | undefined
  /** Number of successful attempts with that plan. */
  #successes = 0
  #failures = 0
  #conflicts = 0
  /** Start of the pause before the next attempt. */
  #pausedMs = -Infinity
  #plannedMs = -Infinity
  /** Latest times at which the plan changed, an address was lost, and a manual change was found. */
  #changedMs = -Infinity
  #lostMs = -Infinity
  #editedMs = -Infinity
  /** End of a pause that the provider has demanded. */
  #notBeforeMs = -Infinity

  constructor(options: ReconcilerOptions) {
    this.#options = options
    this.#plan = new RecordPlan(options)
  }

  get works(): boolean {
    return this.#failures < FAILURES_TO_YIELD
  }

  /** The content of the records as far as this node knows, if it is the updater. */
  get records(): { addresses: string[]; isPending: boolean } | undefined {
    if (!this.#isUpdater || this.#sets === undefined) return undefined
    return { addresses: [...addressesIn(this.#sets)], isPending: this.#isPending }
  }

  get restored(): string[] {
    return this.#plan.restored
  }

  /** Starts or cancels an attempt as needed. Call it several times a second. */
  tick(isUpdater: boolean): void {
    const { states, provider, now } = this.#options
    const nowMs = now()
    if (isUpdater !== this.#isUpdater) this.#changeRole(isUpdater, nowMs)
    if ((!isUpdater && this.#failures === 0) || nowMs - this.#plannedMs < PLAN_EVERY_MS) return
    this.#plannedMs = nowMs
    if (states.addresses.values().some(({ state }) => state === 'lost')) this.#lostMs = nowMs
    const isBlind = provider.read === undefined
    // A hook replaces the whole list, so it would remove the addresses that are about to be verified.
    if (isBlind && (states.share === 'alone' || (states.isVerifying && this.#sets === undefined))) return
    const current = isBlind ? this.#assumed() : this.#sets
    const plan = current && textOf(this.#changesFor(current))
    if (this.#attempt !== undefined) {
      if (this.#attempt.plan !== undefined && this.#attempt.plan !== plan) this.#attempt.abort.abort()
      return
    }
    const isChanged = isUpdater && plan !== undefined && plan !== this.#tried
    if (isChanged) this.#changedMs = nowMs
    if (nowMs < this.#notBeforeMs || nowMs - this.#pausedMs < this.#pauseMs(isChanged, nowMs)) return
    this.#notePlan(plan)
    void this.#run()
  }

  /** Cancels the attempt in progress. */
  close(): void {
    this.#attempt?.abort.abort()
  }

  #changeRole(isUpdater: boolean, nowMs: number): void {
    this.close()
    this.#isUpdater = isUpdater
    this.#plan = new RecordPlan(this.#options)
    this.#sets = undefined
    this.#tried = undefined
    this.#changedMs = nowMs
    // Skip any back-off, because no other node is able to send the update.
    if (isUpdater) this.#pausedMs = -Infinity
  }

  #pauseMs(isChanged: boolean, nowMs: number): number {
    if (!this.#isUpdater) return ASIDE_PAUSE_MS
    const isUnsettled = nowMs - Math.max(this.#changedMs, this.#lostMs) < UNSETTLED_MS
    if (this.#failures > 0) return backOffMs(isChanged ? 1 : this.#failures, isUnsettled ? CHECK_SOON_MS : CHECK_MS)
    if (this.#conflicts > 0) return CONFLICT_PAUSE_MS * 2 ** (this.#conflicts - 1)
    if (isChanged || this.#successes === 0) return 0
    const isBlind = this.#options.provider.read === undefined
    // A hook cannot show that another node has restored an address, so repeating the removal could undo that forever.
    if (isBlind && this.#plan.isUnilateral) return this.#successes === 1 ? HOOK_REPEAT_MS : Infinity
    if (!isUnsettled) return CHECK_MS
    const names = (this.#sets?.length ?? 0) / ADDRESS_TYPES.length
    return isBlind ? HOOK_SOON_MS : CHECK_SOON_MS * Math.ceil(names / NAMES_PER_INTERVAL)
  }

  #notePlan(plan: string | undefined): void {
    if (plan !== this.#tried) this.#successes = 0
    this.#tried = plan
  }

  /**
   * Returns what a record that cannot be read is assumed to hold: the addresses that were working recently, unless this
   * node has removed them.
   */
  #assumed(): AddressSet[] {
    const written = this.#sets && addressesIn(this.#sets)
    const addresses = [...this.#options.states.addresses.values()]
      .filter(({ address, state, isVerified, wasVerified }) => {
        if (state === 'failed') return written?.has(address) === true
        if (state === 'offline') return wasVerified
        return isVerified && (state === 'lost' || state === 'changing' || state === 'waiting')
      })
      .map(({ address }) => address)
      .filter((address) => written?.has(address) ?? true)
    return ADDRESS_TYPES.map((type) => {
      return { name: '', type, ttlSeconds: 0, addresses: addresses.filter((address) => typeOf(address) === type) }
    })
  }

  /** Returns the planned addresses of every RRset. */
  #changesFor(sets: readonly AddressSet[]): RecordChange[] {
    // All names usually have the same addresses.
    const planned = new Map<string, readonly string[]>()
    return sets.map((before) => {
      const key = `${before.type} ${before.addresses.join()}`
      const addresses = planned.getOrInsertComputed(key, () => this.#plan.addressesFor(before.type, before.addresses))
      return { before, addresses }
    })
  }

  async #run(): Promise<void> {
    const { succeeded, now } = this.#options
    const attempt = { abort: new AbortController() }
    const startedMs = now()
    this.#attempt = attempt
    try {
      const outcome = await this.#reconcile(attempt)
      this.counts[outcome.changes.length > 0 ? 'changed' : 'unchanged']++
      const wasFailing = this.#failures > 0
      this.#failures = 0
      this.#conflicts = 0
      this.#successes++
      succeeded({ ...outcome, wasFailing })
    } catch (error) {
      if (attempt.abort.signal.aborted) this.#successes = 0
      else this.#noteFailure(error)
    }
    // A canceled attempt must not delay the next one, and a timeout counts toward the back-off.
    if (!attempt.abort.signal.aborted) this.#pausedMs = this.#failures > 0 ? startedMs : now()
    this.#attempt = undefined
  }

  async #reconcile(attempt: { abort: AbortController; plan?: string }): Promise<Omit<Outcome, 'wasFailing'>> {
    const { provider, states, now } = this.#options
    const { signal } = attempt.abort
    const records = await provider.read?.(signal)
    signal.throwIfAborted()
    const [expected, sets] = [this.#sets, records?.sets ?? this.#assumed()]
    const isForeign = records !== undefined && expected !== undefined && this.#isCertain && !sameSets(sets, expected)
    this.#plan.noteRead(addressesIn(sets), isForeign)
    if (records !== undefined) this.#sets = sets
    this.#isPending = records?.isPending ?? false
    if (isForeign && now() - this.#lostMs >= UNSETTLED_MS) this.#editedMs = now()
    const planned = this.#changesFor(sets)
    attempt.plan = textOf(planned)
    this.#notePlan(attempt.plan)
    const isUsed = ({ before }: RecordChange) => states.addresses.keys().some((one) => typeOf(one) === before.type)
    const filled = planned.filter((change) => change.addresses.length > 0 && isUsed(change))
    const writes = records === undefined ? filled : filled.filter((change) => this.#differs(change))
    // Without its withheld family, a hook could delete the records that clients use.
    const isIncomplete = records === undefined && planned.some((change) => this.#isWithheld(change))
    if (isIncomplete || writes.length === 0) {
      this.#isCertain = true
      return { changes: [], revertsEdit: false }
    }
    this.#isCertain = false
    await provider.write(writes, signal)
    signal.throwIfAborted()
    this.#isCertain = true
    this.#isPending = provider.propagates === true
    const after = planned.map(({ before, addresses }) => ({ ...before, addresses }))
    this.#sets = after
    const kept = addressesIn(after)
    this.#plan.noteRemoved([...addressesIn(sets)].filter((address) => !kept.has(address)))
    const isRepeated = records === undefined && expected !== undefined && sameSets(after, expected)
    return { changes: isRepeated ? [] : writes, revertsEdit: now() - this.#editedMs < CHECK_SOON_MS }
  }

  #differs({ before, addresses }: RecordChange): boolean {
    return before.ttlSeconds !== this.#options.provider.ttlSeconds || !sameAddresses(before.addresses, addresses)
  }

  #isWithheld({ before, addresses }: RecordChange): boolean {
    const all = this.#options.states.addresses.values()
    return before.type === 'A' && addresses.length === 0 && all.some(({ privacy }) => privacy === 'withhold')
  }

  #noteFailure(error: unknown): void {
    if (error instanceof RecordConflict && ++this.#conflicts < CONFLICTS_MAX) return
    this.#notBeforeMs = this.#options.now() + demandedPauseMs(error)
    this.counts.failed++
    this.#failures++
    this.#options.failed(error, this.#failures === 1)
  }
}

function addressesIn(sets: readonly AddressSet[]): Set<string> {
  return new Set(sets.flatMap(({ addresses }) => addresses))
}

function sameSets(a: readonly AddressSet[], b: readonly AddressSet[]): boolean {
  return a.every(({ addresses }, i) => sameAddresses(addresses, b[i]?.addresses ?? []))
}

function textOf(changes: readonly RecordChange[]): string {
  return changes.map(({ addresses }) => addresses.toSorted().join()).join(' ')
}
