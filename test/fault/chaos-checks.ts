/**
 * The checks that belong to particular chaos steps, such as time limits. A limit is extended by the time that the
 * daemons spent waiting for a CPU, and only an observation that began after the limit can violate it.
 */
import type { SteadyClient } from '../../lab/load/clients.ts'
import type { SteadyOpened } from '../../lab/load/steady.ts'
import { describeError } from '../../lab/errors.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { eventually } from '../patience.ts'
import { schedulerTimes } from '../stall-meter.ts'
import { listed, type ChaosLedger } from './chaos-ledger.ts'
import { pause, type FaultCluster } from './cluster.ts'

/** Timeout of every wait that has no time limit of its own. It only catches hangs. */
export const PATIENCE_MS = 120_000
const POLL_MS = 500
/** TCP doubles its retransmission timeout, so a connection may stall for as long again as the fault lasted. */
const HUNG_MS = 60_000

/** What a step works with. */
export interface StepContext {
  cluster: FaultCluster
  client: SteadyClient
  ledger: ChaosLedger
  /** Reports a violation. The step continues. */
  violated: (text: string) => void
  note: (text: string) => void
}

export class TimeLimit {
  readonly #limitMs: number
  readonly #fromMs: number
  readonly #waitedMs: ReadonlyMap<number, number>

  constructor(cluster: FaultCluster, limitMs: number, fromMs = Date.now()) {
    this.#limitMs = limitMs
    this.#fromMs = fromMs
    const pids = cluster.lab.toJSON().hosts.flatMap(({ daemonPid }) => daemonPid ?? [])
    this.#waitedMs = new Map(pids.map((pid) => [pid, schedulerTimes(pid).waitMs]))
  }

  /** The end of the limit, given the daemons' waiting time so far. */
  endMs(): number {
    const waits = [...this.#waitedMs].map(([pid, before]) => schedulerTimes(pid).waitMs - before)
    return this.#fromMs + this.#limitMs + Math.max(0, ...waits)
  }

  /** Polls until `look` finds nothing wrong, and reports a violation if that takes too long. */
  async expect({ violated, note }: StepContext, what: string, look: () => Promise<string | undefined>): Promise<void> {
    for (;;) {
      const isLate = Date.now() > Math.min(this.endMs(), this.#fromMs + PATIENCE_MS)
      const wrong = await look()
      const after = `after ${((Date.now() - this.#fromMs) / 1_000).toFixed(1)} s`
      if (wrong === undefined) return note(`${what} ${after}`)
      if (isLate) return violated(`expected within ${this.#limitMs / 1_000} s: ${what}; ${after}: ${wrong}`)
      await pause(POLL_MS)
    }
  }
}

export function eventsOf(cluster: FaultCluster, host: string): Promise<EventJson[]> {
  return controlGet<EventJson[]>(cluster.lab.paths(host).socket, '/v1/events', PATIENCE_MS)
}

/** Time of a daemon's `started` event; undefined before the event, and once the event log has dropped it. */
export async function startedMs(cluster: FaultCluster, host: string): Promise<number | undefined> {
  return (await eventsOf(cluster, host)).find(({ type }) => type === 'started')?.at
}

/** Waits until a host's daemon is serving. @returns the time of its `started` event */
export async function untilStarted(cluster: FaultCluster, host: string): Promise<number> {
  const started = () => startedMs(cluster, host)
  const limits = { withinMs: PATIENCE_MS, everyMs: POLL_MS }
  return (await eventually(`the daemon of ${host} has started`, started, (atMs) => atMs !== undefined, limits))!
}

/** Describes those of the connections that still have an established or half-open socket on their backend node. */
export async function openSockets(
  { cluster, client, ledger }: StepContext,
  flows: readonly SteadyOpened[],
): Promise<string | undefined> {
  const left: string[] = []
  for (const host of new Set(flows.map((flow) => flow.host))) {
    const sockets = await cluster.sh(host, 'ss -Htn state established state syn-recv sport = :80')
    const lines = sockets.split('\n').map((line) => line.trim().split(/\s+/u))
    // A socket is recognized by its client port, which a connection to another address may use as well.
    const ambiguous = [...client.opened.values()].filter((other) => other.host === host && !flows.includes(other))
    for (const flow of flows) {
      if (flow.host !== host || ambiguous.some(({ port }) => port === flow.port)) continue
      const states = lines.filter((line) => line[4]?.endsWith(`:${flow.port}`)).map(([state]) => state)
      if (states.length > 0) left.push(`${ledger.describe(flow)}: ${states.join(', ')}`)
    }
  }
  return left.length === 0 ? undefined : `${left.length} remain:${listed(left)}`
}

/** Expects new connections to a failed host's VIPs to succeed. A node IP cannot fail over. */
export async function expectFailover({ cluster, violated }: StepContext, host: string): Promise<void> {
  if (cluster.mode === 'node-ip') return
  const missing = await cluster.lab.waitAnswers(cluster.addressesOf(host), PATIENCE_MS / 2)
  if (missing !== undefined) violated(`no failover while ${host} is down: ${missing.reason}`)
}

/** Expects that no node declared a running daemon dead since `sinceMs`. */
export async function expectNoFalseDeaths({ cluster, violated }: StepContext, sinceMs: number): Promise<void> {
  const hosts = [...cluster.running]
  const events = await Promise.all(hosts.map((host) => eventsOf(cluster, host)))
  const startsMs = new Map(
    hosts.map((host, i) => [cluster.nodeName(host), events[i]!.find(({ type }) => type === 'started')?.at ?? 0]),
  )
  const verdicts = hosts.flatMap((host, i) =>
    events[i]!.filter(
      ({ type, at, member }) =>
        type === 'member-dead' && at > Math.max(sinceMs, startsMs.get(member ?? '') ?? Infinity),
    ).map(({ member, at, why }) => `${host} declared ${member} dead after ${Math.round(at - sinceMs)} ms: ${why}`),
  )
  if (verdicts.length > 0) violated(`${verdicts.length} false death verdicts:${listed(verdicts)}`)
}

/** Waits until the load generator has opened a new TCP connection to each address. */
async function untilAccepted(client: SteadyClient, addresses: readonly string[]): Promise<void> {
  const sinceMs = Date.now()
  const silent = (): string[] => {
    const opened = [...client.opened.values()].filter(({ kind, atMs }) => kind !== 'udp' && atMs > sinceMs)
    return addresses.filter((address) => !opened.some((flow) => flow.address === address))
  }
  await eventually('every address accepts a connection', silent, ({ length }) => length === 0, {
    withinMs: PATIENCE_MS,
    everyMs: POLL_MS,
  })
}

/** Waits until the cluster has recovered and every connection that must survive has received data again. */
export async function expectRecovery({ cluster, client, ledger, violated, note }: StepContext): Promise<boolean> {
  const repairedMs = Date.now()
  try {
    await cluster.untilConverged(PATIENCE_MS)
    await untilAccepted(client, cluster.addresses())
  } catch (error) {
    violated(`the cluster did not recover: ${describeError(error)}`)
    return false
  }
  const wholeMs = Date.now()
  // The client's own clock decides, so a starved client gets more time.
  const report = await eventually(
    'the load generator reports',
    () => client.seconds.at(-1)!,
    (last) =>
      last.atMs > wholeMs + POLL_MS && (ledger.hung(last, wholeMs).length === 0 || last.atMs > wholeMs + HUNG_MS),
    { withinMs: HUNG_MS + PATIENCE_MS, everyMs: 200 },
  )
  const hung = ledger.hung(report, wholeMs)
  if (hung.length === 0) note(`recovered after ${((Date.now() - repairedMs) / 1_000).toFixed(1)} s`)
  else violated(`${hung.length} connections still hang ${HUNG_MS / 1_000} s after recovery:${ledger.reportHung(hung)}`)
  return true
}
