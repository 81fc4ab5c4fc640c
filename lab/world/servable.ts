/**
 * The premise of invariant 2: whether a node could serve a target, and DPR is able to send the clients there. It is
 * computed from the world's true state, without asking a daemon.
 */
import type { SimulatedNode } from './machine/node.ts'
import type { Site } from './site.ts'
import { DNS_NAME, type ServiceName } from './spec.ts'

/** Whether a node's daemon has started, and could exchange gossip with another daemon now. */
export function canMeetPeer({ world, nodes }: Site, node: SimulatedNode): boolean {
  const running = nodes.filter(({ daemon }) => daemon?.process.state === 'running')
  if (!running.includes(node) || node.daemon?.isReady !== true) return false
  return running.some((peer) => peer !== node && world.topology.cooperate(node.name, peer.name))
}

/**
 * Returns the nodes that could be the entry node, because they reach a working backend.
 * @param unjoined the new nodes that have had no chance to meet a peer
 */
export function ableNodes(
  site: Site,
  service: ServiceName,
  target: string,
  unjoined: readonly SimulatedNode[],
): string[] {
  const { spec, topology } = site.world
  const working = site.nodes.filter((node) => node.isConnected && node.daemon?.process.state === 'running')
  const needsPrimary = service === 'db' && spec.database === 'single-primary'
  const backends = working.filter((node) => node.server?.state === 'running' && (node.isPrimary || !needsPrimary))
  // A node IP cannot move to a drained node, and only a role makes peers redirect new clients to one.
  const avoidsDrained = spec.mode === 'node-ip' && target !== DNS_NAME && service !== 'db'
  const canRedirect = (entry: SimulatedNode, backend: SimulatedNode): boolean =>
    !(avoidsDrained && backend.isDrained) && topology.cooperate(entry.name, backend.name)
  return working
    .filter(
      (entry) =>
        canReceive(site, entry, target, working, unjoined) &&
        backends.some((backend) => backend === entry || canRedirect(entry, backend)),
    )
    .map(({ name }) => name)
}

function canReceive(
  { world, api, nodes }: Site,
  node: SimulatedNode,
  target: string,
  working: readonly SimulatedNode[],
  unjoined: readonly SimulatedNode[],
): boolean {
  const { spec, history, topology } = world
  if (target === DNS_NAME) return !api.has('down') && !node.isDrained
  if (spec.mode === 'node-ip') return node.spec.publicAddress === target
  if (spec.mode === 'anycast') return !node.isDrained
  if (history.holderOf(target) === node.name) return true
  if (node.spec.segment !== 1 || api.faults.size > 0) return false
  // An unjoined node cannot tell a failed holder from a healthy one behind a closed gossip port.
  if (spec.mode === 'floating-ip' && unjoined.includes(node)) return false
  const reached = working.filter((peer) => peer === node || topology.cooperate(node.name, peer.name))
  return !spec.hooks || 2 * reached.length > nodes.length
}
