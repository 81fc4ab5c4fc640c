/** Converts services and their groups to the datapath's lookup entries: VIP, protocol and ports. Pure. */
import { isDeepStrictEqual } from 'node:util'
import { ipNumber, isIpv6Text } from '../../datapath/addresses.ts'
import type { SnapshotAccess, SnapshotService } from '../../datapath/snapshot.ts'
import { withoutPorts, type PortRange } from '../config/ports.ts'
import type { ServiceGroups } from './groups.ts'
import type { Service } from './service.ts'
import type { Slots } from './slots.ts'
import type { ServiceTable } from './table.ts'

export interface Frontends {
  services: SnapshotService[]
  access?: readonly SnapshotAccess[]
}

/** @returns entries whose ports do not overlap at the same address */
export function frontendsOf(
  table: ServiceTable,
  { groupOf, ipv6GroupOf = groupOf, byVip }: ServiceGroups,
  slots?: Slots,
): Frontends {
  const { lists, listOf } = accessOf(table)
  const vipGroups = Map.groupBy(byVip, ({ service }) => service)
  const services = table.all.flatMap((service, place) => {
    const assigned = slots?.get(service)
    const slotOf = (port: number) =>
      assigned![service.ports.findIndex(({ first, last }) => first <= port && port <= last)]!
    const entries = (ports: readonly PortRange[], fields: Pick<SnapshotService, 'table' | 'ipv6Table' | 'address'>) =>
      ports.map(({ first, last }): SnapshotService => ({
        protocol: service.protocol === 'tcp' ? 6 : 17,
        port: first,
        ...(last > first && { lastPort: last }),
        ...(assigned && { slot: slotOf(first) }),
        ...fields,
        ...(listOf[place] !== undefined && { access: listOf[place] }),
      }))
    const [ipv4, ipv6] = [groupOf[place]!, ipv6GroupOf[place]!]
    const own = new Map(vipGroups.get(place)?.map(({ address, group }) => [address, group]))
    if (service.vips !== undefined) {
      return service.vips.flatMap((vip) =>
        entries(service.ports, { address: ipNumber(vip), table: own.get(vip) ?? (isIpv6Text(vip) ? ipv6 : ipv4) }),
      )
    }
    const takenAt = (vip: string) => table.listing(service.protocol, vip).flatMap(({ ports }) => ports)
    return [
      ...entries(service.ports, { table: ipv4, ...(ipv6 !== ipv4 && { ipv6Table: ipv6 }) }),
      ...[...own].flatMap(([vip, group]) =>
        entries(withoutPorts(service.ports, takenAt(vip)), { address: ipNumber(vip), table: group }),
      ),
    ]
  })
  return { services, ...(lists.length > 0 && { access: lists }) }
}

/** Returns the same frontends as long as they are equal, because the datapath recompiles them when it gets new ones. */
export class FrontendCache {
  #last: { table: ServiceTable; groups: ServiceGroups; slots: Slots | undefined; frontends: Frontends } | undefined

  get(table: ServiceTable, groups: ServiceGroups, slots?: Slots): Frontends {
    const last = this.#last
    if (last?.table === table && last.groups === groups && last.slots === slots) return last.frontends
    const made = frontendsOf(table, groups, slots)
    const frontends = isDeepStrictEqual(made, last?.frontends) ? last!.frontends : made
    this.#last = { table, groups, slots, frontends }
    return frontends
  }
}

interface Access {
  /** The distinct pairs of allow and deny lists. */
  lists: SnapshotAccess[]
  /** Index into `lists` for each service. */
  listOf: (number | undefined)[]
}

/** The datapath recompiles the lists when it gets a new array, so the result is cached. */
const accesses = new WeakMap<ServiceTable, Access>()

function accessOf(table: ServiceTable): Access {
  const known = accesses.get(table)
  if (known !== undefined) return known
  const lists: SnapshotAccess[] = []
  const indices = new Map<string, number>()
  const listOf = table.all.map(({ allow, deny }: Service) => {
    if (allow === undefined && deny === undefined) return undefined
    const list = { ...(allow && { allow }), ...(deny && { deny }) }
    const key = JSON.stringify(list)
    if (!indices.has(key)) indices.set(key, lists.push(list) - 1)
    return indices.get(key)
  })
  accesses.set(table, { lists, listOf })
  return { lists, listOf }
}
