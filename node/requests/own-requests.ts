/** Measures this node's requests for load source `requests`, and reports why if they cannot be measured. */
import type { RequestMeter } from '../../datapath/delivery.ts'
import { type RequestLoad, RequestLoadEstimator, smooth } from '../../policy/requests/request-load.ts'
import type { Config } from '../config/keys.ts'
import { runsOn } from '../services/service.ts'
import { servicesOf, type ServiceConfig } from '../services/table.ts'
import { assignSlots, type NamedSlot } from './meter-slots.ts'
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
  /** Inputs of the last `configure`. */
  #madeOf: readonly unknown[] = []
  #slots: readonly NamedSlot[] = []
  /** By slot. */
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

  /** Starts or stops measuring. Services that a reload keeps also keep their measurements. */
  configure(config: ServiceConfig & Pick<Config, 'load' | 'name' | 'labels'>): void {
    const madeOf = [config.load.source, servicesOf(config), config.labels]
    if (madeOf.every((part, i) => part === this.#madeOf[i])) return
    this.#madeOf = madeOf
    const before = this.#slots
    const measured = config.load.source === 'requests' ? servicesOf(config) : []
    const slots = assignSlots(measured, (service) => runsOn(service, config), before)
    if (slots.length === 0 && before.length === 0) return
    const renewed = [...slots.keys()].filter((i) => before[i] === undefined || before[i].name !== slots[i]!.name)
    const ports = slots.map((slot) => slot.ports)
    this.#slots = slots
    this.#services = slots.map(({ name = '' }, i) =>
      renewed.includes(i) ? new ServiceTimes(name) : this.#services[i]!,
    )
    if (slots.length > 0 && before.length > 0) {
      this.#access.meter?.update(ports, renewed)
      return
    }
    this.#access.meter?.configure(ports)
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
    return this.#services.filter((_, i) => this.#slots[i]!.name !== undefined).map(({ figures }) => figures)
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
