/** Keeps the ports and VIPs that a reload has removed from a service in the table while they have connections. Pure. */
import { OFFERS_MAX } from '../../../gossip/offers.ts'
import { formatPortRange, withoutPorts, type PortRange } from '../../base/config/ports.ts'
import type { Service } from './service.ts'
import { PortIndex, ServiceTable } from './table.ts'

/** Returns the parts of a service that no service in the table covers, as one service for each distinct set of ports. */
export function uncovered(service: Service, table: Pick<ServiceTable, 'overlapping'>): Service[] {
  const without = (ports: readonly PortRange[], vip?: string) => {
    const covered = ports.flatMap((own) => table.overlapping(service.protocol, own, vip).map(({ range }) => range))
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
  if (removed.length === 0) return table
  const added: Service[] = []
  const names = new Set(table.all.map(({ name }) => name))
  const index = new PortIndex()
  const overlapping: PortIndex['overlapping'] = (...at) => [...table.overlapping(...at), ...index.overlapping(...at)]
  for (const service of removed) {
    for (const part of uncovered(service, { overlapping })) {
      if (names.size >= OFFERS_MAX) break
      const name = unusedName(part.name, names, suffix)
      names.add(name)
      added.push({ ...part, name })
      index.add(part)
    }
  }
  return added.length === 0 ? table : new ServiceTable([...table.all, ...added])
}

function unusedName(name: string, used: ReadonlySet<string>, suffix: string): string {
  let unused = name
  for (let count = 1; used.has(unused); count++) unused = `${name} (${suffix}${count === 1 ? '' : ` ${count}`})`
  return unused
}
