/** The sides of a partition, by the world's true state. */
import type { Site } from './site.ts'
import type { ServiceName } from './spec.ts'

/** Whether a node can exchange gossip with another, directly or through a third node. */
export function canAsk({ nodes, world: { topology } }: Site, from: string, to: string): boolean {
  return nodes.some(
    ({ name, hasDaemon }) => hasDaemon && topology.cooperate(from, name) && topology.cooperate(name, to),
  )
}

/**
 * Whether a partition separates an entry node from the database's primary, and DPR does not promise to send its clients
 * elsewhere (docs/failures.md).
 */
export function isStranded(site: Site, service: ServiceName, address: string, entry: string | undefined): boolean {
  const { spec, history, topology } = site.world
  if (service !== 'db' || spec.database !== 'single-primary' || entry === undefined) return false
  const primaries = site.nodes.filter(({ isPrimary }) => isPrimary).map(({ name }) => name)
  const shareOf = (node: string): number =>
    site.nodes.filter(({ name }) => name === node || canAsk(site, node, name)).length / site.nodes.length
  const isServing = (node: string): boolean => site.node(node).hasDaemon && topology.reachesRouter(node)
  const arrivedMs = history.moves.findLast(({ subject }) => subject === address)?.atMs ?? 0
  const wasTakenFrom = (primary: string): boolean =>
    (history.separations.findLast(({ nodes }) => nodes.includes(entry) && nodes.includes(primary))?.fromMs ??
      Infinity) < arrivedMs
  return primaries.every((primary) => {
    if (primary === entry || !isServing(entry) || canAsk(site, entry, primary)) return false
    // The route stays for the other services, and in a majority.
    if (spec.mode === 'anycast') return spec.services.length > 1 || shareOf(entry) > 0.5
    if (spec.mode !== 'node-ip' && shareOf(primary) < 0.5) return true
    // Without a view, the previous owner cannot tell that it has lost a VIP.
    return (
      spec.mode === 'floating-vip' &&
      spec.services.length > 1 &&
      !topology.hasView(primary, entry) &&
      wasTakenFrom(primary)
    )
  })
}
