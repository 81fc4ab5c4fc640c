/**
 * Open-loop load with Poisson arrivals, for comparing balancers. The seed fixes each client's arrival time, address and service
 * times, so every balancer gets the same clients. A failed request counts as having taken the whole timeout: a balancer cannot
 * improve its percentiles by leaving slow requests unanswered.
 */
import { Agent } from 'node:http'
import { exponential, indexByShare, type Random, randomStream } from '../simulate/random.ts'
import { pause } from '../waiting.ts'
import { checkRange, invalidLoad, type LoadSignals } from './load.ts'
import { Pool, POOL_PROTOCOLS, pooledConnection, type PooledConnection, type PoolProtocol } from './pools.ts'
import { add } from './report.ts'
import { addressOf, getOnce, type Outcome, requestOnce } from './request.ts'
import { checkWorkPlan, type WorkPlan } from './work.ts'

/** Keep-alive clients: the mean pause between two requests, and how long the connection stays open after the last one. */
export const THINK_MS = 300
export const IDLE_MS = 8_000
const RESPONSE_BYTES = 1_000
/** Pause between opening two connections of a pool. */
export const POOL_GAP_MS = 20

export interface PoissonPlan extends Omit<WorkPlan, 'workMsPerKb' | 'workSpread'> {
  /** Requests per second. */
  readonly rate: number
  /** Above 1, clients use keep-alive connections. */
  readonly requestsPerConnection: number
  /** If set, all requests use these connections, which are spread over the URLs by `weights` and never replaced. */
  readonly pool?: { readonly protocol: PoolProtocol; readonly connections: number } | undefined
  /** Time after which a client gives up, including the service time. */
  readonly timeoutMs: number
}

/** Covers the requests that were due in the measured time, whenever they ended. */
export interface PoissonSummary {
  readonly type: 'poisson-summary'
  readonly requests: number
  readonly failed: number
  /** Failures by kind. */
  readonly errors: Readonly<Record<string, number>>
  /** Responses by backend. */
  readonly byHost: Readonly<Record<string, number>>
  /** Percentiles of the time from when a request was due to the end of its response; `timeoutMs` for a failed request. */
  readonly p50Ms: number
  readonly p99Ms: number
  readonly timeoutMs: number
}

interface Client {
  readonly arrivalMs: number
  /** Index of the client's URL. */
  readonly url: number
  readonly requests: readonly { readonly serviceMs: number; readonly thinkMs: number }[]
}

interface Sample {
  readonly outcome: Outcome
  readonly ms: number
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkPoissonPlan(plan: PoissonPlan): PoissonPlan {
  checkWorkPlan({ ...plan, workMsPerKb: 0, workSpread: 'constant' })
  checkRange('rate', plan.rate, 0.1, 50_000)
  checkRange('requests-per-connection', plan.requestsPerConnection, 1, 1_000)
  if (!Number.isInteger(plan.requestsPerConnection)) throw invalidLoad('requests-per-connection must be an integer')
  if (plan.pool === undefined) return plan
  checkRange('connections', plan.pool.connections, 1, 10_000)
  if (!POOL_PROTOCOLS.includes(plan.pool.protocol)) throw invalidLoad(`pool must be ${POOL_PROTOCOLS.join(' or ')}`)
  return plan
}

/** Draws a service time uniformly from ⅔ to 1⅓ times the mean. */
export function uniformServiceMs(random: Random, meanMs: number): number {
  return (meanMs * (2 + 2 * random())) / 3
}

/** The clients of the warm-up and the measured time, in order of arrival. */
export function* clientsOf(plan: PoissonPlan): Generator<Client> {
  const random = randomStream(plan.seed, 'poisson')
  const shares = sharesOf(plan)
  const gapMs = (): number => exponential(random, (1_000 * plan.requestsPerConnection) / plan.rate)
  for (let arrivalMs = gapMs(); arrivalMs < plan.warmUpMs + plan.durationMs; arrivalMs += gapMs()) {
    const requests = Array.from({ length: plan.requestsPerConnection }, () => ({
      serviceMs: uniformServiceMs(random, plan.workMs),
      thinkMs: exponential(random, THINK_MS),
    }))
    yield { arrivalMs, url: indexByShare(random, shares), requests }
  }
}

function sharesOf(plan: PoissonPlan): number[] {
  const weights = plan.weights.length > 0 ? plan.weights : plan.urls.map(() => 1)
  const total = weights.reduce((sum, weight) => sum + weight, 0)
  return weights.map((weight) => weight / total)
}

/** Opens the pool's connections one after the other, and tests each with a request. */
async function openConnections(plan: PoissonPlan, { stop, abort }: LoadSignals): Promise<PooledConnection[]> {
  const shares = sharesOf(plan)
  const connections: PooledConnection[] = []
  while (plan.pool !== undefined && connections.length < plan.pool.connections && !stop.aborted) {
    // Multiples of the golden ratio keep even a small pool close to the weights.
    const url = plan.urls[indexByShare(() => (connections.length * 0.618_034) % 1, shares)]!
    connections.push(pooledConnection(plan.pool.protocol, url, plan.timeoutMs, abort))
    await connections.at(-1)!.get('/')
    await pause(POOL_GAP_MS, stop)
  }
  return connections
}

/** Runs the plan, and waits until every request has been answered or has failed. */
export async function runPoisson(plan: PoissonPlan, signals: LoadSignals): Promise<PoissonSummary> {
  const { stop, abort } = signals
  const connections = await openConnections(plan, signals)
  const pool = plan.pool && new Pool(plan.pool.protocol, connections)
  const startMs = performance.now()
  const elapsedMs = (): number => performance.now() - startMs
  const endMs = plan.warmUpMs + plan.durationMs
  const samples: Sample[] = []

  const send = (base: string, serviceMs: number, agent: Agent | undefined): Promise<Outcome> => {
    const path = `/work?ms=${serviceMs.toFixed(3)}&bytes=${RESPONSE_BYTES}`
    const deadlineMs = elapsedMs() + plan.timeoutMs
    if (pool !== undefined) return pool.get(path, () => elapsedMs() > deadlineMs)
    const url = new URL(path, base)
    if (agent !== undefined) return requestOnce(url, plan.timeoutMs, abort, agent)
    return getOnce({ address: addressOf(url), port: Number(url.port || '80'), path, timeoutMs: plan.timeoutMs }, abort)
  }

  const runClient = async ({ arrivalMs, url, requests }: Client): Promise<void> => {
    // After a failed request the agent opens a new connection, as a browser does.
    const agent = requests.length > 1 ? new Agent({ keepAlive: true, maxSockets: 1 }) : undefined
    let dueMs = arrivalMs
    for (const [index, { serviceMs, thinkMs }] of requests.entries()) {
      if (index > 0) {
        dueMs = elapsedMs() + thinkMs
        if (dueMs >= endMs) break
        await pause(thinkMs, stop)
      }
      if (stop.aborted) break
      const outcome = await send(plan.urls[url]!, serviceMs, agent)
      if (dueMs >= plan.warmUpMs) samples.push({ outcome, ms: elapsedMs() - dueMs })
    }
    if (agent === undefined) return
    await pause(Math.min(IDLE_MS, endMs - elapsedMs()), stop)
    agent.destroy()
  }

  const running = new Set<Promise<unknown>>()
  for (const client of clientsOf(plan)) {
    if (client.arrivalMs > elapsedMs()) await pause(client.arrivalMs - elapsedMs(), stop)
    if (stop.aborted) break
    const finished: Promise<unknown> = runClient(client).then(() => running.delete(finished))
    running.add(finished)
  }
  await Promise.all(running)
  for (const connection of connections) connection.close()
  return summarizeSamples(samples, plan.timeoutMs)
}

export function summarizeSamples(samples: readonly Sample[], timeoutMs: number): PoissonSummary {
  const errors: Record<string, number> = {}
  const byHost: Record<string, number> = {}
  for (const { outcome } of samples) {
    if (outcome.ok) add(byHost, outcome.host, 1)
    else add(errors, outcome.kind, 1)
  }
  const sorted = Float64Array.from(samples, ({ outcome, ms }) =>
    outcome.ok ? Math.min(ms, timeoutMs) : timeoutMs,
  ).sort()
  const at = (share: number): number => sorted[Math.ceil(sorted.length * share) - 1] ?? timeoutMs
  const failed = samples.filter(({ outcome }) => !outcome.ok).length
  const requests = samples.length
  return { type: 'poisson-summary', requests, failed, errors, byHost, p50Ms: at(0.5), p99Ms: at(0.99), timeoutMs }
}

/** A percentile with its unit. At the timeout it is only a lower limit. */
export function percentileText(ms: number, { timeoutMs }: Pick<PoissonSummary, 'timeoutMs'>): string {
  return `${ms >= timeoutMs ? '≥ ' : ''}${Math.round(ms).toLocaleString('en-US')} ms`
}
