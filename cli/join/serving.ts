/** Decides from a daemon's status whether a joining node serves. Pure. */
import type { Problem } from '../../node/base/errors.ts'
import type { PathJson, PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'

export interface NodeView {
  status: Pick<StatusJson, 'id' | 'steering' | 'allowed' | 'checks' | 'configuration'> & {
    paths: readonly Pick<PathJson, 'name' | 'open' | 'why'>[]
  }
  peers: readonly Pick<PeerJson, 'self' | 'status' | 'restarting' | 'draining' | 'services'>[]
}

export interface Expected {
  /** False for the first node of a cluster, which has no seeds. */
  hasSeeds: boolean
  /** Services with a check of type `missing`. */
  unchecked: readonly string[]
}

export interface Obstacle extends Problem {
  /** Set if waiting does not help. */
  isFinal?: true
}

export const STARTING: Obstacle = { message: 'the daemon is not ready', remedy: "check the daemon's log" }
const BY_ITSELF = 'the daemon keeps running, and needs no further command'

/** Returns why the node does not serve all its services as a member of the cluster; nothing if it does. */
export function obstaclesOf({ status, peers }: NodeView, { hasSeeds, unchecked }: Expected): Obstacle[] {
  const own = peers.find(({ self }) => self)
  if (own === undefined || own.restarting === true || status.steering !== 'on') return [STARTING]
  if (own.draining) return [{ message: 'this node is drained', remedy: 'run dpr node undrain', isFinal: true }]
  const services = own.services.flatMap(({ service, health, excluded, role }): Obstacle[] => {
    if (excluded === true) return []
    if (unchecked.includes(service)) {
      const edit =
        status.configuration.source === 'document'
          ? 'add the check that dpr config show names to checks'
          : 'replace check: { type: missing }'
      const remedy = `${edit} in the configuration, then run dpr node reload`
      return [{ message: `${service} is not served, because its health check is missing`, remedy, isFinal: true }]
    }
    const checks = status.checks.filter((check) => check.service === service)
    // The check fails by design on a standby, and on the primary in a service for the replicas.
    const isByDesign = health === 'failing' && (role === 'idle' || (role !== undefined && hasPrimary(peers, service)))
    if ((health === 'healthy' || isByDesign) && checks.every(({ tested }) => tested)) return []
    if (health === 'refused') {
      return [{ message: `the server for ${service} is not listening`, remedy: `start the server; ${BY_ITSELF}` }]
    }
    const why = checks.find((check) => check.why !== null)?.why ?? 'no result yet'
    return [
      { message: `the health check of ${service} does not pass (${why})`, remedy: `fix the server; ${BY_ITSELF}` },
    ]
  })
  return [...(hasSeeds ? membershipObstacles({ status, peers }) : []), ...services]
}

/** Uses the same response as `obstaclesOf`, because the status may be older than the first passed check. */
export function servedServices({ peers }: Pick<NodeView, 'peers'>): string[] {
  const services = peers.find(({ self }) => self)?.services ?? []
  return services.flatMap(({ service, health, excluded }) => (health === 'healthy' && excluded !== true ? service : []))
}

function hasPrimary(peers: NodeView['peers'], name: string): boolean {
  return peers.some(({ services }) => services.some(({ service, role }) => service === name && role === 'primary'))
}

function membershipObstacles({ status: { id, allowed, paths }, peers }: NodeView): Obstacle[] {
  if (!peers.some(({ self, status }) => !self && status === 'alive')) {
    const allow = `add ${id} to gossip.allow on every node and reload`
    const remedy = allowed === null ? `check the gossip port; if the cluster has an allow list, ${allow}` : allow
    return [{ message: 'no peer has accepted this node', remedy: `${remedy}; ${BY_ITSELF}` }]
  }
  if (paths.some(({ open }) => open)) return []
  const found = paths.slice(0, 1).map(({ name, why }) => ` (${name}: ${why})`)
  const remedy = `open the tunnel ports between the nodes (docs/network.md); ${BY_ITSELF}`
  return [{ message: `connections cannot be redirected to or from any peer${found.join('')}`, remedy }]
}
