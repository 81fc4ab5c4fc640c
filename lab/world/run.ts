/** Runs a plan: starts the site and its traffic, takes the steps, waits for the recovery, and judges the history. */
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { SERVED_WITHIN_MS } from '../invariants/guarantees.ts'
import { failingTargets, isGreen, type Violation, violationsOf } from '../invariants/invariants.ts'
import type { SimulatedNode } from './machine/node.ts'
import { describeFrame } from './network/frames.ts'
import { watchOwners } from './owner-watch.ts'
import { describeStep, type Plan, type Step, STEP_TYPES } from './plan.ts'
import { simulate, type Site } from './site.ts'
import { allowanceOf, guaranteesOf } from './steps/allowances.ts'
import { logLineOf } from './timeline.ts'
import { ATTEMPT_MS } from './traffic/client-machine.ts'
import { Workload } from './traffic/workload.ts'
import type { World } from './world.ts'

/** Time for the cluster to form, and then for the sessions to open. */
const FORM_MS = 6_000
const OPEN_MS = 7_000
/** Longer than a daemon's start. */
const HEAD_START_MS = 2_500
const STATUS_EVERY_MS = 4_000

/** A step with the times at which it really began and ended. */
export interface TakenStep extends Step {
  fromMs: number
  toMs: number
}

export interface Run {
  world: World
  steps: readonly TakenStep[]
  violations: readonly Violation[]
}

/** @param packets adds the frames whose description contains this text to the timeline */
export function runPlan(plan: Plan, packets?: string): Promise<Run> {
  return simulate(plan.site, plan.seed, async (site) => {
    const { world } = site
    if (packets !== undefined) tracePackets(world, packets)
    const later = site.nodes.filter(({ name }) => name !== (plan.firstServer ?? name))
    for (const node of later) void site.pass(HEAD_START_MS).then(node.hold('server'))
    const taking = plan.steps.map((step) => take(site, step))
    await site.pass(FORM_MS)
    world.history.changes.push({ atMs: FORM_MS, active: [] })
    const workload = new Workload(site)
    watchOwners(site)
    // No status can show that clients try the node IP of a host that has not joined.
    const joins = taking.filter((_, i) => plan.steps[i]!.kind === 'join' && plan.site.mode === 'node-ip')
    void Promise.all(joins).then((joined) => readStatuses(site, joined))
    const [steps] = await Promise.all([Promise.all(taking), site.pass(OPEN_MS)])
    await recover(site)
    await readAlarms(site, site.nodes[0]!)
    world.timeline.add('step', 'all clients make a last request')
    await workload.finish()
    await Promise.all(site.nodes.map((node) => readConditions(site, node)))
    world.history.logLines.push(...world.timeline.entries.flatMap(logLineOf))
    return { world, steps, violations: violationsOf(world.history) }
  })
}

async function take(site: Site, step: Step): Promise<TakenStep> {
  const { scheduler, history, timeline } = site.world
  const [node, peer] = [site.node(step.node), site.node(step.peer ?? step.node)]
  const [install, joined] = step.kind === 'join' ? [node.hold('daemon'), history.outage(node.name, 'ineligible')] : []
  await site.pass(FORM_MS + OPEN_MS + step.atMs)
  const [text, fromMs] = [describeStep(step), scheduler.now()]
  timeline.add('step', `BEGIN ${text}`)
  const end = history.begin(text, allowanceOf(step, site.world.spec))
  install?.()
  const running = STEP_TYPES[step.kind]
    .run({ site, node, peer, durationMs: step.durationMs })
    .catch((error: unknown) => site.world.fail('step', error))
  if (history.single === undefined) history.single = { guaranteeOf: guaranteesOf(step, site), untilMs: Infinity }
  else history.single.untilMs = Math.min(history.single.untilMs, fromMs)
  await running
  joined?.()
  end()
  timeline.add('step', `END ${text}`)
  return { ...step, fromMs, toMs: scheduler.now() }
}

/** Waits until the invariants' time limits have passed. A target's extra time is needed only if it still fails. */
async function recover(site: Site): Promise<void> {
  const { history, scheduler, spec } = site.world
  await site.pass(SERVED_WITHIN_MS + (spec.mode === 'floating-ip' ? spec.moves.moveMs : 0) + 1_000)
  const failing = history.attempts.filter(
    ({ backend, endedMs }) => !backend && endedMs > scheduler.now() - 2 * ATTEMPT_MS,
  )
  if (failing.length > 0)
    await site.pass(2 * ATTEMPT_MS + Math.max(...failing.map(({ target }) => history.extraMs.get(target) ?? 0)))
}

/** Looks at the status of all nodes whenever connections keep failing, and otherwise at that of each node in turn. */
async function readStatuses(site: Site, joins: readonly Step[]): Promise<never> {
  const { history, scheduler } = site.world
  for (let turn = 0; ; turn++) {
    await site.pass(STATUS_EVERY_MS)
    const atMs = scheduler.now()
    const failing = failingTargets(history.attempts, atMs)
    if (failing.length === 0) {
      void readAlarms(site, site.nodes[turn % site.nodes.length]!)
      continue
    }
    // A new node that has reached no peer must report that itself, because the peers do not know its node IP.
    const isUnknown = (target: string, { hosts }: ClusterJson): boolean =>
      joins.some(
        ({ node }) => site.node(node).spec.publicAddress === target && hosts.every(({ name }) => name !== node),
      )
    const hidesFailure = (status: ClusterJson): boolean =>
      isGreen(status) && failing.some(({ target }) => !isUnknown(target, status))
    const green = await Promise.all(
      site.nodes.map(async (node) => {
        const status = await readConditions(site, node)
        return status !== undefined && hidesFailure(status)
      }),
    )
    history.statuses.push({ atMs, green: site.nodes.filter((_, i) => green[i]).map(({ name }) => name) })
  }
}

async function readConditions({ world }: Site, { name, daemon }: SimulatedNode): Promise<ClusterJson | undefined> {
  const status = await daemon?.get<ClusterJson>('/v1/cluster/status').catch(() => undefined)
  if (status === undefined) return undefined
  const uptimesMs = new Map(status.hosts.flatMap((host) => (host.own ? [[host.name, host.own.uptimeMs] as const] : [])))
  world.history.readings.push({ atMs: world.scheduler.now(), node: name, conditions: status.conditions!, uptimesMs })
  return status
}

async function readAlarms(site: Site, node: SimulatedNode): Promise<void> {
  const { history, scheduler, spec } = site.world
  const status = await readConditions(site, node)
  // A node that has yet to join describes only itself.
  if (spec.nodes > 1 && status?.hosts.length === 1) return
  const shown = status?.conditions?.filter(({ severity, explainedBy }) => severity !== 'info' && !explainedBy) ?? []
  history.alarms.push(...shown.map((one) => ({ ...one, atMs: scheduler.now(), node: node.name })))
}

function tracePackets({ topology, timeline }: World, wanted: string): void {
  topology.fabric.observer = ({ from, to }, frame, isDropped) => {
    const text = `${from} > ${to}  ${describeFrame(frame)}${isDropped ? '  DROPPED' : ''}`
    if (text.includes(wanted)) timeline.add('packet', text)
  }
}
