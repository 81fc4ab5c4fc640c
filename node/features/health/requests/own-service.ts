/** What this node measures of one service: its response times for display, and its load for balancing. */
import { emptyReading, type ServiceReading } from '../../../../datapath/requests/service-counters.ts'
import { type RequestSample, smooth } from '../../../../policy/requests/request-load.ts'
import { ServerSilence } from '../../../../policy/requests/server-silence.ts'
import { type ServiceLoad, ServiceLoadEstimator } from '../../../../policy/requests/service-load.ts'
import { NO_SERVICE_LOAD } from '../../../../policy/requests/service-reports.ts'
import { hashesOf } from '../../../state/name-hashes.ts'
import { ServiceTimes } from './service-times.ts'

const NO_READING = emptyReading()
const ACTIVITY_MS = 2_000

export class OwnService {
  readonly name: string
  readonly times: ServiceTimes
  readonly silence = new ServerSilence()
  load: ServiceLoad = NO_SERVICE_LOAD
  /** Correction to the datapath's live count; see `OwnFacts.uncounted`. */
  uncounted = 0
  /** The same for the requests of the whole node, which omit waits for late responses. */
  uncountedInNode = 0
  /** Smoothed new flows per second, local or redirected. */
  newFlows = 0
  /** Smoothed number of connections that have sent no request yet. */
  opening = 0
  #key: number | undefined
  #estimator: ServiceLoadEstimator | undefined

  constructor(name: string) {
    this.name = name
    this.times = new ServiceTimes(name)
  }

  /** Identifies the service in load reports. */
  get key(): number {
    return (this.#key ??= hashesOf(this.name)[0] & 0xffff)
  }

  /** Ranks the services by how much their placement matters now. Idle connections only break ties. */
  get activity(): number {
    return this.load.inFlight + this.newFlows + Math.log2(1 + this.load.connections) / 1_000
  }

  /** Whether this node has served anything lately, rather than only redirected. */
  get hasLoad(): boolean {
    return !this.times.isIdle || this.load.connections >= 0.1 || this.load.stalled + this.silence.abandoned >= 0.1
  }

  /** Forgets the load of a service that no longer gets readings. */
  reset(): void {
    this.#estimator = undefined
    this.load = NO_SERVICE_LOAD
    this.uncounted = this.uncountedInNode = this.newFlows = this.opening = 0
  }

  /** @returns the service's part of the node's sample */
  add(found: ServiceReading | undefined, elapsedMs: number): Required<RequestSample> {
    const reading = found ?? NO_READING
    const { waiting, transfers, responses, overlapped } = reading
    const sample = { inFlight: waiting + transfers, responses, overlapped, timed: 0, sumMs: 0, sumSquares: 0 }
    for (const [timeMs, count] of reading.times) {
      // Cap the response time, so that one long poll does not outweigh a hundred ordinary responses in the average.
      const limitedMs = Math.min(timeMs, this.times.longPollMs)
      sample.timed += count
      sample.sumMs += limitedMs * count
      sample.sumSquares += limitedMs ** 2 * count
    }
    this.times.add(found, elapsedMs)
    this.#estimator ??= new ServiceLoadEstimator()
    this.load = this.#estimator.add(sample, reading, elapsedMs)
    this.silence.add(reading, elapsedMs)
    this.load.inFlight += this.silence.abandoned
    this.opening = smooth(this.opening, reading.opening, elapsedMs)
    this.uncountedInNode = transfers - this.opening
    this.uncounted = this.uncountedInNode + this.#estimator.lateInFlight + this.silence.abandoned
    const newFlows = reading.redirected + (1_000 * reading.opened) / Math.max(1, elapsedMs)
    this.newFlows = smooth(this.newFlows, newFlows, elapsedMs, ACTIVITY_MS)
    return sample
  }
}
