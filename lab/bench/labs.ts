/** Lab helpers for benchmarks: create a lab, run programs in it, and read the state of its daemons. */
import { type Agent, get } from 'node:http'
import { text } from 'node:stream/consumers'
import { isDeepStrictEqual } from 'node:util'
import { type Abortable, pauseRun, type RunContext, type Scope } from './context.ts'
import { linkCounts, type LinkCounts, processSeconds } from './kernel-counts.ts'
import { type BothCounts, countsOf, type DatapathCounts } from './packet-path.ts'
import { sum, total } from './statistics.ts'
import { type CommandOptions, inNamespace, runOk } from '../command.ts'
import type { Lab } from '../lab.ts'
import { startLoad } from '../load/clients.ts'
import type { WorkSummary } from '../load/work.ts'
import { waitForMembers } from '../ready.ts'
import type { LabSpecOptions } from '../spec.ts'
import { labDown, labUp, type LabUpOptions } from '../up.ts'
import { unlessEnded, untilTrue } from '../waiting.ts'
import type { PolicyJson } from '../../node/base/schema/control-api.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import type { PolicyName } from '../../policy/types.ts'

/** Time for a daemon to respond, for a policy to spread, for counters to settle, and for a proxy to start. */
const STEP_MS = 10_000
/** Longer than an idle worker sleeps before it collects the eBPF programs' counters. */
const REST_POLL_MS = 300
/** Time for a load generator to start and to wait for its last responses. */
const OVERTIME_MS = 15_000
const STDERR_CHARACTERS_MAX = 2_000

/** Creates a lab that is removed when the scope ends, together with all processes in its namespaces. */
export async function openLab({ signal, defer }: Scope, options: LabUpOptions): Promise<Lab> {
  const lab = await labUp({ ...options, signal })
  // Ctrl-C also reaches the commands of `labDown`. The second call removes what the first one left.
  defer(() => labDown(lab.name).catch(() => labDown(lab.name)))
  return lab
}

/**
 * Creates the lab of a table benchmark. All use the same name, so two benchmarks cannot run at once, and each start
 * removes what a killed run left.
 */
export function benchLab(context: RunContext, spec: LabSpecOptions): Promise<Lab> {
  const { datapath, lab: name } = context.options
  return openLab(context, { datapath, name, ...spec, progress: (line) => context.say(`  ${line.split('\n', 1)[0]}`) })
}

/** Runs a command on a node and returns its output. @throws LabError E_LAB_COMMAND unless it exits with 0 */
export function runOn(lab: Lab, node: string, argv: readonly string[], options?: CommandOptions): Promise<string> {
  return runOk(inNamespace(lab.namespace(node), argv), { ...options, env: lab.environment(node) })
}

/** Runs the lab's load generator in mode `get` or `surge`. @param seconds its expected duration */
export async function runWorkload({ signal }: Abortable, lab: Lab, args: readonly string[], seconds: number) {
  let summary: WorkSummary | undefined
  const load = startLoad(lab, args, (line) => {
    if (line.type === 'work-summary') summary = line
  })
  const timer = setTimeout(() => void load.stop(0), seconds * 1_000 + OVERTIME_MS)
  try {
    await unlessEnded(signal, load.done)
  } finally {
    clearTimeout(timer)
    await load.stop(0)
  }
  if (summary === undefined) throw new Error(`the load generator did not finish in time: ${args.join(' ')}`)
  return summary
}

/** Starts a long-running program in its own session. @returns a function that returns the end of its error output */
export function startService(lab: Lab, node: string, argv: readonly string[]): () => string {
  let output = ''
  const keep = (more: unknown): void => void (output = (output + String(more)).slice(-STDERR_CHARACTERS_MAX))
  lab.spawnService(node, argv).on('error', keep).stderr!.on('data', keep)
  return () => output.trim()
}

/** Repeats a shell command until it succeeds. @param why returns the error message if it never does */
export async function untilSucceeds(lab: Lab, node: string, script: string, signal: AbortSignal, why: () => string) {
  const succeeds = async (): Promise<boolean> => (await lab.exec(node, ['sh', '-c', script])).code === 0
  await untilTrue(script, succeeds, STEP_MS, signal).catch((cause: unknown) => {
    signal.throwIfAborted()
    throw new Error(why(), { cause })
  })
}

/** Waits until each of these hosts sees `members` nodes alive, and can redirect to all of them. */
export async function untilConverged(
  lab: Lab,
  hosts: readonly string[],
  timeoutMs: number,
  signal: AbortSignal,
  members = hosts.length,
): Promise<void> {
  const watched = hosts.map((name) => ({
    name,
    running: () => lab.daemonRunning(name),
    peers: () => lab.peers(name),
    status: () => lab.status(name),
  }))
  const missing = await waitForMembers(watched, members, timeoutMs, signal)
  if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
}

/** Changes the policy and waits until all nodes use it. Slow start is off, because all nodes are equally old. */
export async function setPolicy(lab: Lab, name: PolicyName, signal: AbortSignal): Promise<void> {
  const { socket } = lab.paths(lab.hosts[0]!.name)
  await controlPost<PolicyJson>(socket, '/v1/policy', { change: { name, slowStartMs: 0 }, force: true })
  const isApplied = async (): Promise<boolean> => {
    const { members } = await controlGet<PolicyJson>(socket, '/v1/policy')
    return members.every(({ inStep }) => inStep === true)
  }
  await untilTrue(`policy ${name} is applied on all nodes`, isApplied, STEP_MS, signal)
}

/** Polls counters until two consecutive readings are equal, so that the last packets count toward their own run. */
export async function atRest<T>(scope: Abortable, read: () => Promise<T>, pollMs = REST_POLL_MS): Promise<T> {
  const deadline = performance.now() + STEP_MS
  for (let last = await read(); ;) {
    await pauseRun(scope, pollMs)
    const now = await read()
    if (isDeepStrictEqual(now, last)) return now
    if (performance.now() > deadline) throw new Error('packets are still counted after the clients stopped')
    last = now
  }
}

export function countsAtRest(scope: Scope, lab: Lab): Promise<BothCounts> {
  return atRest(scope, async () => ({ h1: countsOf(await lab.status('h1')), h2: countsOf(await lab.status('h2')) }))
}

/** Returns the sum of the datapath counters of all hosts. */
export async function clusterCounts(lab: Lab): Promise<DatapathCounts> {
  return total(await Promise.all(lab.hosts.map(async ({ name }) => countsOf(await lab.status(name)))))
}

export async function interfaceCounts(lab: Lab, host: string, device = 'eth0'): Promise<LinkCounts> {
  return linkCounts(await runOk(['ip', '-n', lab.namespace(host), '-j', '-s', 'link']), device)
}

export function daemonPid(lab: Lab, host: string): number {
  return lab.toJSON().hosts.find(({ name }) => name === host)!.daemonPid!
}

/** Returns the CPU time of all running daemons. */
export function daemonSeconds(lab: Lab): number {
  return sum(lab.toJSON().hosts, ({ daemonPid: pid }) => (pid === null ? 0 : processSeconds(pid)))
}

/** Reads a page from a daemon's control socket. @param agent keeps the connection open for further requests */
export function readPage(lab: Lab, host: string, path: string, agent: Agent | false = false): Promise<string> {
  const options = { socketPath: lab.paths(host).socket, path, agent, signal: AbortSignal.timeout(STEP_MS) }
  return new Promise((resolve, reject) => get(options, (response) => resolve(text(response))).on('error', reject))
}

/** Extracts a value from Prometheus' text format. @param series the metric's name with its labels */
export function metricValue(metrics: string, series: string): number {
  const line = metrics.split('\n').find((one) => one.startsWith(`${series} `))
  if (line === undefined) throw new Error(`no ${series} in the metrics`)
  return Number(line.slice(series.length))
}

/** Returns the entries of one event type from a daemon's log. Truncated lines are skipped. */
export function logEvents(log: string, event: string): (Record<string, unknown> & { atMs: number })[] {
  const lines = log.split('\n').filter((line) => line.includes(`"event":"${event}"`) && line.endsWith('}'))
  return lines.map((line) => {
    const fields = JSON.parse(line) as { time: string }
    return { ...fields, atMs: Date.parse(fields.time) }
  })
}
