/** Selects the connections of check programs and deploy commands that stay on this node. Pure. */
import type { CheckScope } from '../../../../datapath/kernel/check-cgroup.ts'
import { hasGate } from '../../../base/config/gates.ts'
import { runsOn, singlePorts, type Selectable } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

/** Limits the time to apply a scope, one system call per entry. Further services stay local. */
const EXCEPTIONS_MAX = 8_192

/**
 * Everything stays, including the ports that are no service. But a program may use a service that this node does not
 * run, or reach a primary at its VIP, as a schema migration does. Services with a gate are checked at the node IP.
 */
export function checkScopeOf(
  table: ServiceTable,
  node: Selectable,
  vips: readonly string[],
  nodeIps: readonly string[],
): CheckScope {
  const addresses = [...vips, ...nodeIps]
  const own = table.all.filter((service) => runsOn(service, node))
  const checkPorts = new Set(own.map(({ check }) => check?.port))
  const except = table.all.flatMap((service) => {
    const isOwn = runsOn(service, node)
    if (isOwn && !hasGate(service)) return []
    const { protocol } = service
    return singlePorts(service)
      .filter((port) => !checkPorts.has(port) || hasGate(service))
      .flatMap((port) =>
        table
          .addressesOf(service, isOwn || checkPorts.has(port) ? vips : addresses, port)
          .map((address) => ({ protocol, address, port })),
      )
  })
  const udpPorts = own.filter(({ protocol }) => protocol === 'udp').flatMap((one) => one.targetPort ?? singlePorts(one))
  return { addresses, except: except.slice(0, EXCEPTIONS_MAX), udpPorts }
}
