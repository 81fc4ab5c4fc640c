/** Measures this node's requests for load source `requests`, and reports why if they cannot be measured. */
import type { RequestMeter } from '../../datapath/requests/request-meter.ts'
import { type RequestLoad, RequestLoadEstimator, smooth } from '../../policy/requests/request-load.ts'
import type { Config } from '../config/keys.ts'
import { serviceName } from '../services/service.ts'
import { servicesOf, type ServiceConfig } from '../services/table.ts'
import { type ServiceFigures, ServiceTimes } from './service-times.ts'

export interface MeterAccess {
  /** Undefined in NAT mode, and if the host cannot run the eBPF programs that deliver connections to local sockets. */
  meter: RequestMeter | undefined
  /** Whether all interfaces have the tc egress filter; undefined until the filters are attached. */
  seesReplies: () => boolean | undefined
  monotonicMs: () => number
}

/**
 * Minimum interval between reads of the request meter. Control loop rounds can be more frequent, but more reads would
 * not be useful.
 */
const READING_GAP_MS = 80
/** If this many requests time out before any response is seen, responses are assumed to bypass the meter. */
const UNANSWERED_MAX = 20

export class OwnRequests {
  /**
   * Correction to add to the datapath's count of requests in flight: the number of large transfers in progress, minus
   * the average number of half-open connections.
   */
  uncounted = 0
  readonly #access: MeterAccess
  #key = ''
  #services: ServiceTimes[] = []
  #estimator = new RequestLoadEstimator()
  #load: RequestLoad | undefined
  #readMs = -Infinity
  #awaitingFirstRequest = 0
  #responses = 0
  #unanswered = 0

  constructor(access: MeterAccess) {
    this.#access = access
  }

  /** Starts or stops measuring. Nothing changes while the source and the service ports stay the same. */
  configure(config: ServiceConfig & Pick<Config, 'load'>): void {
    const measured = config.load.source === 'requests' ? servicesOf(config) : []
    const names = measured.map(serviceName)
    if (names.join() === this.#key) return
    this.#key = names.join()
    this.#access.meter?.configure(measured)
    this.#services = names.map((name) => new ServiceTimes(name))
    this.#estimator = new RequestLoadEstimator()
    this.#load = undefined
    this.#responses = this.#unanswered = 0
  }

  /**
   * Reads the meter if a read is due.
   * @returns this node's request load; undefined while load is measured in flows
   */
  measure(): RequestLoad | undefined {
    const { meter, monotonicMs } = this.#access
    if (meter === undefined || this.#services.length === 0) return undefined
    const nowMs = monotonicMs()
    if (nowMs - this.#readMs >= READING_GAP_MS) this.#read(meter, nowMs)
    return this.problem === undefined ? this.#load : undefined
  }

  /** Why requests cannot be measured although the configuration asks for it. */
  get problem(): string | undefined {
    if (this.#services.length === 0) return undefined
    if (this.#access.meter === undefined) return 'request metering needs eBPF and does not work with addressing: nat'
    if (this.#access.seesReplies() === false) return 'an interface has no tc egress hook, so responses cannot be seen'
    if (this.#responses === 0 && this.#unanswered >= UNANSWERED_MAX) return 'no response has been seen so far'
    return undefined
  }

  get services(): ServiceFigures[] {
    return this.#services.map(({ figures }) => figures)
  }

  #read(meter: RequestMeter, nowMs: number): void {
    const elapsedMs = Number.isFinite(this.#readMs) ? nowMs - this.#readMs : 0
    const longPollMs = this.#services.map((times) => times.longPollMs)
    const { services, opening: awaitingFirstRequest } = meter.read(nowMs, longPollMs)
    const sample = { inFlight: 0, responses: 0, timed: 0, sumMs: 0, sumSquares: 0 }
    let transfers = 0
    services.forEach((reading, i) => {
      this.#services[i]!.add(reading, elapsedMs)
      transfers += reading.transfers
      sample.inFlight += reading.waiting + reading.transfers
      sample.responses += reading.responses
      this.#unanswered += reading.unanswered
      for (const [timeMs, count] of reading.times) {
        // Cap the response time, so that one long poll does not outweigh a hundred ordinary responses in the average.
        const limitedMs = Math.min(timeMs, longPollMs[i]!)
        sample.timed += count
        sample.sumMs += limitedMs * count
        sample.sumSquares += limitedMs ** 2 * count
      }
    })
    this.#readMs = nowMs
    this.#responses += sample.responses
    this.#awaitingFirstRequest = smooth(this.#awaitingFirstRequest, awaitingFirstRequest, elapsedMs)
    this.uncounted = transfers - this.#awaitingFirstRequest
    this.#load = this.#estimator.add(sample, elapsedMs)
  }
}
