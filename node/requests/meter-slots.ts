/**
 * Assigns services to the slots of the request meter. The meter tells requests apart only by protocol and port, and has
 * fewer slots than there can be services. Pure.
 */
import { METER_SLOTS, type MeterSlot } from '../../datapath/delivery.ts'
import { toNodePort } from '../services/node-ports.ts'
import { serviceName, type Service } from '../services/service.ts'

export interface NamedSlot {
  /** Name in status output and metrics; undefined if the slot has no service that this node runs. */
  readonly name: string | undefined
  readonly ports: MeterSlot
}

/** Name of the slot that the local services without a slot of their own share. */
export const OTHER_SERVICES = 'other services'

interface Group {
  name: string
  readonly services: Service[]
}

/**
 * Returns the slots in order. A name keeps its place in `before`. The last slot takes all remaining services, including
 * those of other nodes, because the meter also counts the connections that this node redirects.
 */
export function assignSlots(
  services: readonly Service[],
  isLocal: (service: Service) => boolean,
  before: readonly NamedSlot[],
): NamedSlot[] {
  const waiting = new Map(groupByPort(services.filter(isLocal)).map((group) => [group.name, group]))
  const take = (name: string | undefined): Group | undefined => {
    const group = waiting.get(name ?? '')
    waiting.delete(name ?? '')
    return group
  }
  const placed = before.slice(0, METER_SLOTS - 1).map(({ name }) => take(name))
  for (let i = 0; i < METER_SLOTS - 1 && waiting.size > 0; i++) placed[i] ??= take(waiting.keys().next().value)
  const slots = placed
    .slice(0, placed.findLastIndex((group) => group !== undefined) + 1)
    .map((group) => ({ name: group?.name, ports: portsOf(group?.services ?? []) }))
  const rest = [...[...waiting.values()].flatMap((group) => group.services), ...services.filter((one) => !isLocal(one))]
  if (rest.length === 0) return slots
  return [...slots, { name: waiting.size > 0 ? OTHER_SERVICES : undefined, ports: portsOf(rest) }]
}

/** Groups the services that share a port on different VIPs. Such a group is named after the port, such as `tcp/443`. */
function groupByPort(services: readonly Service[]): Group[] {
  const groups: Group[] = []
  const owners = { tcp: new Uint16Array(65_536), udp: new Uint16Array(65_536) }
  for (const service of services) {
    const { protocol, ports } = service
    const owner = owners[protocol]
    const shared = ports
      .map(({ first, last }) => ({ first, place: owner.subarray(first, last + 1).findIndex((number) => number > 0) }))
      .find(({ place }) => place >= 0)
    const port = shared && shared.first + shared.place
    const number = port === undefined ? groups.push({ name: service.name, services: [] }) : owner[port]!
    const group = groups[number - 1]!
    if (port !== undefined && group.services.length === 1) group.name = serviceName({ protocol, port })
    group.services.push(service)
    for (const { first, last } of ports) owner.fill(number, first, last + 1)
  }
  return groups
}

function portsOf(services: readonly Service[]): MeterSlot {
  return services.flatMap(({ protocol, ports }) => ports.map((range) => toNodePort(protocol, range)))
}
