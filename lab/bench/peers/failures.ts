/**
 * Measures the effect of failures on connections: the load balancer process, its host, a backend server, or a backend
 * host. Each failure is injected in turn into every setup to which it applies. Open connections verify every byte, and
 * new connections are attempted continuously.
 */
import { type Ground, mortalsOf, openGround } from './labs.ts'
import { type DeathKind, DEATHS, deathSeconds, LAB_SECONDS, type Plan } from './plan.ts'
import { serversOf, type Setup } from './setup.ts'
import { pauseRun, type Scope, scoped } from '../context.ts'
import type { BenchContext } from '../run-bench.ts'
import { describeError } from '../../errors.ts'
import { ProbeClient, SteadyClient } from '../../load/clients.ts'
import { untilTrue } from '../../waiting.ts'
import { epochMs, type ProbeAttempt } from '../../load/steady.ts'

export interface DeathResults {
  readonly runs: readonly DeathRun[]
  /** Deaths without figures, and why; setups that cannot run here are told of elsewhere. */
  readonly failures: readonly { readonly setup: string; readonly death: DeathKind; readonly reason: string }[]
}

export async function measureDeaths(
  parent: BenchContext,
  plan: Plan,
  grounds: readonly Ground[],
): Promise<DeathResults> {
  const measure = (ground: Ground) =>
    scoped(parent, (context) => deathsOn(context, plan, ground, plan.atOnce ? 1 / grounds.length : 1))
  const started = plan.atOnce ? grounds.map(measure) : []
  // Every lab must be removed before an error ends the run.
  await Promise.allSettled(started)
  const results: DeathResults[] = []
  for (const [i, ground] of grounds.entries()) results.push(await (started[i] ?? measure(ground)))
  return { runs: results.flatMap(({ runs }) => runs), failures: results.flatMap(({ failures }) => failures) }
}

/** @param pace share of the estimated time that counts for this lab, if several labs run at once */
async function deathsOn(context: BenchContext, plan: Plan, ground: Ground, pace: number): Promise<DeathResults> {
  const { progress, signal } = context
  const runs: DeathRun[] = []
  const failures: DeathResults['failures'][number][] = []
  const lab = await openGround(context, ground)
  progress.advance(LAB_SECONDS * pace)
  for (const setup of mortalsOf(lab)) {
    if ((await setup.missing?.()) !== undefined) continue
    for (const death of plan.deaths) {
      progress.say(`${setup.name}: ${DEATHS[death]}`)
      try {
        const run = await scoped(context, (scope) => die(scope, setup, death, plan.watchSeconds * 1_000))
        if (run !== undefined) runs.push(run)
      } catch (error) {
        signal.throwIfAborted()
        failures.push({ setup: setup.name, death, reason: describeError(error) })
      }
      progress.advance(deathSeconds(plan) * pace)
    }
  }
  return { runs, failures }
}

export interface DeathRun {
  readonly setup: string
  readonly death: DeathKind
  readonly watchedMs: number
  readonly fates: Fates
  readonly recovery: Recovery
  /** Share of new connections that were answered, over the seconds since the death. */
  readonly answered: readonly (readonly [seconds: number, share: number])[]
}

export const OPEN_CONNECTIONS = 60
const INTERVAL_MS = 100
const PROBE_EVERY_MS = 25
/** Time for a new connection and its answer: a client may wait longer, but would not call it working. */
export const PROBE_TIMEOUT_MS = 1_000
/** Time for everything to be open; on a machine with time to spare it takes a second. */
const OPEN_MS = 60_000
/** Time for which everything moves before something dies. */
const BEFORE_MS = 1_000
/** Time after watching for what is still under way: what has not come by then never will. */
const FINISH_MS = 1_500

interface Course {
  /** The host whose server is lost, if any. No load balancer can save its connections. */
  readonly gone?: string
  readonly act: () => Promise<void>
  readonly repair?: () => Promise<void>
}

/** @returns undefined if the failure does not apply to the setup */
function courseOf({ lab, crash, forwarder }: Setup, death: DeathKind): Course | undefined {
  if (death === 'forwarder-killed') return crash && { act: crash }
  // The failing server is not on the host that receives the new connections.
  const gone = death === 'forwarder-cut' ? forwarder : serversOf(lab)[1]!.name
  if (gone === undefined) return undefined
  if (death === 'server-killed') return { gone, act: () => lab.killServer(gone), repair: () => lab.startServer(gone) }
  return { gone, act: () => lab.killHost(gone), repair: () => lab.restoreHost(gone) }
}

/** @throws Error with the number of open connections, and the reasons why the others closed */
function allOpen(client: SteadyClient): true {
  if (client.open() >= client.wanted) return true
  const reasons = new Set([...client.ended.values()].map(({ how, code }) => code ?? how))
  throw new Error(`${client.open()} of ${client.wanted} are open; close reasons: ${[...reasons].join(', ') || 'none'}`)
}

async function die(scope: Scope, setup: Setup, death: DeathKind, watchedMs: number): Promise<DeathRun | undefined> {
  const course = courseOf(setup, death)
  if (course === undefined) return undefined
  const { lab, addresses } = setup
  await setup.start?.(scope)
  const client = new SteadyClient(lab, addresses, { counts: { echo: OPEN_CONNECTIONS }, intervalMs: INTERVAL_MS }, 1)
  const probe = new ProbeClient(lab, addresses[0]!, PROBE_EVERY_MS, PROBE_TIMEOUT_MS)
  const endClients = () => Promise.all([client.end(FINISH_MS), probe.end()])
  scope.defer(endClients)
  await untilTrue('all connections are open', async () => allOpen(client), OPEN_MS, scope.signal)
  const succeeding = async () => probe.attempts.length > 10 && probe.attempts.slice(-10).every(({ ok }) => ok)
  await untilTrue('new connections succeed', succeeding, OPEN_MS, scope.signal)
  await pauseRun(scope, BEFORE_MS)
  const fromMs = epochMs()
  scope.defer(() => course.repair?.())
  await Promise.all([course.act(), pauseRun(scope, watchedMs)])
  const watched = { fromMs, toMs: epochMs() }
  await endClients()
  return {
    setup: setup.name,
    death,
    watchedMs,
    fates: fatesOf(client, watched, course.gone),
    recovery: recoveryOf(probe.attempts, watched),
    answered: answeredOverTime(probe.attempts, watched),
  }
}

type Ledger = Pick<SteadyClient, 'opened' | 'ended' | 'stalls'>

/** Time from the death until we stopped watching. */
interface Watched {
  readonly fromMs: number
  readonly toMs: number
}

/** Fates of the connections that were open when something died. */
export interface Fates {
  /** Connections to servers that live. */
  living: number
  /** Connections to living servers that ended though nobody wanted them to. */
  broken: number
  /** Connections to living servers with not a byte any more until we stopped watching. */
  still: number
  /** The longest pause of connections that went on, ms; pauses below 150 ms are none. */
  pauseMs: number
  /** Connections to the server that died, and how many of their clients had learned of it when we stopped watching. */
  orphaned: number
  told: number
  /** Time after which the last of those clients was told, ms. */
  toldMs: number
}

/**
 * Sorts connections by their ends. After the death nobody ended one but we, when we had watched: `closed` is one on which every
 * byte came, and `missing` one that stood still.
 * @param gone host whose server died; undefined: nobody's
 */
export function fatesOf({ opened, ended, stalls }: Ledger, { fromMs, toMs }: Watched, gone: string | undefined): Fates {
  const fates: Fates = { living: 0, broken: 0, still: 0, pauseMs: 0, orphaned: 0, told: 0, toldMs: 0 }
  const went = new Set<number>()
  for (const { id, host, atMs } of opened.values()) {
    const end = ended.get(id)
    if (atMs > fromMs || end === undefined || end.atMs < fromMs) continue
    const isBroken = end.how !== 'closed' && end.how !== 'missing'
    if (host === gone) {
      fates.orphaned += 1
      if (!isBroken) continue
      fates.told += 1
      fates.toldMs = Math.max(fates.toldMs, end.atMs - fromMs)
      continue
    }
    fates.living += 1
    if (isBroken) fates.broken += 1
    else if (end.how === 'missing') fates.still += 1
    else went.add(id)
  }
  for (const { id, fromMs: sinceMs, toMs: untilMs } of stalls) {
    if (!went.has(id) || untilMs < fromMs || sinceMs > toMs) continue
    fates.pauseMs = Math.max(fates.pauseMs, untilMs - sinceMs)
  }
  return fates
}

/** Recovery of new connections to an address that clients are told. */
interface Recovery {
  attempts: number
  failed: number
  /** Time after which every attempt succeeded again; null: some failed until we stopped watching. */
  afterMs: number | null
  /** Share of attempts that failed in the end. */
  failingInTheEnd: number
}

/** Time at the end in which failures are looked for: who fails now and then does so at least once within it, ms. */
const END_MS = 1_000

export function recoveryOf(all: readonly ProbeAttempt[], { fromMs, toMs }: Watched): Recovery {
  const attempts = all
    .filter(({ startedMs }) => startedMs >= fromMs && startedMs <= toMs)
    .toSorted((a, b) => a.startedMs - b.startedMs)
  const lastFailure = attempts.findLastIndex(({ ok }) => !ok)
  const atTheEnd = attempts.filter(({ startedMs }) => startedMs > toMs - END_MS)
  const failing = atTheEnd.filter(({ ok }) => !ok).length
  const next = attempts[lastFailure + 1]
  return {
    attempts: attempts.length,
    failed: attempts.filter(({ ok }) => !ok).length,
    afterMs: lastFailure === -1 ? 0 : failing > 0 || next === undefined ? null : next.startedMs - fromMs,
    failingInTheEnd: failing / Math.max(1, atTheEnd.length),
  }
}

/** Share of new connections that were answered, by when they were tried: seconds since the death, and 0 to 1. */
export function answeredOverTime(
  all: readonly ProbeAttempt[],
  { fromMs, toMs }: Watched,
  binMs = 250,
): [number, number][] {
  const attempts = all.filter(({ startedMs }) => startedMs <= toMs)
  return [...Map.groupBy(attempts, ({ startedMs }) => Math.floor((startedMs - fromMs) / binMs))]
    .toSorted(([a], [b]) => a - b)
    .map(([bin, tried]) => [((bin + 0.5) * binMs) / 1_000, tried.filter(({ ok }) => ok).length / tried.length])
}
