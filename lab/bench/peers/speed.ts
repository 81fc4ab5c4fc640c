/**
 * Measures throughput, latency and CPU time per GET. Setups are interleaved, so that temporary noise affects them
 * equally. Each setup gets three runs: maximum throughput with wrk, with and without keep-alive, and a constant rate
 * that all setups can sustain. A run is valid if every server got its share and no request failed.
 */
import { writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { TICKS_PER_SECOND } from '../kernel-counts.ts'
import { cpuTime } from '../machine.ts'
import { setupsOf } from './labs.ts'
import { LOOK_SECONDS, type Plan, visitSeconds } from './plan.ts'
import { SERVERS, serversOf, type Setup } from './setup.ts'
import type { BenchContext } from '../run-bench.ts'
import { describeError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { startLoad } from '../../load/clients.ts'
import type { WorkSummary } from '../../load/work.ts'
import { runWrk, type WrkResult } from '../../load/tools.ts'
import { unlessEnded } from '../../waiting.ts'

/** One turn of one setup. */
export interface Visit {
  readonly setup: string
  readonly round: number
  readonly perGet: WrkRun
  readonly kept: WrkRun
  readonly constant: ConstantRun
}

interface Absence {
  readonly setup: string
  /** Reason why there are no figures: the setup is not here, or did not do what it should. */
  readonly reason: string
}

export interface SpeedResults {
  /** All setups, in the order of the tables, and how each is set up. */
  readonly setups: readonly { readonly name: string; readonly settings: readonly string[] }[]
  /** The constant rate, GET/s. */
  readonly rate: number
  readonly visits: readonly Visit[]
  readonly absences: readonly Absence[]
}

/** Share of what the slowest can do, which is asked of all: so nobody is near its limit. */
const RATE_SHARE = 0.3
const RATE_STEP = 50
const RATE_MAX = 1_000

export function constantRate(slowestPerS: number): number {
  const rate = Math.floor((slowestPerS * RATE_SHARE) / RATE_STEP) * RATE_STEP
  return Math.min(RATE_MAX, Math.max(RATE_STEP, rate))
}

export async function measureSpeed(context: BenchContext, plan: Plan, labs: readonly Lab[]): Promise<SpeedResults> {
  const { progress, signal } = context
  const absences: Absence[] = []
  const visits: Visit[] = []
  const isHere = ({ name }: Setup): boolean => absences.every(({ setup }) => setup !== name)
  /** Starts a setup and works with it. Whoever fails once is left out from then on. */
  const attempt = async (setup: Setup, work: () => Promise<unknown>): Promise<void> => {
    if (!isHere(setup)) return
    try {
      await setup.start(signal)
      await work()
    } catch (error) {
      signal.throwIfAborted()
      absences.push({ setup: setup.name, reason: `failed: ${describeError(error)}` })
    } finally {
      await setup.stop()
    }
  }
  const setups = labs.flatMap(setupsOf)
  let slowestPerS = Infinity
  for (const setup of setups) {
    const reason = await setup.missing()
    if (reason !== undefined) absences.push({ setup: setup.name, reason })
    progress.say(`${setup.name}: verifying that every server gets its share`)
    await attempt(setup, async () => (slowestPerS = Math.min(slowestPerS, await look(setup, signal))))
    if (isHere(setup)) progress.advance(LOOK_SECONDS)
  }
  const here = setups.filter(isHere)
  const rate = constantRate(slowestPerS)
  for (let round = 1; round <= plan.rounds; round++) {
    // Each round begins with another setup.
    const first = round % here.length
    for (const setup of [...here.slice(first), ...here.slice(0, first)]) {
      progress.say(`${setup.name}: GETs, round ${round} of ${plan.rounds}`)
      await attempt(setup, async () => {
        const perGet = await runFast(setup, true, plan.fastSeconds, signal)
        const kept = await runFast(setup, false, plan.fastSeconds, signal)
        const constant = await runConstant(setup, here, rate, plan.constantSeconds, signal)
        visits.push({ setup: setup.name, round, perGet, kept, constant })
      })
      progress.advance(visitSeconds(plan))
    }
  }
  return { setups: setups.map(({ name, settings }) => ({ name, settings })), rate, visits, absences }
}

/**
 * Checks that a setup does what it should, before anything of it counts; also warms it up. One bad look may be the machine's
 * fault.
 * @returns its GET/s
 * @throws Error that says what is wrong
 */
async function look(setup: Setup, signal: AbortSignal): Promise<number> {
  const first = await runFast(setup, true, 1, signal)
  const { wrk, problems } = first.problems.length === 0 ? first : await runFast(setup, true, 1, signal)
  if (problems.length > 0) throw new Error(problems.join('; '))
  return wrk.requestsPerSecond
}

/** Threads of wrk: one for each address that clients may be told, and connections for each server alike. */
const THREADS = SERVERS
export const KEPT_CONNECTIONS = 17 * THREADS

interface WrkRun {
  readonly wrk: WrkResult
  /** Counts of the servers themselves. */
  readonly served: Readonly<Record<string, Served>>
  /** Share of connections that DPR sent on; undefined for the others. */
  readonly redirected: number | undefined
  readonly problems: readonly string[]
}

interface ConstantRun {
  readonly summary: WorkSummary
  /** Processor seconds per 1,000 GETs: of the whole machine, and of everybody's own processes, whosever turn it was. */
  readonly machineSeconds: number
  readonly ownSeconds: Readonly<Record<string, number>>
  readonly problems: readonly string[]
}

/** Makes GETs as fast as they go. */
export async function runFast(
  setup: Setup,
  connectionPerGet: boolean,
  seconds: number,
  signal: AbortSignal,
): Promise<WrkRun> {
  const { lab, addresses } = setup
  const script = join(lab.paths(serversOf(lab)[0]!.name).directory, 'addresses.lua')
  writeFileSync(script, addressesScript(addresses), { mode: 0o644 })
  const close = connectionPerGet ? ['-H', 'Connection: close'] : []
  const before = await servedSoFar(lab)
  const witness = await setup.watch?.()
  const args = [`-t${THREADS}`, `-c${KEPT_CONNECTIONS}`, '-s', script, ...close]
  const wrk = await runWrk(lab, `http://${addresses[0]}/`, seconds, args, signal)
  const went = await witness?.(connectionPerGet ? wrk.requests : KEPT_CONNECTIONS)
  const after = await servedSoFar(lab)
  const served = Object.fromEntries(Object.keys(after).map((host) => [host, grown(before[host]!, after[host]!)]))
  const problems = [...wrkProblems(wrk, served, KEPT_CONNECTIONS), ...(went?.problems ?? [])]
  return { wrk, served, redirected: went?.redirected, problems }
}

/** Script for wrk, which knows one URL; its threads may have an address each (wrk's SCRIPTING, "setup"). */
export function addressesScript(addresses: readonly string[]): string {
  return `local addresses = { ${addresses.map((address) => `"${address}"`).join(', ')} }
local threads = 0
function setup(thread)
  thread.addr = wrk.lookup(addresses[threads % #addresses + 1], "80")[1]
  threads = threads + 1
end
`
}

/** Growth of a server's counts without the question for them, which is a connection and a request as well. */
function grown(from: Served, to: Served): Served {
  return { connections: to.connections - from.connections - 1, requests: to.requests - from.requests - 1 }
}

async function servedSoFar(lab: Lab): Promise<Record<string, Served>> {
  const servers = serversOf(lab)
  const urls = servers.map(({ address }) => `http://${address}/status`)
  const { code, stdout, stderr } = await lab.exec('client', ['curl', '-sS', '-m', '5', ...urls])
  if (code !== 0) throw new Error(`cannot read the request counters of the servers: ${stderr.trim()}`)
  const counts = parseServed(stdout)
  return Object.fromEntries(servers.map(({ name }, i) => [name, counts[i]!]))
}

const WARM_UP_S = 1
/** Time for the generator to start, beyond its warm-up; processor time is read within the time that it measures. */
const START_S = 1

/**
 * Makes GETs at a constant rate, a new connection for each, and reads what they cost.
 * @param everybody setups whose processes may be at work, though it is not their turn
 */
async function runConstant(
  setup: Setup,
  everybody: readonly Setup[],
  rate: number,
  seconds: number,
  signal: AbortSignal,
): Promise<ConstantRun> {
  const urls = setup.addresses.flatMap((address) => ['--url', `http://${address}`])
  const numbers = [
    '--rate',
    rate,
    '--warm-up-s',
    WARM_UP_S,
    '--duration-s',
    seconds + 2 * START_S,
    '--timeout-ms',
    5_000,
  ]
  const summaries: WorkSummary[] = []
  const load = startLoad(setup.lab, ['get', ...urls, ...numbers.map(String)], (line) => {
    if (line.type === 'work-summary') summaries.push(line)
  })
  try {
    await sleep((WARM_UP_S + START_S) * 1_000, undefined, { signal })
    const from = processorSeconds(everybody)
    await sleep(seconds * 1_000, undefined, { signal })
    const to = processorSeconds(everybody)
    await unlessEnded(signal, load.done)
    const summary = summaries[0]
    if (summary === undefined) throw new Error('the load generator exited without a summary')
    const thousands = (summary.achievedPerS * (to.atS - from.atS)) / 1_000
    return {
      summary,
      machineSeconds: (to.machine - from.machine) / thousands,
      ownSeconds: Object.fromEntries(
        Object.entries(to.own).map(([name, seconds]) => [name, (seconds - from.own[name]!) / thousands]),
      ),
      problems: constantProblems(
        summary,
        rate,
        serversOf(setup.lab).map(({ name }) => name),
      ),
    }
  } finally {
    await load.stop(0)
  }
}

/**
 * Processor time so far. That of the machine is all the time in which processors were not idle, which the kernel knows exactly;
 * user, system and softirq time it only samples.
 */
function processorSeconds(everybody: readonly Setup[]): { atS: number; machine: number; own: Record<string, number> } {
  const own = Object.fromEntries(
    everybody.flatMap((setup) => {
      const seconds = setup.cpuSeconds()
      return seconds === null ? [] : [[setup.name, seconds]]
    }),
  )
  const atS = performance.now() / 1_000
  const { total, busy } = cpuTime()
  const idle = (total - busy) / TICKS_PER_SECOND
  return { atS, machine: atS * cpus().length - idle, own }
}

/** Smallest part that a server must get, as a share of its due, or it got none: a few kept connections scatter. */
const PART_MIN = 0.4
/** Number of requests for each connection that servers may have answered when wrk had stopped listening. */
const UNHEARD_FOR_EACH = 2
/** Smallest share of the constant rate that must be achieved. */
const ACHIEVED_MIN = 0.97

/** Counts of a server since it began, or in a run. */
interface Served {
  readonly connections: number
  readonly requests: number
}

/** Counts of each server, from the pages of nginx's `stub_status` one after the other: accepts, handled, requests. */
export function parseServed(pages: string): Served[] {
  return [...pages.matchAll(/^ (\d+) \d+ (\d+) $/gm)].map(([, connections, requests]) => ({
    connections: Number(connections),
    requests: Number(requests),
  }))
}

/** Reasons why servers did not share the connections; `connections` by the server that accepted them. */
function sharingProblems(connections: Readonly<Record<string, number>>, servers: readonly string[]): string[] {
  const all = sum(Object.values(connections))
  const part = all / servers.length
  const idle = servers.filter((server) => (connections[server] ?? 0) < part * PART_MIN)
  const outsiders = Object.keys(connections).filter((host) => !servers.includes(host))
  return [
    ...idle.map((server) => `${server} got ${connections[server] ?? 0} of ${all} connections`),
    ...outsiders.map((host) => `a response came from ${host}, which is not a server`),
  ]
}

/**
 * Reasons why a run of wrk is no measurement. Kept connections are shared, and what is asked on each of them is up to wrk: so
 * connections must be even, not requests.
 */
export function wrkProblems(wrk: WrkResult, served: Readonly<Record<string, Served>>, connections: number): string[] {
  const accepted = Object.fromEntries(Object.entries(served).map(([host, one]) => [host, one.connections]))
  const problems = sharingProblems(accepted, Object.keys(served))
  const all = sum(Object.values(served).map(({ requests }) => requests))
  if (wrk.requests === 0) problems.push('no request got a response')
  if (wrk.socketErrors > 0) problems.push(`wrk had ${wrk.socketErrors} socket errors`)
  if (wrk.badAnswers > 0) problems.push(`${wrk.badAnswers} responses were neither 2xx nor 3xx`)
  if (all < wrk.requests || all > wrk.requests + UNHEARD_FOR_EACH * connections) {
    problems.push(`the servers counted ${all} requests, but wrk counted ${wrk.requests} responses`)
  }
  return problems
}

export function constantProblems(summary: WorkSummary, rate: number, servers: readonly string[]): string[] {
  const problems = sharingProblems(summary.byHost, servers)
  const { achievedPerS, failed, errors } = summary
  if (failed > 0) problems.push(`${failed} GETs failed: ${JSON.stringify(errors)}`)
  if (achievedPerS < rate * ACHIEVED_MIN) problems.push(`${Math.round(achievedPerS)} of ${rate} GET/s were achieved`)
  return problems
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0)
}
