/** The kinds of site on which faults are enumerated. Each has several features, because every site costs CPU minutes. */
import { DEFAULT_SITE, type SiteSpec } from '../../lab/world/spec.ts'

/** The owner of the first address, the primary's node if that is another, and a node that is neither. */
export type Target = 'owner' | 'primary' | 'other'

export interface NamedSite {
  name: string
  spec: SiteSpec
  /** The node of each target. */
  targets: Readonly<Partial<Record<Target, string>> & { owner: string }>
}

function site(name: string, changes: Partial<SiteSpec> & { nodes: number }, targets?: NamedSite['targets']): NamedSite {
  return {
    name,
    spec: { ...DEFAULT_SITE, ...changes },
    targets: targets ?? { owner: 'h1', other: `h${changes.nodes}` },
  }
}

const RING = { policy: 'ring', load: 'flows' } as const
const ACTIVE_PASSIVE = { services: ['web', 'db'], database: 'active-passive' } as const
const CLOUD = { mode: 'floating-ip' } as const

export const SITES: readonly NamedSite[] = [
  site('vip-2', { nodes: 2, services: ['web', 'voice', 'ftp'] }),
  site(
    'two-nics-3',
    {
      ...RING,
      nodes: 3,
      layout: 'two-nics',
      services: ['web', 'db'],
      overrides: { h1: { published: [] }, h2: { published: ['10.1.0.101'] } },
    },
    { owner: 'h2', primary: 'h1', other: 'h3' },
  ),
  site('hooks-4', { nodes: 4, load: 'cpu', hooks: true, moves: { moveMs: 300 }, hasLongLivedClients: false }),
  site('two-segments-5', {
    ...RING,
    nodes: 5,
    vips: 2,
    layout: 'two-segments',
    datapath: 'tun',
    services: ['web', 'voice'],
  }),
  // Every node has the address, so the active node counts as the owner.
  site('anycast-3', { ...RING, ...ACTIVE_PASSIVE, mode: 'anycast', nodes: 3, services: ['web', 'voice', 'db'] }),
  // Every node owns its node IP, so all nodes are alike.
  site('node-ip-3', { mode: 'node-ip', nodes: 3, dns: true, services: ['web', 'voice', 'ftp'] }, { owner: 'h1' }),
  site('routed-2', { ...CLOUD, nodes: 2, load: 'flows', moves: { moveMs: 1_000 }, services: ['web', 'db'] }),
  site('anchor-3', {
    ...CLOUD,
    ...RING,
    nodes: 3,
    delivery: 'anchor',
    moves: { moveMs: 6_000, blackoutMs: 1_000 },
    services: ['web', 'voice', 'ftp'],
  }),
  site('aws-2', {
    ...CLOUD,
    ...RING,
    ...ACTIVE_PASSIVE,
    nodes: 2,
    delivery: 'node-ip',
    confirmsEarly: true,
    moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
  }),
]
