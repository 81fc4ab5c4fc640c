/**
 * Measures the effect of failures on connections: the load balancer process, its host, a backend server, or a backend
 * host. Each failure is injected in turn into every setup to which it applies. Open connections verify every byte, and
 * new connections are attempted continuously.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type Ground, mortalsOf, withLabs } from './labs.ts'
import { type DeathKind, DEATHS, deathSeconds, LAB_SECONDS, type Plan } from './plan.ts'
import { serversOf, type Setup } from './setup.ts'
import type { BenchContext } from '../run-bench.ts'
import { describeError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { ProbeClient, SteadyClient } from '../../load/clients.ts'
import { untilTrue } from '../../waiting.ts'
import { epochMs, type ProbeAttempt, type SteadyEnded, type SteadyOpened, type SteadyStall } from '../../load/steady.ts'

export interface DeathResults {
  readonly runs: readonly DeathRun[]
  /** Deaths without figures, and why; setups that cannot run here are told of elsewhere. */
  readonly failures: readonly { readonly setup: string; readonly death: DeathKind; readonly reason: string }[]
}

export async function measureDeaths(
  context: BenchContext,
  plan: Plan,
  grounds: readonly Ground[],
): Promise<DeathResults> {
  if (!plan.atOnce) {
    const results: DeathResults[] = []
    for (const ground of grounds) results.push(await deathsOn(context, plan, ground, 1))
    return together(results)
  }
  const all = await Promise.allSettled(grounds.map((ground) => deathsOn(context, plan, ground, 1 / grounds.length)))
  const failed = all.find((one) => one.status === 'rejected')
  if (failed !== undefined) throw failed.reason
  return together(all.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : [])))
}

/** @param pace share of the estimated time that passes for this lab, while others are at work at the same time */
async function deathsOn(context: BenchContext, plan: Plan, ground: Ground, pace: number): Promise<DeathResults> {
  const { progress, signal } = context
  const runs: DeathRun[] = []
  const failures: DeathResults['failures'][number][] = []
  await withLabs(context, [ground], undefined, async (labs) => {
    progress.advance(LAB_SECONDS * pace)
    for (const setup of labs.flatMap(mortalsOf)) {
      if ((await setup.missing()) !== undefined) continue
      for (const death of plan.deaths) {
        progress.say(`${setup.name}: ${DEATHS[death]}`)
        try {
          const run = await die(setup, death, plan.watchSeconds * 1_000, signal)
          if (run !== undefined) runs.push(run)
        } catch (error) {
          signal.throwIfAborted()
          failures.push({ setup: setup.name, death, reason: describeError(error) })
        }
        progress.advance(deathSeconds(plan) * pace)
      }
    }
  })
  return { runs, failures }
}

function together(results: readonly DeathResults[]): DeathResults {
  return { runs: results.flatMap(({ runs }) => runs), failures: results.flatMap(({ failures }) => failures) }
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
  /** Host whose connections are lost with its server, whatever stands in front of it. */
  readonly gone: string | undefined
  readonly act: () => Promise<void>
  readonly repair?: () => Promise<void>
}

/** Host whose server dies: not the one that new connections to the first address meet first. */
const victimOf = (lab: Lab): string => serversOf(lab)[1]!.name

/** Courses of the deaths; undefined: there is nothing that could die in this way. */
const COURSES: Readonly<Record<DeathKind, (setup: Setup) => Course | undefined>> = {
  'forwarder-killed': ({ crash }) => (crash === null ? undefined : { gone: undefined, act: crash }),
  'server-killed': ({ lab }) => {
    const gone = victimOf(lab)
    return { gone, act: () => lab.killServer(gone), repair: () => lab.startServer(gone) }
  },
  'server-cut': ({ lab }) => cutOff(lab, victimOf(lab)),
  'forwarder-cut': ({ lab, forwarder }) => (forwarder === undefined ? undefined : cutOff(lab, forwarder)),
}

function cutOff(lab: Lab, gone: string): Course {
  return { gone, act: () => lab.killHost(gone), repair: () => lab.restoreHost(gone) }
}

/** @throws Error that says how many connections are open, and what became of the others */
function allOpen(client: SteadyClient): true {
  if (client.open() >= client.wanted) return true
  const ends = [...client.ended.values()].map(({ how, code }) => code ?? how)
  throw new Error(
    `${client.open()} of ${client.wanted} are open; close reasons: ${[...new Set(ends)].join(', ') || 'none'}`,
  )
}

/** @returns undefined if there is nothing that could die in this way */
async function die(
  setup: Setup,
  death: DeathKind,
  watchMs: number,
  signal: AbortSignal,
): Promise<DeathRun | undefined> {
  const course = COURSES[death](setup)
  if (course === undefined) return undefined
  const { lab, addresses } = setup
  await setup.start(signal)
  const client = new SteadyClient(lab, addresses, { counts: { echo: OPEN_CONNECTIONS }, intervalMs: INTERVAL_MS }, 1)
  const probe = new ProbeClient(lab, addresses[0]!, PROBE_EVERY_MS, PROBE_TIMEOUT_MS)
  const endClients = () => Promise.all([client.end(FINISH_MS), probe.end()])
  try {
    await untilTrue('all connections are open', async () => allOpen(client), OPEN_MS, signal)
    const succeeding = async () => probe.attempts.length > 10 && probe.attempts.slice(-10).every(({ ok }) => ok)
    await untilTrue('new connections succeed', succeeding, OPEN_MS, signal)
    await sleep(BEFORE_MS, undefined, { signal })
    const fromMs = epochMs()
    await Promise.all([course.act(), sleep(watchMs, undefined, { signal })])
    const watched = { fromMs, toMs: epochMs() }
    await endClients()
    return {
      setup: setup.name,
      death,
      watchedMs: watchMs,
      fates: fatesOf(client, watched, course.gone),
      recovery: recoveryOf(probe.attempts, watched),
      answered: answeredOverTime(probe.attempts, watched),
    }
  } finally {
    await endClients()
    await course.repair?.()
    await setup.stop()
  }
}

interface Ledger {
  readonly opened: ReadonlyMap<number, SteadyOpened>
  readonly ended: ReadonlyMap<number, SteadyEnded>
  readonly stalls: readonly SteadyStall[]
}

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
  const bins = new Map<number, { ok: number; tried: number }>()
  for (const { startedMs, ok } of all) {
    if (startedMs > toMs) continue
    const bin = Math.floor((startedMs - fromMs) / binMs)
    const { ok: answered, tried } = bins.get(bin) ?? { ok: 0, tried: 0 }
    bins.set(bin, { ok: answered + (ok ? 1 : 0), tried: tried + 1 })
  }
  return [...bins]
    .toSorted(([a], [b]) => a - b)
    .map(([bin, { ok, tried }]) => [((bin + 0.5) * binMs) / 1_000, ok / tried])
}
