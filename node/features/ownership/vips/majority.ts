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
import { Quorum, votersOf, type Reports } from '../../../state/quorum.ts'

/** With two voters, the survivor of a failure would have no majority. */
export const VOTERS_MIN = 3
const REJOIN_MS = 1_000

export class Majority {
  /** The voters' load reports at the start of a check. */
  readonly #baselines = new WeakMap<object, Reports>()
  readonly #quorum = new Quorum()
  #lackingSinceMs: number | undefined
  #settledMs = -Infinity

  update(members: readonly Member[], nowMs: number): void {
    const isOptedIn = members.some(({ self, record }) => self && isVoter(record))
    this.#quorum.update(isOptedIn ? votersOf(members, ({ record }) => isVoter(record)) : [], nowMs)
    // A suspicion that is refuted at once must not push this node into the next candidate's turn.
    if (this.#lackingSinceMs !== undefined)
      this.#settledMs = Math.max(this.#settledMs, nowMs + Math.min(REJOIN_MS, nowMs - this.#lackingSinceMs))
    this.#lackingSinceMs =
      this.applies && this.#quorum.share !== 'majority' ? (this.#lackingSinceMs ?? nowMs) : undefined
  }

  /** When a partition heals, peers return one by one. An owner that appears dead gets until this time to return. */
  get settledMs(): number {
    return this.#settledMs
  }

  /** Whether this node decides by majority. With too few voters, it falls back to ARP. */
  get applies(): boolean {
    return this.#quorum.size >= VOTERS_MIN
  }

  /**
   * Whether most voters have sent a load report since the first call for this check.
   * @param check identifies one attempt to claim or resume a VIP
   */
  isConfirmed(check: object): boolean {
    const baseline = this.#baselines.getOrInsert(check, this.#quorum.reports)
    return this.#quorum.isConfirmedSince(baseline)
  }

  /** Warnings for `dpr status`. */
  get conditions(): Condition[] {
    const { size } = this.#quorum
    if (size === 0) return []
    if (!this.applies)
      return withCode('majority-too-few', [
        `hooks.failover is majority on only ${size} of the required ${VOTERS_MIN} nodes: ` +
          'a VIP fails over only if it does not answer ARP',
      ])
    if (this.#quorum.share === 'majority') return []
    return withCode('majority-lost', [
      `this node reaches no majority of the ${size} nodes with hooks.failover: majority, and takes over no VIPs; ` +
        'the others may still own them, so run dpr peers forget only for nodes that are switched off for good',
    ])
  }
}
