/**
 * Rebuilds the services of a node that has lost both copies of its document, so that the access lists that were last in
 * force still apply. Ports, VIPs and lists come from the access plan, and all other settings from the node's file.
 */
import type { ConfigFile } from '../../base/config/keys.ts'
import { formatPortRange, mergePorts, portsOfEntry, type PortRange } from '../../base/config/ports.ts'
import type { ServiceEntry } from '../../base/config/rule.ts'
import { ALL_CLIENTS } from '../../base/config/service-entries.ts'
import { shareableServices } from '../../base/config/shared-services.ts'
import type { AccessPlan } from '../../host/boot/access-plan.ts'

/**
 * @param plan undefined if it is lost too, in which case the services of the file admit no client
 * @returns services in the form of a document
 */
export function servicesWithLastLists(
  file: Pick<ConfigFile, 'services' | 'checks'>,
  plan: AccessPlan | undefined,
): unknown[] {
  const entries = (shareableServices(file) as ServiceEntry[]).map(({ allow: _allow, deny: _deny, ...rest }) => rest)
  if (plan === undefined) return entries.map((entry) => ({ ...entry, deny: ALL_CLIENTS }))
  const known = new Map(entries.map((entry) => [keyOf({ ...entry, ports: portsOfEntry(entry) }), entry]))
  return plan.services.map((service) => {
    const { protocol, ports, vips, list } = service
    const entry = known.get(keyOf(service)) ?? { protocol, ports: ports.map(written), ...(vips && { vips }) }
    return { ...entry, ...(list !== undefined && (plan.lists[list] ?? { deny: ALL_CLIENTS })) }
  })
}

export function describeRecovery(services: readonly unknown[]): string {
  const isClosed = (services as ServiceEntry[]).every(({ deny }) => String(deny) === String(ALL_CLIENTS))
  return isClosed ? 'no client is admitted' : 'the last access lists stay in force'
}

function keyOf(service: { protocol: string; ports: readonly PortRange[]; vips?: readonly string[] | undefined }) {
  return JSON.stringify([service.protocol, mergePorts(service.ports).map(formatPortRange), service.vips?.toSorted()])
}

function written(range: PortRange): number | string {
  return range.first === range.last ? range.first : formatPortRange(range)
}
