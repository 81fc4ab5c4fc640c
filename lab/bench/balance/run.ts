/**
 * `dpr bench balance`: response times with DPR's default configuration, against HAProxy and DNS round robin on four real hosts,
 * and against a central leastconn balancer in simulated clusters.
 */
import type { FlowResult, FlowSpec } from './flow-simulation.ts'
import { type Extent, FULL, QUICK, type RequestJob, SIMULATED_SCENARIOS } from './plan.ts'
import { measureReal, realSeconds } from './real.ts'
import { balanceReport, type Simulated } from './report.ts'
import type { RequestResult } from './request-simulation.ts'
import { simulateAll } from '../child.ts'
import { scoped } from '../context.ts'
import { versionsOfPeers } from '../peers/run.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import { median } from '../statistics.ts'

type Job = RequestJob | FlowSpec

const FLOW_CASES = [
  { arrivals: 'even', policy: 'above-average' },
  { arrivals: 'even', policy: 'ring' },
  { arrivals: 'one', policy: 'above-average' },
] as const

/** @param simulatedOnly skips the real hosts, which need root */
export async function runBalance(simulatedOnly: boolean, context: BenchContext): Promise<Report> {
  const { quick, progress, seed } = context
  const extent = quick ? QUICK : FULL
  const jobs = jobsOf(extent, seed)
  progress.begin(jobs.reduce((sum, job) => sum + secondsOf(job), simulatedOnly ? 0 : realSeconds(extent)))
  // The real hosts go first, while the machine is still idle.
  const real = simulatedOnly ? [] : await scoped(context, (scope) => measureReal(extent, scope))
  progress.say(`${jobs.length} simulations`)
  const results = new Map<Job, RequestResult | FlowResult>()
  await simulateAll(context, jobs, async (child, job) => {
    results.set(job, await ('scenario' in job ? child.call('requests', job) : child.call('flows', job)))
    progress.advance(secondsOf(job))
  })
  const versions = await versionsOfPeers(real[0]?.haproxy === undefined ? [] : ['HAProxy'])
  return { ...balanceReport({ extent, simulated: collect(extent, results), real }), versions }
}

/** Estimated run time of a simulation on a machine with two cores, both in use. */
function secondsOf(job: Job): number {
  return 'scenario' in job ? 0.3 + job.size / (job.balancer === 'dpr' ? 50 : 200) : 0.3
}

/** All simulations, longest first, so that the processes finish together. */
function jobsOf({ sizes, seeds }: Extent, seed: number): Job[] {
  const requests = SIMULATED_SCENARIOS.flatMap((scenario) =>
    sizes.flatMap((size) => (['dpr', 'leastconn'] as const).map((balancer) => ({ scenario, size, balancer, seed }))),
  )
  const flows = FLOW_CASES.flatMap((flowCase) =>
    Array.from({ length: seeds }, (_, i): FlowSpec => ({ ...flowCase, gossip: 'drawn', seed: seed + i })),
  )
  return [...requests, ...flows].toSorted((a, b) => secondsOf(b) - secondsOf(a))
}

function collect({ sizes }: Extent, results: ReadonlyMap<Job, RequestResult | FlowResult>): Simulated {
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
