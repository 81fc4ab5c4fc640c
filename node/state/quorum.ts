/**
 * The definition of a majority, for every decision that at most one side of a partition may take: who votes, how large
 * this node's side is, and whether fresh load reports confirm that size. No I/O.
 */
import { withoutReplaced } from '../../gossip/replaced.ts'
import type { Member } from '../../gossip/types.ts'

/** Size of this node's side of the cluster. A node without peers is a majority. */
export type Share = 'majority' | 'half' | 'minority'

/** The latest load report of each voter, by node id. */
export type Reports = ReadonlyMap<string, { readonly version: number; readonly receivedMs: number }>

/** Returns the smallest number of votes that is a majority. */
export function majorityOf(voters: number): number {
  return Math.floor(voters / 2) + 1
}

/**
 * Returns the members that count. A dead member counts until it expires or is forgotten, because it may be alive on the
 * other side of a partition. A member that has left does not count.
 * @param takesPart selects the voters of a feature. The default is one vote per host, so the old id of a reinstalled
 * host has none.
 */
export function votersOf(members: readonly Member[], takesPart?: (member: Member) => boolean): Member[] {
  const selected = takesPart === undefined ? withoutReplaced(members) : members.filter(takesPart)
  return selected.filter(({ self, status }) => self || status !== 'left')
}

/**
 * Returns the size of this node's side. An isolated node overestimates it until all its probes have failed.
 * @param isReached whether a peer is on this node's side
 */
export function shareOf(voters: readonly Member[], isReached = isAlive): Share {
  const reached = voters.filter((voter) => voter.self || isReached(voter)).length
  if (reached >= majorityOf(voters.length)) return 'majority'
  return 2 * reached === voters.length ? 'half' : 'minority'
}

function isAlive({ status }: Member): boolean {
  return status === 'alive'
}

/**
 * Confirms a majority by load reports. The status `alive` is not enough, because a node that was just cut off from a
 * large cluster still lists most peers as alive.
 */
export class Quorum {
  #voters: readonly Member[] = []
  #share: Share = 'majority'
  #reports: Reports = new Map()

  /** Must be called in every control loop round, because a report counts as received when this method first sees it. */
  update(voters: readonly Member[], nowMs: number, isReached = isAlive): void {
    const before = this.#reports
    this.#voters = voters
    this.#share = shareOf(voters, isReached)
    this.#reports = new Map(
      voters.map(({ self, record: { id }, reportVersion: version }) => {
        const last = before.get(id) ?? { version, receivedMs: -Infinity }
        return [id, self || last.version !== version ? { version, receivedMs: nowMs } : last]
      }),
    )
  }

  /** Number of voters. */
  get size(): number {
    return this.#voters.length
  }

  get share(): Share {
    return this.#share
  }

  /** A majority has sent a load report at or after this time. Unlike `share`, it cannot be too optimistic. */
  get confirmedMs(): number {
    const times = Float64Array.from(this.#reports.values(), ({ receivedMs }) => receivedMs).sort()
    return times.at(-majorityOf(times.length)) ?? -Infinity
  }

  /** An immutable baseline for `isConfirmedSince`. */
  get reports(): Reports {
    return this.#reports
  }

  /** Whether a majority has sent a load report since the baseline, and is still alive. */
  isConfirmedSince(baseline: Reports): boolean {
    const hasReported = ({ record, reportVersion }: Member) => reportVersion !== baseline.get(record.id)?.version
    return shareOf(this.#voters, (voter) => isAlive(voter) && hasReported(voter)) === 'majority'
  }
}
