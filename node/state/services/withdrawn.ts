/** Keeps the ports and VIPs that a reload has removed from a service in the table while they have connections. Pure. */
import { OFFERS_MAX } from '../../../gossip/offers.ts'
import { formatPortRange, overlaps, withoutPorts, type PortRange } from '../../base/config/ports.ts'
import type { Service } from './service.ts'
import { ServiceTable } from './table.ts'

/** Returns the parts of a service that no service in the table covers, as one service for each distinct set of ports. */
export function uncovered(service: Service, table: Pick<ServiceTable, 'listing'>): Service[] {
  const without = (ports: readonly PortRange[], vip?: string) => {
    // This runs for each pair of services, so it must not allocate for those that do not overlap.
    const covered: PortRange[] = []
    for (const other of table.listing(service.protocol, vip))
      for (const range of other.ports) if (ports.some((own) => overlaps(own, range))) covered.push(range)
    return withoutPorts(ports, covered)
  }
  const ports = without(service.ports)
  if (ports.length === 0) return []
  if (service.vips === undefined) return [{ ...service, port: ports[0]!.first, ports }]
  const left = service.vips.map((vip) => ({ vip, ports: without(ports, vip) })).filter((one) => one.ports.length > 0)
  return [...Map.groupBy(left, (one) => one.ports.map(formatPortRange).join()).values()].map((same) => ({
    ...service,
    port: same[0]!.ports[0]!.first,
    ports: same[0]!.ports,
    vips: same.map(({ vip }) => vip),
  }))
}

/** Returns the table with the uncovered parts of removed services added, as far as they fit in the member record. */
export function withWithdrawn(table: ServiceTable, removed: readonly Service[], suffix = 'removed'): ServiceTable {
  const added: Service[] = []
  const names = new Set(table.all.map(({ name }) => name))
  const listing: ServiceTable['listing'] = (protocol, vip) => [
    ...table.listing(protocol, vip),
    ...added.filter((one) => one.protocol === protocol && (one.vips?.some((own) => own === vip) ?? vip === undefined)),
  ]
  for (const service of removed) {
    for (const part of uncovered(service, { listing })) {
      if (names.size >= OFFERS_MAX) break
      const name = unusedName(part.name, names, suffix)
      names.add(name)
      added.push({ ...part, name })
    }
  }
  return added.length === 0 ? table : new ServiceTable([...table.all, ...added])
}

function unusedName(name: string, used: ReadonlySet<string>, suffix: string): string {
  let unused = name
  for (let count = 1; used.has(unused); count++) unused = `${name} (${suffix}${count === 1 ? '' : ` ${count}`})`
  return unused
}
