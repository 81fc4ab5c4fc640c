/**
 * The service table: all services of this node as one immutable value. Apart from validation, only this file reads
 * `services` in the configuration.
 *
 *     source ─▶ service table ─▶ eligibility per service and VIP ─▶ policy ─▶ snapshot ─▶ datapath
 *               table.ts         groups.ts                          policy/   frontends.ts
 *
 * A connection belongs to the service that lists its VIP and port, or else to the service without `vips` that lists its
 * port.
 */
import { ipNumber } from '../../datapath/addresses.ts'
import type { Config } from '../config/keys.ts'
import { hasPort, mergePorts, nameOfEntry, portsOfEntry, type PortRange } from '../config/ports.ts'
import type { Service } from './service.ts'

type Protocol = Service['protocol']

/** The configuration keys that the service table is made from. */
export type ServiceConfig = Pick<Config, 'services' | 'serviceTable'>

export class ServiceTable {
  readonly all: readonly Service[]
  /** Services by protocol and VIP. */
  readonly #byScope = new Map<string, Service[]>()
  readonly #places: ReadonlyMap<string, number>
  readonly #ports: Partial<Record<Protocol, PortRange[]>> = {}
  #vips: ReadonlyMap<number, string> | undefined

  /** @param all services with unique names, and without overlapping ports at the same VIP */
  constructor(all: readonly Service[]) {
    this.all = all
    this.#places = new Map(all.map(({ name }, place) => [name, place]))
    for (const service of all) {
      for (const key of (service.vips ?? [undefined]).map((vip) => scopeKey(service.protocol, vip))) {
        const listed = this.#byScope.get(key)
        if (listed === undefined) this.#byScope.set(key, [service])
        else listed.push(service)
      }
    }
  }

  /** Returns the index of the service with this name in `all`, or −1. */
  placeOf(name: string): number {
    return this.#places.get(name) ?? -1
  }

  /** Converts the datapath's number of a VIP to text. Returns undefined if no service lists the VIP. */
  vipOf(number: number): string | undefined {
    this.#vips ??= new Map(this.all.flatMap(({ vips = [] }) => vips.map((vip) => [ipNumber(vip), vip])))
    return this.#vips.get(number)
  }

  /** Returns the services that list this VIP, or the services without `vips` if no VIP is given. */
  listing(protocol: Protocol, vip?: string): readonly Service[] {
    return this.#byScope.get(scopeKey(protocol, vip)) ?? []
  }

  /** Returns the service of a connection. Without an address, only services without `vips` are considered. */
  find(protocol: Protocol, port: number, address?: string): Service | undefined {
    const at = (vip?: string) => this.listing(protocol, vip).find(({ ports }) => hasPort(ports, port))
    return (address === undefined ? undefined : at(address)) ?? at()
  }

  /** Returns those of the given addresses at which a port of the service, by default the first, belongs to it. */
  addressesOf(service: Service, addresses: readonly string[], port = service.port): string[] {
    const { protocol, vips } = service
    if (vips !== undefined) return addresses.filter((address) => vips.includes(address))
    return addresses.filter((address) => !this.listing(protocol, address).some(({ ports }) => hasPort(ports, port)))
  }

  /** Returns the ports of all services of a protocol, at any VIP. */
  ports(protocol: Protocol): readonly PortRange[] {
    return (this.#ports[protocol] ??= mergePorts(
      this.all.flatMap((one) => (one.protocol === protocol ? one.ports : [])),
    ))
  }
}

function scopeKey(protocol: Protocol, vip: string | undefined): string {
  return vip === undefined ? protocol : `${protocol} ${vip}`
}

const tables = new WeakMap<Config['services'], ServiceTable>()

/** Returns the service table of a configuration; the same object as long as the services do not change. */
export function serviceTableOf({ services, serviceTable }: ServiceConfig): ServiceTable {
  const known = serviceTable ?? tables.get(services)
  if (known !== undefined) return known
  const table = new ServiceTable(
    services.map((entry) => {
      const ports = portsOfEntry(entry)
      return { ...entry, name: nameOfEntry(entry), port: ports[0]!.first, ports }
    }),
  )
  tables.set(services, table)
  return table
}

/** Returns the services of a configuration; the same array as long as they do not change. */
export function servicesOf(config: ServiceConfig): readonly Service[] {
  return serviceTableOf(config).all
}
