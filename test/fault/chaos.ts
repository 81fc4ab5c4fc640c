/**
 * Chaos test: injects a seeded sequence of faults into one cluster under continuous, verified TCP and UDP load. After
 * each step the cluster must recover, and the invariants are checked for the duration of that step.
 */
import { join } from 'node:path'
import { describeError } from '../../lab/errors.ts'
import { SteadyClient, type SteadyLoad } from '../../lab/load/clients.ts'
import { expectRecovery, PATIENCE_MS, startedMs, type StepContext } from './chaos-checks.ts'
import { eventLines, markEvidence, saveLogs, saveStep } from './chaos-evidence.ts'
import { ChaosHistory } from './chaos-history.ts'
import { ChaosLedger, type ChaosTotals } from './chaos-ledger.ts'
import { ALL, chaosSteps, describeStep, SURVIVORS, type Step, type StepKind } from './chaos-plan.ts'
import { carryOut } from './chaos-steps.ts'
import { pause, type FaultCluster } from './cluster.ts'
import { MemoryWatch, type MemoryGrowth } from './memory-watch.ts'
import { vipOwners } from './runner.ts'

export interface ChaosReport extends ChaosTotals {
  seed: number
  steps: number
  stepsByKind: Partial<Record<StepKind, number>>
  violations: string[]
  /** Why the test itself could not continue. Not a verdict on DPR. */
  harnessError: string | null
  /** Share of connections that a node other than the address's own served; null if addresses have no node of their own. */
  redirectedShare: number | null
  /** Longest delay of the load generator's timers. */
  lagMsMax: number
  overlapAfterHealMs: number
  memory: MemoryGrowth[]
}

/** About 300 messages and 6 new connections per second, so that several runs fit on a small machine. */
const LOAD = {
  counts: { echo: 56, idle: 24, receive: 16, upload: 4, download: 4, udp: 24 },
  intervalMs: 400,
  lifeMs: 20_000,
  replace: true,
  timeoutMs: 60_000,
  finishMs: PATIENCE_MS,
} satisfies SteadyLoad

export interface ChaosPlan {
  seed: number
  minutes: number
  kinds: readonly StepKind[]
  /** Number of the only step of the seed to take, again and again; counted from 1. */
  repeat?: number | undefined
  /** Whether to take one step of each kind and then end. */
  each?: boolean
  /** Directory for the events and logs of steps with violations. */
  evidence?: string | undefined
}

function* planned({ seed, kinds, repeat, each }: ChaosPlan): Generator<Step> {
  if (each === true) return yield* kinds.map((kind, i) => chaosSteps(seed + i, [kind]).next().value)
  const steps = chaosSteps(seed, kinds)
  if (repeat === undefined) return yield* steps
  for (let skipped = 1; skipped < repeat; skipped++) steps.next()
  const { value } = steps.next()
  for (;;) yield value
}

/** Closes all connections gracefully, without waiting for hung ones that are excused or were already reported. */
async function closeConnections({ client, ledger }: StepContext): Promise<void> {
  const closed = client.end(LOAD.finishMs + PATIENCE_MS).then(() => true)
  while (!(await Promise.race([closed, pause(1_000)]))) {
    const report = client.seconds.at(-1)!
    if (report.open === report.stalled && ledger.hung(report, Infinity).length === 0) return client.end()
  }
}

export async function chaos(
  cluster: FaultCluster,
  plan: ChaosPlan,
  say: (line: string) => void,
  stop: AbortSignal,
): Promise<ChaosReport> {
  const endMs = Date.now() + plan.minutes * 60_000
  const client = new SteadyClient(cluster.lab, cluster.addresses(), LOAD, 1)
  const hostOf = (address: string) => ALL.find((host) => cluster.addressesOf(host).includes(address))
  const ledger = new ChaosLedger(client, cluster.mode === 'node-ip' ? hostOf : () => undefined)
  const history = new ChaosHistory(cluster, client, ledger)
  const memory = new MemoryWatch(cluster, SURVIVORS)
  const violations: string[] = []
  const stepsByKind: ChaosReport['stepsByKind'] = {}
  let overlapAfterHealMs = 0
  let harnessError: string | null = null
  let title = ''
  const context: StepContext = {
    cluster,
    client,
    ledger,
    note: (text) => say(`   ${text}`),
    violated: (text) => {
      say(`   VIOLATED: ${text}`)
      violations.push(`${title}: ${text}`)
    },
  }

  /** @returns whether the cluster has recovered */
  const take = async (step: Step): Promise<boolean> => {
    const mark = markEvidence(cluster)
    const number = ledger.stepsMs.push(mark.atMs)
    const known = violations.length
    stepsByKind[step.kind] = (stepsByKind[step.kind] ?? 0) + 1
    title = `step ${number}, ${describeStep(step)}`
    say(`${number}: ${new Date(mark.atMs).toISOString().slice(11, 23)} ${step.kind}: ${describeStep(step)}`)
    const end = history.begin(step)
    try {
      await carryOut(context, step).finally(end)
      const hasRecovered = await expectRecovery(context)
      for (const host of hasRecovered ? ALL : []) ledger.daemonStartsMs.set(host, (await startedMs(cluster, host)) ?? 0)
      await pause(step.pauseMs)
      const owners = vipOwners(cluster, mark.atMs)
      overlapAfterHealMs = Math.max(overlapAfterHealMs, owners.afterHealMs)
      for (const text of [...owners.words, ...history.judge()]) context.violated(text)
      return hasRecovered
    } finally {
      const isViolated = violations.length > known && !stop.aborted
      if (isViolated) for (const line of await eventLines(cluster, mark)) context.note(line)
      if (isViolated && plan.evidence !== undefined) {
        const summary = {
          ...step,
          startedMs: mark.atMs,
          violations: violations.slice(known),
          outages: ledger.history.outages,
        }
        await saveStep(cluster, join(plan.evidence, `step-${number}`), mark, summary)
      }
    }
  }

  try {
    await client.untilOpen(PATIENCE_MS, 0.8)
    for (const step of planned(plan)) {
      if (stop.aborted || (plan.each !== true && Date.now() > endMs)) break
      if (await take(step)) continue
      say('the run ends early, because further steps need a healthy cluster')
      break
    }
    title = 'closing the remaining connections'
    say(title)
    await closeConnections(context)
    for (const text of history.judge()) context.violated(text)
    const unreported = [...client.opened.keys()].filter((id) => !client.ended.has(id))
    if (unreported.length > 0) throw new Error(`the load generator did not report ${unreported.length} connections`)
  } catch (error) {
    // A fault may still be in place, so later losses would prove nothing.
    harnessError = `${title}: ${describeError(error)}`
  } finally {
    history.end()
    memory.end()
    await client.kill()
  }
  if (plan.evidence !== undefined && !stop.aborted && (violations.length > 0 || harnessError !== null)) {
    saveLogs(cluster, plan.evidence)
  }
  const redirected = [...client.opened.values()].filter(({ address, host }) => hostOf(address) !== host)
  return {
    seed: plan.seed,
    steps: ledger.stepsMs.length,
    stepsByKind,
    violations,
    harnessError,
    ...ledger.totals,
    redirectedShare:
      cluster.mode === 'anycast' || cluster.mode === 'floating-ip'
        ? null
        : redirected.length / Math.max(1, client.opened.size),
    lagMsMax: Math.max(0, ...client.seconds.map(({ lagMsMax }) => lagMsMax)),
    overlapAfterHealMs,
    memory: memory.report(),
  }
}
