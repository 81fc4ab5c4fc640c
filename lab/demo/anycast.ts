/**
 * The anycast demo. A router spreads one VIP over four nodes with ECMP while nodes join and leave. Long-lived
 * connections show the impact, first without DPR and then with DPR. All results are measured, and every claim is
 * checked.
 */
import { inNamespace, run, runOk } from '../command.ts'
import { LabError } from '../errors.ts'
import type { Lab } from '../lab.ts'
import { SteadyClient, startLoad, type LoadProcess } from '../load/clients.ts'
import type { LoadFailure } from '../load/report.ts'
import { waitForMembers } from '../ready.ts'
import { anycastOf, CLIENT_ADDRESS, SERVICE_PORT, urlOf, type LabSpecOptions } from '../spec.ts'
import { labUp } from '../up.ts'
import { pause, untilTrue } from '../waiting.ts'
import { type DemoOutput, say } from './output.ts'
import { claimLines, type DemoClaim } from './report.ts'

const CONNECTIONS = 2_000
const INTERVAL_MS = 1_000
const OPEN_PER_SECOND = 1_000
/** New connections a second during an event. */
const NEW_PER_SECOND = 20
/**
 * Limit of every wait. It only catches hangs: the TUN datapath accepts no SYN during a restart, the client's
 * retransmission timeout doubles meanwhile, and four restarts at once can take half a minute on a busy machine.
 */
const PATIENCE_MS = 120_000
/** Time to watch after each event, in which connections that stand still show. */
const AFTERMATH_MS = 4_000
/** Smallest share of the connections that an event must send to other hosts to count. */
const MOVED_SHARE_MIN = 0.25
/** Most failed new connections that are described per event, so that the table stays readable. */
const FAILURES_SHOWN = 5
const HOSTS = ['h1', 'h2', 'h3', 'h4'] as const
const HEADINGS = ['moved', 'broke', 'on node', 'max stall', 'new failed']
const LEGEND = 'moved: to another entry node. on node: lost with the disconnected node, and not counted in "broke".'

export interface SpreadEvent {
  readonly what: string
  readonly withDpr: boolean
  /** Share of the connections whose packets the router sends to another host since the event. */
  readonly moved: number
  /** Kept connections that broke though a host that is still there served them. */
  readonly lost: number
  /** Kept connections served by the host that was cut off. */
  readonly withHost: number
  /** Kinds of failure of new connections, one word for each that failed. */
  readonly refused: readonly string[]
  /** Longest silence of a connection that lived on. */
  readonly stallMs: number
}

export interface AnycastDemoOptions extends DemoOutput {
  readonly name: string
  readonly datapath?: LabSpecOptions['datapath']
  readonly connections?: number
}

/** Runs the whole story and cleans up, whatever happens. @throws LabError when it did not come to its end */
export async function runAnycastDemo(
  options: AnycastDemoOptions,
): Promise<{ events: SpreadEvent[]; claims: DemoClaim[] }> {
  say(
    options,
    'Real cluster: the anycast demo runs only in network namespaces, and needs root and BIRD 2.',
    'DPR in anycast mode: a router spreads one VIP over four nodes with BGP and ECMP.',
  )
  const lab = await labUp({
    name: options.name,
    segments: 1,
    hostsPerSegment: HOSTS.length,
    arrivals: 'anycast',
    policy: 'ring',
    family: '4',
    datapath: options.datapath,
    // The routes must outlast a restart, which takes several times as long when four daemons share one machine.
    overrides: Object.fromEntries(HOSTS.map((host) => [host, { exits: { restartLeaseMs: PATIENCE_MS } }])),
    daemons: false,
    signal: options.signal,
    progress: (line) => say(options, `  ${line}`),
  })
  const script = new DemoScript(lab, options)
  try {
    const events = await script.tell()
    const claims = events.map(claimOf)
    say(options, LEGEND, '', ...claimLines(claims))
    return { events, claims }
  } catch (cause) {
    if (!options.signal.aborted) throw cause
    throw new LabError('E_LAB_INTERRUPTED', 'interrupted', 'the lab was removed', cause)
  } finally {
    await script.end()
    await lab.down()
  }
}

class DemoScript {
  readonly #lab: Lab
  readonly #options: AnycastDemoOptions
  readonly #address: string
  readonly #events: SpreadEvent[] = []
  #client: SteadyClient | undefined
  #newOnes: LoadProcess | undefined
  #turn = 0

  constructor(lab: Lab, options: AnycastDemoOptions) {
    this.#lab = lab
    this.#options = options
    this.#address = anycastOf(lab.spec)[0]!
  }

  async tell(): Promise<SpreadEvent[]> {
    const [h1, h2, , h4] = HOSTS
    const lab = this.#lab
    const others = HOSTS.slice(0, 3)
    await this.#act('Without DPR', others, (host) => this.#announceByHand(host))
    await this.#event('a node joins', false, () => this.#announceByHand(h4))
    await this.end()
    await Promise.all(HOSTS.map((host) => this.#withdrawByHand(host)))

    await this.#act('With DPR', others, (host) => this.#start(host))
    await this.#event('a node joins', true, () => this.#start(h4))
    await this.#event('a node drains', true, () => this.#dpr(h1, 'node', 'drain', '--timeout', '0s'))
    await this.#event('the node is undrained', true, () => this.#dpr(h1, 'node', 'undrain'))
    await this.#event('the daemons are restarted one at a time', true, async () => {
      for (const host of HOSTS) {
        await this.#restart(host)
        await this.#untilMembers(HOSTS)
      }
    })
    await this.#event('all daemons are restarted at once', true, async () => {
      await Promise.all(HOSTS.map((host) => this.#restart(host)))
      await this.#untilMembers(HOSTS)
    })
    await this.#event('a node is disconnected', true, () => lab.killHost(h2), h2)
    return this.#events
  }

  /** Ends the kept connections and the new ones; idempotent. */
  async end(): Promise<void> {
    const patienceMs = this.#options.signal.aborted ? 200 : undefined
    await Promise.all([this.#client?.end(patienceMs), this.#newOnes?.stop(patienceMs ?? 5_000)])
    this.#client = undefined
    this.#newOnes = undefined
  }

  /** Has these hosts announce the address, and opens connections that stay. */
  async #act(title: string, hosts: readonly string[], announce: (host: string) => Promise<void>): Promise<void> {
    const { connections = CONNECTIONS, signal } = this.#options
    say(
      this.#options,
      '',
      `${title}: ${connections} connections to ${this.#address}, announced by ${hosts.join(', ')}`,
      row('event', HEADINGS),
    )
    await Promise.all(hosts.map(announce))
    await this.#untilRoutes(hosts.length)
    const load = { counts: { echo: connections }, intervalMs: INTERVAL_MS, openPerSecond: OPEN_PER_SECOND }
    this.#client = new SteadyClient(this.#lab, [this.#address], load, 1 + 100_000 * this.#turn++)
    await this.#client.untilOpen(PATIENCE_MS)
    signal.throwIfAborted()
  }

  /** Opens new connections from now on; resolves when the first were answered. @returns a list that fills with those that fail */
  async #open(): Promise<LoadFailure[]> {
    const failures: LoadFailure[] = []
    let answered = 0
    const limits = ['--timeout-ms', String(PATIENCE_MS), '--duration-s', '600']
    const args = ['open', '--rate', String(NEW_PER_SECOND), '--url', urlOf(this.#address), ...limits]
    this.#newOnes = startLoad(this.#lab, args, (line) => {
      if (line.type === 'failure') failures.push(line)
      if (line.type === 'second') answered += line.answered
    })
    await untilTrue('new connections succeed', async () => answered > 0, PATIENCE_MS, this.#options.signal)
    return failures
  }

  /** @param cut the host whose connections go with it */
  async #event(what: string, withDpr: boolean, happen: () => Promise<void>, cut?: string): Promise<void> {
    const client = this.#client!
    const failures = await this.#open()
    const beganMs = Date.now()
    const before = await this.#arrivals()
    await happen()
    const sockets = cut === undefined ? '' : await this.#sockets(cut)
    await pause(AFTERMATH_MS, this.#options.signal)
    this.#options.signal.throwIfAborted()
    if (withDpr) await client.untilMoving(cut === undefined ? [] : [cut], PATIENCE_MS)
    const after = await this.#arrivals()
    await this.#newOnes?.stop(PATIENCE_MS)
    const ended = [...client.ended.values()].filter(({ atMs }) => atMs >= beganMs)
    const silent = client.stalls.filter(({ toMs, last }) => toMs >= beganMs && !last)
    const failed = failures.filter((failure) => cut === undefined || !isLostWith(cut, sockets, failure))
    const event: SpreadEvent = {
      what,
      withDpr,
      moved: before.filter((hop, i) => hop !== after[i]).length / before.length,
      lost: ended.filter(({ host }) => host !== cut).length,
      withHost: [...client.opened.values()].filter(({ host }) => host === cut).length,
      refused: failed.map(({ kind }) => kind),
      stallMs: Math.round(Math.max(0, ...silent.map(({ fromMs, toMs }) => toMs - fromMs))),
    }
    this.#events.push(event)
    say(this.#options, eventRow(event))
    if (withDpr) for (const failure of failed.slice(0, FAILURES_SHOWN)) say(this.#options, failureRow(failure, beganMs))
  }

  /** Lists the service's open connections on a host. */
  #sockets(host: string): Promise<string> {
    const filter = ['state', 'connected', 'exclude', 'time-wait', 'sport', '=', `:${SERVICE_PORT}`]
    return runOk(inNamespace(this.#lab.namespace(host), ['ss', '-Htn', ...filter]))
  }

  /** Returns the next hop to which the router sends packets of each connection. */
  async #arrivals(): Promise<string[]> {
    const ports = [...this.#client!.opened.values()].map(({ port }) => port)
    const lines = ports.map(
      (port) =>
        `route get ${this.#address} from ${CLIENT_ADDRESS} iif client ipproto tcp sport ${port} dport ${SERVICE_PORT}`,
    )
    const command = ['ip', '-n', this.#lab.namespace('router'), '-force', '-batch', '-']
    const { stdout } = await run(command, { input: `${lines.join('\n')}\n` })
    return [...stdout.matchAll(/ via (\S+)/gu)].map(([, hop]) => hop!)
  }

  async #untilRoutes(count: number): Promise<void> {
    const show = ['ip', '-n', this.#lab.namespace('router'), 'route', 'show', this.#address]
    const hops = async () => (await runOk(show)).match(/ via /gu)?.length
    await untilTrue(
      `the router has ${count} next hops`,
      async () => (await hops()) === count,
      PATIENCE_MS,
      this.#options.signal,
    )
  }

  async #announceByHand(host: string): Promise<void> {
    await this.#sh(host, `ip address add ${this.#address}/32 dev lo`)
  }

  async #withdrawByHand(host: string): Promise<void> {
    await this.#sh(host, `ip address del ${this.#address}/32 dev lo`)
  }

  /** Starts a daemon as a supervisor does, so that SIGTERM is a restart. */
  async #start(host: string): Promise<void> {
    await this.#lab.startDaemon(host, ['env', 'DPR_SUPERVISED=1'])
    await this.#untilMembers([host])
  }

  async #restart(host: string): Promise<void> {
    await this.#lab.killDaemon(host, 'SIGTERM')
    await this.#lab.startDaemon(host, ['env', 'DPR_SUPERVISED=1'])
  }

  /** Waits until these hosts see all members whose daemons run. */
  async #untilMembers(hosts: readonly string[]): Promise<void> {
    const running = HOSTS.filter((host) => this.#lab.daemonRunning(host))
    const watched = hosts.map((name) => ({
      name,
      running: () => this.#lab.daemonRunning(name),
      peers: () => this.#lab.peers(name),
      status: () => this.#lab.status(name),
    }))
    const missing = await waitForMembers(watched, running.length, PATIENCE_MS, this.#options.signal)
    if (missing !== undefined)
      throw new LabError('E_LAB_NOT_READY', `${missing.host}: ${missing.reason}`, 'check the daemon log of that node')
  }

  async #dpr(host: string, ...args: readonly string[]): Promise<void> {
    await this.#lab.exec(host, ['dpr', ...args])
  }

  async #sh(host: string, script: string): Promise<void> {
    await runOk(['ip', 'netns', 'exec', this.#lab.namespace(host), 'sh', '-ec', script])
  }
}

/**
 * Whether a failed request was established on the disconnected host. Until the response headers arrive, only that
 * host's sockets show this.
 * @param sockets output of `ss` on that host after the disconnection
 */
export function isLostWith(cut: string, sockets: string, { host, clientPort }: LoadFailure): boolean {
  if (host !== null) return host === cut
  return clientPort !== undefined && sockets.split(/\s+/u).includes(`${CLIENT_ADDRESS}:${clientPort}`)
}

/** Times count from the start of the event. */
function failureRow({ kind, host, startedMs, failedMs }: LoadFailure, beganMs: number): string {
  return `    ${kind} on ${host ?? 'an unknown node'}: opened at ${startedMs - beganMs} ms, failed at ${failedMs - beganMs} ms`
}

function eventRow({ what, moved, lost, withHost, refused, stallMs }: SpreadEvent): string {
  return row(what, [`${Math.round(moved * 100)} %`, lost, withHost || '-', `${stallMs} ms`, refused.length])
}

function row(event: string, figures: readonly (number | string)[]): string {
  return `  ${event.padEnd(40)}${figures.map((figure) => String(figure).padStart(11)).join('')}`
}

/** Returns the claim about an event. Without DPR connections must break, or nothing was shown. */
function claimOf(event: SpreadEvent): DemoClaim {
  const { what, withDpr, moved, lost, refused } = event
  if (!withDpr) return { claim: `without DPR, connections break when ${what} (${lost})`, held: lost > 0 }
  // The routes do not change during a restart.
  const isRestart = what.includes('restarted')
  const failed = [refused.length, ...new Set(refused)].join(', ')
  return {
    claim: `${what}: no ${event.withHost > 0 ? 'other ' : ''}connection broke (${lost}), no new one failed (${failed})`,
    held: lost + refused.length === 0 && (isRestart || moved >= MOVED_SHARE_MIN),
  }
}
