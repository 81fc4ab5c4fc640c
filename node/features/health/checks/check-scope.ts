/** Selects the connections of check programs and deploy commands that stay on this node. Pure. */
import type { CheckScope } from '../../../../datapath/kernel/check-cgroup.ts'
import { failsClosed, hasGate } from '../../../base/config/gates.ts'
import { hasPort } from '../../../base/config/ports.ts'
import { runsOn, singlePorts, type Selectable } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

/** Limits the time to apply a scope, one system call per entry. Further services stay local. */
const EXCEPTIONS_MAX = 8_192

/** Node-IP mode: whether a check connects to a port that has a gate, whose clients may leave without `localClients`. */
export function isCheckedAtGate(table: ServiceTable): boolean {
  return table.all.some((service) => {
    const { vips, ports, targetPort, check } = service
    if (vips !== undefined || !hasGate(service)) return false
    return targetPort === undefined || hasPort(ports, targetPort) || hasPort(ports, check?.port ?? targetPort)
  })
}

/**
 * Everything stays, including the ports that are no service. But a program may use a service that this node does not
 * run, or reach a primary, as a schema migration does. A check tests such a service at the node IP.
 */
export function checkScopeOf(
  user: 'check' | 'deploy',
  table: ServiceTable,
  node: Selectable,
  vips: readonly string[],
  nodeIps: readonly string[],
): CheckScope {
  const addresses = [...vips, ...nodeIps]
  const own = table.all.filter((service) => runsOn(service, node))
  const checked = new Set(
    user === 'check' ? own.flatMap((one) => [one.check?.port, one.targetPort ?? singlePorts(one)].flat()) : [],
  )
  const except = table.all.flatMap((service) => {
    const { protocol, mode, backups } = service
    const hasRoles = mode !== undefined || backups !== undefined || failsClosed(service)
    if (!hasRoles && runsOn(service, node)) return []
    return singlePorts(service).flatMap((port) => {
      const placed = !checked.has(port) ? addresses : hasRoles ? vips : []
      return table.addressesOf(service, placed, port).map((address) => ({ protocol, address, port }))
    })
  })
  const udpPorts = own.filter(({ protocol }) => protocol === 'udp').flatMap((one) => one.targetPort ?? singlePorts(one))
  return { addresses, except: except.slice(0, EXCEPTIONS_MAX), udpPorts }
}
