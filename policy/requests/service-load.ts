/** Converts the measurements of one service into its part of the node's load report (docs/design/requests.md). */
import {
  type RequestLoad,
  RequestLoadEstimator,
  type RequestSample,
  RESPONSE_SMOOTHING_MS,
  smooth,
} from './request-load.ts'

/**
 * Unlike the node's figures, `inFlight` and `responseMs` include the waits for late HTTP/2 responses, and the head starts
 * of older requests (datapath/kernel/programs/include/multiplexing.h).
 */
export interface ServiceLoad extends RequestLoad {
  connections: number
  /**
   * Requests that are long polls or wait for a very slow application. They are not in `inFlight`. Those that
   * have ended lately are included, so that a node is not given new requests as soon as its clients give up.
   */
  stalled: number
  /** From 0 to 1: how likely a new connection is to stay open after its first response. */
  persistence: number
}

/** See `ServiceReading` in datapath/requests/service-counters.ts. */
export interface FlowSample {
  connections: number
  opened: number
  forged: number
  closed: number
  brief: number
  longLived: number
  stalled: number
  unanswered: number
  late: number
  lateMs: number
}

/** The flow table's count is exact but late, so it corrects the meter's count with this time constant. */
const CORRECTION_MS = 700
/** The flow table counts a forged handshake until two socket lists have lacked it, which takes less than this. */
const FORGED_MEMORY_MS = 10_000
/** Stalled requests are forgotten with this time constant, or sooner over this many responses. */
const STALL_MEMORY_MS = 20_000
const STALL_MEMORY_RESPONSES = 200
const PERSISTENCE_MS = 5_000
/**
 * This many long-lived connections per second are assumed on top of the observed ones. The first pool of a quiet
 * service is therefore balanced, even if a monitor connects every second.
 */
const LONG_LIVED_ASSUMED = 3

export class ServiceLoadEstimator {
  readonly #requests = new RequestLoadEstimator(true)
  #connections = 0
  #forged = 0
  #lateInFlight = 0
  #recentStalls = 0
  #longLivedRate = 0
  #briefRate = 0

  add(requests: RequestSample, flows: FlowSample, elapsedMs: number): ServiceLoad {
    const { late, lateMs } = flows
    // When an application restarts, the load of its old pool must not decide where the new pool goes.
    if (this.#connections > 0)
      this.#requests.discount(Math.min(1, Math.max(0, flows.closed - flows.brief - flows.opened) / this.#connections))
    const load = this.#requests.add(
      lateMs === 0
        ? requests
        : {
            ...requests,
            responses: requests.responses + late,
            timed: requests.timed + late,
            sumMs: requests.sumMs + lateMs,
            sumSquares: requests.sumSquares + lateMs ** 2 / Math.max(1, late),
          },
      elapsedMs,
    )
    const counted = this.#connections + flows.opened - flows.closed
    this.#forged = smooth(this.#forged, 0, elapsedMs, FORGED_MEMORY_MS) + flows.forged
    const tracked = Math.min(flows.connections, Math.max(0, counted, flows.connections - 2 * this.#forged))
    this.#connections = smooth(counted, tracked, elapsedMs || Infinity, CORRECTION_MS)
    if (elapsedMs > 0) {
      // A wait for a late response is seen only when it ends, so Little's law gives the number of such waits.
      this.#lateInFlight = smooth(this.#lateInFlight, lateMs / elapsedMs, elapsedMs, RESPONSE_SMOOTHING_MS)
      this.#longLivedRate = smooth(
        this.#longLivedRate,
        (1_000 * flows.longLived) / elapsedMs,
        elapsedMs,
        PERSISTENCE_MS,
      )
      this.#briefRate = smooth(this.#briefRate, (1_000 * flows.brief) / elapsedMs, elapsedMs, PERSISTENCE_MS)
    }
    const forgotten = elapsedMs / STALL_MEMORY_MS + requests.responses / STALL_MEMORY_RESPONSES
    this.#recentStalls = this.#recentStalls * Math.exp(-forgotten) + flows.unanswered
    const longLived = this.#longLivedRate + LONG_LIVED_ASSUMED
    return {
      inFlight: load.inFlight + this.#lateInFlight,
      rate: load.rate,
      responseMs: load.responseMs,
      precision: load.precision,
      connections: Math.max(0, this.#connections),
      stalled: Math.max(flows.stalled, this.#recentStalls),
      persistence: longLived / (longLived + this.#briefRate),
    }
  }

  /** The part of `inFlight` that the datapath's live count omits. */
  get lateInFlight(): number {
    return this.#lateInFlight
  }
}
