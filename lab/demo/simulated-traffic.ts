/**
 * The demo's servers and clients on simulated TCP. They share the worker queue, the arrival times and the statistics
 * with lab/server and lab/load. In place of HTTP, each message is one segment of text:
 *
 *   work MS   occupies a worker for MS      ─▶  NODE done
 *   hold MS   a streamed response           ─▶  NODE, and after MS: NODE done
 *   echo N    on a long-lived connection    ─▶  NODE N
 */
import { exponentialMs } from '../load/load.ts'
import { clientsOf, type PoissonPlan, type PoissonSummary, summarizeSamples } from '../load/poisson.ts'
import { add, type LoadLine, RequestReport } from '../load/report.ts'
import type { Outcome } from '../load/request.ts'
import { type Capacity, Workers } from '../server/work.ts'
import type { SimulatedNode } from '../world/machine/node.ts'
import type { TcpSocket } from '../world/machine/tcp.ts'
import { PORTS } from '../world/spec.ts'
import type { Scheduler } from '../world/time/scheduler.ts'
import { ClientMachine } from '../world/traffic/client-machine.ts'
import type { World } from '../world/world.ts'
import type { Traffic, TrafficPlan } from './cluster.ts'
import { type FlowsReport, STALLED_MS } from './report.ts'

const ECHO_INTERVAL_MS = 200
/** Interval and timeout of the requests that wait for an address. */
const PROBE_MS = 100

/** A long-lived connection. */
interface Flow {
  /** Undefined until the first echo. */
  host?: string
  /** Time at which the next echo is requested. */
  dueMs: number
  hasEnded: boolean
  isCorrupted: boolean
}

/** Replaces the web service of a node's running server. */
export function serve({ name, stack }: SimulatedNode, capacity: Capacity): void {
  const workers = new Workers<TcpSocket>(capacity)
  let cancel: (() => void) | undefined
  const advance = (): void => {
    for (const socket of workers.takeFinished(stack.now())) send(socket, `${name} done`)
    cancel?.()
    const endMs = workers.nextEndMs
    if (endMs !== undefined) cancel = stack.after(Math.ceil(endMs - stack.now()), advance)
  }
  stack.tcp.listeners.set(PORTS.web, (socket) => {
    socket.onData = (data) => {
      const [kind, value] = fieldsOf(data)
      if (kind === 'echo') send(socket, `${name} ${value}`)
      else if (kind === 'hold') {
        send(socket, name)
        stack.after(Number(value), () => send(socket, `${name} done`))
      } else if (workers.add(socket, Number(value), stack.now())) advance()
      else socket.abort()
    }
  })
}

export class SimulatedClients {
  readonly #machine: ClientMachine
  readonly #scheduler: Scheduler

  constructor(world: World) {
    this.#machine = new ClientMachine(world)
    this.#scheduler = world.scheduler
  }

  async measure(plan: PoissonPlan): Promise<PoissonSummary> {
    const { now } = this.#scheduler
    const samples = await Promise.all(
      clientsOf(plan).map(async ({ arrivalMs, url, requests }) => {
        await this.#scheduler.sleep(arrivalMs)
        const dueMs = now()
        const { hostname } = new URL(plan.urls[url]!)
        const outcome = await this.#request(hostname, `work ${requests[0]!.serviceMs}`, plan.timeoutMs)
        return arrivalMs < plan.warmUpMs ? [] : [{ outcome, ms: now() - dueMs }]
      }),
    )
    return summarizeSamples(samples.flat(), plan.timeoutMs)
  }

  start(plan: TrafficPlan, onLine: (line: LoadLine) => void): Traffic {
    const { now } = this.#scheduler
    const addressOf = (index: number) => plan.addresses[index % plan.addresses.length]!
    const report = new RequestReport(now())
    const stop = new AbortController()
    const request = async (address: string): Promise<void> => {
      const [startedMs, holdMs] = [Date.now(), exponentialMs(this.#machine.random(), plan.holdMs)]
      report.start()
      const outcome = await this.#request(address, `hold ${holdMs}`, plan.timeoutMs + holdMs)
      if (outcome.ok) return report.answered(outcome.host, Date.now() - startedMs - holdMs)
      const line = report.failed({ startedMs, failedMs: Date.now(), kind: outcome.kind, host: outcome.host })
      if (line !== undefined) onLine(line)
    }
    const run = async (): Promise<void> => {
      const requests: Promise<void>[] = []
      while (!stop.signal.aborted) {
        requests.push(request(addressOf(requests.length)))
        await this.#scheduler.sleep(1_000 / plan.rate)
        if (requests.length % plan.rate === 0) onLine(report.second())
      }
      await Promise.all(requests)
      onLine(report.summary(now()))
    }
    const flows: Flow[] = []
    for (let i = 0; i < plan.connections; i++)
      this.#scheduler.after((1_000 * i) / plan.openPerSecond, () => flows.push(this.#echo(addressOf(i))))
    const done = run()
    return {
      done,
      flows: () => reportOf(flows, now()),
      stop() {
        stop.abort()
        return done
      },
    }
  }

  async responds(address: string, timeoutMs: number): Promise<boolean> {
    const { now } = this.#scheduler
    for (const endMs = now() + timeoutMs; now() < endMs;) {
      const next = this.#scheduler.sleep(PROBE_MS)
      if ((await this.#request(address, 'hold 0', PROBE_MS)).ok) return true
      await next
    }
    return false
  }

  #request(address: string, text: string, timeoutMs: number): Promise<Outcome> {
    const { promise, resolve } = Promise.withResolvers<Outcome>()
    const socket = this.#connect(address, text)
    const cancel = this.#scheduler.after(timeoutMs, () => socket.abort())
    const finish = (outcome: Outcome): void => {
      cancel()
      socket.onEnd = undefined
      this.#scheduler.post(0, undefined, () => resolve(outcome))
    }
    let host: string | null = null
    socket.onEnd = (how) => finish({ ok: false, kind: how === 'aborted' ? 'timeout' : how, host })
    socket.onData = (data) => {
      const [name, state] = fieldsOf(data)
      host = name
      if (state !== 'done') return
      finish({ ok: true, host })
      socket.close()
    }
    return promise
  }

  #echo(address: string): Flow {
    const { now } = this.#scheduler
    const flow: Flow = { dueMs: now(), hasEnded: false, isCorrupted: false }
    let sequence = 0
    const socket = this.#connect(address, `echo ${sequence}`)
    socket.onEnd = () => void (flow.hasEnded = true)
    socket.onData = (data) => {
      const [name, echoed] = fieldsOf(data)
      flow.host ??= name
      flow.isCorrupted ||= name !== flow.host || echoed !== String(sequence)
      flow.dueMs = now() + ECHO_INTERVAL_MS
      this.#scheduler.after(ECHO_INTERVAL_MS, () => send(socket, `echo ${++sequence}`))
    }
    return flow
  }

  #connect(address: string, first: string): TcpSocket {
    const socket = this.#machine.stack.tcp.connect(this.#machine.allocate({ service: 'web', address, client: 0 }))
    socket.onOpen = () => send(socket, first)
    return socket
  }
}

function reportOf(flows: readonly Flow[], nowMs: number): FlowsReport {
  const byHost: Record<string, number> = {}
  const lostByHost: Record<string, number> = {}
  for (const { host, dueMs, hasEnded } of flows) {
    if (host !== undefined) add(byHost, host, 1)
    if (hasEnded || nowMs - dueMs > STALLED_MS) add(lostByHost, host ?? 'unknown', 1)
  }
  return {
    opened: flows.filter(({ host }) => host !== undefined).length,
    byHost,
    lostByHost,
    corrupted: flows.filter(({ isCorrupted }) => isCorrupted).length,
    stallMsMax: Math.round(Math.max(0, ...flows.map(({ dueMs, hasEnded }) => (hasEnded ? 0 : nowMs - dueMs)))),
  }
}

function send(socket: TcpSocket, text: string): void {
  socket.write(Buffer.from(text))
}

function fieldsOf(data: Uint8Array): [string, string?] {
  return String.fromCharCode(...data).split(' ') as [string, string?]
}
