/** Turns a node's measurements into the figures that it reports with load source `requests` (docs/design/requests.md). */

/** A node's report. It covers all services of the node, because they share its CPUs and, usually, its workers. */
export interface RequestLoad {
  /** Clients that wait for a response, and large transfers; smoothed. */
  inFlight: number
  /** Responses per second. */
  rate: number
  /** Recent mean time to the first response byte; 0 if there was no response. */
  responseMs: number
  /** Precision of `responseMs`: the inverse of its squared relative error. 100 means ±10 %. */
  precision: number
}

/** What was measured since the previous sample. */
export interface RequestSample {
  inFlight: number
  responses: number
  /** The responses that were timed: their number, and the sums of their times and of their squared times. */
  timed: number
  sumMs: number
  sumSquares: number
}

/** Time constant of `inFlight`. Entry nodes smooth their own share of it with the same constant. */
export const IN_FLIGHT_SMOOTHING_MS = 500
/** Time constant of `responseMs` and `rate`. */
const RESPONSE_SMOOTHING_MS = 2_000
/** Lower limit for the squared coefficient of variation: a few equal samples do not prove that all are equal. */
const VARIATION_MIN = 0.25

export class RequestLoadEstimator {
  #inFlight = 0
  #rate = 0
  #weight = 0
  #sumMs = 0
  #sumSquares = 0

  add(sample: RequestSample, elapsedMs: number): RequestLoad {
    const kept = Math.exp(-elapsedMs / RESPONSE_SMOOTHING_MS)
    this.#inFlight = smooth(this.#inFlight, sample.inFlight, elapsedMs)
    if (elapsedMs > 0) this.#rate = this.#rate * kept + ((1 - kept) * sample.responses * 1_000) / elapsedMs
    this.#weight = this.#weight * kept + sample.timed
    this.#sumMs = this.#sumMs * kept + sample.sumMs
    this.#sumSquares = this.#sumSquares * kept + sample.sumSquares
    const isKnown = this.#weight > 0.01 && this.#sumMs > 0
    const responseMs = isKnown ? this.#sumMs / this.#weight : 0
    const variation = isKnown ? this.#sumSquares / this.#weight / responseMs ** 2 - 1 : 1
    const precision = isKnown ? this.#weight / Math.max(VARIATION_MIN, variation) : 0
    return { inFlight: this.#inFlight, rate: this.#rate, responseMs, precision }
  }
}

/** One step of the exponential smoothing of requests in flight. */
export function smooth(before: number, sample: number, elapsedMs: number): number {
  return sample + (before - sample) * Math.exp(-elapsedMs / IN_FLIGHT_SMOOTHING_MS)
}
