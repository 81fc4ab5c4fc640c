/** Enumerates the overlaps: one long fault, with a restart, crash, stop, join or drain inside it. */
import { appliesTo, type Plan, type Step, type StepKind } from '../../lab/world/plan.ts'
import { cover } from '../cover.ts'
import { namedPlan, stepOf, targetsOf } from './single-faults.ts'
import { type NamedSite, SITES, type Target } from './sites.ts'

export interface Overlap {
  /** For example `vip-2/partition/h1/35s+restart/h2`. */
  name: string
  site: NamedSite
  target: Target
  fault: Step
  inner: Step
  plan: Plan
}

const FAULTS: readonly StepKind[] = [
  'power-loss',
  'stall',
  'dead-server',
  'isolation',
  'partition',
  'blind-partition',
  'one-way',
  'gossip',
  'api-down',
]
const FAULT_S = 35
/** The inner step begins after the failover, and ends before the fault. */
const INNER_AT_S = 10
const INNER_S = { restart: 0, crash: 6, stop: 6, join: 0, drain: 15 } as const

function innerNodes(kind: StepKind, fault: Step, { spec }: NamedSite): string[] {
  // h1 and h2 are the owner and the node that takes over from it.
  const nodes = kind === 'join' ? [`h${spec.nodes}`] : [...new Set([fault.node, 'h1', 'h2'])]
  // Without a running daemon, the step would wait for the end of the fault.
  const isBlocked = fault.kind === 'power-loss' || (fault.kind === 'stall' && kind !== 'crash')
  return nodes.filter((node) => !(isBlocked && node === fault.node))
}

/** Returns all combinations, each of which can be replayed. */
export function allOverlaps(): Overlap[] {
  return SITES.flatMap((site) =>
    FAULTS.filter((kind) => appliesTo(kind, site.spec)).flatMap((kind) =>
      targetsOf(kind, site).flatMap(([target, node]) => {
        const fault = stepOf(kind, site, node, FAULT_S)
        return (Object.entries(INNER_S) as [StepKind, number][])
          .flatMap(([inner, durationS]) =>
            innerNodes(inner, fault, site).map((at) => stepOf(inner, site, at, durationS, INNER_AT_S)),
          )
          .map((inner) => ({ ...namedPlan(site, [fault, inner]), site, target, fault, inner }))
      }),
    ),
  )
}

/** Returns each pair of steps in every address mode and in every placement, and each step on every site. */
export function chosenOverlaps(): Overlap[] {
  return cover(allOverlaps(), ({ site, target, fault, inner }) => [
    `${fault.kind} ${inner.kind} ${site.spec.mode}`,
    `${fault.kind} ${inner.kind} ${target === 'other'} ${inner.node === fault.node}`,
    `${site.name} ${fault.kind}`,
    `${site.name} ${inner.kind}`,
  ])
}
