/** Selects the services that this node runs, and the addresses at which their health matters. Pure. */
import type { Config } from '../../../base/config/keys.ts'
import {
  isGossiped,
  runsOn,
  serviceName,
  singlePorts,
  type OwnService,
  type Service,
} from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

/** Returns the addresses at which a port belongs to the service; the same array on every call. */
export type AddressesOf = (service: OwnService) => readonly string[]

/** Returns the services whose health this node determines, with the ports on which their servers listen. */
export function localServices(config: Pick<Config, 'name' | 'labels'>, table: ServiceTable): Service[] {
  return table.all.filter((service) => isGossiped(service) && runsOn(service, config)).map(atTargetPort)
}

function atTargetPort(service: Service): Service {
  const { targetPort, transition } = service
  const ports = targetPort === undefined ? transition?.ports : [{ first: targetPort, last: targetPort }]
  return ports === undefined ? service : { ...service, port: ports[0]!.first, ports }
}

/** Returns one entry for each port of the services that needs a listener. Servers open range ports on demand. */
export function listeningPorts(services: readonly Service[]): Required<OwnService>[] {
  return services.flatMap(({ name, protocol, ports }) =>
    singlePorts({ ports }).map((port) => ({ name, protocol, port })),
  )
}

/**
 * Looks up the addresses of services among `addresses`. All services that apply to every address share one array, so
 * callers can cache by array.
 */
export function addressLookup(table: ServiceTable, addresses: readonly string[]): AddressesOf {
  const listed = addresses.filter((one) => table.listing('tcp', one).length + table.listing('udp', one).length > 0)
  const known = new Map<string, readonly string[]>()
  const find = (name: string, given: number): readonly string[] => {
    const service = table.all[table.placeOf(name)]
    if (service === undefined) return []
    const port = service.targetPort === undefined ? given : service.port
    const own = table.addressesOf(service, listed, port)
    if (service.vips !== undefined) return own
    return own.length === listed.length ? addresses : table.addressesOf(service, addresses, port)
  }
  return (service) => {
    const key = `${serviceName(service)} ${service.port}`
    return known.getOrInsertComputed(key, () => find(serviceName(service), service.port))
  }
}
