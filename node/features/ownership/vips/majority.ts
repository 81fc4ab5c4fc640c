/**
 * Failover by majority, for networks on which ARP does not show whether a VIP is in use (`hooks.failover: majority`). A
 * node may take over a VIP if it is in contact with more than half of the voters, so at most one side of a partition
 * moves the VIP. Pure.
 *
 * The voters are the members that have opted in, dead or alive. Gossip never expires a dead voter, and every node stores
 * the member records, so the number of voters shrinks only when a node leaves or is forgotten.
 */
import type { Member } from '../../../../gossip/types.ts'
import { isVoter } from '../../../../gossip/voters.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'

/** With two voters, the survivor of a failure would have no majority. */
export const VOTERS_MIN = 3
const REJOIN_MS = 1_000

export class Majority {
  /** Version of each voter's load report at the start of a check. */
  readonly #baselines = new WeakMap<object, ReadonlyMap<string, number>>()
  #voters: readonly Member[] = []
  #lackingSinceMs: number | undefined
  #settledMs = -Infinity

  update(members: readonly Member[], nowMs: number): void {
    const isOptedIn = members.some(({ self, record }) => self && isVoter(record))
    this.#voters = isOptedIn ? members.filter(({ status, record }) => status !== 'left' && isVoter(record)) : []
    // A suspicion that is refuted at once must not push this node into the next candidate's turn.
    if (this.#lackingSinceMs !== undefined)
      this.#settledMs = Math.max(this.#settledMs, nowMs + Math.min(REJOIN_MS, nowMs - this.#lackingSinceMs))
    this.#lackingSinceMs = this.applies && !this.#isMajority(() => true) ? (this.#lackingSinceMs ?? nowMs) : undefined
  }

  /** When a partition heals, peers return one by one. An owner that appears dead gets until this time to return. */
  get settledMs(): number {
    return this.#settledMs
  }

  /** Whether this node decides by majority. With too few voters, it falls back to ARP. */
  get applies(): boolean {
    return this.#voters.length >= VOTERS_MIN
  }

  /**
   * Whether most voters have sent a load report since the first call for this check. The status `alive` is not enough,
   * because a node that was just cut off from a large cluster still lists most peers as alive.
   * @param check identifies one attempt to claim or resume a VIP
   */
  isConfirmed(check: object): boolean {
    const baseline =
      this.#baselines.get(check) ?? new Map(this.#voters.map(({ record, reportVersion }) => [record.id, reportVersion]))
    this.#baselines.set(check, baseline)
    return this.#isMajority(({ record, reportVersion }) => reportVersion !== baseline.get(record.id))
  }

  #isMajority(counts: (voter: Member) => boolean): boolean {
    const reached = this.#voters.filter((voter) => voter.self || (voter.status === 'alive' && counts(voter)))
    return 2 * reached.length > this.#voters.length
  }

  /** Warnings for `dpr status`. */
  get conditions(): Condition[] {
    const { length } = this.#voters
    if (length === 0) return []
    if (!this.applies)
      return withCode('majority-too-few', [
        `hooks.failover is majority on only ${length} of the required ${VOTERS_MIN} nodes: ` +
          'a VIP fails over only if it does not answer ARP',
      ])
    if (this.#isMajority(() => true)) return []
    return withCode('majority-lost', [
      `this node reaches no majority of the ${length} nodes with hooks.failover: majority, and takes over no VIPs; ` +
        'the others may still own them, so run dpr peers forget only for nodes that are switched off for good',
    ])
  }
}
