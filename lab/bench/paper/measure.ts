/**
 * Measures one data point: runs clients against a cluster and verifies that the traffic took the expected path. A point
 * that fails verification is reported with its problems and is not plotted.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { processSeconds } from '../kernel-counts.ts'
import { type Cell, HOST_CAPACITY, WARM_UP_SECONDS } from './plan.ts'
import type { BenchContext } from '../run-bench.ts'
import type { Lab } from '../../lab.ts'
import { SERVICE_PORT } from '../../spec.ts'
import { startLoad } from '../../load/clients.ts'
import type { WorkSummary } from '../../load/work.ts'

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
/** Time that a client needs beyond its own: to start, and to wait for the last answers. */
const OVERTIME_MS = 15_000

/** Has clients work against one configuration, for as long as the pace says. */
export async function measure(lab: Lab, cell: Cell, context: BenchContext): Promise<Point> {
  const before = await usageAtRest(lab, context.signal)
  const clients = await Promise.all(
    commandLines(lab, cell, context.seed).map((args) => runClient(lab, args, cell.seconds, context.signal)),
  )
  const used = usageBetween(before, await usageAtRest(lab, context.signal))
  const sum = (of: (client: WorkSummary) => number): number => clients.reduce((total, client) => total + of(client), 0)
  const answered = sum((client) => client.answered)
  return {
    cell,
    requestedPerS: cell.load.kind === 'get' ? cell.load.rate : null,
    achievedPerS: sum((client) => client.achievedPerS),
    getMs: sum(({ getMs, answered: share }) => getMs.mean * share) / answered,
    redirected: used.redirected / Math.max(1, used.redirected + used.local),
    daemonMsPerGet: (used.daemonSeconds * 1_000) / Math.max(1, used.redirected + used.local),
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

async function runClient(
  lab: Lab,
  args: readonly string[],
  seconds: number,
  signal: AbortSignal,
): Promise<WorkSummary> {
  let summary: WorkSummary | undefined
  const load = startLoad(lab, args, (line) => {
    if (line.type === 'work-summary') summary = line
  })
  const end = (): void => void load.stop(0)
  signal.addEventListener('abort', end, { once: true })
  const timer = setTimeout(end, (WARM_UP_SECONDS + seconds) * 1_000 + OVERTIME_MS)
  try {
    await load.done
  } finally {
    clearTimeout(timer)
    signal.removeEventListener('abort', end)
  }
  signal.throwIfAborted()
  if (summary === undefined) throw new Error(`the clients did not finish in time: ${args.join(' ')}`)
  return summary
}

/** Counts of all daemons together, since their start or between two readings. */
interface Usage {
  /** New flows that stayed where clients had sent them. */
  readonly local: number
  readonly redirected: number
  readonly daemonSeconds: number
}

const REST_POLL_MS = 100
const REST_DEADLINE_MS = 10_000

/** Waits until no new flow is counted any more: engines count for up to a quarter of a second afterwards. */
async function usageAtRest(lab: Lab, signal: AbortSignal): Promise<Usage> {
  if (!lab.spec.daemons) return { local: 0, redirected: 0, daemonSeconds: 0 }
  const deadline = performance.now() + REST_DEADLINE_MS
  for (let last = await readUsage(lab); ;) {
    await sleep(REST_POLL_MS, undefined, { signal })
    const now = await readUsage(lab)
    if (now.local === last.local && now.redirected === last.redirected) return now
    if (performance.now() > deadline) throw new Error('new flows are still counted after the clients stopped')
    last = now
  }
}

function usageBetween(from: Usage, to: Usage): Usage {
  return {
    local: to.local - from.local,
    redirected: to.redirected - from.redirected,
    daemonSeconds: to.daemonSeconds - from.daemonSeconds,
  }
}

async function readUsage(lab: Lab): Promise<Usage> {
  const statuses = await Promise.all(lab.hosts.map(({ name }) => lab.status(name)))
  const pids = lab.toJSON().hosts.flatMap(({ daemonPid }) => daemonPid ?? [])
  return {
    local: statuses.reduce((sum, { counters }) => sum + counters.local, 0),
    redirected: statuses.reduce((sum, { counters }) => sum + counters.redirected, 0),
    daemonSeconds: pids.reduce((sum, pid) => sum + processSeconds(pid), 0),
  }
}

/** Share of GETs that engines may miss. They count a little more than clients: those under way at the beginning and the end. */
const FLOWS_MISSING_MAX = 0.02
const FAILED_MAX = 0.001
/** Slack for the share that is redirected: a ring deals exactly, a hash as dice do. */
const RING_SLACK = 0.03
const HASH_SLACK = 0.12

/** Reasons why a point did not measure what it was to measure: the engines' counters must agree with the configuration. Pure. */
export function pointProblems(cell: Cell, used: Usage, clients: readonly WorkSummary[]): string[] {
  const { configuration } = cell
  const answered = clients.reduce((sum, client) => sum + client.answered, 0)
  const failed = clients.reduce((sum, client) => sum + client.failed, 0)
  const problems: string[] = []
  if (answered === 0) return ['no request got a response']
  if (failed > FAILED_MAX * answered) problems.push(`${failed} of ${answered + failed} GETs failed`)
  const servers = new Set(clients.flatMap(({ byHost }) => Object.keys(byHost)))
  // A host that redirects only above the average may keep all of a light load.
  const mayBeFewer = configuration.policy === 'above-average'
  if (mayBeFewer ? servers.size > configuration.servers : servers.size !== configuration.servers) {
    problems.push(`responses came from ${[...servers].toSorted().join(', ')}`)
  }
  if (configuration.policy === null) return problems
  const flows = used.local + used.redirected
  if (flows < answered * (1 - FLOWS_MISSING_MAX)) problems.push(`the datapaths saw ${flows} of ${answered} connections`)
  const share = used.redirected / Math.max(1, flows)
  const [least, most] = redirectedShare(cell)
  if (share < least || share > most) {
    problems.push(`${percent(share)} were redirected instead of ${percent(least)} to ${percent(most)}`)
  }
  return problems
}

/** Bounds of the share that is redirected, by what the configuration means. */
function redirectedShare({ configuration: { policy, servers } }: Cell): readonly [number, number] {
  const others = 1 - 1 / servers
  if (policy === 'router') return [1, 1]
  if (policy === 'ring') return [others - RING_SLACK, others + RING_SLACK]
  if (policy === 'hash') return [others - HASH_SLACK, others + HASH_SLACK]
  return [0, 1]
}

function percent(share: number): string {
  return `${(share * 100).toFixed(1)} %`
}
