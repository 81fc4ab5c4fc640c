/** Verified client traffic to the floating IPs of a cluster on the emulated cloud, and the measurements of a move. */
import { readFileSync } from 'node:fs'
import { expect, onTestFinished } from 'vitest'
import { MOTO } from '../../lab/conda-programs.ts'
import type { Move } from '../../lab/cloud/network.ts'
import { PUBLIC_CLIENT_ADDRESS } from '../../lab/cloud/rules.ts'
import { ProbeClient, SteadyClient } from '../../lab/load/clients.ts'
import { STEADY_KINDS, type SteadyKind } from '../../lab/load/steady.ts'
import { CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { schedulerTimes, StallMeter } from '../stall-meter.ts'
import { CloudCluster, type CloudClusterOptions } from './cloud-cluster.ts'
import { sh } from './hosts.ts'
import { countNames } from './nginx.ts'
import { STALL_MS_MIN } from './repeat-after-stall.ts'

/** It only catches hangs. After an outage of 48 s, TCP's next retransmission may take as long again. */
const PATIENCE_MS = 240_000
/** The longest timeout that the load generator accepts. */
const CONNECT_TIMEOUT_MS = 60_000
const INTERVAL_MS = 200
/** Everything that is sent within this time must be answered to show that a connection works. */
const OBSERVE_MS = 1_000
const LOG_TAIL_CHARACTERS = 6_000

/** Starts a cluster that is removed after the test. A failed test prints the moves and the daemons' logs. */
export async function cloudCluster(options: CloudClusterOptions): Promise<CloudCluster> {
  if (options.cloud.startsWith('aws') && !MOTO.isAvailable) {
    throw new Error('the AWS cases need micromamba, to fetch moto from conda-forge')
  }
  const cluster = await CloudCluster.create(uniqueName(), options)
  onTestFinished(async ({ task }) => {
    if (task.result?.state === 'fail') {
      console.log(cluster.cloud.network.moves)
      for (const host of cluster.hosts) {
        console.log(`${host}:\n${readFileSync(cluster.lab.paths(host).daemonLog, 'utf8').slice(-LOG_TAIL_CHARACTERS)}`)
      }
    }
    await cluster.down()
  })
  await cluster.start()
  return cluster
}

/** Waits until the provider has accepted a move, and returns it. @param index number of earlier moves */
export async function untilMoveRequested(cluster: CloudCluster, index = 0): Promise<Move> {
  const { moves } = cluster.cloud.network
  await eventually(
    'moves that the provider has accepted',
    () => moves.length,
    (count) => count > index,
  )
  return moves[index]!
}

/** Connections of every kind and UDP sessions, from the client through every floating IP to every node. */
export class Traffic {
  readonly #cluster: CloudCluster
  readonly #clients: SteadyClient[] = []
  /** Hosts whose connections may be lost. */
  readonly #excused = new Set<string>()

  private constructor(cluster: CloudCluster) {
    this.#cluster = cluster
  }

  /** Opens connections of these kinds to every node through every address, and waits until they transfer data. */
  async #open(addresses: readonly string[], kinds: readonly SteadyKind[], firstId: number): Promise<void> {
    const { lab, hosts } = this.#cluster
    // The ring is a round robin, so twice the number of nodes leaves a margin.
    const counts = Object.fromEntries(kinds.map((kind) => [kind, 2 * hosts.length * addresses.length]))
    const load = { counts, intervalMs: INTERVAL_MS, bulkBytes: 8_192, openPerSecond: 50, finishMs: PATIENCE_MS }
    const client = new SteadyClient(lab, addresses, load, firstId)
    onTestFinished(() => client.kill())
    this.#clients.push(client)
    await this.expectFlowing()
  }

  /**
   * Opens the connections, and checks that all nodes serve them and see the client's address.
   * @param nodeIpHosts hosts whose node IPs get connections too
   * @param isAtAnchors whether the servers must see their anchors instead of the floating IPs
   */
  static async start(
    cluster: CloudCluster,
    nodeIpHosts: readonly string[] = [],
    isAtAnchors = false,
  ): Promise<Traffic> {
    // A node that has just started is eligible before it has accepted every node IP.
    for (const host of nodeIpHosts) {
      const look = () => countNames(cluster.lab, cluster.lab.host(host).address, 2 * cluster.hosts.length)
      await eventually(`the backend nodes of ${host}`, look, (names) => cluster.hosts.every((name) => name in names))
    }
    const traffic = new Traffic(cluster)
    const nodeIps = nodeIpHosts.map((host) => cluster.lab.host(host).address)
    // A node has one ring for all its addresses, so connections to different addresses could take each other's turns.
    for (const [i, address] of cluster.addresses.entries()) await traffic.#open([address], STEADY_KINDS, 1 + i * 1_000)
    if (nodeIps.length > 0) await traffic.#open(nodeIps, ['echo'], 10_000)
    for (const address of [...cluster.addresses, ...nodeIps]) {
      const flows = traffic.#clients.flatMap(({ opened }) => [...opened.values()])
      const backends = new Set(flows.filter((flow) => flow.address === address).map(({ host }) => host))
      expect([...backends].toSorted(), `the nodes that serve ${address}`).toEqual(cluster.hosts)
    }
    for (const host of cluster.hosts)
      await traffic.#expectClientAddresses(host, isAtAnchors ? cluster.cloud.network.anchorOf(host) : undefined)
    return traffic
  }

  async #expectClientAddresses(host: string, anchor: string | undefined): Promise<void> {
    const sockets = await sh(this.#cluster.lab, host, 'ss -Htn state established sport = :80')
    const pairs = sockets
      .replaceAll(/::ffff:|[[\]]/gu, '')
      .split('\n')
      .map((line) => line.trim().split(/\s+/u).slice(2).join(' '))
    const expected = this.#clients
      .flatMap(({ opened }) => [...opened.values()])
      .filter((flow) => flow.host === host && flow.kind !== 'udp' && this.#cluster.addresses.includes(flow.address))
      .map(
        ({ address, port }) =>
          `${anchor ?? address}:80 ${address.includes(':') ? CLIENT_ADDRESS_IPV6 : PUBLIC_CLIENT_ADDRESS}:${port}`,
      )
    expect(pairs, `the sockets of ${host}`).toEqual(expect.arrayContaining(expected))
  }

  /** From now on, the connections that this host serves may be lost. */
  excuse(host: string): void {
    this.#excused.add(host)
  }

  /** Waits until all connections have transferred data after the call. Fails if one has ended. */
  async expectFlowing(): Promise<void> {
    const untilMs = Date.now() + OBSERVE_MS
    for (const client of this.#clients) {
      const look = () => {
        const { atMs = 0, stalls = [] } = client.seconds.at(-1) ?? {}
        const flows = stalls.filter(({ fromMs }) => fromMs <= untilMs).map(({ id }) => client.opened.get(id)!)
        const hung = flows.filter(({ host }) => !this.#isExcused(host))
        const ended = [...client.ended.values()].filter(({ host }) => !this.#isExcused(host))
        return { isRecent: atMs > untilMs + INTERVAL_MS, unopened: client.wanted - client.opened.size, hung, ended }
      }
      const { ended } = await eventually(
        'the connections',
        look,
        (now) => now.ended.length > 0 || (now.isRecent && now.unopened === 0 && now.hung.length === 0),
        { withinMs: PATIENCE_MS },
      )
      expect(ended, 'lost connections').toEqual([])
    }
  }

  /** Closes all connections, and checks that none was lost and that every byte arrived. */
  async finish(): Promise<void> {
    await this.expectFlowing()
    for (const client of this.#clients) {
      const ids = [...client.opened.values()].filter(({ host }) => !this.#isExcused(host)).map(({ id }) => id)
      const ended = client.end(PATIENCE_MS)
      const open = () => ids.filter((id) => !client.ended.has(id)).map((id) => client.opened.get(id))
      await eventually('connections that have not closed', open, ({ length }) => length === 0, {
        withinMs: PATIENCE_MS,
      })
      await client.kill()
      await ended
      const lost = ids.map((id) => client.ended.get(id)!).filter(({ how }) => how !== 'closed')
      expect(lost, 'lost connections').toEqual([])
    }
  }

  /** Number of datagrams that reached another backend than their session's. Valid after `finish`. */
  strayDatagrams(): number {
    const ends = this.#clients.flatMap(({ ended }) => [...ended.values()]).filter(({ host }) => !this.#isExcused(host))
    return ends.reduce((sum, { strays = 0 }) => sum + strays, 0)
  }

  /** The longest stall of a TCP connection that ended after this time. The client does not report stalls below 150 ms. */
  longestStallMs(sinceMs: number): number {
    const stalls = this.#clients.flatMap((client) =>
      client.stalls.filter(({ id, toMs }) => toMs > sinceMs && !this.#isExcused(client.opened.get(id)!.host)),
    )
    return Math.round(Math.max(0, ...stalls.map(({ fromMs, toMs }) => toMs - fromMs)))
  }

  /** The longest delay of the clients' own timers after this time. */
  lagMs(sinceMs: number): number {
    const reports = this.#clients.flatMap(({ seconds }) => seconds.filter(({ atMs }) => atMs > sinceMs))
    return Math.max(0, ...reports.map(({ lagMsMax }) => lagMsMax))
  }

  #isExcused(host: string | null): boolean {
    return host !== null && this.#excused.has(host)
  }
}

/** Opens a new connection to each floating IP ten times a second. @returns a function that checks that all succeeded */
export async function keepConnecting(cluster: CloudCluster): Promise<() => Promise<void>> {
  const probes = cluster.addresses.map((address) => new ProbeClient(cluster.lab, address, 100, CONNECT_TIMEOUT_MS))
  for (const probe of probes) onTestFinished(() => probe.end(0))
  for (const probe of probes) await probe.untilSucceeding(0, 1)
  return async () => {
    for (const probe of probes) {
      await probe.end(PATIENCE_MS)
      expect(
        probe.attempts.filter(({ ok }) => !ok),
        `failed connections to ${probe.address}`,
      ).toEqual([])
    }
  }
}

/**
 * Times a fault. A time is judged only if the machine has not stalled meanwhile, and its limit is extended by the time
 * that a process waited for a CPU.
 */
export class Stopwatch {
  readonly startedMs = Date.now()
  readonly #meter: StallMeter
  readonly #traffic: Traffic
  readonly #waitedMs: ReadonlyMap<number, number>

  constructor(cluster: CloudCluster, traffic: Traffic) {
    const pids = cluster.lab.toJSON().hosts.flatMap(({ daemonPid, serverPid }) => [daemonPid ?? [], serverPid ?? []])
    this.#waitedMs = new Map([process.pid, ...pids.flat()].map((pid) => [pid, schedulerTimes(pid).waitMs]))
    this.#meter = new StallMeter([...this.#waitedMs.keys()])
    this.#traffic = traffic
    onTestFinished(() => void this.#meter.end())
  }

  /** Prints the times, and compares those that have a limit with it. */
  report(times: Readonly<Record<string, { ms: number; limitMs?: number }>>): void {
    const stallMs = Math.round(Math.max(this.#meter.end(), this.#traffic.lagMs(this.startedMs)))
    const isJudged = stallMs < STALL_MS_MIN
    const texts = Object.entries(times).map(([what, { ms }]) => `${what} ${Math.round(ms)} ms`)
    const note = isJudged ? '' : `; the machine stalled for ${stallMs} ms`
    console.log(`${expect.getState().currentTestName}: ${texts.join(', ')}${note}`)
    if (!isJudged) return
    const waitMs = Math.max(...[...this.#waitedMs].map(([pid, before]) => schedulerTimes(pid).waitMs - before))
    for (const [what, { ms, limitMs = Infinity }] of Object.entries(times))
      expect(ms, what).toBeLessThanOrEqual(limitMs + waitMs)
  }
}
