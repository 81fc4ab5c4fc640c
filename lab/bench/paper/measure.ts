/**
 * Measures one data point: runs clients against a cluster and verifies that the traffic took the expected path. A point
 * that fails verification is reported with its problems and is not plotted.
 */
import { type Cell, HOST_CAPACITY, WARM_UP_SECONDS } from './plan.ts'
import { fixed } from '../format.ts'
import { atRest, clusterCounts, daemonSeconds, runWorkload } from '../labs.ts'
import { type DatapathCounts, NO_COUNTS, redirectedShare } from '../packet-path.ts'
import type { BenchContext } from '../run-bench.ts'
import { difference, sum } from '../statistics.ts'
import { failedChecks } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import type { WorkSummary } from '../../load/work.ts'
import { SERVICE_PORT } from '../../spec.ts'

export interface Point {
  readonly cell: Cell
  /** Requested GET/s; null: users ask as fast as they are served. */
  readonly requestedPerS: number | null
  readonly achievedPerS: number
  /** Mean time of a GET as the paper's tools measured it, from sending to the end of the answer, ms. */
  readonly getMs: number
  /** Share of new flows that the engines passed on. */
  readonly redirected: number
  /** CPU time of all DPR daemons for each GET, ms. */
  readonly daemonMsPerGet: number
  readonly problems: readonly string[]
  readonly clients: readonly WorkSummary[]
}

/** Largest number of requests in flight. SPECweb96 had a fixed number of client processes; the paper does not say how many. */
const IN_FLIGHT_MAX = 32
/** Divides the times between requests, so that users ask within seconds what they asked within minutes. */
const TIME_SCALE = 5
/** Part of a server's time that grows with the size of the answer. */
const WORK_MS_PER_KB = 0.1

type Flows = Pick<DatapathCounts, 'flowsLocal' | 'flowsRedirected'>

export async function measure(lab: Lab, cell: Cell, context: BenchContext): Promise<Point> {
  const readFlows = async (): Promise<Flows> => {
    const { flowsLocal, flowsRedirected } = lab.spec.daemons ? await clusterCounts(lab) : NO_COUNTS
    return { flowsLocal, flowsRedirected }
  }
  // The datapaths count a new flow up to a quarter of a second late.
  const readUsage = async () => ({ ...(await atRest(context, readFlows)), daemonSeconds: daemonSeconds(lab) })
  const before = await readUsage()
  const clients = await Promise.all(
    commandLines(lab, cell, context.seed).map((args) =>
      runWorkload(context, lab, args, WARM_UP_SECONDS + cell.seconds),
    ),
  )
  const used = difference(before, await readUsage())
  return {
    cell,
    requestedPerS: cell.load.kind === 'get' ? cell.load.rate : null,
    achievedPerS: sum(clients, ({ achievedPerS }) => achievedPerS),
    getMs: sum(clients, ({ getMs, answered }) => getMs.mean * answered) / sum(clients, ({ answered }) => answered),
    redirected: redirectedShare(used),
    daemonMsPerGet: (used.daemonSeconds * 1_000) / Math.max(1, used.flowsRedirected + used.flowsLocal),
    problems: pointProblems(cell, used, clients),
    clients,
  }
}

/** Arguments of the client processes: one for each client of the open load; one for all users, who ask one host each. */
function commandLines(lab: Lab, { configuration, load, seconds }: Cell, seed: number): string[][] {
  const urls = configuration.clients.map((number) => {
    const host = lab.hosts[number - 1]!
    return `http://${configuration.policy === null ? host.address : host.published[0]!}:${SERVICE_PORT}/`
  })
  const times = ['--warm-up-s', String(WARM_UP_SECONDS), '--duration-s', String(seconds)]
  const work = ['--work-ms', String(HOST_CAPACITY.workMs)]
  if (load.kind === 'get') {
    return urls.map((url, client) => {
      const rate = ['--rate', String(load.rate / urls.length), '--in-flight-max', String(IN_FLIGHT_MAX)]
      return ['get', '--url', url, ...rate, ...work, '--work', 'exponential', '--seed', String(seed + client), ...times]
    })
  }
  const users = ['--users', String(load.users * configuration.servers), '--time-scale', String(TIME_SCALE)]
  const sizes = ['--work-ms-per-kb', String(WORK_MS_PER_KB)]
  return [
    ['surge', ...urls.flatMap((url) => ['--url', url]), ...users, ...work, ...sizes, '--seed', String(seed), ...times],
  ]
}

/** Share of GETs that engines may miss. They count a little more than clients: those under way at the beginning and the end. */
const FLOWS_MISSING_MAX = 0.02
const FAILED_MAX = 0.001
/** Slack for the share that is redirected: a ring deals exactly, a hash as dice do. */
const RING_SLACK = 0.03
const HASH_SLACK = 0.12

/** Returns the reasons why a point is invalid. The datapath counters must agree with the configuration. */
export function pointProblems({ configuration }: Cell, used: Flows, clients: readonly WorkSummary[]): string[] {
  const { policy, servers } = configuration
  const [answered, failed] = [sum(clients, (client) => client.answered), sum(clients, (client) => client.failed)]
  if (answered === 0) return ['no request got a response']
  const hosts = [...new Set(clients.flatMap(({ byHost }) => Object.keys(byHost)))].toSorted()
  // A host that redirects only above the average may keep all of a light load.
  const hasWrongHosts = policy === 'above-average' ? hosts.length > servers : hosts.length !== servers
  const [flows, share] = [used.flowsLocal + used.flowsRedirected, redirectedShare(used)]
  const [least, most] = expectedShare(configuration)
  const percent = fixed(1, '%', 100)
  return failedChecks(
    failed > FAILED_MAX * answered && `${failed} of ${answered + failed} GETs failed`,
    hasWrongHosts && `responses came from ${hosts.join(', ')}`,
    policy !== null &&
      flows < answered * (1 - FLOWS_MISSING_MAX) &&
      `the datapaths saw ${flows} of ${answered} connections`,
    (share < least || share > most) &&
      `${percent(share)} were redirected instead of ${percent(least)} to ${percent(most)}`,
  )
}

/** Returns the range of the redirected share that a configuration implies. */
function expectedShare({ policy, servers }: Cell['configuration']): readonly [number, number] {
  const others = 1 - 1 / servers
  if (policy === 'router') return [1, 1]
  if (policy === 'ring') return [others - RING_SLACK, others + RING_SLACK]
  if (policy === 'hash') return [others - HASH_SLACK, others + HASH_SLACK]
  return [0, 1]
}
