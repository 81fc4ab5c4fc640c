/** Decides which Services and Nodes DPR is responsible for, and at which addresses it uses a Node. Pure. */
import type { Member } from '../../../gossip/types.ts'
import { present } from '../../state/claims.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import type { KubeNode } from './nodes.ts'
import { familyOf, type KubeService } from './objects.ts'

export function isOurs({ loadBalancerClass }: KubeService, settings: KubernetesConfig): boolean {
  return loadBalancerClass === undefined ? settings.includeUnclassed : loadBalancerClass === settings.loadBalancerClass
}

export function isIncluded({ isExcluded }: KubeNode, settings: KubernetesConfig): boolean {
  return settings.includeExcludedNodes || !isExcluded
}

/** Whether Kubernetes considers both a Node and its pod network to be working. */
export function isAvailable({ isReady, isNetworkUnavailable }: KubeNode): boolean {
  return isReady && isNetworkUnavailable !== true
}

/** What makes a Node fit for traffic, most important first. */
export const PREFERENCES: readonly ((node: KubeNode) => boolean)[] = [
  isAvailable,
  ({ isDeleting }) => isDeleting !== true,
  ({ isCordoned }) => !isCordoned,
]

/** Returns the items that should get traffic. A preference that no remaining Node meets is skipped. */
export function fittest<Item>(items: readonly Item[], nodeOf: (item: Item) => KubeNode): readonly Item[] {
  return PREFERENCES.reduce((among, isBetter) => {
    const better = among.filter((item) => isBetter(nodeOf(item)))
    return better.length > 0 ? better : among
  }, items)
}

/** Returns the node IPs that the daemon on a Node uses: the first one of each address family, the primary one first. */
export function nodeIpsOf({ internalIps, externalIps }: KubeNode, { nodeAddressType }: KubernetesConfig): string[] {
  const isExternal = internalIps.length === 0 || (nodeAddressType === 'ExternalIP' && externalIps.length > 0)
  return [...Map.groupBy(isExternal ? externalIps : internalIps, familyOf).values()].map(([first]) => first!)
}

/** Returns the member on each Node, by name. After a reinstall, a Node also has a dead member. */
export function membersByName(members: readonly Member[]): Map<string, Member> {
  const presentLast = members.toSorted((a, b) => Number(present(a)) - Number(present(b)))
  return new Map(presentLast.map((member) => [member.record.name, member]))
}
