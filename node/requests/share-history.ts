/**
 * Recent history of the smoothed number of requests that this node has in flight at each peer. A peer's load report
 * includes these requests, so their number at the time of the report is looked up here and subtracted.
 */
import { METER_MEMBERS } from '../../datapath/requests/layout.generated.ts'
import { smooth } from '../../policy/requests/request-load.ts'
import { LOAD_SAMPLE_MS, REPORT_STALE_MS } from '../constants.ts'

export class ShareHistory {
  /** Samples, oldest first. */
  readonly #samples: { atMs: number; shares: Float32Array }[] = []

  record(nowMs: number, members: readonly number[], liveOf: (member: number) => number): void {
    const samples = this.#samples
    const last = samples.at(-1)
    if (last !== undefined && nowMs - last.atMs < LOAD_SAMPLE_MS / 2) return
    const isOld = samples.length > 1 && samples[1]!.atMs < nowMs - REPORT_STALE_MS
    const shares = isOld ? samples.shift()!.shares.fill(0) : new Float32Array(METER_MEMBERS)
    for (const member of members) {
      shares[member] = last === undefined ? 0 : smooth(last.shares[member]!, liveOf(member), nowMs - last.atMs)
    }
    samples.push({ atMs: nowMs, shares })
  }

  at(member: number, atMs: number): number {
    return (this.#samples.findLast((sample) => sample.atMs <= atMs) ?? this.#samples[0])?.shares[member] ?? 0
  }
}
