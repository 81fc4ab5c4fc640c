/** Measures this node's requests for load source `requests`, and reports why if they cannot be measured. */
import { isSharedSlot } from '../../datapath/delivery/service-slots.ts'
import type { RequestMeter } from '../../datapath/requests/request-meter.ts'
import { type RequestLoad, RequestLoadEstimator, smooth } from '../../policy/requests/request-load.ts'
import type { Config } from '../config/keys.ts'
import type { Service } from '../services/service.ts'
import type { Slots } from '../routing/slots.ts'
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
/** The name under which the ports without a slot of their own are measured. */
const OTHER_SERVICES = 'other services'

export class OwnRequests {
  /**
   * Correction to add to the datapath's count of requests in flight: the number of large transfers in progress, minus
   * the average number of half-open connections.
   */
  uncounted = 0
  readonly #access: MeterAccess
  /** Inputs of the last `configure`. */
  #madeOf: readonly unknown[] = []
  #isOn = false
  /** By name. The services of other nodes are included, because the meter also counts redirected connections. */
  #services = new Map<string, ServiceTimes>()
  #slots: Slots = new Map()
  /** The services with recent requests. The others need no updates. */
  readonly #active = new Set<ServiceTimes>()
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
  configure(config: Pick<Config, 'load'>, slots: Slots): void {
    const madeOf = [config.load.source, slots]
    if (madeOf.every((part, i) => part === this.#madeOf[i])) return
    this.#madeOf = madeOf
    this.#slots = slots
    const [wasOn, before] = [this.#isOn, this.#services]
    this.#isOn = config.load.source === 'requests'
    const metered = new Map<string, number[]>()
    for (const [service, assigned] of this.#isOn ? slots : []) {
      for (const slot of assigned) {
        const name = meteredName(service, slot)
        metered.set(name, [...new Set(metered.get(name)).add(slot)])
      }
    }
    this.#services = new Map(metered.keys().map((name) => [name, before.get(name) ?? new ServiceTimes(name)]))
    for (const times of this.#active) if (!metered.has(times.service)) this.#active.delete(times)
    this.#access.meter?.configure(metered)
    if (wasOn && this.#isOn) return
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
    if (meter === undefined || !this.#isOn) return undefined
    const nowMs = monotonicMs()
    if (nowMs - this.#readMs >= READING_GAP_MS) this.#read(meter, nowMs)
    return this.problem === undefined ? this.#load : undefined
  }

  /** Why requests cannot be measured although the configuration asks for it. */
  get problem(): string | undefined {
    if (!this.#isOn) return undefined
    if (this.#access.meter === undefined) return 'request metering needs eBPF and does not work with addressing: nat'
    if (this.#access.seesReplies() === false) return 'an interface has no tc egress hook, so responses cannot be seen'
    if (this.#responses === 0 && this.#unanswered >= UNANSWERED_MAX) return 'no response has been seen so far'
    return undefined
  }

  /** Returns the figures of the services that this node runs. */
  figuresOf(services: readonly Service[]): ServiceFigures[] {
    const names = services.flatMap((one) => this.#slots.get(one)?.map((slot) => meteredName(one, slot)) ?? [])
    return [...new Set(names)].flatMap((name) => this.#services.get(name)?.figures ?? [])
  }

  #read(meter: RequestMeter, nowMs: number): void {
    const elapsedMs = Number.isFinite(this.#readMs) ? nowMs - this.#readMs : 0
    const longPollMs = (name: string): number => this.#services.get(name)!.longPollMs
    const { services, opening: awaitingFirstRequest } = meter.read(nowMs, longPollMs)
    const sample = { inFlight: 0, responses: 0, timed: 0, sumMs: 0, sumSquares: 0 }
    let transfers = 0
    for (const [name, reading] of services) {
      this.#active.add(this.#services.get(name)!)
      transfers += reading.transfers
      sample.inFlight += reading.waiting + reading.transfers
      sample.responses += reading.responses
      this.#unanswered += reading.unanswered
      for (const [timeMs, count] of reading.times) {
        // Cap the response time, so that one long poll does not outweigh a hundred ordinary responses in the average.
        const limitedMs = Math.min(timeMs, longPollMs(name))
        sample.timed += count
        sample.sumMs += limitedMs * count
        sample.sumSquares += limitedMs ** 2 * count
      }
    }
    for (const times of this.#active) {
      times.add(services.get(times.service), elapsedMs)
      if (times.isIdle) this.#active.delete(times)
    }
    this.#readMs = nowMs
    this.#responses += sample.responses
    this.#awaitingFirstRequest = smooth(this.#awaitingFirstRequest, awaitingFirstRequest, elapsedMs)
    this.uncounted = transfers - this.#awaitingFirstRequest
    this.#load = this.#estimator.add(sample, elapsedMs)
  }
}

function meteredName({ name }: Service, slot: number): string {
  return isSharedSlot(slot) ? OTHER_SERVICES : name
}
