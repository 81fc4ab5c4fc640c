/** Enumerates the single faults: every kind of step, on each kind of site, at each target, short and long. */
import { crc32 } from 'node:zlib'
import { appliesTo, type Plan, type Step, STEP_KINDS, STEP_TYPES, type StepKind } from '../../lab/world/plan.ts'
import { nodesOf } from '../../lab/world/spec.ts'
import { ROWS } from '../../lab/world/steps/allowances.ts'
import { cover } from '../cover.ts'
import { type NamedSite, SITES, type Target } from './sites.ts'

export interface SingleFault {
  /** For example `vip-2/power-loss/h1/35s`. */
  name: string
  site: NamedSite
  target: Target
  step: Step
  plan: Plan
}

/** Below the failure detector's limit; between it and the limits for resets; beyond the wait for a lost group. */
const [BRIEF_S, SHORT_S, LONG_S] = [1, 6, 35]

interface Variants {
  /** In seconds. 0 is for an operation that takes as long as it needs. */
  durations: readonly number[]
  /** `site`: the step has no node. `others`: it does nothing at h1, which starts with the role. Default: all targets. */
  at?: 'site' | 'first' | 'others' | 'last'
}

const ALL = { durations: [BRIEF_S, SHORT_S, LONG_S] }
/** No node reacts to one second of these, unless it does to one second of an isolation or a partition. */
const DETECTED = { durations: [SHORT_S, LONG_S] }
/** A short run would repeat the start of the long one. */
const STEADY = { durations: [LONG_S] }
const INSTANT = { durations: [0] }

const VARIANTS: Readonly<Record<StepKind, Variants>> = {
  'power-loss': ALL,
  crash: ALL,
  stall: ALL,
  'dead-server': ALL,
  'hung-server': DETECTED,
  isolation: ALL,
  'no-transmit': DETECTED,
  'no-receive': DETECTED,
  'dead-port': DETECTED,
  'carrier-loss': ALL,
  'packet-loss': STEADY,
  jitter: STEADY,
  'dead-router': { ...ALL, at: 'site' },
  'split-switch': DETECTED,
  partition: ALL,
  split: DETECTED,
  partial: DETECTED,
  'one-way': DETECTED,
  'blind-partition': DETECTED,
  gossip: DETECTED,
  'gossip-and-ping': DETECTED,
  // A longer loss is a dead router to the clients, and no node can see it.
  'client-loss': { durations: [BRIEF_S], at: 'site' },
  'api-down': { ...STEADY, at: 'site' },
  'api-wrong': { ...STEADY, at: 'site' },
  'power-all': { ...DETECTED, at: 'site' },
  restart: INSTANT,
  drain: ALL,
  deploy: DETECTED,
  stop: DETECTED,
  reload: INSTANT,
  switchover: { ...INSTANT, at: 'others' },
  'old-primary': { ...DETECTED, at: 'first' },
  'remove-service': { ...STEADY, at: 'site' },
  reassign: { ...INSTANT, at: 'others' },
  join: { ...INSTANT, at: 'last' },
  'restart-all': { ...INSTANT, at: 'site' },
  'stop-all': { durations: [SHORT_S], at: 'site' },
}

/** Faults of the owner that outlast the timers of a minute, of 15 minutes and of an hour. */
const VERY_LONG: readonly (readonly [durationS: number, site: string, kinds: readonly StepKind[]])[] = [
  [75, 'vip-2', ['power-loss', 'stall', 'isolation', 'partition', 'blind-partition', 'gossip', 'hung-server', 'drain']],
  [75, 'routed-2', ['power-loss', 'stall', 'isolation', 'partition', 'blind-partition', 'dead-router']],
  [75, 'anycast-3', ['stall', 'partition']],
  [75, 'node-ip-3', ['power-loss', 'partition']],
  [16 * 60, 'vip-2', ['crash', 'blind-partition']],
  [16 * 60, 'routed-2', ['blind-partition']],
  [61 * 60, 'routed-2', ['power-loss']],
  [61 * 60, 'vip-2', ['drain']],
]

/** The kinds that affect both sides of a cut alike, with the number of nodes at which all targets give the same cut. */
const SYMMETRIC: Partial<Record<StepKind, number>> = {
  partition: 2,
  'blind-partition': 2,
  gossip: 2,
  'gossip-and-ping': 2,
  split: 4,
}

export function targetsOf(kind: StepKind, { spec, targets }: NamedSite): [Target, node: string][] {
  const all = Object.entries(targets) as [Target, string][]
  const { at } = VARIANTS[kind]
  if (at === 'site' || SYMMETRIC[kind] === spec.nodes) return all.slice(0, 1)
  if (at === 'last') return [[all.at(-1)![0], `h${spec.nodes}`]]
  return all.filter(([, node]) => at === undefined || (node === 'h1') === (at === 'first'))
}

/** The peer is the next node. At the last node it is one that is no target, except that a one-way cut ends at h1. */
export function stepOf(kind: StepKind, site: NamedSite, node: string, durationS: number, atS = 0): Step {
  const names = nodesOf(site.spec).map(({ name }) => name)
  const spare = names.findLast((name) => kind !== 'one-way' && !Object.values(site.targets).includes(name))
  const peer = names[names.indexOf(node) + 1] ?? spare ?? 'h1'
  return { kind, node, peer, atMs: atS * 1_000, durationMs: durationS * 1_000 }
}

export function nameOf({ kind, node, peer, durationMs }: Step): string {
  const nodes = STEP_TYPES[kind].text.includes('PEER') ? `${node}-${peer}` : node
  const duration = durationMs % 60_000 === 0 ? `${durationMs / 60_000}m` : `${durationMs / 1_000}s`
  return [kind, ...(VARIANTS[kind].at === 'site' ? [] : [nodes]), ...(durationMs === 0 ? [] : [duration])].join('/')
}

/** The name selects the delays, so that the runs of one site differ in their timing. */
export function namedPlan(site: NamedSite, steps: readonly Step[]): { name: string; plan: Plan } {
  const name = `${site.name}/${steps.map(nameOf).join('+')}`
  return { name, plan: { seed: crc32(name) % 1_000_000, site: site.spec, steps } }
}

function durationsOf(kind: StepKind, site: NamedSite, target: Target): number[] {
  const { durations } = VARIANTS[kind]
  // Only at the owner can a fault below the failure detector's limit move an address.
  if (target !== 'owner') return durations.filter((durationS) => durationS !== BRIEF_S)
  const longer = VERY_LONG.filter(([, name, kinds]) => name === site.name && kinds.includes(kind))
  return [...durations, ...longer.map(([durationS]) => durationS)]
}

export const SINGLE_FAULTS: readonly SingleFault[] = SITES.flatMap((site) =>
  STEP_KINDS.filter((kind) => appliesTo(kind, site.spec)).flatMap((kind) =>
    targetsOf(kind, site).flatMap(([target, node]) =>
      durationsOf(kind, site, target).map((durationS) => {
        const step = stepOf(kind, site, node, durationS)
        const { name, plan } = namedPlan(site, [step])
        const first = site.spec.mode === 'anycast' && { firstServer: site.targets.owner }
        return { name, plan: { ...plan, ...first }, site, target, step }
      }),
    ),
  ),
)

/** Returns every kind, every guarantee in every address mode, and every pair of site, target and duration up to 35 s. */
export function sampleOfSingleFaults(): SingleFault[] {
  // Small sites and short faults cost least, and a fault of the owner that the nodes detect shows most.
  const rankOf = ({ site, target, step }: SingleFault): number =>
    site.spec.nodes + (target === 'owner' ? 0 : 10) + (step.durationMs === SHORT_S * 1_000 ? 0 : 100)
  const candidates = SINGLE_FAULTS.filter(({ step }) => step.durationMs <= LONG_S * 1_000)
  return cover(
    candidates.toSorted((a, b) => rankOf(a) - rankOf(b)),
    ({ site, target, step: { kind, durationMs } }) => [
      kind,
      `${ROWS[kind]} in ${site.spec.mode}`,
      `${site.name} ${target}`,
      `${site.name} ${durationMs}`,
      `${target} ${durationMs}`,
    ],
  )
}
