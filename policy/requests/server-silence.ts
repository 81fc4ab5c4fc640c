/**
 * Measures for how long a server has answered nothing although requests arrive (docs/design/requests.md#hung-servers).
 * Response times cannot show that, because only answered requests have one.
 */

/** Fewer requests may be long polls, or messages that need no response. */
const REQUESTS_MIN = 3
/** An unanswered request is forgotten with this time constant, so that a repaired server gets requests again. */
const MEMORY_MS = 5_000
/** Limits that delay to about 17 s. */
const REMEMBERED_MAX = 16

/** See `ServiceReading` in datapath/requests/service-counters.ts. */
type SilenceSample = Readonly<Record<'responses' | 'waiting' | 'stalled' | 'opened', number>>

export class ServerSilence {
  /** 0 while the server responds. */
  durationMs = 0
  /** Recent requests to a silent server whose clients have given up. Without them, the server would look idle. */
  abandoned = 0
  #pending = 0
  /** Requests since the last response. */
  #unanswered = 0
  #remembered = 0

  add({ responses, waiting, stalled, opened }: SilenceSample, elapsedMs: number): void {
    const isSilent = responses === 0 && this.#unanswered >= REQUESTS_MIN
    const pending = waiting + stalled
    // A new connection may replace one that gave up, or wait in the handshake because the accept queue is full.
    const added = Math.max(pending - this.#pending, isSilent || waiting > 0 ? opened : 0)
    this.#pending = pending
    this.#unanswered = responses > 0 ? 0 : this.#unanswered + added
    this.#remembered =
      responses > 0 ? 0 : Math.min(REMEMBERED_MAX, this.#remembered * Math.exp(-elapsedMs / MEMORY_MS) + added)
    this.durationMs = isSilent ? this.durationMs + elapsedMs : 0
    this.abandoned = isSilent ? Math.max(0, this.#remembered - pending) : 0
  }
}
