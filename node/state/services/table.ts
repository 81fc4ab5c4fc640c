/**
 * The service table: the definitions of all services as one immutable value, with lookups by name, VIP and port.
 *
 * A connection belongs to the service that lists its VIP and port, or else to the service without `vips` that lists its
 * port.
 */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { hasGate } from '../../base/config/gates.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hasPort, mergePorts, nameOfEntry, portsOfEntry, type PortRange } from '../../base/config/ports.ts'
import type { Service } from './service.ts'

type Protocol = Service['protocol']

export class ServiceTable {
  readonly all: readonly Service[]
  /** Whether every service lists its VIPs. */
  readonly listsVips: boolean
  /** Whether any service `hasGate`. */
  readonly hasGates: boolean
  readonly hasAffinity: boolean
  /** Services by protocol and VIP. */
  readonly #byScope = new Map<string, Service[]>()
  readonly #places: ReadonlyMap<string, number>
  readonly #ports: Partial<Record<Protocol, PortRange[]>> = {}
  #vips: ReadonlyMap<number, string> | undefined

  /** @param all services with unique names, and without overlapping ports at the same VIP */
  constructor(all: readonly Service[]) {
    this.all = all
    this.listsVips = all.every(({ vips }) => vips !== undefined)
    this.hasGates = all.some(hasGate)
    this.hasAffinity = all.some(({ affinity }) => affinity !== undefined)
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

/** Returns the services that a configuration file lists. */
export function serviceTableOf({ services }: Pick<ConfigFile, 'services'>): ServiceTable {
  return new ServiceTable(
    services.map((entry) => {
      const ports = portsOfEntry(entry)
      return { ...entry, name: nameOfEntry(entry), port: ports[0]!.first, ports }
    }),
  )
}
