/** Builds real cluster states for services with a primary, an active node or backups. */
import type { Member } from '../../../../../gossip/types.ts'
import type { ClusterJson } from '../../../../../node/base/schema/cluster-api.ts'
import type { StatusJson } from '../../../../../node/base/schema/control-api.ts'
import type { Health } from '../../../../../node/state/services/service.ts'
import { ServiceStore } from '../../../../../node/state/services/store.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { peersJson, statusJson } from '../../../../../node/interfaces/status/status.ts'
import { withConditions } from '../../../../../node/interfaces/status/cluster-conditions.ts'
import { status } from '../../../interfaces/api/control-fixtures.ts'
import { clusterStateOf, memoryOf, found, factsOf } from '../../../cluster-states.ts'
import { A, memberWith, servicesFrom } from '../../../state/services/fixtures.ts'

export const PG =
  '{ name: pg, protocol: tcp, port: 5000, targetPort: 5432, mode: single-primary, check: { type: http, port: 8008 } }'
export const PATRONI = `${PG}, { name: replicas, protocol: tcp, port: 5001, targetPort: 5432, failClosed: true, check: { type: http, port: 8008 } }`

export interface RoleNode {
  /** By service name. */
  health?: Record<string, Health>
  /** The node's term in all services. */
  term?: number
  member?: Partial<Omit<Member, 'record' | 'report'>>
  restartLeaseMs?: number
  record?: Partial<Member['record']>
}

export const PRIMARY: RoleNode = { health: { pg: 'healthy', replicas: 'failing' }, term: 1 }
export const REPLICA: RoleNode = { health: { pg: 'failing', replicas: 'healthy' } }

/** @param nodes h1, h2 and so on; h1 is this node */
export function stateWith(services: string, nodes: readonly RoleNode[], nowMs = 0): ClusterState {
  const stored = new ServiceStore(servicesFrom(services)).current
  const members = nodes.map(({ health = {}, term = 0, member, restartLeaseMs = 0, record }, at): Member => {
    const terms = new Map(stored.table.all.map(({ name }) => [name, term]))
    const made = memberWith(`h${at + 1}`, stored.table.all, { health: new Map(Object.entries(health)), terms })
    const owner = at === 0 && { homes: [A], announces: [{ address: A, epoch: 1 }] }
    // No probe has been answered since the status changed.
    return {
      ...made,
      statusSinceMs: member?.status ? 7_000 : 0,
      ...member,
      record: { ...made.record, ...owner, restartLeaseMs, ...record },
    }
  })
  const engine = { ...factsOf({ members }).engine, paths: found('up', 'up') }
  const isReturning = ({ record }: Member) => nowMs < record.restartLeaseMs
  return clusterStateOf({ members, stored, engine, nowMs }, memoryOf({ leases: { isReturning } }))
}

export function statusOf(state: ClusterState): StatusJson {
  const host = { ...status(), requests: [], checks: [], conditions: [], isReachLearned: false, isPolicySet: false }
  return status(statusJson(state, { policy: { name: 'ring' }, localLimit: 0 }, host, 0))
}

export function clusterOf(state: ClusterState): ClusterJson {
  const { addresses, serviceSettings } = statusOf(state)
  const hosts = peersJson(state).map((peer) => ({ ...peer, own: null, silent: null }))
  return withConditions({
    by: 'h1',
    at: 0,
    policy: 'ring',
    clusterLoad: 0,
    addresses,
    services: serviceSettings,
    hosts,
  })
}
