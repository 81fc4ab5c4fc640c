/** Builds the response to a cluster query from a real cluster state with services. */
import type { Member } from '../../../../gossip/types.ts'
import type { ClusterHostJson, ClusterJson } from '../../../../node/base/schema/cluster-api.ts'
import { serviceSettingsJson } from '../../../../node/interfaces/status/service-status.ts'
import { peersJson } from '../../../../node/interfaces/status/status.ts'
import { ServiceStore, type SourcedService } from '../../../../node/state/services/store.ts'
import { withConditions } from '../../../../node/interfaces/status/cluster-conditions.ts'
import { status } from '../api/control-fixtures.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { memberOf } from '../../members.ts'
import { A, B, memberWith, servicesFrom, type NodeState } from '../../state/services/fixtures.ts'

export const IPV6 = '2001:db8::101'

export interface TestNode extends NodeState {
  status?: Member['status']
  draining?: boolean
  /** Whether the node runs a version that knows only the service tcp/80. */
  isOlder?: boolean
  /** Overrides of what the queried node reports about the node. */
  seen?: Partial<ClusterHostJson>
}

/**
 * @param services the items of `services`, in YAML flow style, or the services of a service source
 * @param nodes h1, h2 and so on; h1 is the queried node and owns all VIPs
 */
export function clusterWith(
  services: string | readonly SourcedService[],
  nodes: readonly TestNode[],
  vips = [A, B],
): ClusterJson {
  const stored = new ServiceStore(typeof services === 'string' ? servicesFrom(services) : services).current
  const members = nodes.map((node, at): Member => {
    const name = `h${at + 1}`
    const member = node.isOlder === true ? memberOf(name) : memberWith(name, stored.table.all, node)
    const record = { ...member.record, draining: node.draining ?? false, accepts: vips, homes: at === 0 ? vips : [] }
    return { ...member, record, status: node.status ?? 'alive' }
  })
  const state = clusterStateOf({ members, stored, announced: new Set(vips) })
  const hosts = peersJson(state).map((peer, at): ClusterHostJson => {
    // The fixture has no path probes, so assume that all paths work.
    const eligible = state.known[at]!.hasServer && peer.status === 'alive' && !peer.draining
    return { ...peer, eligible, own: null, silent: null, ...nodes[at]!.seen }
  })
  const addresses = vips.map((address) => ({ ...status().addresses[0]!, address }))
  return withConditions({
    by: 'h1',
    at: 0,
    policy: 'ring',
    clusterLoad: 0,
    addresses,
    services: serviceSettingsJson(stored.table),
    hosts,
  })
}

/** A node on which these services fail their health checks. */
export function failing(...names: string[]): TestNode {
  return { health: new Map(names.map((name) => [name, 'failing'])) }
}

/** A node whose server for a service refuses connections at one VIP. */
export function refusingAt(name: string, vip: string): TestNode {
  return {
    health: new Map([[name, 'refused']]),
    unserved: [{ name, protocol: 'tcp', port: 443, health: 'healthy', addresses: [vip] }],
  }
}

/** Returns services s0, s1 and so on, in YAML flow style. */
export function manyServices(count: number): string {
  return Array.from({ length: count }, (_, i) => `{ name: s${i}, protocol: tcp, port: ${2_000 + i} }`).join()
}
