/** The wrk workload of the GET benchmarks, and helpers that several throughput benchmarks share. */
import { type Case, describeRounds, type Measured, type Workload } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { count, perSecond } from '../format.ts'
import { runOn } from '../labs.ts'
import { pathProblems } from '../packet-path.ts'
import { sum } from '../statistics.ts'
import { failedChecks } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { CONNECTIONS, runWrk, type WrkResult } from '../../load/tools.ts'
import type { LabHostPlan } from '../../spec.ts'

export interface Gets extends Workload<{ wrk: WrkResult }> {
  readonly name: string
}

/** wrk at its maximum rate. The default path is a page of a few bytes. */
export function gets(connectionPerGet: boolean, path = '/', extraArguments: readonly string[] = []): Gets {
  const args = [...extraArguments, ...(connectionPerGet ? ['-H', 'Connection: close'] : [])]
  return {
    name: connectionPerGet ? 'a connection per GET' : 'keep-alive',
    run: async ({ signal }, lab, address, seconds) => ({
      wrk: await runWrk(lab, `http://${address}${path}`, seconds, args, signal),
    }),
    problems: ({ wrk, ...counts }, packetPath) => [
      ...wrkErrors(wrk),
      ...pathProblems(packetPath, counts, connectionPerGet ? wrk.requests : CONNECTIONS, wrk.requests),
    ],
    figure: ({ wrk }) => wrk.requestsPerSecond,
    show: perSecond,
  }
}

export const KEEP_ALIVE = gets(false)
export const CONNECTION_PER_GET = gets(true)

export function wrkErrors({ requests, socketErrors, badAnswers }: WrkResult): string[] {
  return failedChecks(
    requests === 0 && 'no request got a response',
    socketErrors > 0 && `wrk had ${socketErrors} socket errors`,
    badAnswers > 0 && `${badAnswers} responses were neither 2xx nor 3xx`,
  )
}

/** Counters of an nginx server. */
export type Served = Readonly<Record<'connections' | 'requests', number>>

/** Reads the `stub_status` page of each server. The counters include the request for that page. */
export async function servedSoFar(lab: Lab, servers: readonly LabHostPlan[]): Promise<Record<string, Served>> {
  const urls = servers.map(({ address }) => `http://${address}/status`)
  const pages = await runOn(lab, 'client', ['curl', '-sS', '-m', '5', ...urls])
  // The columns are accepted connections, handled connections and requests.
  const counts = [...pages.matchAll(/^ (\d+) \d+ (\d+) $/gmu)].map((line) => line.map(Number))
  return Object.fromEntries(
    servers.map(({ name }, i) => [name, { connections: counts[i]![1]!, requests: counts[i]![2]! }]),
  )
}

export function describeGets(context: RunContext): string {
  return `nginx with one worker, wrk -t1 -c${CONNECTIONS} -d${context.options.seconds}; ${describeRounds(context)}`
}

/** Reports packets that the datapaths dropped for the first contender. They count as overhead, and the run stays valid. */
export function dropRemarks({ name, runs }: Measured<Case>): string[] {
  const dropped = sum(Object.values(runs)[0]!, ({ h1, h2 }) => h1.dropped + h2.dropped)
  return failedChecks(
    dropped > 0 && `${name}: the datapaths dropped ${count(dropped)} packets, which TCP retransmitted`,
  )
}
