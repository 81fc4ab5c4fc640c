/**
 * Measures throughput, latency and CPU time per GET. Setups are interleaved, so that temporary noise affects them
 * equally. Each setup gets three runs: maximum throughput with wrk, with and without keep-alive, and a constant rate
 * that all setups can sustain. A run is valid if every server got its share and no request failed.
 */
import { writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { join } from 'node:path'
import { setupsOf } from './labs.ts'
import { LOOK_SECONDS, type Plan, visitSeconds } from './plan.ts'
import { SERVERS, serversOf, type Setup } from './setup.ts'
import { inRoundOrder } from '../compare.ts'
import { pauseRun, scoped } from '../context.ts'
import { type Served, servedSoFar, wrkErrors } from '../hosts/workloads.ts'
import { TICKS_PER_SECOND } from '../kernel-counts.ts'
import { runWorkload } from '../labs.ts'
import { cpuTime } from '../machine.ts'
import type { BenchContext } from '../run-bench.ts'
import { difference, sum } from '../statistics.ts'
import { failedChecks } from '../tables.ts'
import { describeError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { runWrk, type WrkResult } from '../../load/tools.ts'
import type { WorkSummary } from '../../load/work.ts'

/** The three runs of one setup in one round. */
export interface Visit extends Record<'perGet' | 'kept', Awaited<ReturnType<typeof runFast>>> {
  readonly setup: string
  readonly round: number
  readonly constant: Awaited<ReturnType<typeof runConstant>>
}

export interface SpeedResults {
  /** All setups, in the order of the tables. */
  readonly setups: readonly Pick<Setup, 'name' | 'settings'>[]
  /** The constant rate, in GET/s. */
  readonly rate: number
  readonly visits: Visit[]
  /** Setups that are unavailable or that failed. */
  readonly absences: { setup: string; reason: string }[]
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
  const absences: SpeedResults['absences'] = []
  const visits: Visit[] = []
  const isHere = ({ name }: Setup): boolean => absences.every(({ setup }) => setup !== name)
  /** Starts a setup and works with it. Whoever fails once is left out from then on. */
  const attempt = async (setup: Setup, work: () => Promise<unknown>): Promise<void> => {
    if (!isHere(setup)) return
    await scoped(context, async (scope) => {
      await setup.start?.(scope)
      await work()
    }).catch((error: unknown) => {
      signal.throwIfAborted()
      absences.push({ setup: setup.name, reason: `failed: ${describeError(error)}` })
    })
  }
  const setups = labs.flatMap(setupsOf)
  let slowestPerS = Infinity
  for (const setup of setups) {
    const reason = await setup.missing?.()
    if (reason !== undefined) absences.push({ setup: setup.name, reason })
    progress.say(`${setup.name}: verifying that every server gets its share`)
    await attempt(setup, async () => (slowestPerS = Math.min(slowestPerS, await look(setup, signal))))
    if (isHere(setup)) progress.advance(LOOK_SECONDS)
  }
  const here = setups.filter(isHere)
  const rate = constantRate(slowestPerS)
  for (let round = 1; round <= plan.rounds; round++) {
    for (const setup of inRoundOrder(here, round)) {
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

/** Measures the maximum GET/s. The result includes the servers' own counts, and the share that DPR redirected. */
export async function runFast(setup: Setup, connectionPerGet: boolean, seconds: number, signal: AbortSignal) {
  const { lab, addresses } = setup
  const script = join(lab.paths(serversOf(lab)[0]!.name).directory, 'addresses.lua')
  writeFileSync(script, addressesScript(addresses), { mode: 0o644 })
  const close = connectionPerGet ? ['-H', 'Connection: close'] : []
  const before = await servedSoFar(lab, serversOf(lab))
  const checkPath = await setup.watch?.()
  const args = [`-t${THREADS}`, `-c${KEPT_CONNECTIONS}`, '-s', script, ...close]
  const wrk = await runWrk(lab, `http://${addresses[0]}/`, seconds, args, signal)
  const path = await checkPath?.(connectionPerGet ? wrk.requests : KEPT_CONNECTIONS)
  const served: Record<string, Served> = {}
  for (const [host, after] of Object.entries(await servedSoFar(lab, serversOf(lab)))) {
    // Reading the counters is also one connection and one request.
    served[host] = difference({ connections: 1, requests: 1 }, difference(before[host]!, after))
  }
  const problems = [...wrkProblems(wrk, served, KEPT_CONNECTIONS), ...(path?.problems ?? [])]
  return { wrk, served, redirected: path?.redirected, problems }
}

/** Script for wrk, which knows one URL; its threads may have an address each (wrk's SCRIPTING, "setup"). */
function addressesScript(addresses: readonly string[]): string {
  return `local addresses = { ${addresses.map((address) => `"${address}"`).join(', ')} }
local threads = 0
function setup(thread)
  thread.addr = wrk.lookup(addresses[threads % #addresses + 1], "80")[1]
  threads = threads + 1
end
`
}

const WARM_UP_S = 1
/** Time for the generator to start, beyond its warm-up; processor time is read within the time that it measures. */
const START_S = 1

/**
 * Sends GETs at a constant rate, each on a new connection, and measures CPU seconds per 1,000 GETs.
 * @param all the setups whose processes are measured, including the idle ones
 */
async function runConstant(setup: Setup, all: readonly Setup[], rate: number, seconds: number, signal: AbortSignal) {
  const urls = setup.addresses.flatMap((address) => ['--url', `http://${address}`])
  const duration = seconds + 2 * START_S
  const options = `--rate ${rate} --warm-up-s ${WARM_UP_S} --duration-s ${duration} --timeout-ms 5000`.split(' ')
  const readCpuAfter = (waitS: number) => pauseRun({ signal }, waitS * 1_000).then(() => cpuSeconds(all))
  const measureCpu = async () => difference(await readCpuAfter(WARM_UP_S + START_S), await readCpuAfter(seconds))
  const load = runWorkload({ signal }, setup.lab, ['get', ...urls, ...options], WARM_UP_S + duration)
  const [summary, { elapsed, machine, ...own }] = await Promise.all([load, measureCpu()])
  const thousands = (summary.achievedPerS * elapsed) / 1_000
  const servers = serversOf(setup.lab).map(({ name }) => name)
  return {
    summary,
    machineSeconds: machine / thousands,
    ownSeconds: Object.fromEntries(Object.entries<number>(own).map(([name, used]) => [name, used / thousands])),
    problems: constantProblems(summary, rate, servers),
  }
}

/**
 * Returns the CPU time of the machine, and that of each setup's processes under the setup's name. The machine's time is
 * derived from the idle time, which the kernel knows exactly. It only samples user, system and softirq time.
 */
function cpuSeconds(setups: readonly Setup[]): { elapsed: number; machine: number } {
  const own = setups.flatMap((setup) => (setup.cpuSeconds ? [[setup.name, setup.cpuSeconds()] as const] : []))
  const elapsed = performance.now() / 1_000
  const { total, busy } = cpuTime()
  return { ...Object.fromEntries(own), elapsed, machine: elapsed * cpus().length - (total - busy) / TICKS_PER_SECOND }
}

/** Smallest part that a server must get, as a share of its due, or it got none: a few kept connections scatter. */
const PART_MIN = 0.4
/** Number of requests for each connection that servers may have answered when wrk had stopped listening. */
const UNHEARD_FOR_EACH = 2
/** Smallest share of the constant rate that must be achieved. */
const ACHIEVED_MIN = 0.97

/** Reasons why servers did not share the connections; `connections` by the server that accepted them. */
function sharingProblems(connections: Readonly<Record<string, number>>, servers: readonly string[]): string[] {
  const all = sum(Object.values(connections), Number)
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
  const all = sum(Object.values(served), ({ requests }) => requests)
  const isMiscounted = all < wrk.requests || all > wrk.requests + UNHEARD_FOR_EACH * connections
  return failedChecks(
    ...sharingProblems(accepted, Object.keys(served)),
    ...wrkErrors(wrk),
    isMiscounted && `the servers counted ${all} requests, but wrk counted ${wrk.requests} responses`,
  )
}

export function constantProblems(summary: WorkSummary, rate: number, servers: readonly string[]): string[] {
  const { byHost, achievedPerS, failed, errors } = summary
  return failedChecks(
    ...sharingProblems(byHost, servers),
    failed > 0 && `${failed} GETs failed: ${JSON.stringify(errors)}`,
    achievedPerS < rate * ACHIEVED_MIN && `${Math.round(achievedPerS)} of ${rate} GET/s were achieved`,
  )
}
