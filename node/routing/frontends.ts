/** Converts services to the datapath's lookup entries: VIP, protocol and ports. Pure. */
import { ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'
import type { SnapshotAccess, SnapshotService } from '../../datapath/snapshot.ts'
import { checkOf } from '../base/config/implied-check.ts'
import { WEB_PORTS, withoutPorts, type PortRange } from '../base/config/ports.ts'
import type { Service } from '../state/services/service.ts'
import type { Slots } from './slots.ts'
import type { ServiceTable } from '../state/services/table.ts'

export interface Frontends {
  services: SnapshotService[]
  access?: readonly SnapshotAccess[]
}

/** The routing tables of a service, each with its index in the snapshot. */
export interface ServiceTables {
  readonly table: { readonly index: number }
  readonly ipv6Table: { readonly index: number }
  /** The VIPs that have their own table. */
  readonly byVip: ReadonlyMap<string, { readonly index: number }>
}

/** @returns entries whose ports do not overlap at the same address */
export function frontendsOf(
  table: ServiceTable,
  tablesOf: (service: string) => ServiceTables,
  slots?: Slots,
): Frontends {
  const { lists, listOf } = accessOf(table)
  const services = table.all.flatMap((service, place) => {
    const assigned = slots?.get(service)
    // A Kubernetes Service may have thousands of ports. Only the remainder of a split range needs a search.
    const places = new Map(assigned && service.ports.map(({ first }, at) => [first, at]))
    const slotOf = (port: number) =>
      assigned![places.get(port) ?? service.ports.findIndex(({ first, last }) => first <= port && port <= last)]!
    const entries = (ports: readonly PortRange[], fields: Pick<SnapshotService, 'table' | 'ipv6Table' | 'address'>) =>
      ports.map(({ first, last }): SnapshotService => ({
        protocol: service.protocol === 'tcp' ? 6 : 17,
        port: first,
        ...(last > first && { lastPort: last }),
        ...(last === first && isWebPort(service, first) && { isWeb: true }),
        ...(assigned && { slot: slotOf(first) }),
        ...fields,
        ...(listOf[place] !== undefined && { access: listOf[place] }),
      }))
    const tables = tablesOf(service.name)
    const [ipv4, ipv6, own] = [tables.table.index, tables.ipv6Table.index, tables.byVip]
    if (service.vips !== undefined) {
      return service.vips.flatMap((vip) =>
        entries(service.ports, {
          address: ipNumber(vip),
          table: own.get(vip)?.index ?? (isIpv6Text(vip) ? ipv6 : ipv4),
        }),
      )
    }
    const takenAt = (vip: string) => table.listing(service.protocol, vip).flatMap(({ ports }) => ports)
    return [
      ...entries(service.ports, { table: ipv4, ...(ipv6 !== ipv4 && { ipv6Table: ipv6 }) }),
      ...[...own].flatMap(([vip, { index }]) =>
        entries(withoutPorts(service.ports, takenAt(vip)), { address: ipNumber(vip), table: index }),
      ),
    ]
  })
  return { services, ...(lists.length > 0 && { access: lists }) }
}

/** An `http` check proves no web server: clustered stores such as MinIO replicate through the port that it tests. */
function isWebPort(service: Service, port: number): boolean {
  const check = checkOf(service)
  const isChecked = check?.type === 'web' && port === (check.port ?? service.port)
  return service.protocol === 'tcp' && (WEB_PORTS.has(port) || isChecked)
}

interface Access {
  /** The distinct pairs of allow and deny lists. */
  lists: SnapshotAccess[]
  /** Index into `lists` for each service. */
  listOf: (number | undefined)[]
}

/** The datapath recompiles the lists when it gets a new array, so the result is cached. */
const accesses = new WeakMap<ServiceTable, Access>()

export function accessOf(table: ServiceTable): Access {
  const known = accesses.get(table)
  if (known !== undefined) return known
  const lists: SnapshotAccess[] = []
  const indices = new Map<string, number>()
  const listOf = table.all.map(({ allow, deny }: Service) => {
    if (allow === undefined && deny === undefined) return undefined
    const list = { ...(allow && { allow }), ...(deny && { deny }) }
    const key = JSON.stringify(list)
    return indices.getOrInsertComputed(key, () => lists.push(list) - 1)
  })
  accesses.set(table, { lists, listOf })
  return { lists, listOf }
}
