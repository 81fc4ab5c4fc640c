/** Converts the ports of services to the form that the host's filters and eBPF tables use. Pure. */
import type { NodePort } from '../../datapath/host/plan.ts'
import { mergePorts, type PortRange } from '../config/ports.ts'
import type { ServiceTable } from './table.ts'

export function toNodePort(protocol: NodePort['protocol'], { first, last }: PortRange): NodePort {
  return { protocol, port: first, ...(last > first && { last }) }
}

const known = new WeakMap<ServiceTable, readonly NodePort[]>()

/** Returns the ports that are steered on node IPs: those of all services without `vips`, whichever nodes run them. */
export function nodePortsOf(table: ServiceTable): readonly NodePort[] {
  const ports =
    known.get(table) ??
    (['tcp', 'udp'] as const).flatMap((protocol) =>
      mergePorts(table.listing(protocol).flatMap((service) => service.ports)).map((range) =>
        toNodePort(protocol, range),
      ),
    )
  known.set(table, ports)
  return ports
}
