/** Describes the effect of a missing tc egress hook on this node, for both `dpr status` and `dpr doctor`. Pure. */
import type { KernelLink } from '../../../system/linux/links.ts'
import type { Config } from '../../base/config/keys.ts'

/** Returns undefined if the interface has an egress hook, or if the configuration needs none. */
export function egressHookProblem(
  { publishNodeAddress, tunnels }: Partial<Pick<Config, 'publishNodeAddress' | 'tunnels'>>,
  { name, hasIngressQdisc }: Pick<KernelLink, 'name' | 'hasIngressQdisc'>,
): { found: string; remedy: string } | undefined {
  if (hasIngressQdisc !== true || (publishNodeAddress !== true && tunnels !== 'udp')) return undefined
  const effects = [
    ...(publishNodeAddress === true ? ['serve connections that other nodes redirect in node-IP mode'] : []),
    ...(tunnels === 'udp' ? ['send through UDP tunnels'] : []),
  ]
  return {
    found: `${name} has an ingress qdisc, which has no egress hook: this node cannot ${effects.join(' or ')}`,
    remedy:
      `replace it with clsact (tc qdisc del dev ${name} ingress; tc qdisc replace dev ${name} clsact), ` +
      'and add its filters again with "ingress" in place of "parent ffff:"',
  }
}
