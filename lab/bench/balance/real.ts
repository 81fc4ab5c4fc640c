/**
 * Runs the scenarios on four hosts in network namespaces. DPR, HAProxy and DNS round robin get the same clients at the same
 * time, so other work on the machine affects all three alike. Each balancer has its own server process on every host.
 */
import { type Extent, NORMAL_HOST, type Scenario, SCENARIOS, TIMEOUT_MS, WORK_MS } from './plan.ts'
import { clusterCounts, openLab, runOn, startService } from '../labs.ts'
import { redirectedShare } from '../packet-path.ts'
import { HAPROXY, type ProxyProgram, startProxy } from '../peers/proxies.ts'
import type { BenchContext } from '../run-bench.ts'
import { difference } from '../statistics.ts'
import { LabError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { measurePoisson } from '../../load/clients.ts'
import { IDLE_MS, type PoissonSummary } from '../../load/poisson.ts'
import { serverCommand } from '../../programs.ts'
import { waitForAddresses } from '../../ready.ts'
import { type LabHostPlan, SERVICE_PORT } from '../../spec.ts'
import { DEFAULTS } from '../../../node/base/config/keys.ts'

/** Port of each balancer's servers. HAProxy listens on the same port in the client's namespace. */
const PORTS = { dpr: SERVICE_PORT, dns: 8_081, haproxy: 8_082 } as const
type Balancer = keyof typeof PORTS
const HAPROXY_ADDRESS = `127.0.0.1:${PORTS.haproxy}`
/** The backend is the last section of the configuration. */
const LEASTCONN: ProxyProgram = { ...HAPROXY, config: (...args) => `${HAPROXY.config(...args)}  balance leastconn\n` }

const READY_TIMEOUT_MS = 60_000
/** Estimated time to build, warm up and remove the lab. */
const LAB_SECONDS = 25

const SHAPE = { segments: 1, hostsPerSegment: 4 }
const SERVER = [...serverCommand(undefined), '--http2']
export const BALANCE_LAB = {
  ...SHAPE,
  server: `exec ${SERVER.map((word) => `'${word.replaceAll("'", `'\\''`)}'`).join(' ')}`,
  capacity: NORMAL_HOST,
}

export interface RealRun {
  readonly scenario: Scenario
  readonly dpr: PoissonSummary
  readonly dns: PoissonSummary
  /** Undefined if HAProxy is not installed. */
  readonly haproxy: PoissonSummary | undefined
  /** Share of DPR's new connections that were redirected, including the warm-up. */
  readonly redirected: number
  /** Load source in use on each node. A node that cannot measure requests falls back to `flows`. */
  readonly loadSources: readonly string[]
}

/** Keep-alive scenarios warm up longer, until the number of idle connections is steady. */
function warmUpMsOf({ requestsPerConnection }: Scenario, { warmUpMs, measuredMs }: Extent): number {
  return requestsPerConnection > 1 ? Math.max(warmUpMs, Math.min(IDLE_MS + 1_000, measuredMs)) : warmUpMs
}

function scenarioSeconds(scenario: Scenario, extent: Extent): number {
  return (warmUpMsOf(scenario, extent) + extent.measuredMs + TIMEOUT_MS) / 1_000
}

export function realSeconds(extent: Extent): number {
  return SCENARIOS.reduce((sum, scenario) => sum + scenarioSeconds(scenario, extent), LAB_SECONDS)
}

export async function measureReal(extent: Extent, context: BenchContext): Promise<RealRun[]> {
  const { lab: name, signal, progress } = context
  const { say } = progress
  const hasHaproxy = HAPROXY.isInstalled()
  if (!hasHaproxy) say('HAProxy is not installed; measuring DPR and DNS round robin only')
  const rivals: Balancer[] = hasHaproxy ? ['dns', 'haproxy'] : ['dns']
  const lab = await openLab(context, { ...BALANCE_LAB, name, progress: say })
  await startRivals(lab, rivals, signal)
  say('warming up')
  // A discarded run: slow start ends meanwhile, and the JIT compiler optimizes the servers.
  const warmUp = { ...extent, warmUpMs: 0, measuredMs: DEFAULTS.policy.slowStartMs }
  await measure(lab, SCENARIOS[0]!, ['dpr', ...rivals], warmUp, context)
  progress.advance(LAB_SECONDS)
  const runs: RealRun[] = []
  for (const scenario of SCENARIOS) {
    say(scenario.name)
    runs.push(await measure(lab, scenario, ['dpr', ...rivals], extent, context))
    progress.advance(scenarioSeconds(scenario, extent))
  }
  return runs
}

/** Starts the rivals' servers and HAProxy. Removing the lab ends them. */
async function startRivals(lab: Lab, rivals: readonly Balancer[], signal: AbortSignal): Promise<void> {
  const outputs: (() => string)[] = []
  const waitFor = async (urls: readonly string[]): Promise<void> => {
    const unresponsive = await waitForAddresses(lab.namespace('client'), urls, false, READY_TIMEOUT_MS, signal)
    const remedy = `check the error output: ${outputs.map((output) => output()).join('')}`
    if (unresponsive.length > 0)
      throw new LabError('E_LAB_NOT_READY', `no response from ${unresponsive.join(', ')}`, remedy)
  }
  for (const rival of rivals) {
    for (const { name } of lab.hosts) {
      const settings = [`DPR_HOST=${name}`, `DPR_PORT=${PORTS[rival]}`, `DPR_WORKERS=${NORMAL_HOST.workers}`]
      outputs.push(startService(lab, name, ['env', ...settings, ...SERVER]))
    }
  }
  await waitFor(rivals.flatMap((rival) => lab.hosts.map(({ address }) => `http://${address}:${PORTS[rival]}/`)))
  if (!rivals.includes('haproxy')) return
  const servers = lab.hosts.map(({ name, address }) => ({ name, address: `${address}:${PORTS.haproxy}` }))
  outputs.push(startProxy(lab, 'client', LEASTCONN, HAPROXY_ADDRESS, servers, 1))
  await waitFor([`http://${HAPROXY_ADDRESS}/`])
}

function urlFor(balancer: Balancer, { address, published }: LabHostPlan): string {
  if (balancer === 'haproxy') return `http://${HAPROXY_ADDRESS}/`
  return `http://${balancer === 'dpr' ? published[0]! : address}:${PORTS[balancer]}/`
}

async function measure(
  lab: Lab,
  scenario: Scenario,
  balancers: readonly Balancer[],
  extent: Extent,
  { seed, signal }: BenchContext,
): Promise<RealRun> {
  const { rate, weights, requestsPerConnection, pool } = scenario
  const times = { warmUpMs: warmUpMsOf(scenario, extent), durationMs: extent.measuredMs, timeoutMs: TIMEOUT_MS }
  const plan = { rate, weights, requestsPerConnection, pool, workMs: WORK_MS, seed, ...times }
  await setFirstHost(lab, scenario, balancers)
  const before = await clusterCounts(lab)
  const run = async (balancer: Balancer) => {
    const urls = lab.hosts.map((host) => urlFor(balancer, host))
    return balancers.includes(balancer) ? measurePoisson(lab, { ...plan, urls }, signal) : undefined
  }
  const [dpr, dns, haproxy] = await Promise.all([run('dpr'), run('dns'), run('haproxy')])
  const redirected = redirectedShare(difference(before, await clusterCounts(lab)))
  const loadSources = await Promise.all(lab.hosts.map(async ({ name }) => (await lab.status(name)).loadSource))
  return { scenario, dpr: dpr!, dns: dns!, haproxy, redirected, loadSources }
}

/** Sends a POST to each URL in its arguments. */
const POST_SCRIPT =
  "for (const url of process.argv.slice(1)) if (!(await fetch(url, { method: 'POST' })).ok) process.exit(1)"

/** Resizes the first host's worker pools in place: a restart would fail health checks and trigger slow start. */
async function setFirstHost(lab: Lab, { firstHost }: Scenario, balancers: readonly Balancer[]): Promise<void> {
  const query = `workers=${firstHost.workers}&speed=${firstHost.speed}`
  const urls = balancers.map((balancer) => `http://127.0.0.1:${PORTS[balancer]}/capacity?${query}`)
  await runOn(lab, 'h1', [process.execPath, '--input-type=module', '--eval', POST_SCRIPT, ...urls])
}
