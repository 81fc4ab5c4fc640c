/**
 * Tracks whether this node is in contact with a majority of the cluster. Dead members count toward the cluster's size
 * until they expire or are forgotten. No I/O.
 */
import { withoutReplaced } from '../../../../gossip/replaced.ts'
import { isAnswering, type DnsInput } from './dns-addresses.ts'

/** Size of this node's side of the cluster. `alone`: this node knows no other member, not even one that has left. */
export type Share = 'majority' | 'half' | 'minority' | 'alone'

export class Quorum {
  /** Share of the members that appear responsive. An isolated node overestimates it until all its probes have failed. */
  share: Share = 'alone'
  /** More than half of the members have sent a load report since this time. Unlike `share`, it cannot be too optimistic. */
  confirmedMs = -Infinity
  #reports = new Map<string, { version: number; receivedMs: number }>()

  update(input: DnsInput): void {
    const { members, nowMs } = input
    const voters = withoutReplaced(members).filter(({ self, status }) => self || status !== 'left')
    const before = this.#reports
    this.#reports = new Map(
      voters.map(({ self, record: { id }, reportVersion: version }) => {
        const last = before.get(id) ?? { version, receivedMs: -Infinity }
        return [id, self || last.version !== version ? { version, receivedMs: nowMs } : last]
      }),
    )
    const times = Float64Array.from(this.#reports.values(), ({ receivedMs }) => receivedMs).sort()
    this.confirmedMs = times[Math.floor((times.length - 1) / 2)]!
    const surplus = 2 * voters.filter((voter) => voter.self || isAnswering(voter, input)).length - voters.length
    if (members.length === 1) this.share = 'alone'
    else if (surplus === 0) this.share = 'half'
    else this.share = surplus > 0 ? 'majority' : 'minority'
  }
}
