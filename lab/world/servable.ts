/**
 * The premise of invariant 2: whether a node could serve a target, and DPR is able to send the clients there. It is
 * computed from the world's true state, without asking a daemon.
 */
import type { SimulatedNode } from './machine/node.ts'
import { NO_DATA } from './network/frames.ts'
import { ROUTER } from './network/router.ts'
import type { Site } from './site.ts'
import { DNS_NAME, type ServiceName } from './spec.ts'

/** Whether a node's daemon has started, and could exchange gossip with another daemon now. */
export function canMeetPeer({ world, nodes }: Site, node: SimulatedNode): boolean {
  return (
    node.hasDaemon &&
    nodes.some(
      (peer) =>
        peer !== node && peer.daemon?.process.state === 'running' && world.topology.cooperate(node.name, peer.name),
    )
  )
}

/**
 * Returns the nodes that could be the entry node, because they reach a working backend. A drained node counts.
 * @param unjoined the new nodes that have had no chance to meet a peer
 */
export function ableNodes(
  site: Site,
  service: ServiceName,
  target: string,
  unjoined: readonly SimulatedNode[],
): string[] {
  const { spec, topology, history } = site.world
  if (topology.fabric.drops({ from: 'client', to: ROUTER, via: 'internet' }, NO_DATA)) return []
  const working = site.nodes.filter((node) => node.isConnected && node.hasDaemon)
  const needsPrimary = service === 'db' && spec.database === 'single-primary'
  const hasServer = (node: SimulatedNode): boolean =>
    node.server?.state === 'running' && (node.isPrimary || !needsPrimary)
  const backends = working.filter((node) => hasServer(node) && node.stopsMs > site.world.scheduler.now())
  const isAble = (entry: SimulatedNode): boolean =>
    canReceive(site, entry, target, working, unjoined) &&
    backends.some((backend) => backend === entry || topology.cooperate(entry.name, backend.name))
  // Without a daemon, a host serves its node IP as it would without DPR. A suspended TUN datapath blocks it.
  const failsOpen = (node: SimulatedNode): boolean =>
    node.spec.publicAddress === target &&
    node.isConnected &&
    hasServer(node) &&
    !history.exclusiveServices.has(service) &&
    (spec.datapath === 'bpf' || node.daemon?.process.state !== 'stalled')
  return site.nodes
    .filter((node) => (working.includes(node) && isAble(node)) || failsOpen(node))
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
  if (spec.mode === 'node-ip' && target !== DNS_NAME) return node.spec.publicAddress === target
  if (history.holderOf(target) === node.name) return true
  // An unjoined node cannot tell a failed peer from a healthy one behind a closed gossip port.
  if (unjoined.includes(node)) return false
  if (target === DNS_NAME) return !api.has('down')
  if (spec.mode === 'anycast') return true
  if (node.spec.segment !== 1 || api.faults.size > 0) return false
  const reached = working.filter((peer) => peer === node || topology.cooperate(node.name, peer.name))
  return !spec.hooks || 2 * reached.length > nodes.length
}
