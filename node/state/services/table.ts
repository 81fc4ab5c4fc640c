/**
 * The service table: the definitions of all services as one immutable value, with lookups by name, VIP and port.
 *
 * A connection belongs to the service that lists its VIP and port, or else to the service without `vips` that lists its
 * port.
 */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { hasGate } from '../../base/config/gates.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { mergePorts, nameOfEntry, portsOfEntry, type PortRange } from '../../base/config/ports.ts'
import type { Service } from './service.ts'

type Protocol = Service['protocol']

/** The port ranges of services by protocol and VIP, for binary search. Ranges at the same VIP must not overlap. */
export class PortIndex {
  readonly #byScope = new Map<string, { range: PortRange; service: Service }[]>()

  add(service: Service): void {
    for (const vip of service.vips ?? [undefined]) {
      const sorted = this.#byScope.getOrInsertComputed(scopeKey(service.protocol, vip), () => [])
      for (const range of service.ports) sorted.splice(placeFrom(sorted, range.first), 0, { range, service })
    }
  }

  /** Returns what overlaps a range, of the services that list this VIP or, without a VIP, of those that list none. */
  overlapping(protocol: Protocol, { first, last }: PortRange, vip?: string) {
    const sorted = this.#byScope.get(scopeKey(protocol, vip)) ?? []
    const from = placeFrom(sorted, first)
    let to = from
    while (to < sorted.length && sorted[to]!.range.first <= last) to++
    return sorted.slice(from, to)
  }
}

/** Returns the place of the first range that does not end before a port. */
function placeFrom(sorted: readonly { range: PortRange }[], port: number): number {
  let [low, high] = [0, sorted.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (sorted[middle]!.range.last < port) low = middle + 1
    else high = middle
  }
  return low
}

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
  #index: PortIndex | undefined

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

  /** See `PortIndex`. */
  overlapping(protocol: Protocol, range: PortRange, vip?: string): ReturnType<PortIndex['overlapping']> {
    if (this.#index === undefined) {
      this.#index = new PortIndex()
      for (const service of this.all) this.#index.add(service)
    }
    return this.#index.overlapping(protocol, range, vip)
  }

  /** Returns the service of a connection. Without an address, only services without `vips` are considered. */
  find(protocol: Protocol, port: number, address?: string): Service | undefined {
    const at = (vip?: string) => this.overlapping(protocol, { first: port, last: port }, vip)[0]?.service
    return (address === undefined ? undefined : at(address)) ?? at()
  }

  /** Returns those of the given addresses at which a port of the service, by default the first, belongs to it. */
  addressesOf(service: Service, addresses: readonly string[], port = service.port): string[] {
    const { protocol, vips } = service
    if (vips !== undefined) return addresses.filter((address) => vips.includes(address))
    return addresses.filter((address) => this.overlapping(protocol, { first: port, last: port }, address).length === 0)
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

const tables = new WeakMap<ConfigFile['services'], ServiceTable>()

/** Returns the services that a configuration file lists; the same table for the same list. */
export function serviceTableOf({ services }: Pick<ConfigFile, 'services'>): ServiceTable {
  const serviceOf = (entry: (typeof services)[number]): Service => {
    const ports = portsOfEntry(entry)
    return { ...entry, name: nameOfEntry(entry), port: ports[0]!.first, ports }
  }
  return tables.getOrInsertComputed(services, () => new ServiceTable(services.map(serviceOf)))
}
