/**
 * The demo, in three steps. One host is slow: response times without DPR and with its default configuration. One VIP gets all
 * requests: the VIP owner redirects what is above the average. A backend node loses its network: the site stays up.
 * Everything shown is measured here, and every claim is checked. In the simulator, the timers and clocks are virtual.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { SLOWDOWN, WORK_MS, WORKERS } from '../bench/balance/plan.ts'
import { add, type LoadFailure, type LoadLine, type LoadSecond } from '../load/report.ts'
import { urlOf } from '../spec.ts'
import { unlessEnded } from '../waiting.ts'
import type { DemoCluster, Traffic } from './cluster.ts'
import { COLUMNS_MAX, type DemoOutput, say } from './output.ts'
import {
  diagram,
  frameBlock,
  frameHeading,
  frameLine,
  slowHostLine,
  type DemoFacts,
  type Frame,
  type SlowHostFacts,
} from './report.ts'

const ENTRANCE = 'h1'
const VICTIM = 'h2'
const SLOW_HOST = 'h4'
/** Requests per second in the first step: the slow host gets 50 and can serve 36, and the cluster can serve 356. */
const SLOW_HOST_RATE = 200
const SLOW_HOST_WARM_UP_MS = 1_000
const SLOW_HOST_MEASURED_MS = 3_000
/** Flows at which a host is full. Little's law: 100 requests/s × 0.5 s ≈ 50 active flows, one full host or a quarter of four. */
const FULL_AT = 50
const RATE = 100
const HOLD_MS = 500
/** Timeout of a request, beyond SYN retransmissions after 1 and 3 s: an attempt begun during the detection may still succeed. */
const REQUEST_TIMEOUT_MS = 5_000
/** The long-lived connections open one by one while the requests run, so that they spread as the requests do. */
const LONG_LIVED = { connections: 20, openPerSecond: 6 }
/** Seconds of traffic in the second step. All long-lived connections must be open before it ends. */
const BALANCE_S = 5
/** Whole seconds of traffic after the failure detection: twice the time after which a stalled connection counts as lost. */
const AFTER_S = 4
/**
 * Minimum seconds of traffic after the disconnection. The RSTs for the failed node's connections begin after 5 s
 * (`resetAfterMs`) and are repeated for 3 s. The checks must see whether they harm other connections.
 */
const DISCONNECTED_S = 9
const DETECTION_TIMEOUT_MS = 10_000
const FAILOVER_TIMEOUT_MS = 15_000
const DETECTION_POLL_MS = 50

/** The servers' workers, and their speeds by host; 1 unless listed. */
export const CAPACITY: { workers: number; speeds: Record<string, number> } = {
  workers: WORKERS,
  speeds: { [SLOW_HOST]: 1 / SLOWDOWN },
}
/** The cluster starts with this change to the default configuration. */
export const WITHOUT_DPR = { policy: { name: 'local' } }

export class DemoScript {
  readonly #cluster: DemoCluster
  readonly #output: DemoOutput
  readonly #failures: LoadFailure[] = []
  readonly #before: Record<string, number> = {}
  readonly #after: Record<string, number> = {}
  #act: 'balance' | 'detection' | 'detected' | 'after' | 'ended' = 'balance'
  #total: Record<string, number> = {}
  #afterSeconds = 0
  #second: LoadSecond | undefined
  #onSecond: (() => void) | undefined
  #peers: PeerJson[] = []
  #drawnLines = 0

  constructor(cluster: DemoCluster, output: DemoOutput) {
    this.#cluster = cluster
    this.#output = output
  }

  async run(): Promise<DemoFacts> {
    const { hosts, clientAddress, isRented, isSimulated } = this.#cluster
    const addresses = this.#addressesOf(ENTRANCE)
    const slowHost = await this.#compareOnSlowHost()

    // `/hold` sends its headers at once, so that a failed request names its host. Such responses are no load for `requests`.
    await this.#cluster.reconfigure({ load: { source: 'flows', fullAt: FULL_AT } })
    this.#say('', '2. One address gets all requests: streamed responses, balanced by open connections.')
    this.#say('', ...diagram(clientAddress, hosts, ENTRANCE), '')
    this.#say(`  ${RATE} requests/s, each held for ${HOLD_MS} ms on average (load.source: flows)`)
    const inFirstStep = (await this.#cluster.status(ENTRANCE)).counters.redirected
    const plan = { addresses, rate: RATE, holdMs: HOLD_MS, timeoutMs: REQUEST_TIMEOUT_MS, ...LONG_LIVED }
    const traffic = this.#cluster.startTraffic(plan, (line) => this.#record(line))
    let observed
    try {
      observed = await this.#balanceAndFail(traffic)
    } finally {
      await traffic.stop()
    }
    this.#output.signal.throwIfAborted()
    return {
      ...observed,
      redirected: observed.redirected - inFirstStep,
      slowHost,
      entrance: ENTRANCE,
      victim: VICTIM,
      hosts: hosts.map((host) => host.name),
      isRented,
      isSimulated,
      rate: RATE,
      before: this.#before,
      after: this.#after,
      total: this.#total,
      afterSeconds: this.#afterSeconds,
      failures: this.#failures,
    }
  }

  /** The second and third step. */
  async #balanceAndFail(traffic: Traffic) {
    const isBalanced = () => (this.#second?.second ?? 0) >= BALANCE_S
    await this.#watch(traffic, isBalanced, `${ENTRANCE} serves its share and redirects the rest`)
    const modes = Object.fromEntries(this.#peers.map((peer) => [peer.name, peer.mode]))

    this.#act = 'detection'
    this.#say('', `3. ${VICTIM} is disconnected from the network, under load and without warning.`)
    this.#drawnLines = 0
    const cutMs = Date.now()
    await this.#cluster.disconnect(VICTIM)
    const lastSecond = this.#second!.second + DISCONNECTED_S
    const isOver = () => this.#afterSeconds >= AFTER_S && this.#second!.second >= lastSecond
    const [detectedMs, failoverMs] = await Promise.all([
      this.#detect(),
      this.#cluster.isRented ? undefined : this.#failover(),
      this.#watch(traffic, isOver, `${VICTIM} is down, the site stays up`),
    ])
    this.#act = 'ended'
    const { counters } = await this.#cluster.status(ENTRANCE)
    return { modes, redirected: counters.redirected, cutMs, detectedMs, flows: traffic.flows(), takeoverMs: failoverMs }
  }

  /** Sends the same requests twice: with policy `local`, which the cluster starts with, and with the default configuration. */
  async #compareOnSlowHost(): Promise<SlowHostFacts> {
    const plan = {
      urls: this.#cluster.hosts.map((host) => urlOf(host.serves[0]!)),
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
      `1. ${SLOW_HOST} is ${SLOWDOWN} times slower than the others. ${plan.rate} requests/s arrive evenly ` +
        'at all four nodes.',
    )
    const without = await this.#cluster.measure(plan)
    this.#say(slowHostLine('without DPR (policy local)', SLOW_HOST, without, this.#cluster.isSimulated))
    await this.#cluster.reconfigure({})
    const balanced = await this.#cluster.measure(plan)
    this.#say(slowHostLine('with DPR (defaults)', SLOW_HOST, balanced, this.#cluster.isSimulated))
    return { host: SLOW_HOST, without, balanced }
  }

  #record(line: LoadLine): void {
    switch (line.type) {
      case 'second': {
        this.#second = line
        this.#onSecond?.()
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

  /** Shows a frame for each second that the load generator reports. Fails if a load generator does. */
  async #watch(traffic: Traffic, isOver: () => boolean, caption: string): Promise<void> {
    if (this.#output.columns === undefined) this.#say(...frameHeading(this.#cluster.hosts, this.#cluster.isSimulated))
    while (!isOver()) {
      const reported = new Promise<void>((resolve) => (this.#onSecond = resolve))
      await unlessEnded(this.#output.signal, Promise.race([reported, traffic.done]))
      this.#peers = await this.#cluster.peers(ENTRANCE).catch(() => this.#peers)
      this.#draw({
        second: this.#second?.second ?? 0,
        caption,
        hosts: this.#cluster.hosts,
        peers: this.#peers,
        load: this.#second,
        flows: traffic.flows(),
      })
    }
  }

  #draw(frame: Frame): void {
    if (this.#output.columns === undefined) return this.#say(frameLine(frame))
    // Lines are cut to the terminal's width: one that wraps would take two. An unknown width is 0.
    const width = Math.min(COLUMNS_MAX, this.#output.columns() || COLUMNS_MAX)
    const lines = frameBlock(frame).map((line) => line.slice(0, width))
    const over = this.#drawnLines === 0 ? '' : `\u001B[${this.#drawnLines}A\u001B[J`
    this.#output.write(`${over}${lines.join('\n')}\n`)
    this.#drawnLines = lines.length
  }

  /** Returns when each living host saw the victim dead. After the last one, the last act begins. */
  async #detect(): Promise<Record<string, number>> {
    const living = this.#cluster.hosts.filter((host) => host.name !== VICTIM)
    const detectedMs: Record<string, number> = {}
    const deadline = performance.now() + DETECTION_TIMEOUT_MS
    while (Object.keys(detectedMs).length < living.length && performance.now() < deadline) {
      await Promise.all(
        living.map(async ({ name }) => {
          const peers = await this.#cluster.peers(name).catch(() => [])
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
    return (await this.#cluster.responds(this.#addressesOf(VICTIM)[0]!, FAILOVER_TIMEOUT_MS)) ? Date.now() : undefined
  }

  #addressesOf(host: string): readonly string[] {
    return this.#cluster.hosts.find(({ name }) => name === host)!.serves
  }

  async #pause(ms: number): Promise<void> {
    await sleep(ms, undefined, { signal: this.#output.signal })
  }

  #say(...lines: readonly string[]): void {
    say(this.#output, ...lines)
  }
}
