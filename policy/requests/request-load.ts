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
/** Above this share of responses on multiplexed flows, samples are scarce, because such a flow has about one. */
const SCARCE_FROM = 0.2
/** This many scarce samples are kept for longer. They are too few for a variance, which one long queue would inflate. */
const SCARCE_SAMPLES = 8
const SCARCE_SMOOTHING_MS = 20_000
const SCARCE_VARIATION_MAX = 0.5

export class RequestLoadEstimator {
  readonly #hasHeadStarts: boolean
  #inFlight = 0
  #rate = 0
  #responses = 0
  #overlapped = 0
  #weight = 0
  #sumMs = 0
  #sumSquares = 0

  /** @param hasHeadStarts whether overlapping requests are timed from the oldest. Otherwise their times are too short. */
  constructor(hasHeadStarts = false) {
    this.#hasHeadStarts = hasHeadStarts
  }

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
    const overlapped = this.#overlapped > 0 ? Math.min(1, this.#overlapped / this.#responses) : 0
    const isScarce = this.#hasHeadStarts && overlapped > SCARCE_FROM && this.#weight < SCARCE_SAMPLES
    const timesKept = isScarce ? Math.exp(-elapsedMs / SCARCE_SMOOTHING_MS) : kept
    this.#weight = this.#weight * timesKept + sample.timed
    this.#sumMs = this.#sumMs * timesKept + sample.sumMs
    this.#sumSquares = this.#sumSquares * timesKept + sample.sumSquares
    const isKnown = this.#weight > 0.01 && this.#sumMs > 0
    const responseMs = isKnown ? this.#sumMs / this.#weight : 0
    const measured = isKnown ? this.#sumSquares / this.#weight / responseMs ** 2 - 1 : 1
    const variation = Math.max(VARIATION_MIN, isScarce ? Math.min(measured, SCARCE_VARIATION_MAX) : measured)
    const valid = this.#hasHeadStarts ? 1 : (1 - overlapped) ** 2
    const precision = isKnown ? (this.#weight * valid) / variation : 0
    return { inFlight: this.#inFlight, rate: this.#rate, responseMs, precision }
  }
}

/** One step of exponential smoothing, by default that of requests in flight. */
export function smooth(before: number, sample: number, elapsedMs: number, overMs = IN_FLIGHT_SMOOTHING_MS): number {
  return sample + (before - sample) * Math.exp(-elapsedMs / overMs)
}
