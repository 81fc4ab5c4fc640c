/**
 * Packs the service states in the live view of a cluster with many services. A node has only a few distinct states, so
 * an index per service is much smaller than an entry. This module does no I/O and also runs in the browser.
 */
import type { ClusterHostJson, ClusterJson, PackedServicesJson } from '../../base/schema/cluster-api.ts'
import type { ServiceJson } from '../../base/schema/control-api.ts'

/** Clients from before this format exist only for clusters with at most this many services. */
const UNPACKED_MAX = 64
/** Durations are rounded down to this step, so that services that changed together have equal states. */
const STEP_MS = 1_000

export function packServices(cluster: ClusterJson): ClusterJson {
  if ((cluster.services?.length ?? 0) <= UNPACKED_MAX) return cluster
  const hosts = cluster.hosts.map((host) => ({ ...host, services: [], packedServices: pack(host.services) }))
  return { ...cluster, hosts }
}

function pack(services: readonly ServiceJson[]): PackedServicesJson {
  const states: PackedServicesJson['states'] = []
  const known = new Map<string, number>()
  const indices = services.map((one) => {
    const { health, missing, excluded, share, endpoints, role, selected, backup, byVip } = one
    const sinceMs = one.sinceMs === null ? null : one.sinceMs - (one.sinceMs % STEP_MS)
    const key = `${health} ${sinceMs} ${missing} ${excluded} ${share} ${endpoints} ${role} ${selected} ${backup} ${byVip && JSON.stringify(byVip)}`
    if (!known.has(key)) {
      const { service: _service, ...state } = one
      known.set(key, states.push({ ...state, sinceMs }) - 1)
    }
    return known.get(key)!
  })
  return { states, indices }
}

export function unpackServices(cluster: ClusterJson): ClusterJson {
  const { services } = cluster
  const hosts = cluster.hosts.map(({ packedServices: packed, ...host }): ClusterHostJson => {
    if (packed === undefined) return host
    const { states, indices } = packed
    return { ...host, services: services.map(({ service }, place) => ({ service, ...states[indices[place]!]! })) }
  })
  return { ...cluster, hosts }
}
