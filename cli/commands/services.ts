/** `dpr services`: lists the services with their settings, and their health on each node. */
import { Args, Command } from '@oclif/core'
import type { ClusterJson, ServiceStatusJson } from '../../node/base/schema/cluster-api.ts'
import { controlStatus } from '../../node/interfaces/api/control-client.ts'
import { nearest } from '../../node/base/config/did-you-mean.ts'
import { NodeError } from '../../node/base/errors.ts'
import { someOf, type Paint } from '../../node/base/format.ts'
import { serviceCountsText } from '../../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../../node/interfaces/display/services.ts'
import { paint, responseText } from '../output.ts'
import { serviceDetails, serviceTable } from '../service-table.ts'
import { socketFlags } from '../socket-flags.ts'
import { terminalWidth } from '../tables.ts'

export default class Services extends Command {
  static override summary = 'List the services with their VIPs, ports and health on each node.'
  static override examples = [
    '<%= config.bin %> services',
    '<%= config.bin %> services tcp/443',
    '<%= config.bin %> services default/web',
    '<%= config.bin %> services --json | jq -r ".[] | select(.state == \\"down\\") | .service"',
  ]
  static override args = { name: Args.string({ description: 'show only this service, with one row per node' }) }
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(Services)
    const cluster = await controlStatus<ClusterJson>(flags.socket, '/v1/cluster/status')
    const { policy } = cluster
    const services = serviceStatuses(cluster)
    const width = terminalWidth()
    this.log(
      args.name === undefined
        ? responseText(services, flags.json, (all) => renderServices(all, policy, paint, width))
        : responseText(findService(services, args.name), flags.json, (one) =>
            serviceDetails(one, { policy, paint, width }),
          ),
    )
  }
}

export function renderServices(
  services: readonly ServiceStatusJson[],
  policy: string,
  paint: Paint,
  width = Infinity,
): string {
  if (services.length === 0) return serviceCountsText(services)
  return `${serviceTable(services, { policy, paint, width })}\n\n${serviceCountsText(services)}`
}

/** @throws NodeError E_USAGE if no service has this name */
export function findService(services: readonly ServiceStatusJson[], name: string): ServiceStatusJson {
  const found = services.find(({ service }) => service === name)
  if (found !== undefined) return found
  const names = services.map(({ service }) => service)
  const byPort = services
    .filter(({ protocol, ports }) => ports.some((port) => name === port || name === `${protocol}/${port}`))
    .map(({ service }) => service)
  const meant = byPort.length > 0 ? byPort : names.filter((one) => one.endsWith(`/${name}`))
  const guess = meant.length > 0 ? someOf(meant) : nearest(name, names)
  const known = names.length === 0 ? 'the cluster has no services' : `the services are ${someOf(names)}`
  const remedy = guess === undefined ? known : `did you mean ${guess}?`
  throw new NodeError('E_USAGE', `unknown service ${JSON.stringify(name)}`, { remedy })
}
