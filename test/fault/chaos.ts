/**
 * Chaos test: injects a seeded sequence of faults into one cluster under continuous, verified load. After each step the
 * cluster must recover, and the invariants are checked for the duration of that step.
 */
import { describeError } from '../../lab/errors.ts'
import { clientFlows, lossesOf, total } from './accounts.ts'
import { carryOut } from './chaos-steps.ts'
import { chaosSteps, describeStep, SURVIVORS, type Step } from './chaos-plan.ts'
import { SteadyClient, type SteadyLoad } from '../../lab/load/clients.ts'
import { pause, type FaultCluster } from './cluster.ts'
import { MemoryWatch, type MemoryGrowth } from './memory-watch.ts'
import { vipOwners } from './runner.ts'
import { wrongResets, type WrongReset } from './wire/verdicts.ts'
import type { SteadyEnded } from '../../lab/load/steady.ts'

export interface ChaosReport {
  seed: number
  steps: number
  violations: string[]
  connections: number
  lost: number
  lostWithHost: number
  unopened: number
  verifiedBytes: number
  overlapAfterHealMs: number
  memory: MemoryGrowth[]
}

const LOAD: SteadyLoad = {
  counts: { echo: 120, idle: 10, receive: 20, upload: 5, download: 5 },
  intervalMs: 200,
  lifeMs: 20_000,
  replace: true,
}
/**
 * Time for which connections may stand still after a host has lost power. A client that only listens to a host through that
 * host's own address hears nothing when the host loses power: nobody else knew of the connection, and the client says nothing
 * that could be answered. Such connections stand still until their life is over.
 */
const FORGOTTEN_MS = 4 * LOAD.lifeMs!

export interface ChaosPlan {
  seed: number
  minutes: number
  /** Number of the only step of the seed to take, again and again; counted from 1. */
  repeat?: number | undefined
}

function* planned({ seed, repeat }: ChaosPlan): Generator<Step> {
  const steps = chaosSteps(seed)
  if (repeat === undefined) return yield* steps
  for (let skipped = 1; skipped < repeat; skipped++) steps.next()
  const { value } = steps.next()
  for (;;) yield value
}

export async function chaos(
  cluster: FaultCluster,
  plan: ChaosPlan,
  say: (line: string) => void,
  stop: AbortSignal,
): Promise<ChaosReport> {
  const { seed, minutes } = plan
  const startMs = Date.now()
  const client = new SteadyClient(cluster.lab, cluster.addresses(), LOAD, 1)
  const memory = new MemoryWatch(cluster, SURVIVORS)
  const violations: string[] = []
  let overlapAfterHealMs = 0
  let [steps, lostBefore] = [0, 0]
  const lostPower = new Map<string, number>()
  try {
    await client.untilOpen()
    for (const step of planned(plan)) {
      if (stop.aborted || Date.now() - startMs > minutes * 60_000) break
      steps += 1
      const sinceMs = Date.now()
      say(`${steps}: ${describeStep(step)}`)
      const bad: string[] = []
      try {
        await carryOut(cluster, step)
        const repairedMs = Date.now()
        await cluster.untilWhole()
        if (step.kind === 'power') lostPower.set(step.host, repairedMs)
        for (const [host, atMs] of lostPower) if (repairedMs - atMs > FORGOTTEN_MS) lostPower.delete(host)
        await client.untilMoving([...lostPower.keys()])
        say(`   recovered after ${((Date.now() - repairedMs) / 1_000).toFixed(1)} s`)
      } catch (error) {
        if (stop.aborted) break
        bad.push(describeError(error))
      }
      await pause(step.pauseMs)
      const seen = vipOwners(cluster, sinceMs)
      overlapAfterHealMs = Math.max(overlapAfterHealMs, seen.afterHealMs)
      bad.push(...seen.words)
      const losses = lossesOf(client, cluster.absences)
      const lost = total(losses.lost) - lostBefore
      lostBefore = total(losses.lost)
      if (lost > 0) {
        const which = losses.ends.slice(-lost).map((end) => describeEnd(end, sinceMs))
        bad.push(`${lost} connections lost on live hosts: ${which.join('; ')}`)
      }
      if (losses.corrupted > 0) bad.push(`${losses.corrupted} connections received corrupted data`)
      const resets = cluster.observer.resets.filter(({ atMs }) => atMs >= sinceMs)
      const wrong = wrongResets(resets, clientFlows(client), cluster.absences)
      if (wrong.length > 0)
        bad.push(`${wrong.length} resets: ${wrong.map((one) => describeReset(one, sinceMs)).join('; ')}`)
      for (const text of bad) say(`   VIOLATED: ${text}`)
      violations.push(...bad.map((text) => `step ${steps}, ${describeStep(step)}: ${text}`))
    }
  } finally {
    memory.end()
    await client.end()
  }
  const losses = lossesOf(client, cluster.absences)
  return {
    seed,
    steps,
    violations,
    connections: losses.connections,
    lost: total(losses.lost),
    lostWithHost: total(losses.lostWithHost),
    unopened: losses.unopened.length,
    verifiedBytes: losses.verifiedBytes,
    overlapAfterHealMs,
    memory: memory.report(),
  }
}

function describeEnd(
  { kind, address, port, host, how, missingBytes, startedMs, atMs }: SteadyEnded,
  sinceMs: number,
): string {
  const ms = (time: number): string => `${Math.round(time - sinceMs)} ms`
  const missing = missingBytes > 0 ? `, ${missingBytes} bytes missing` : ''
  return `${kind} ${address} from port ${port}, served by ${host}: ${how}${missing}, from ${ms(startedMs)} to ${ms(atMs)} of the step`
}

function describeReset({ atMs, port, from, toPort, host, flow }: WrongReset, sinceMs: number): string {
  const at = `${Math.round(atMs - sinceMs)} ms into the step`
  return `by ${port} from ${from} to client port ${toPort}, served by ${host}, ${at}, ${Math.round(atMs - flow.openedMs)} ms old`
}
