/** Gives each port and port range of each service a slot (datapath/delivery/service-slots.ts). */
import type { ServiceSlots } from '../../datapath/delivery/service-slots.ts'
import { ipNumber } from '../../system/ip/ip-text.ts'
import { failsClosed, gateLeaseMs, hasGate, needsDaemon } from '../base/config/gates.ts'
import type { Config } from '../base/config/keys.ts'
import { toNodePort } from '../state/services/node-ports.ts'
import { runsOn, type Selectable, type Service } from '../state/services/service.ts'
import type { StoredServices } from '../state/services/store.ts'
import type { ServiceTable } from '../state/services/table.ts'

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
  update({ table, backends }: StoredServices, self: Selectable & Pick<Config, 'exits'>, nowMs: number): Slots {
    if (table === this.#table || this.#slots === undefined) return this.#assigned
    // A reload must not interrupt a service. At a start, a peer may be active (roles/service-gates.ts), so only a gate
    // that the previous daemon left open gets a lease.
    const opensNewGate = this.#table !== undefined
    this.#table = table
    // Services with a gate and then this node's own services come first, in case the slots run out.
    const own = table.all.filter((service, place) => runsOn(service, self, backends[place]))
    const services = [...new Set([...table.all.filter(hasGate), ...own, ...table.all])]
    const slots = this.#slots.assign(
      services.flatMap((service) => {
        const { protocol, ports, vips } = service
        const { targetPort } = service.transition ?? service
        const addresses = vips && { addresses: vips.map(ipNumber) }
        const isGated = hasGate(service) && !service.transition?.isLocal
        const openUntilMs = needsDaemon(service) ? nowMs + gateLeaseMs(self) : undefined
        const needsOpenGate = failsClosed(service) || needsDaemon(service)
        const gate = isGated && { gate: { failsClosed: needsOpenGate, openUntilMs, opensNewGate, targetPort } }
        return ports.map((range) => ({ ...toNodePort(protocol, range), ...addresses, ...gate }))
      }),
    )
    return (this.#assigned = new Map(services.map((service) => [service, slots.splice(0, service.ports.length)])))
  }
}
