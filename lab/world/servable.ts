/**
 * The premise of invariant 2: whether a node could serve a target, and DPR is able to send the clients there. It is
 * computed from the world's true state, without asking a daemon.
 */
import type { SimulatedNode } from './machine/node.ts'
import type { Site } from './site.ts'
import { DNS_NAME, type ServiceName } from './spec.ts'

/** Returns the nodes that could be the entry node, because they reach a working backend. */
export function ableNodes(site: Site, service: ServiceName, target: string): string[] {
  const { spec, topology } = site.world
  const working = site.nodes.filter((node) => node.isConnected && node.daemon?.process.state === 'running')
  const needsPrimary = service === 'db' && spec.database === 'single-primary'
  const backends = working.filter((node) => node.server?.state === 'running' && (node.isPrimary || !needsPrimary))
  return working
    .filter(
      (entry) =>
        canReceive(site, entry, target, working) &&
        backends.some((backend) => backend === entry || topology.cooperate(entry.name, backend.name)),
    )
    .map(({ name }) => name)
}

function canReceive(
  { world, api, nodes }: Site,
  node: SimulatedNode,
  target: string,
  working: readonly SimulatedNode[],
): boolean {
  const { spec, history, topology } = world
  if (target === DNS_NAME) return !api.has('down') && !node.isDrained
  if (spec.mode === 'node-ip') return node.spec.publicAddress === target
  if (spec.mode === 'anycast') return !node.isDrained
  if (history.holderOf(target) === node.name) return true
  if (node.spec.segment !== 1 || api.faults.size > 0) return false
  const reached = working.filter((peer) => peer === node || topology.cooperate(node.name, peer.name))
  return !spec.hooks || 2 * reached.length > nodes.length
}
