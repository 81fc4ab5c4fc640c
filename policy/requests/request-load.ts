/** Converts a node's measurements into its load report for load source `requests` (docs/design/requests.md). */

/** The load of a whole node, or of one of its services. */
export interface RequestLoad {
  /** Smoothed count of clients waiting for a response, plus large transfers. */
  inFlight: number
  /** Responses per second. */
  rate: number
  /** Recent mean time to the first response byte; 0 if there was no response. */
  responseMs: number
  /** Precision of `responseMs`: the inverse of its squared relative error. 100 means ±10 %. */
  precision: number
}

/** Measurements since the previous sample. */
export interface RequestSample {
  inFlight: number
  responses: number
  /** Of those, the responses on multiplexed flows. */
  overlapped?: number
  /** Number of timed responses, followed by the sum and the sum of squares of their response times. */
  timed: number
  sumMs: number
  sumSquares: number
}

/** Smoothing time constant of `inFlight`. Entry nodes smooth their per-peer counts with the same constant. */
export const IN_FLIGHT_SMOOTHING_MS = 500
/** Time constant of `responseMs` and `rate`. */
export const RESPONSE_SMOOTHING_MS = 2_000
/** Minimum squared coefficient of variation, so that a few equal samples do not imply zero variance. */
const VARIATION_MIN = 0.25

export class RequestLoadEstimator {
  #inFlight = 0
  #rate = 0
  #responses = 0
  #overlapped = 0
  #weight = 0
  #sumMs = 0
  #sumSquares = 0

  /** Forgets this share of the recent load at once, because its clients have left. */
  discount(share: number): void {
    this.#inFlight *= 1 - share
    this.#rate *= 1 - share
  }

  add(sample: RequestSample, elapsedMs: number): RequestLoad {
    const kept = Math.exp(-elapsedMs / RESPONSE_SMOOTHING_MS)
    this.#inFlight = smooth(this.#inFlight, sample.inFlight, elapsedMs)
    if (elapsedMs > 0) this.#rate = this.#rate * kept + ((1 - kept) * sample.responses * 1_000) / elapsedMs
    this.#responses = this.#responses * kept + sample.responses
    this.#overlapped = this.#overlapped * kept + (sample.overlapped ?? 0)
    this.#weight = this.#weight * kept + sample.timed
    this.#sumMs = this.#sumMs * kept + sample.sumMs
    this.#sumSquares = this.#sumSquares * kept + sample.sumSquares
    const isKnown = this.#weight > 0.01 && this.#sumMs > 0
    const responseMs = isKnown ? this.#sumMs / this.#weight : 0
    const variation = isKnown ? this.#sumSquares / this.#weight / responseMs ** 2 - 1 : 1
    // If most flows are multiplexed, most samples come from flows that have yet to be recognized.
    const serial = this.#overlapped > 0 ? Math.max(0, 1 - this.#overlapped / this.#responses) : 1
    const precision = isKnown ? (this.#weight * serial ** 2) / Math.max(VARIATION_MIN, variation) : 0
    return { inFlight: this.#inFlight, rate: this.#rate, responseMs, precision }
  }
}

/** One step of exponential smoothing, by default that of requests in flight. */
export function smooth(before: number, sample: number, elapsedMs: number, overMs = IN_FLIGHT_SMOOTHING_MS): number {
  return sample + (before - sample) * Math.exp(-elapsedMs / overMs)
}
