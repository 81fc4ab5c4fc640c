/**
 * Chooses the rows that cover the client location, the bind address, the source filter and checksum offload pairwise with
 * all other dimensions, by the greedy method. A row tries every address family of its cluster. Pure.
 */
import { cover } from '../../cover.ts'
import { CLUSTERS, isFloatingIp, isNodeIp, isRented, type Cluster } from './clusters.ts'
import { SET_UPS, type SetUp } from './set-ups.ts'

/** All but the first are on or behind the entry node. */
export const LOCATIONS = ['outside client', 'program', 'container', 'routed client'] as const
/** The state of the entry node's server. */
export const OWN_SERVERS = ['up', 'stopped'] as const
export const BINDS = ['wildcard', 'VIP', 'node IP', 'anchor'] as const
/** Whether the hosts may send only from their own addresses and the VIPs. */
export const SOURCE_FILTERS = ['no source filter', 'source filter'] as const
export const OFFLOADS = ['checksum offload', 'no checksum offload'] as const

export interface Combination {
  cluster: Cluster
  setUp: SetUp
  location: (typeof LOCATIONS)[number]
  ownServer: (typeof OWN_SERVERS)[number]
  bind: (typeof BINDS)[number]
  sourceFilter: (typeof SOURCE_FILTERS)[number]
  offload: (typeof OFFLOADS)[number]
}

export interface Row extends Combination {
  port: number
  targetPort?: number
}

const FIRST_PORT = 9_000
const TARGET_OFFSET = 1_000

function isSupported({ cluster, setUp, location, ownServer, bind, sourceFilter }: Combination): boolean {
  // A provider always filters.
  if (isRented(cluster) && sourceFilter === 'no source filter') return false
  const needsBpf =
    bind === 'node IP' || (location !== 'outside client' && (ownServer === 'stopped' || bind === 'anchor'))
  if (needsBpf && cluster.datapath !== 'bpf') return false
  if (isNodeIp(cluster)) return bind === 'wildcard' || bind === 'node IP'
  // A wildcard UDP socket at a VIP has its own set-ups.
  if (cluster.kind === 'VPN' || (setUp.protocol === 'udp' && bind === 'wildcard')) return false
  return bind !== 'anchor' || isFloatingIp(cluster)
}

/** Returns all supported combinations in these clusters. */
export function combinationsIn(clusters: readonly Cluster[]): Combination[] {
  return clusters
    .flatMap((cluster) => SET_UPS.flatMap((setUp) => (setUp.isCombined ? { cluster, setUp } : [])))
    .flatMap((one) => LOCATIONS.map((location) => ({ ...one, location })))
    .flatMap((one) => OWN_SERVERS.map((ownServer) => ({ ...one, ownServer })))
    .flatMap((one) => BINDS.map((bind) => ({ ...one, bind })))
    .flatMap((one) => SOURCE_FILTERS.map((sourceFilter) => ({ ...one, sourceFilter })))
    .flatMap((one) => OFFLOADS.map((offload) => ({ ...one, offload })))
    .filter(isSupported)
}

/** The location and the server's state count as one dimension, except against the many set-ups. */
function pairsOf({ cluster, setUp, location, ownServer, bind, sourceFilter, offload }: Combination): string[] {
  const { mode, kind, datapath } = cluster
  // Only here does a source filter change the path, so the other modes cannot stand in for this one.
  const filter = mode === 'floating VIP, by MAC' && sourceFilter === 'source filter' ? 'filtered MAC' : sourceFilter
  const others = [mode, kind, datapath, setUp.protocol]
  return [
    ...[...others, bind].map((other) => `${location} ${ownServer} + ${other}`),
    ...others.map((other) => `${bind} + ${other}`),
    ...[location, ownServer, bind, kind].map((other) => `${setUp.name} + ${other}`),
    `${mode} + ${kind} + ${bind}`,
    ...[filter, offload].flatMap((one) =>
      [...others, `${mode} ${kind}`, `${location} ${ownServer}`, bind, setUp.name].map((other) => `${one} + ${other}`),
    ),
    `${filter} + ${offload}`,
  ]
}

export function chooseRows(): Row[] {
  return cover(combinationsIn(CLUSTERS), pairsOf).map((combination, index) => {
    const port = FIRST_PORT + index
    // Every other target port is the service port.
    const targetPort = port + (index % 2) * TARGET_OFFSET
    return { ...combination, port, ...(combination.bind === 'node IP' && { targetPort }) }
  })
}
