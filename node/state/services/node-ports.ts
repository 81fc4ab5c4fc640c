/** Converts the ports of services to the form that the host's filters and eBPF tables use. Pure. */
import type { NodePort, OpenPort } from '../../../datapath/host/plan.ts'
import { eachPort, hasPort, mergePorts, type PortRange } from '../../base/config/ports.ts'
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

/** Returns the UDP ports whose servers see a VIP as the destination. A `targetPort` replaces it with the node IP. */
export function udpPortsOf(table: ServiceTable): NodePort[] {
  const services = table.all.filter(({ protocol, targetPort }) => protocol === 'udp' && targetPort === undefined)
  return mergePorts(services.flatMap(({ ports }) => ports)).map((range) => toNodePort('udp', range))
}

/**
 * Returns the service ports at each of the VIPs. Their order does not depend on the order of the services, so that a
 * change of backends does not change the host plan.
 */
export function openPortsOf(table: ServiceTable, vips: readonly string[]): OpenPort[] {
  return vips.flatMap((address) =>
    (['tcp', 'udp'] as const).flatMap((protocol) => {
      const ranges = mergePorts(table.listing(protocol, address).flatMap(({ ports }) => ports))
      return eachPort(ranges).map((port) => ({ address, protocol, port }))
    }),
  )
}

/** Returns the test of a socket scope for the TCP services, or undefined if every port applies at every address. */
export function tcpServiceTest(table: ServiceTable): ((address: number, port: number) => boolean) | undefined {
  if (table.all.every(({ vips }) => vips === undefined)) return undefined
  const everywhere = new Set(eachPort(table.listing('tcp').flatMap(({ ports }) => ports)))
  return (address, port) => {
    const vip = table.vipOf(address)
    return (
      everywhere.has(port) || (vip !== undefined && table.listing('tcp', vip).some(({ ports }) => hasPort(ports, port)))
    )
  }
}
