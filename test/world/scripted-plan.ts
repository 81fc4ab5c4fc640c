/** The notation for scripted plans. */
import type { Plan, Step, StepKind } from '../../lab/world/plan.ts'
import { DEFAULT_SITE, type SiteSpec } from '../../lab/world/spec.ts'

/** A step's kind, its node and peer as in `h1 h2`, and its start and duration in seconds. */
export type Row = readonly [kind: StepKind, nodes: string, atS: number, durationS: number]

export function plan(site: Partial<SiteSpec>, rows: readonly Row[], seed = 1): Plan {
  const steps = rows.map(([kind, nodes, atS, durationS]): Step => {
    const [node, peer = node!] = nodes.split(' ')
    return { kind, node: node!, peer, atMs: Math.round(atS * 1_000), durationMs: Math.round(durationS * 1_000) }
  })
  // With this policy every node has clients.
  return { seed, site: { ...DEFAULT_SITE, nodes: 3, policy: 'ring', load: 'flows', ...site }, steps }
}

/** The product's default balancing. */
export const BY_REQUESTS = { policy: 'above-average', load: 'requests' } as const
