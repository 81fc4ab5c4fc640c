/** A plan is a site and the steps that happen to it. This module draws one from a seed. */
import { type Random, randomStream } from '../simulate/random.ts'
import { DEFAULT_SITE, isRented, type ServiceName, type SiteSpec } from './spec.ts'
import { FAULTS, SHORT_STALL_MS } from './steps/faults.ts'
import { OPERATIONS } from './steps/operations.ts'

export const STEP_TYPES = { ...FAULTS, ...OPERATIONS }
export type StepKind = keyof typeof STEP_TYPES
export const STEP_KINDS = Object.keys(STEP_TYPES) as StepKind[]

export interface Step {
  kind: StepKind
  /** Time since the first step could have begun. Steps may overlap. */
  atMs: number
  durationMs: number
  node: string
  peer?: string
}

export interface Plan {
  seed: number
  site: SiteSpec
  steps: readonly Step[]
  /** The node whose server starts before the others, and so becomes the active node. Default: the seed decides. */
  firstServer?: string
}

/** Durations below the failure detector's limit, around the limits for resets and restarts, and beyond them. */
const DURATIONS_MS = [
  [200, SHORT_STALL_MS],
  [1_300, 4_000],
  [4_000, 14_000],
  [4_000, 14_000],
  [20_000, 28_000],
  [20_000, 45_000],
] as const

/** The first is the default. */
const BALANCING = [
  { policy: 'above-average', load: 'requests' },
  { policy: 'above-average', load: 'flows' },
  { policy: 'ring', load: 'flows' },
] as const

/** How often a kind is drawn. A cut between nodes that all reach the router is rare on real networks. */
const WEIGHTS: Partial<Record<StepKind, number>> = {
  'power-loss': 6,
  crash: 6,
  stall: 6,
  drain: 6,
  partition: 1,
  'blind-partition': 1,
  split: 1,
  partial: 1,
  'one-way': 1,
  // These need a node in a certain state.
  join: 0,
  reassign: 0,
  'old-primary': 0,
  'remove-service': 0,
  // These are only enumerated.
  'power-all': 0,
  'restart-all': 0,
  'stop-all': 0,
}
const DEFAULT_WEIGHT = 3

export function randomPlan(seed: number): Plan {
  const random = randomStream(seed, 'plan')
  const site = randomSite(random)
  site.confirmsEarly = site.mode === 'floating-ip' && randomStream(seed, 'confirmation')() < 0.4
  if (site.policy === 'above-average' && site.load === 'flows' && randomStream(seed, 'load')() < 0.3) site.load = 'cpu'
  const names = Array.from({ length: site.nodes }, (_, i) => `h${i + 1}`)
  const steps: Step[] = []
  let atMs = 0
  if (site.nodes > 2 && random() < 0.15)
    steps.push({ kind: 'join', atMs: between(random, 0, 3_000), durationMs: 0, node: names.at(-1)! })
  for (let left = pick(random, [1, 2, 2, 3]); left > 0; left--) {
    const kind = pick(random, kindsFor(site))
    // The first node starts with the address and the role, so its faults matter most.
    const node = pick(random, ['h1', ...names])
    const peer = pick(
      random,
      names.filter((name) => name !== node),
    )
    const [least, most] = kind === 'client-loss' ? DURATIONS_MS[0] : pick(random, DURATIONS_MS)
    const durationMs = ['restart', 'reload', 'switchover'].includes(kind) ? 0 : between(random, least, most)
    // Two races need more luck than random times have: a node's last ACKs are lost, and a peer is busy during a change.
    if (kind === 'power-loss' && random() < 0.3) {
      steps.push({ kind: 'client-loss', atMs, durationMs: 1_200, node })
      atMs += 1_100
    } else if ((kind === 'reload' || kind === 'drain') && random() < 0.4)
      steps.push({ kind: 'stall', atMs, durationMs: between(random, 1_100, SHORT_STALL_MS), node: peer })
    steps.push({ kind, atMs, durationMs, node, peer })
    // The next step races with this one's start or end, or follows it.
    atMs += pick(random, [between(random, 0, 1_500), durationMs + between(random, 0, 1_500), durationMs + 5_000])
  }
  return { seed, site, steps }
}

function randomSite(random: Random): SiteSpec {
  const mode = pick(random, [
    'floating-vip',
    'floating-vip',
    'floating-ip',
    'floating-ip',
    'node-ip',
    'anycast',
  ] as const)
  const nodes = pick(random, random() < 0.1 ? [5, 6, 7] : [2, 3, 3, 4])
  const datapath = random() < 0.8 ? 'bpf' : 'tun'
  const isLan = mode === 'floating-vip' || mode === 'anycast'
  const hooks = mode === 'floating-vip' && nodes > 2 && random() < 0.3
  const layouts = ['one-segment', 'one-segment', nodes > 2 ? 'two-segments' : 'one-segment', 'two-nics'] as const
  // In node-IP mode a database needs a target port, which the model of eBPF lacks.
  const optional: ServiceName[] = datapath === 'bpf' && mode !== 'node-ip' ? ['voice', 'ftp', 'db'] : ['voice', 'ftp']
  const delivery = mode === 'floating-ip' ? pick(random, ['routed', 'anchor', 'node-ip'] as const) : 'routed'
  const moves = pick(random, [
    { moveMs: 1_000 },
    { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
    { moveMs: 6_000, blackoutMs: 1_000 },
  ] as const)
  return {
    ...DEFAULT_SITE,
    mode,
    nodes,
    datapath,
    ...pick(random, BALANCING),
    layout: isLan && !hooks ? pick(random, layouts) : 'one-segment',
    services: ['web', ...optional.filter(() => random() < 0.45)],
    database: pick(random, ['single-primary', 'active-passive'] as const),
    vips: delivery === 'routed' && random() < 0.25 ? 2 : 1,
    hooks,
    dns: mode === 'node-ip' && random() < 0.6,
    delivery,
    moves: hooks ? { moveMs: 300 } : moves,
    hasLongLivedClients: random() < 0.7,
  }
}

/** Whether a kind of step is possible on a site, and differs there from the other kinds. */
export function appliesTo(kind: StepKind, site: SiteSpec): boolean {
  const { mode, nodes, layout, hooks, dns, services, database } = site
  const hasPrimary = services.includes('db') && database === 'single-primary'
  const applies: Partial<Record<StepKind, boolean>> = {
    split: nodes > 3,
    partial: nodes > 2,
    'blind-partition': mode !== 'node-ip',
    // With fewer nodes, or without a common switch, it is an isolation.
    'split-switch': nodes > 3 && !isRented(site),
    'dead-port': layout === 'two-nics',
    'api-down': mode === 'floating-ip' || hooks || dns,
    'api-wrong': mode === 'floating-ip',
    reassign: mode === 'floating-ip',
    switchover: hasPrimary,
    'old-primary': hasPrimary,
    'remove-service': services.includes('ftp'),
  }
  return applies[kind] ?? true
}

function kindsFor(site: SiteSpec): StepKind[] {
  return STEP_KINDS.filter((kind) => appliesTo(kind, site)).flatMap((kind) =>
    Array.from({ length: WEIGHTS[kind] ?? DEFAULT_WEIGHT }, () => kind),
  )
}

function pick<T>(random: Random, values: readonly T[]): T {
  return values[Math.floor(random() * values.length)]!
}

function between(random: Random, least: number, most: number): number {
  return Math.round(least + random() * (most - least))
}

export function describeStep({ kind, node, peer = '', durationMs }: Step): string {
  const text = STEP_TYPES[kind].text.replace('NODE', node).replace('PEER', peer)
  return durationMs === 0 ? text : `${text} (${(durationMs / 1_000).toFixed(1)} s)`
}

export function describeSite(site: SiteSpec): string {
  const { mode, nodes, datapath, policy, layout, services, database, hooks, dns, delivery, moves } = site
  return [
    `${nodes} nodes`,
    mode === 'floating-ip' ? `${mode} (${delivery}, moves take ${moves.moveMs / 1_000} s)` : mode,
    ...(site.confirmsEarly ? ['early confirmation'] : []),
    ...(layout === 'one-segment' ? [] : [layout]),
    ...(hooks ? ['hooks'] : []),
    ...(dns ? ['DNS failover'] : []),
    datapath,
    `${policy} by ${site.load}`,
    services.map((name) => (name === 'db' ? `${database} db` : name)).join(' + '),
  ].join(', ')
}
