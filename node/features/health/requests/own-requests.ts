/** Measures this node's requests for load source `requests`, and reports why if they cannot be measured. */
import { isSharedSlot } from '../../../../datapath/delivery/service-slots.ts'
import type { RequestMeter } from '../../../../datapath/requests/request-meter.ts'
import { LISTED_SERVICES_MAX } from '../../../../gossip/members/request-fields.ts'
import type { RequestFigures } from '../../../../gossip/types.ts'
import { RequestLoadEstimator } from '../../../../policy/requests/request-load.ts'
import type { Config } from '../../../base/config/keys.ts'
import { Memo } from '../../../base/memo.ts'
import type { Service } from '../../../state/services/service.ts'
import type { Slots } from '../../../routing/slots.ts'
import { LoadPush, type PushAccess } from './load-push.ts'
import { OwnService } from './own-service.ts'
import { meanMsOf, type ServiceFigures } from './service-times.ts'

export interface MeterAccess {
  /** Undefined in NAT mode, and if the host cannot run the eBPF programs that deliver connections to local sockets. */
  meter: RequestMeter | undefined
  /** Whether all interfaces have the tc egress filter; undefined until the filters are attached. */
  seesReplies: () => boolean | undefined
  monotonicMs: () => number
  push?: PushAccess | undefined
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
/**
 * A report lists this many services, divided by the number of nodes, and at least one. A gossip message has a fixed
 * size, so longer reports would spread more slowly in a large cluster.
 */
const LISTED_IN_CLUSTER = 128

export class OwnRequests {
  /** By name. The services of other nodes are included, because the meter also counts redirected connections. */
  services: ReadonlyMap<string, OwnService> = new Map()
  /** The services with recent flows, busiest first. The others need no updates. */
  active: OwnService[] = []
  /** Number of times that the meter was read. */
  readings = 0
  /** Number of nodes in the cluster. */
  nodes = 1
  /** Undefined without the eBPF datapath. */
  readonly push: LoadPush | undefined
  readonly #access: MeterAccess
  readonly #configured = new Memo<void>()
  #isOn = false
  #slots: Slots = new Map()
  #estimator = new RequestLoadEstimator()
  #load: RequestFigures | undefined
  #readMs = -Infinity
  #responses = 0
  #unanswered = 0

  constructor(access: MeterAccess) {
    this.#access = access
    this.push = access.push && access.meter && new LoadPush(access.push, access.meter)
  }

  /** Starts or stops measuring. Services that a reload keeps also keep their measurements. */
  configure({ load }: Pick<Config, 'load'>, slots: Slots): void {
    this.#configured.get([load.source, slots], () => this.#configure(load.source === 'requests', slots))
  }

  #configure(isOn: boolean, slots: Slots): void {
    const [wasOn, before] = [this.#isOn, this.services]
    this.#slots = slots
    this.#isOn = isOn
    const metered = new Map<string, number[]>()
    for (const [service, assigned] of isOn ? slots : []) {
      for (const slot of assigned) {
        const name = meteredName(service, slot)
        metered.set(name, [...new Set(metered.get(name)).add(slot)])
      }
    }
    this.services = new Map(metered.keys().map((name) => [name, before.get(name) ?? new OwnService(name)]))
    this.active = this.active.filter(({ name }) => metered.has(name))
    this.#access.meter?.configure(metered)
    if (wasOn && isOn) return
    this.#estimator = new RequestLoadEstimator()
    this.#load = undefined
    this.#responses = this.#unanswered = 0
  }

  /**
   * Reads the meter if a read is due.
   * @returns this node's request load; undefined while load is measured in flows
   */
  measure(): RequestFigures | undefined {
    const { meter, monotonicMs } = this.#access
    if (meter === undefined || !this.#isOn) return undefined
    const nowMs = monotonicMs()
    if (nowMs - this.#readMs >= READING_GAP_MS) this.#read(meter, nowMs)
    return this.problem === undefined ? this.#load : undefined
  }

  /** Why requests cannot be measured although the load source is `requests`. */
  get problem(): string | undefined {
    if (!this.#isOn) return undefined
    if (this.#access.meter === undefined) return 'measuring requests needs eBPF, and does not work in NAT mode'
    if (this.#access.seesReplies() === false) return 'an interface has no tc egress hook, so responses cannot be seen'
    if (this.#responses === 0 && this.#unanswered >= UNANSWERED_MAX) return 'no response has been seen so far'
    return undefined
  }

  /** Returns the figures of the services that this node runs. */
  figuresOf(services: readonly Service[]): ServiceFigures[] {
    const names = services.flatMap((one) => this.#slots.get(one)?.map((slot) => meteredName(one, slot)) ?? [])
    return [...new Set(names)].flatMap((name) => this.services.get(name)?.times.figures ?? [])
  }

  #read(meter: RequestMeter, nowMs: number): void {
    const elapsedMs = Number.isFinite(this.#readMs) ? nowMs - this.#readMs : 0
    const readings = meter.read(nowMs, (name) => this.services.get(name)!.times.longPollMs)
    const services = new Set(this.active)
    for (const [name, reading] of readings) {
      services.add(this.services.get(name)!)
      this.#unanswered += reading.unanswered
    }
    const sample = { inFlight: 0, responses: 0, overlapped: 0, timed: 0, sumMs: 0, sumSquares: 0 }
    this.active = []
    for (const service of services) {
      const reading = readings.get(service.name)
      const part = service.add(reading, elapsedMs)
      sample.inFlight += part.inFlight
      sample.responses += part.responses
      sample.overlapped += part.overlapped
      sample.timed += part.timed
      sample.sumMs += part.sumMs
      sample.sumSquares += part.sumSquares
      if (reading !== undefined || service.hasLoad) this.active.push(service)
      else service.reset()
    }
    this.active.sort((a, b) => b.activity - a.activity)
    this.push?.update(readings, nowMs)
    this.readings++
    this.#readMs = nowMs
    this.#responses += sample.responses
    this.#load = { ...this.#estimator.add(sample, elapsedMs), detail: this.#detail() }
  }

  #detail(): NonNullable<RequestFigures['detail']> {
    const loaded = this.active.filter(({ hasLoad }) => hasLoad)
    const count = Math.max(1, Math.min(LISTED_SERVICES_MAX, Math.floor(LISTED_IN_CLUSTER / this.nodes)))
    return {
      services: loaded.slice(0, count).map(({ key, load }) => ({ key, ...load })),
      isComplete: loaded.length <= count,
      meanMs: meanMsOf(loaded.map(({ times }) => times)),
    }
  }
}

function meteredName({ name }: Service, slot: number): string {
  return isSharedSlot(slot) ? OTHER_SERVICES : name
}
