/**
 * `dpr bench balance`: response times with DPR's default configuration, against HAProxy and DNS round robin on four real hosts,
 * and against a central leastconn balancer in simulated clusters.
 */
import { once } from 'node:events'
import { availableParallelism } from 'node:os'
import { Worker } from 'node:worker_threads'
import type { FlowResult, FlowSpec } from './flow-simulation.ts'
import { type Extent, FULL, type Job, QUICK, SIMULATED_SCENARIOS } from './plan.ts'
import { measureReal, realSeconds } from './real.ts'
import { balanceReport, type Simulated } from './report.ts'
import type { RequestResult } from './request-simulation.ts'
import { versionIn } from '../peers/run.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import { median } from '../statistics.ts'
import { run } from '../../command.ts'

interface BalanceOptions {
  /** Whether only the simulated part is run, which needs no root. */
  readonly simulatedOnly: boolean
}

/** Module of the worker threads. Type stripping does not touch URLs: in a checkout it is a .ts file, in a build a .js file. */
const WORKER_URL = new URL(import.meta.url.endsWith('.ts') ? './main.ts' : './main.js', import.meta.url)

const FLOW_CASES = [
  { arrivals: 'even', policy: 'above-average' },
  { arrivals: 'even', policy: 'ring' },
  { arrivals: 'one', policy: 'above-average' },
] as const

export async function runBalance({ simulatedOnly }: BalanceOptions, context: BenchContext): Promise<Report> {
  const { quick, progress, seed } = context
  const extent = quick ? QUICK : FULL
  const jobs = jobsOf(extent, seed)
  progress.begin(jobs.reduce((sum, job) => sum + secondsOf(job), simulatedOnly ? 0 : realSeconds(extent)))
  // The real hosts go first, while the machine is still idle.
  const real = simulatedOnly ? [] : await measureReal(extent, context)
  progress.say(`${jobs.length} simulations`)
  const simulated = collect(extent, await simulateAll(jobs, context))
  const report = balanceReport({ extent, simulated, real })
  const version = real[0]?.haproxy && versionIn((await run(['haproxy', '-v'])).stdout)
  return version === undefined ? report : { ...report, versions: { HAProxy: version } }
}

/** Estimated run time of a simulation on a machine with two cores, both in use. */
function secondsOf(job: Job): number {
  return 'scenario' in job ? 0.3 + job.size / (job.balancer === 'dpr' ? 50 : 200) : 0.3
}

/** All simulations, longest first, so that the worker threads finish together. */
function jobsOf({ sizes, seeds }: Extent, seed: number): Job[] {
  const requests = SIMULATED_SCENARIOS.flatMap((scenario) =>
    sizes.flatMap((size) => (['dpr', 'leastconn'] as const).map((balancer) => ({ scenario, size, balancer, seed }))),
  )
  const flows = FLOW_CASES.flatMap((flowCase) =>
    Array.from({ length: seeds }, (_, i): FlowSpec => ({ ...flowCase, gossip: 'drawn', seed: seed + i })),
  )
  return [...requests, ...flows].toSorted((a, b) => secondsOf(b) - secondsOf(a))
}

type Results = ReadonlyMap<Job, RequestResult | FlowResult>

function collect({ sizes }: Extent, results: Results): Simulated {
  const matching = (wanted: Partial<Job>) =>
    [...results]
      .filter(([job]) => Object.entries(wanted).every(([key, value]) => Reflect.get(job, key) === value))
      .map(([, result]) => result)
  const flows = (flowCase: Partial<FlowSpec>, figure: keyof FlowResult): number =>
    median((matching(flowCase) as FlowResult[]).map((result) => result[figure]))
  return {
    requests: SIMULATED_SCENARIOS.flatMap((scenario) =>
      sizes.map((size) => {
        const [dpr] = matching({ scenario, size, balancer: 'dpr' }) as [RequestResult]
        const [leastconn] = matching({ scenario, size, balancer: 'leastconn' }) as [RequestResult]
        const { p99Ms, redirected } = dpr
        return { scenario: scenario.name, size, p99Ms, leastconnP99Ms: leastconn.p99Ms, redirected }
      }),
    ),
    flows: {
      redirected: flows(FLOW_CASES[0], 'redirected'),
      ringRedirected: flows(FLOW_CASES[1], 'redirected'),
      maxToMean: flows(FLOW_CASES[2], 'maxToMean'),
    },
  }
}

/** Runs the simulations in one worker thread per core. */
async function simulateAll(jobs: readonly Job[], { signal, progress }: BenchContext): Promise<Results> {
  const results = new Map<Job, RequestResult | FlowResult>()
  const queue = [...jobs]
  const work = async (): Promise<void> => {
    const worker = new Worker(WORKER_URL, { name: 'dpr-balance' })
    try {
      for (let job = queue.shift(); job !== undefined; job = queue.shift()) {
        worker.postMessage(job)
        // An error of the worker rejects this as well.
        const [result] = (await once(worker, 'message', { signal })) as [RequestResult | FlowResult]
        results.set(job, result)
        progress.advance(secondsOf(job))
      }
    } finally {
      await worker.terminate()
    }
  }
  await Promise.all(Array.from({ length: Math.min(availableParallelism(), jobs.length) }, work))
  return results
}
