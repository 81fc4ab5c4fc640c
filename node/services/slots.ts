/** Gives each port and port range of each service a slot (datapath/delivery/service-slots.ts). */
import { ipNumber } from '../../datapath/addresses.ts'
import type { ServiceSlots } from '../../datapath/delivery.ts'
import { toNodePort } from './node-ports.ts'
import { runsOn, type Selectable, type Service } from './service.ts'
import { serviceTableOf, type ServiceConfig, type ServiceTable } from './table.ts'

/** The slots of each service, in the order of its `ports`. */
export type Slots = ReadonlyMap<Service, readonly number[]>

export class SlotAssigner {
  readonly #slots: Pick<ServiceSlots, 'assign'> | undefined
  #table: ServiceTable | undefined
  #assigned: Slots = new Map()

  /** @param slots undefined without transparent delivery; no service then has slots */
  constructor(slots?: Pick<ServiceSlots, 'assign'>) {
    this.#slots = slots
  }

  /** Returns the same object until the services change. */
  update(config: ServiceConfig & Selectable): Slots {
    const table = serviceTableOf(config)
    if (table === this.#table || this.#slots === undefined) return this.#assigned
    this.#table = table
    // This node's own services come first, in case the slots run out.
    const services = table.all.toSorted((a, b) => Number(runsOn(b, config)) - Number(runsOn(a, config)))
    const slots = this.#slots.assign(
      services.flatMap(({ protocol, ports, vips }) => {
        const addresses = vips?.map(ipNumber)
        return ports.map((range) => ({ ...toNodePort(protocol, range), ...(addresses && { addresses }) }))
      }),
    )
    return (this.#assigned = new Map(services.map((service) => [service, slots.splice(0, service.ports.length)])))
  }
}
