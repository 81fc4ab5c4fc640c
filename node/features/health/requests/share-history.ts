/**
 * Recent history of this node's live counts in one score set. A peer's load report includes the requests and the
 * connections that this node had given it by then, so their numbers at the time of the report are looked up here.
 */
import type { LiveChoice } from '../../../../datapath/requests/live-choice.ts'
import { smooth } from '../../../../policy/requests/request-load.ts'
import { REPORT_STALE_MS } from '../../../base/constants.ts'

/** The arrays are by member index. */
export interface ShareSample {
  atMs: number
  /** Smoothed requests in flight. */
  readonly shares: number[]
  /** See `LiveChoice.opened`. */
  readonly opened: number[]
}

export class ShareHistory {
  /** Oldest first. */
  readonly #samples: ShareSample[] = []

  record(nowMs: number, members: readonly number[], choice: Pick<LiveChoice, 'live' | 'opened'>): void {
    const samples = this.#samples
    const last = samples.at(-1)
    const isOld = samples.length > 1 && samples[1]!.atMs < nowMs - REPORT_STALE_MS
    const sample = isOld ? samples.shift()! : { atMs: nowMs, shares: [], opened: [] }
    sample.atMs = nowMs
    for (const member of members) {
      sample.shares[member] = last ? smooth(last.shares[member] ?? 0, choice.live(member), nowMs - last.atMs) : 0
      sample.opened[member] = choice.opened(member)
    }
    samples.push(sample)
  }

  /** Returns the last sample that is not newer than this time, or else the oldest one. */
  at(atMs: number): ShareSample | undefined {
    return this.#samples.findLast((sample) => sample.atMs <= atMs) ?? this.#samples[0]
  }
}
