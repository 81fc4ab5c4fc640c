/** Validates the service name in a command that changes how this node serves that service. */
import { nearest } from '../../../base/config/did-you-mean.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import { isGossiped, runsOn } from '../../../state/services/service.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'

/** @throws NodeError E_USAGE unless the configuration has this service and this node runs it */
export function requireLocalService({ config, stored }: Pick<ClusterState, 'config' | 'stored'>, name: string): void {
  const names = stored.table.all.map((service) => service.name)
  const service = stored.table.all[names.indexOf(name)]
  if (service === undefined) {
    const meant = nearest(name, names)
    const remedy = meant === undefined ? `use one of ${someOf(names)}` : `did you mean ${meant}?`
    throw new NodeError('E_USAGE', `no service is named ${JSON.stringify(name)}`, { remedy })
  }
  if (!isGossiped(service))
    throw new NodeError('E_USAGE', `${name} is a Kubernetes Service`, { remedy: 'move or scale its pods instead' })
  if (runsOn(service, config)) return
  const remedy = `run the command on one of its nodes: ${someOf(service.nodes!)}`
  throw new NodeError('E_USAGE', `${config.name} does not run ${name}`, { remedy })
}
