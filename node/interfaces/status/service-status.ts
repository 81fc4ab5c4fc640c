/** Formats the settings of each service and its state on each node for the control API. Pure. */
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { shownAddress } from '../../state/claims.ts'
import type { ServiceJson, ServiceSettingsJson } from '../../base/schema/control-api.ts'
import { containerLabels } from '../../base/config/container-keys.ts'
import { failsClosed, shutsDownSessions } from '../../base/config/gates.ts'
import { formatPortRange } from '../../base/config/ports.ts'
import { roleOn } from '../../features/ownership/roles/roles.ts'
import { isGossiped, runsOn } from '../../state/services/service.ts'
import type { ServiceTable } from '../../state/services/table.ts'
import type { ClusterState, KnownMember } from '../../state/cluster-state.ts'
import { shownHealth, stateOn } from '../../state/service-state.ts'

const settings = new WeakMap<ServiceTable, ServiceSettingsJson[]>()

/** Returns the settings of all services; the same array as long as they do not change. */
export function serviceSettingsJson(table: ServiceTable): ServiceSettingsJson[] {
  const known = settings.get(table)
  if (known !== undefined) return known
  const listed = [...new Set(table.all.flatMap(({ vips = [] }) => vips))]
  const made = table.all.map((service): ServiceSettingsJson => {
    const { name, protocol, ports, vips, nodes, policy, affinity, allow, deny, mode, backups, failback, targetPort } =
      service
    const own = new Set(vips === undefined ? table.addressesOf(service, listed) : listed)
    return {
      service: name,
      protocol,
      ports: ports.map(formatPortRange),
      ...(vips && { vips: [...vips] }),
      ...(own.size < listed.length && { exceptVips: listed.filter((vip) => !own.has(vip)) }),
      ...(nodes && { selectors: [...nodes] }),
      ...(!isGossiped(service) && { kubernetes: true as const }),
      ...(policy && { policy }),
      ...(affinity && { affinity }),
      ...(allow && { allowEntries: allow.length }),
      ...(deny && { denyEntries: deny.length }),
      ...(service.containers !== undefined && { containers: [...containerLabels(service.containers)] }),
      ...(mode && { mode }),
      ...(backups && { backups: [...backups] }),
      ...(failback !== undefined && { failback }),
      ...(failsClosed(service) && { failClosed: true as const }),
      ...(shutsDownSessions(service) && { onMarkedDown: 'shutdown-sessions' as const }),
      ...(targetPort !== undefined && { targetPort }),
    }
  })
  settings.set(table, made)
  return made
}

/** Returns the state of every service on one node, in configuration order. */
export function servicesJson(
  known: KnownMember,
  cluster: ClusterState,
  states = cluster.services.states,
): ServiceJson[] {
  const { addresses, nowMs } = cluster
  const hasIpv6 = addresses.some(({ address }) => isIpv6Text(address))
  const shown = (address: string): string =>
    shownAddress(addresses.find((one) => one.address === address) ?? { address })
  return states.map((one) => {
    const [{ service }, state, { health, sinceMs: changedMs }] = [one, stateOn(one, known), shownHealth(one, known)]
    const json: ServiceJson = {
      service: service.name,
      health,
      sinceMs: changedMs === undefined ? null : nowMs - changedMs,
    }
    if (state === undefined) json.missing = true
    if (!(state?.runs ?? runsOn(service, known.member.record))) json.excluded = true
    if (state?.share !== undefined) json.share = state.share
    if (state?.endpoints !== undefined) json.endpoints = state.endpoints
    if (state?.runs !== true) return json
    Object.assign(json, roleOn(cluster, one, known))
    // An IPv6-only node has no IPv4 health check results.
    const ipv4 = known.hasIpv4 ? state.health : state.ipv6
    const ipv6 = hasIpv6 ? state.ipv6 : ipv4
    if (ipv4 !== health || ipv6 !== health || state.refusedAt.length > 0) {
      json.byVip = { ipv4, ipv6, refusedAt: state.refusedAt.map(shown) }
    }
    return json
  })
}
