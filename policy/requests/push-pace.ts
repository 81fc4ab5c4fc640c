/** Decides which changes of a service's counts are worth a load push (docs/design/load-push.md). Pure. */
import { type RequestLoad, smooth } from './request-load.ts'

interface Counts {
  readonly live: number
  readonly open: number
}

export interface PushSample {
  /** The count by which the service is placed; undefined while load reports decide. */
  readonly decisive: keyof Counts | undefined
  /** The meter's counts. `open` is immediate, but drifts and wraps. */
  readonly counted: Counts
  /** The counts in the latest push. */
  readonly pushed: Counts
  /** Open connections in the flow table, which is exact but late. */
  readonly connections: number
  /** Connections that have closed since the previous sample without having lasted. */
  readonly brief: number
  readonly load: Pick<RequestLoad, 'inFlight' | 'rate' | 'responseMs'>
}

/** Exceeds the lag of the flow table. A difference from the meter that lasts this long is the meter's drift. */
const DRIFT_MS = 3_000
const RATE_MS = 2_000
/** A faster request is over before a peer can act on it. */
const FAST_MS = 5
/** Up to this many brief connections per second, such as a monitor's, every new connection is assumed to last. */
const BRIEF_RATE_MAX = 1.5
/** A higher number of open connections becomes the resting count after this time, so that a burst stays exact. */
const REST_MS = 1_000
/** More connections per second that vanish, and outnumber the responses, are a SYN flood. */
const VANISHED_RATE_MAX = 5
/** Half the time for which peers use pushed requests in flight. */
const REPEAT_MS = 500

export class PushPace {
  isSending = true
  openBase = 0
  liveSlack = 0
  openRest = 0
  openSlack = 0
  /** The flow table's count minus the meter's. The first entry is at least `DRIFT_MS` old, except at the start. */
  readonly #differences: { sinceMs: number; value: number }[] = []
  #briefRate = 0
  #vanishedRate = 0
  #previous: (Counts & { nowMs: number; pushed: Counts }) | undefined
  #pushedMs = -Infinity
  #restedMs = -Infinity

  /** Updates the settings. @returns whether to push now, because the packets have not triggered a push that is due */
  update({ decisive, counted, pushed, connections, brief, load }: PushSample, nowMs: number): boolean {
    const previous = this.#previous
    const elapsedMs = Math.max(1, nowMs - (previous?.nowMs ?? nowMs))
    const drift = this.#removeDrift((connections - counted.open) | 0, nowMs)
    this.#briefRate = smooth(this.#briefRate, (1_000 * brief) / elapsedMs, elapsedMs, RATE_MS)
    this.#vanishedRate = smooth(this.#vanishedRate, (1_000 * drift) / elapsedMs, elapsedMs, RATE_MS)
    this.isSending = decisive !== undefined && this.#vanishedRate <= VANISHED_RATE_MAX + load.rate
    this.liveSlack = Math.floor(load.responseMs < FAST_MS ? 2 + load.inFlight : load.inFlight / 8)
    const briefOpen = (this.#briefRate * Math.max(FAST_MS, load.responseMs)) / 1_000
    this.openSlack = this.#briefRate <= BRIEF_RATE_MAX ? 0 : Math.floor(1 + briefOpen)

    const live = Math.max(0, counted.live)
    const open = Math.max(0, (counted.open + this.openBase) | 0)
    if (open <= this.openRest || nowMs - this.#restedMs >= REST_MS) {
      this.openRest = open
      this.#restedMs = nowMs
    }
    this.#previous = { nowMs, live, open, pushed }
    if (pushed.live !== previous?.pushed.live || pushed.open !== previous.pushed.open) this.#pushedMs = nowMs
    if (decisive === 'live') [this.openRest, this.openSlack] = [0, Infinity]
    else this.liveSlack = Infinity
    // A count that stands still is worth a push despite the slack.
    const hasChanged =
      decisive === 'live'
        ? Math.abs(live - pushed.live) > (live === previous?.live ? 0 : this.liveSlack)
        : Math.abs(open - pushed.open) > (open === previous?.open ? 0 : this.openSlack)
    const isDue = hasChanged || (pushed.live > 0 && nowMs - this.#pushedMs >= REPEAT_MS)
    if (isDue) this.#pushedMs = nowMs
    return isDue && this.isSending
  }

  /** Moves `openBase` into the range of the recent differences. @returns how many connections the meter had too many */
  #removeDrift(value: number, nowMs: number): number {
    const differences = this.#differences
    if (differences.length === 0) this.openBase = value
    if (differences.at(-1)?.value !== value) differences.push({ sinceMs: nowMs, value })
    while (nowMs - (differences[1]?.sinceMs ?? nowMs) >= DRIFT_MS) differences.shift()
    const excesses = differences.map((one) => (this.openBase - one.value) | 0)
    const drift = Math.max(0, Math.min(...excesses)) + Math.min(0, Math.max(...excesses))
    this.openBase = (this.openBase - drift) | 0
    return drift
  }
}
