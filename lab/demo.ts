/**
 * The demo, in three steps. One host is slow: response times without DPR and with its default configuration. One VIP gets all
 * requests: the VIP owner redirects what is above the average. A backend node loses its network: the site stays up.
 * Everything shown is measured here, and every claim is checked.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { PeerJson } from '../node/base/schema/control-api.ts'
import { INIT_SECTIONS, onEveryHost, reconfigure } from './init-config.ts'
import { SLOWDOWN, WORK_MS, WORKERS } from './bench/balance/plan.ts'
import {
  demoClaims,
  diagram,
  flowsReport,
  frameBlock,
  frameLine,
  slowHostLine,
  summary,
  type DemoClaim,
  type DemoFacts,
  type Frame,
  type SlowHostFacts,
} from './demo-report.ts'
import { LabError } from './errors.ts'
import type { Lab } from './lab.ts'
import { add, type LoadFailure, type LoadLine, type LoadSecond } from './load/report.ts'
import { checkName, hasIpv6, publishedBy, urlOf, type LabSpecOptions } from './spec.ts'
import { labProcesses, leftovers } from './teardown.ts'
import { labUp } from './up.ts'
import { measurePoisson, startLoad, SteadyClient, type LoadProcess } from './load/clients.ts'

const ENTRANCE = 'h1'
const VICTIM = 'h2'
const SLOW_HOST = 'h4'
/** Requests per second in the first step: the slow host gets 50 and can serve 36, and the cluster can serve 356. */
const SLOW_HOST_RATE = 200
const SLOW_HOST_WARM_UP_MS = 2_000
const SLOW_HOST_MEASURED_MS = 3_000
/** Flows at which a host is full. Little's law: 100 requests/s × 0.5 s ≈ 50 active flows, one full host or a quarter of four. */
const FULL_AT = 50
const RATE = 100
const HOLD_MS = 500
/** Timeout of a request, beyond SYN retransmissions after 1 and 3 s: an attempt begun during the detection may still succeed. */
const REQUEST_TIMEOUT_MS = 5_000
/** The long-lived connections open one by one while the requests run, so that they spread as the requests do. */
const LONG_LIVED = { counts: { echo: 20 }, openPerSecond: 2.5, timeoutMs: REQUEST_TIMEOUT_MS }
/** Seconds of the second and third step. Slow start ends during the first; requests lost at the cut fail within the third. */
const BALANCE_S = 10
const AFTER_S = 15
const DETECTION_TIMEOUT_MS = 10_000
const FAILOVER_TIMEOUT_MS = 15_000
const DETECTION_POLL_MS = 50

export interface DemoOptions {
  readonly name: string
  readonly datapath?: LabSpecOptions['datapath']
  /** Whether the hosts are servers as one rents them, with one address each. */
  readonly isRented?: boolean
  /** Receives the text. `redraw`: a terminal on which a frame may be drawn over the last one. */
  readonly write: (text: string) => void
  readonly redraw: boolean
  /** Present width of that terminal. */
  readonly columns?: () => number
  /** Ends the demo early; it still cleans up. */
  readonly signal: AbortSignal
}

/**
 * Runs the whole story and cleans up, whatever happens.
 * @returns the claims; the demo succeeded if all held
 * @throws LabError, E_LAB_INTERRUPTED among others, when the story did not come to its end
 */
export async function runDemo(options: DemoOptions): Promise<DemoClaim[]> {
  checkName(options.name)
  const say = (line: string) => options.write(`${line}\n`)
  say('DPR: four servers balance their own load, without a load balancer tier or a leader.')
  const { isRented = false } = options
  const shape = { segments: 2, hostsPerSegment: 2 }
  const lab = await labUp({
    name: options.name,
    ...shape,
    capacity: { workers: WORKERS, speeds: { [SLOW_HOST]: 1 / SLOWDOWN } },
    overrides: onEveryHost(shape, { ...INIT_SECTIONS, policy: { name: 'local' } }),
    datapath: options.datapath,
    family: hasIpv6() ? 'both' : '4',
    network: isRented ? 'provider' : 'own',
    signal: options.signal,
    progress: (line) => say(`  ${line}`),
  })
  const script = new DemoScript(lab, options)
  let facts: DemoFacts
  try {
    facts = await script.tell()
  } catch (cause) {
    if (!options.signal.aborted) throw cause
    throw new LabError('E_LAB_INTERRUPTED', 'interrupted', 'the lab was removed', cause)
  } finally {
    await script.end()
    await removeAndVerify(lab, say)
  }
  const claims = demoClaims(facts)
  say('')
  for (const line of summary(facts, claims)) say(line)
  return claims
}

/** Removes the lab. `down` checks as well; the demo looks again by itself, since a newcomer's machine is at stake. */
async function removeAndVerify(lab: Lab, say: (line: string) => void): Promise<void> {
  const processes = labProcesses(lab.name)
  await lab.down()
  const left = leftovers(lab.name, processes)
  if (left.length > 0) {
    throw new LabError(
      'E_LAB_LEFTOVERS',
      `the demo could not remove ${left.join(', ')}`,
      `run \`dpr lab down --name ${lab.name}\``,
    )
  }
  say('  cleaned up: all namespaces, processes and files of the lab were removed')
}

class DemoScript {
  readonly #lab: Lab
  readonly #options: DemoOptions
  readonly #failures: LoadFailure[] = []
  readonly #before: Record<string, number> = {}
  readonly #after: Record<string, number> = {}
  #act: 'balance' | 'detection' | 'detected' | 'after' | 'ended' = 'balance'
  #total: Record<string, number> = {}
  #afterSeconds = 0
  #second: LoadSecond | undefined
  #requests: LoadProcess | undefined
  #longLived: SteadyClient | undefined
  #peers: PeerJson[] = []
  #drawnLines = 0

  constructor(lab: Lab, options: DemoOptions) {
    this.#lab = lab
    this.#options = options
  }

  async tell(): Promise<DemoFacts> {
    const entrance = this.#lab.host(ENTRANCE)
    const urls = publishedBy(entrance).map(urlOf)
    const slowHost = await this.#compareOnSlowHost()

    // `/hold` sends its headers at once, so that a failed request names its host. Such responses are no load for `requests`.
    await reconfigure(this.#lab, { load: { source: 'flows', fullAt: FULL_AT } })
    this.#say('')
    this.#say('Next: streamed responses, balanced by open connections (load.source: flows), all sent to one address.')
    this.#say('')
    for (const line of diagram(this.#lab.hosts, ENTRANCE)) this.#say(line)
    this.#say('')
    this.#say(`${RATE} requests/s, each held for ${HOLD_MS} ms on average, to ${urls.join(' and ')}`)
    const requests = `open --rate ${RATE} --hold-ms ${HOLD_MS} --duration-s 600 --timeout-ms ${REQUEST_TIMEOUT_MS}`
    const args = [...requests.split(' '), ...urls.flatMap((url) => ['--url', url])]
    this.#requests = startLoad(this.#lab, args, (line) => this.#record(line))
    this.#longLived = new SteadyClient(this.#lab, publishedBy(entrance), LONG_LIVED, 1)

    await this.#watch(BALANCE_S, `${ENTRANCE} serves its share and redirects the rest`)
    const modes = Object.fromEntries(this.#peers.map((peer) => [peer.name, peer.mode]))

    this.#act = 'detection'
    this.#say('')
    this.#say(`Now ${VICTIM} is disconnected from the network, under load and without warning.`)
    this.#drawnLines = 0
    const cutMs = Date.now()
    await this.#lab.killHost(VICTIM)
    const [detectedMs, failoverMs] = await Promise.all([
      this.#detect(),
      this.#options.isRented === true ? undefined : this.#failover(),
      this.#watch(AFTER_S, `${VICTIM} is down, the site stays up`),
    ])
    this.#act = 'ended'
    const { counters } = await this.#lab.status(ENTRANCE)
    const flows = flowsReport(this.#longLived)
    await this.end()
    this.#options.signal.throwIfAborted()
    return {
      slowHost,
      entrance: ENTRANCE,
      victim: VICTIM,
      hosts: this.#lab.hosts.map((host) => host.name),
      isRented: this.#options.isRented === true,
      rate: RATE,
      before: this.#before,
      after: this.#after,
      total: this.#total,
      afterSeconds: this.#afterSeconds,
      modes,
      redirected: counters.redirected,
      cutMs,
      detectedMs,
      failures: this.#failures,
      flows,
      takeoverMs: failoverMs,
    }
  }

  /** Sends the same requests twice: with policy `local`, which the lab starts with, and with the default configuration. */
  async #compareOnSlowHost(): Promise<SlowHostFacts> {
    const plan = {
      urls: this.#lab.hosts.map((host) => urlOf(publishedBy(host)[0]!)),
      weights: [],
      rate: SLOW_HOST_RATE,
      workMs: WORK_MS,
      requestsPerConnection: 1,
      warmUpMs: SLOW_HOST_WARM_UP_MS,
      durationMs: SLOW_HOST_MEASURED_MS,
      timeoutMs: REQUEST_TIMEOUT_MS,
      seed: 1,
    }
    this.#say('')
    this.#say(
      `${SLOW_HOST} is ${SLOWDOWN} times slower than the others. ${plan.rate} requests/s arrive evenly ` +
        'at all four nodes.',
    )
    const without = await measurePoisson(this.#lab, plan, this.#options.signal)
    this.#say(slowHostLine('without DPR (policy local)', SLOW_HOST, without))
    await reconfigure(this.#lab, INIT_SECTIONS)
    const balanced = await measurePoisson(this.#lab, plan, this.#options.signal)
    this.#say(slowHostLine('with DPR (defaults)', SLOW_HOST, balanced))
    return { host: SLOW_HOST, without, balanced }
  }

  /** Ends the load generators, patiently at the end of the story and at once when it is cut short; idempotent. */
  async end(): Promise<void> {
    const patienceMs = this.#options.signal.aborted ? 200 : REQUEST_TIMEOUT_MS * 2
    await Promise.all([this.#requests?.stop(patienceMs), this.#longLived?.kill()])
  }

  #record(line: LoadLine): void {
    switch (line.type) {
      case 'second': {
        this.#second = line
        // The second in which the detection falls belongs to neither act.
        if (this.#act === 'detected') {
          this.#act = 'after'
          break
        }
        if (this.#act === 'after') this.#afterSeconds += 1
        const counts = this.#act === 'balance' ? this.#before : this.#act === 'after' ? this.#after : undefined
        if (counts !== undefined) for (const [host, count] of Object.entries(line.byHost)) add(counts, host, count)
        break
      }
      case 'failure':
        this.#failures.push(line)
        break
      case 'summary':
        this.#total = line.byHost
        break
      case 'answer':
      case 'work-summary':
        break
    }
  }

  /** Shows a frame a second. Fails if a load generator does. */
  async #watch(seconds: number, caption: string): Promise<void> {
    const loads = [this.#requests!, this.#longLived!]
    for (let i = 0; i < seconds; i++) {
      await Promise.race([this.#pause(1_000), ...loads.map((load) => load.done.then(() => this.#pause(1_000)))])
      this.#peers = await this.#lab.peers(ENTRANCE).catch(() => this.#peers)
      this.#draw({
        second: this.#second?.second ?? 0,
        caption,
        hosts: this.#lab.hosts,
        peers: this.#peers,
        load: this.#second,
        flows: flowsReport(this.#longLived!),
      })
    }
  }

  #draw(frame: Frame): void {
    if (!this.#options.redraw) return this.#say(frameLine(frame))
    // Lines are cut to the terminal's width: one that wraps would take two.
    const width = this.#options.columns?.() ?? Infinity
    const lines = frameBlock(frame).map((line) => line.slice(0, width))
    const over = this.#drawnLines === 0 ? '' : `\u001B[${this.#drawnLines}A\u001B[J`
    this.#options.write(`${over}${lines.join('\n')}\n`)
    this.#drawnLines = lines.length
  }

  /** Returns when each living host saw the victim dead. After the last one, the last act begins. */
  async #detect(): Promise<Record<string, number>> {
    const living = this.#lab.hosts.filter((host) => host.name !== VICTIM)
    const detectedMs: Record<string, number> = {}
    const deadline = performance.now() + DETECTION_TIMEOUT_MS
    while (Object.keys(detectedMs).length < living.length && performance.now() < deadline) {
      await Promise.all(
        living.map(async ({ name }) => {
          const peers = await this.#lab.peers(name).catch(() => [])
          if (peers.find((peer) => peer.name === VICTIM)?.status === 'dead') detectedMs[name] ??= Date.now()
        }),
      )
      await this.#pause(DETECTION_POLL_MS)
    }
    this.#act = 'detected'
    return detectedMs
  }

  /** Returns when the failed node's VIP responded again; undefined if it did not. */
  async #failover(): Promise<number | undefined> {
    const missing = await this.#lab.waitAnswers(
      this.#lab.host(VICTIM).published,
      FAILOVER_TIMEOUT_MS,
      this.#options.signal,
    )
    return missing === undefined ? Date.now() : undefined
  }

  async #pause(ms: number): Promise<void> {
    await sleep(ms, undefined, { signal: this.#options.signal })
  }

  #say(line: string): void {
    this.#options.write(`${line}\n`)
  }
}
